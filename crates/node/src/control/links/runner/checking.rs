//! Decides when a link compares its bucket with the source, what it requires of each key, and what follows from the result (ADR 37).

use annulus_causality::Reach;
use annulus_coordinator::{Caution, Demand, Difference, Doubt, Keep};
use annulus_coordinator::{LinkName, LinkRole, LinkTask, Verified};
use annulus_protocol::{CheckBasis, LinkPosition};
use annulus_ring::Key;

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::links::runner::check::{Aim, Check, Pass};
use crate::control::links::runner::{Errand, Runner};
use crate::control::links::view::would_empty_bucket;
use crate::data::store::Store;
use crate::io::Severity;
use crate::outbox::Outbox;

impl Runner {
    /// The order that is not finished.
    pub(crate) fn task(&self) -> Option<LinkTask> {
        let order = self
            .link
            .order
            .filter(|order| order.version > self.progress.checks.order);
        order.map(|order| order.task)
    }

    pub(super) fn finish_order(&mut self) {
        debug_assert!(self.task().is_some(), "an order ends once");
        self.progress.checks.order = self.link.order.map_or(0, |order| order.version);
        self.progress.checks.hindrance = None;
    }

    /// What a check covers if it begins now.
    pub(super) fn basis(&self, catalog: &Catalog, store: &Store) -> CheckBasis {
        let checked = self.progress.checks.basis;
        CheckBasis {
            source_loss: self.progress.source.loss.max(checked.source_loss),
            own_loss: store.losses().certain.max(checked.own_loss),
            equal_as: catalog.equal_as(&self.link, &self.progress),
        }
    }

    /// The source's closed spans may cover writes that it has lost. They prove nothing until a new check has found the key in order.
    pub(super) fn doubt(&mut self) {
        let checks = &mut self.progress.checks;
        (checks.is_doubted, checks.is_due, checks.is_copy_in_order) = (true, true, false);
        self.drop_check();
    }

    /// The next check begins with the first key.
    pub(super) fn drop_check(&mut self) {
        (self.check, self.progress.passed) = (None, None);
    }

    /// Ends a check that is finished, and begins one that is due.
    pub(super) fn plan_check(&mut self, control: &mut Control<'_>) {
        if control.catalog.equal_as(&self.link, &self.progress).is_none() {
            let bases = self.check.iter_mut().map(|check| &mut check.basis);
            bases
                .chain([&mut self.progress.checks.basis])
                .for_each(|basis| basis.equal_as = None);
        }
        if let Some(check) = self.check.take_if(|check| check.is_finished()) {
            self.conclude(control, check);
        }
        if self.check.is_some() || self.progress.source_cluster.is_none() {
            return;
        }
        let (checks, basis) = (&self.progress.checks, self.basis(control.catalog, control.store));
        let aim = match self.task() {
            Some(LinkTask::Verify) => Aim::Verify,
            Some(LinkTask::Repair(keep)) => Aim::Repair(keep),
            _ if self.progress.is_source_restored => return,
            _ if checks.is_due || checks.basis != basis => Aim::Guard,
            _ => return,
        };
        if std::mem::take(&mut self.progress.is_source_restored) {
            // Only an operator lets a link go on after a restore.
            (self.progress.position, self.progress.is_copying) = (LinkPosition::Beginning, true);
        }
        self.progress.checks.is_due = true;
        let check = self.check.insert(Check::new(aim, basis, Pass::BEGINNING));
        self.progress
            .passed
            .take_if(|passed| (passed.link_version, passed.basis) != (self.link.version, basis));
        if let Some(passed) = self.progress.passed.clone() {
            check.skip(passed);
        }
    }

    /// The first page of a copy has arrived. The copy looks at all keys, so it can be the pass of a check.
    pub(super) fn begin_copy(&mut self, control: &Control<'_>, is_bucket_empty: bool) {
        self.progress.checks.is_doubted &= !is_bucket_empty;
        self.progress.checks.is_due = true;
        (self.progress.checks.is_copy_in_order, self.progress.passed) = (true, None);
        if self.check.as_ref().is_none_or(|check| check.aim == Aim::Guard) {
            self.check = Some(Check::new(
                Aim::Guard,
                self.basis(control.catalog, control.store),
                Pass::WithCopy,
            ));
        }
    }

    /// A repair that would empty a bucket which the source does not have only counts the differences. Such an order is refused, unless it is
    /// given before the link has heard its source.
    pub(super) fn spare_bucket_without_source(&mut self, outbox: &mut Outbox) {
        let would_empty = |check: &&mut Check| check.aim == Aim::Repair(Keep::Source);
        if self.progress.source.lacks_bucket
            && let Some(check) = self.check.as_mut().filter(would_empty)
        {
            check.aim = Aim::Verify;
            let text = format!(
                "Link {} repairs nothing: {}.",
                self.title(),
                would_empty_bucket(&self.progress)
            );
            outbox.log(Severity::Warn, text);
        }
    }

    fn conclude(&mut self, control: &mut Control<'_>, check: Check) {
        self.progress.passed = None;
        let checks = &mut self.progress.checks;
        checks.is_doubted = check.has_unproven || (checks.is_doubted && check.first.is_some());
        checks.hindrance = None;
        if check.first.is_none() || matches!(check.aim, Aim::Repair(_)) {
            checks.lost_token = None;
        }
        if let Aim::Repair(_) = check.aim {
            // The result of a repair is what a verification finds after it.
            self.check = Some(Check::new(Aim::Verify, check.basis, Pass::BEGINNING));
            return;
        }
        if check.first.is_none() {
            debug_assert_eq!(
                check.tally.different, 0,
                "only a check without a difference counts as passed"
            );
            let basis = check.basis;
            checks.is_due = false;
            checks.basis = CheckBasis {
                source_loss: basis.source_loss.max(checks.basis.source_loss),
                ..basis
            };
        }
        self.set_difference(control, check.first.as_ref());
        if check.aim == Aim::Verify && !self.progress.checks.lacks_values {
            self.progress.checks.verified = Some(Verified {
                at_ms: control.cluster.wall_millis(),
                repaired: std::mem::take(&mut self.repaired),
                ..check.tally
            });
            self.finish_order();
        }
        self.publish(control);
    }

