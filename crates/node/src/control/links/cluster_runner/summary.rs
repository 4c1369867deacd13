//! Sums up the parts of a link for all buckets, and tells all nodes. The link shows the worst state of its parts.

use std::time::Duration;

use annulus_coordinator::Keep;
use annulus_coordinator::{Agreed, LinkCounts, LinkTask, Verified};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Message;
use annulus_ring::{Bucket, Key, MAX_KEY_BYTES};

use super::parts::Part;
use super::{ClusterRunner, OwnBuckets};
use crate::catalog::MAX_PARTS;
use crate::control::Control;
use crate::control::gossiped::merge_cluster_progress;
use crate::control::links::HEARTBEAT;
use crate::control::links::runner::Runner;
use crate::control::links::source::set_error;
use crate::control::links::view::{link_warning, waits_for};
use crate::io::Severity;
use crate::wording::and;

/// While all parts rest, they are looked at only this often.
const SUM_AT_REST: Duration = Duration::from_secs(5);
const TOO_FEW: &str = "too few nodes of the source answer to know all its buckets";
const MISSES_REVOCATIONS: &str = "while this link fails, tokens revoked at the source still work here, including the link's own; remove their accounts here too";

impl ClusterRunner {
    /// Tells the other nodes how the link is doing, if there is news or they have not heard for a while.
    pub(super) fn report(&mut self, control: &mut Control<'_>) {
        self.adopt_later_report(control);
        let (now, was_copying) = (control.cluster.now(), self.progress.is_copying);
        let rests = self.is_answering
            && !was_copying
            && self.task().is_none()
            && self.parts.are_resting()
            && self.declarations.are_done();
        if rests
            && self.arriving.len() <= self.progress.left_out.len()
            && self.rested_at.is_some_and(|at| now < at + SUM_AT_REST)
        {
            self.progress.current_at_ms = self.progress.current_at_ms.max(self.parts.unchanged_until_ms());
        } else {
            self.parts.adopt(control, &self.link, &self.progress);
            // The parts come first, so that no node takes an order for finished whose result it lacks.
            self.parts.report(control);
            self.sum_up(control);
            self.rested_at = rests.then_some(now);
        }
        if was_copying && !self.progress.is_copying {
            let text = format!(
                "Link {} has caught up with all buckets of its source, and follows their changes.",
                self.link.name
            );
            control.outbox.log(Severity::Info, text);
        }
        if let Some(warning) = &self.progress.warning {
            control
                .outbox
                .warn_once("link for all", format!("Link {}: {warning}.", self.link.name));
        }
        let known = control
            .catalog
            .links()
            .reports()
            .of_cluster(&self.link.name, self.link.created);
        let has_news = known != Some(&self.progress) && (self.is_answering || self.progress.source_error.is_some());
        if has_news || self.reported_at + 2 * HEARTBEAT <= control.cluster.now() {
            self.publish(control);
        }
    }

    pub(super) fn set_source_error(&mut self, control: &mut Control<'_>, error: Option<String>) {
        if set_error(
            control.outbox,
            self.link.name.as_str(),
            &mut self.progress.source_error,
            error,
        ) {
            self.sum_up(control);
            self.publish(control);
        }
    }

    pub(super) fn publish(&mut self, control: &mut Control<'_>) {
        self.progress.version = control.store.version_after(control.cluster, self.progress.version);
        self.progress.handovers = self
            .progress
            .handovers
            .max(control.catalog.links().handovers(&self.link));
        self.reported_at = control.cluster.now();
        for peer in control.cluster.reachable_others() {
            let (link, report) = (self.link.name.clone(), Box::new(self.progress.clone()));
            control.outbox.send(peer, Message::ClusterProgress { link, report });
        }
        merge_cluster_progress(control, self.link.name.clone(), self.progress.clone());
    }

    /// The parts that get turns.
    fn followed(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().filter(|part| !part.is_left_out)
    }

    fn runners(&self) -> impl Iterator<Item = &Runner> {
        self.followed().map(|part| &part.runner)
    }

    /// The first text that some part has, after the name of its bucket.
    fn first<T: std::fmt::Display>(&self, says: impl Fn(&Runner) -> Option<T>) -> Option<String> {
        self.runners()
            .find_map(|runner| Some(format!("bucket {}: {}", runner.bucket(), says(runner)?)))
    }

    fn sum_up(&mut self, control: &Control<'_>) {
        let (cluster, catalog) = (&*control.cluster, &*control.catalog);
        if self.declarations.has_listing() {
            self.progress.left_out = self.declarations.left_out(catalog);
        }
        let is_left_out = |bucket| self.declarations.is_strong_on_either_side(catalog, bucket);
        let has_all_parts = self.declarations.has_listing()
            && self.own_buckets == OwnBuckets::Known
            && self.arriving.iter().all(is_left_out);
        let is_full = !has_all_parts && self.parts.room() == 0;
        let error = self.first(|runner| runner.progress().checks.difference.clone());
        let lacks_values = |runner: &Runner| runner.progress().checks.lacks_values;
        let misfit =
            self.first(|runner| lacks_values(runner).then(|| self.declarations.misfit(control, runner.bucket()))?);
        let error = error.or_else(|| self.declarations.error()).or_else(|| misfit.clone());
        let error = error.or_else(|| self.first(|runner| runner.progress().error.clone()));
        let error = error.or_else(|| {
            is_full.then(|| format!("it has followed {MAX_PARTS} buckets, deleted ones too, which is the limit; remove the link, and add it again"))
        });
        let is_copying = self
            .runners()
            .any(|runner| catalog.is_copying(runner.link(), runner.progress()));
        // A runner that has just begun goes on with what its predecessor knew.
        let is_unsure =
            self.progress.is_copying || (self.declarations.has_listing() && !self.arriving.iter().all(is_left_out));
        let times = self.followed().map(|part| self.parts.current_at_ms(part));
        let current_at_ms = times
            .chain([self.parts.unchanged_until_ms()])
            .min()
            .flatten()
            .filter(|_| has_all_parts);
        let changing = self.followed().filter(|part| part.is_changing(cluster.now()));
        let unasked_ms = self
            .parts
            .unchanged_until_ms()
            .map_or(0, |at| cluster.wall_millis().saturating_sub(at));
        let lag_ms = changing
            .map(|part| part.runner.progress().lag_ms)
            .fold(unasked_ms, u64::max);
        let mut counts = LinkCounts::default();
        self.parts
            .iter()
            .for_each(|part| counts += part.runner.progress().counts);
        let differs = self
            .runners()
            .any(|runner| runner.progress().checks.difference.is_some());
        let unchecked = self
            .runners()
            .any(|runner| catalog.is_unchecked(runner.link(), runner.progress()));
        let buckets = self
            .runners()
            .filter(|runner| !self.declarations.is_deleted(runner.bucket()))
            .count() as u64;
        let (warning, lacks_accounts) = (self.warning(control), self.lacks_accounts());
        let progress = &mut self.progress;
        (progress.links_version, progress.unchecked) = (catalog.links().version(), unchecked);
        (progress.error, progress.warning, progress.differs) = (error, warning, differs);
        progress.is_copying =
            is_copying || !self.declarations.are_done() || lacks_accounts || (!has_all_parts && is_unsure);
        progress.current_at_ms = progress.current_at_ms.max(current_at_ms);
        (progress.lag_ms, progress.counts, progress.buckets) = (lag_ms, counts, buckets);
        self.advance_order(has_all_parts, misfit);
    }

    /// Whether the source has sent accounts that are not decided here yet.
    fn lacks_accounts(&self) -> bool {
        self.link.accounts && self.agreed.is_some() && self.mark.accounts.is_none()
    }