    pub(super) fn set_difference(&mut self, control: &mut Control<'_>, found: Option<&(Key, Difference)>) {
        let name = &self.progress.name;
        let text = found.map(|(key, why)| {
            let (key, (what, remedy)) = (key.as_bytes().escape_ascii().to_string(), explain(name, *why));
            format!(
                "the bucket differs from its source at key \"{key:.100}\": {what}; the link has stopped, and has deleted nothing; \
                 `annulus link verify {name}` counts such keys, and {remedy}"
            )
        });
        let before = std::mem::replace(&mut self.progress.checks.difference, text);
        match (before, &self.progress.checks.difference) {
            (None, Some(text)) => control
                .outbox
                .log(Severity::Warn, format!("Link {} is failing: {text}.", self.title())),
            (Some(_), None) => control.outbox.log(
                Severity::Info,
                format!("The bucket of link {name} no longer differs from its source."),
            ),
            _ => return,
        }
        self.publish(control);
    }

    /// What the link requires of the keys of a page. `reach` is that of the source.
    pub(super) fn caution(
        &self,
        cluster: &Cluster,
        catalog: &Catalog,
        has_present_state: bool,
        reach: &Reach,
    ) -> Caution {
        // An operator asks whether the two are equal now, not whether a link in the other direction may yet make them so.
        let is_ordered = self.check.as_ref().is_some_and(|check| check.aim != Aim::Guard);
        let demand = if !has_present_state || self.check.is_none() {
            Demand::Nothing
        } else if catalog.is_sole_standby(&self.link) && (is_ordered || !self.progress.source.follows_back) {
            Demand::Equal
        } else if self.link.role == LinkRole::Standby {
            Demand::BothIntact
        } else {
            Demand::SourceIntact
        };
        // What another link has found about its source also holds for what this one relays.
        let links = catalog.links().of_bucket(&self.link.bucket);
        let reports = links.filter_map(|link| catalog.links().progress_of(link));
        let others = reports.filter(|other| other.name != self.progress.name);
        let doubted = others.filter(|other| other.checks.is_doubted && other.checks.difference.is_some());
        let here = catalog.links().reach_of(&self.link.bucket);
        // A cluster forgets a delete only after `link_delete_lifetime`. So it matters only if the other one is far behind.
        let margin = u64::try_from((cluster.settings().link_delete_lifetime / 2).as_millis()).unwrap_or(u64::MAX);
        let far_ahead = |one: &Reach, other: &Reach, matters: bool| {
            let is_far_ahead = |&(origin, until): &(_, u64)| {
                let behind = other.of(origin).filter(|_| Some(origin) != self.progress.source.origin);
                matters && behind.is_some_and(|behind| behind.saturating_add(margin) < until)
            };
            Reach(one.0.iter().copied().filter(is_far_ahead).collect())
        };
        Caution {
            source: self.progress.source.origin,
            demand,
            is_standby: self.link.role == LinkRole::Standby,
            has_other_links: catalog.links().of_bucket(&self.link.bucket).count() > 1,
            trusts_imports: self.link.trusts_imports,
            doubt: Doubt::About(doubted.filter_map(|other| other.source.origin).collect()),
            is_source_doubted: false,
            past_there: far_ahead(reach, &here, demand != Demand::Nothing),
            past_here: far_ahead(&here, reach, demand != Demand::Equal),
            keep: None,
        }
    }

    /// Whether no closed span may remove a version of this key.
    pub(super) fn doubts(&self, errand: Errand, key: &Key) -> bool {
        let Some(check) = &self.check else {
            return self.progress.checks.is_doubted;
        };
        (check.aim == Aim::Verify && errand != Errand::Follow)
            || check.is_different(key)
            || (self.progress.checks.is_doubted && !check.has_cleared(key))
    }
}

/// What a difference is, and the command that ends it.
fn explain(link: &LinkName, why: Difference) -> (&'static str, String) {
    let (what, keep, effect) = match why {
        Difference::WrittenHere | Difference::LostHere => (
            "it was written, deleted or lost here, and the source will not learn of that",
            "source",
            "undoes that",
        ),
        Difference::LostThere | Difference::OfThirdCluster => (
            "the source has lost a write that this bucket has, or lacks that of a third cluster",
            "both",
            "brings them to the source if it can take them; `--keep source` would drop their last copies; if they are a third cluster's, \
             no repair drops them",
        ),
        Difference::Unproven => (
            "the source has lost or deleted a value that this bucket has, and cannot prove which",
            "both",
            "keeps such values; if you know that the source has lost nothing, use `--keep source`",
        ),
        Difference::Uncountable => (
            "both sides may have counted the same increments, after a loss or a reset",
            "source",
            "drops what was counted or reset here; if the bucket has other links, see \"Resets\" in docs/link-repair.md",
        ),
        Difference::Copied => {
            let what =
                "one side has imported or restored the counter, which may include what the other side has counted";
            let trust = format!("`annulus link add {link} … --trust-imports` adds up both sides");
            return (
                what,
                format!("{trust}, even if that counts twice; first see \"Copied counters\" in docs/link-repair.md"),
            );
        }
    };
    (what, format!("`annulus link repair {link} --keep {keep}` {effect}"))
}