    fn warning(&self, control: &Control<'_>) -> Option<String> {
        let left_out = &self.progress.left_out;
        let incomplete = (!left_out.is_empty()).then(|| {
            format!(
                "this cluster is incomplete, and cannot be switched to: strong buckets cannot follow a link, so it lacks the keys of {}",
                and(left_out.iter().map(Bucket::as_str))
            )
        });
        // What the parts know of a source that does not answer is old.
        let of_part = |runner: &Runner| link_warning(control.cluster, control.catalog, runner.progress());
        let has_copied_accounts = self.link.accounts && self.progress.source_cluster.is_some();
        let may_miss_revocations = has_copied_accounts && self.progress.source_error.is_some();
        let warnings = [
            incomplete,
            (self.agreed == Some(Agreed::TooFew) && self.is_answering).then(|| TOO_FEW.to_owned()),
            self.account_warning.clone(),
            may_miss_revocations.then(|| MISSES_REVOCATIONS.to_owned()),
            self.lacks_consumers.then(|| {
                "the source has too many followers to keep its log and its deleted keys for all buckets".to_owned()
            }),
            self.is_answering.then(|| self.first(of_part)).flatten(),
        ];
        let warnings: Vec<String> = warnings.into_iter().flatten().collect();
        (!warnings.is_empty()).then(|| warnings.join("; also, "))
    }

    /// An order is finished when all parts have finished it, and a listing that was made after it has no other buckets or declarations.
    fn advance_order(&mut self, has_all_parts: bool, misfit: Option<String>) {
        let (Some(task), Some(order)) = (self.task(), self.link.order) else {
            self.progress.waits_for = None;
            return;
        };
        let (needed, too_few) = match task {
            LinkTask::Drain => (Agreed::All, "a node of the source does not answer, or is recovering"),
            LinkTask::Verify | LinkTask::Repair(_) => (Agreed::Majorities, TOO_FEW),
        };
        // A repair that drops keys may be what lets a declaration succeed.
        let lacks_values = self.runners().any(|runner| runner.progress().checks.lacks_values);
        let needs_declarations = task == LinkTask::Drain || (lacks_values && task != LinkTask::Repair(Keep::Source));
        let hindrances = [
            self.progress.source_error.clone(),
            self.agreed
                .filter(|agreed| *agreed < needed)
                .map(|_| too_few.to_owned()),
            misfit,
            self.declarations.error().filter(|_| needs_declarations),
            self.first(|runner| waits_for(runner.progress(), runner.task()?).cloned()),
        ];
        self.progress.waits_for = hindrances.into_iter().flatten().next();
        let are_declared = self.declarations.are_done() || self.declarations.error().is_some();
        let are_parts_done = self.runners().all(|runner| runner.task().is_none()) || planted(Mutant::PartsNotAwaited);
        if has_all_parts
            && are_parts_done
            && are_declared
            && !self.lacks_accounts()
            && self.progress.waits_for.is_none()
        {
            self.progress.order = order.version;
            if task != LinkTask::Drain {
                self.progress.verified = self.verified();
            }
        }
    }

    /// `None` if some part has ended its order without comparing all keys.
    fn verified(&self) -> Option<Verified> {
        let mut sum = Verified {
            at_ms: self.parts.unchanged_until_ms()?,
            ..Verified::default()
        };
        for runner in self.runners() {
            let part = runner.progress().checks.verified.as_ref()?;
            sum.at_ms = sum.at_ms.max(part.at_ms);
            sum.compared += part.compared;
            sum.repaired += part.repaired;
            sum.different += part.different;
            let keys = part.keys.iter().take(Verified::MAX_KEYS - sum.keys.len());
            sum.keys.extend(keys.filter_map(|key| {
                let mut path = [runner.bucket().as_str().as_bytes(), b"/", key.as_bytes()].concat();
                path.truncate(MAX_KEY_BYTES);
                Key::parse(path).ok()
            }));
        }
        Some(sum)
    }
}
