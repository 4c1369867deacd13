//! Decides whether the answer of a source may be applied.

use annulus_coordinator::{Followed, LinkTask, NoPage};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{LinkPosition, LinkProgress};

use crate::catalog::Catalog;
use crate::catalog::origins::is_strong_origin;
use crate::cluster::token::open_feed_token;
use crate::control::Control;
use crate::control::links::runner::applying::has_value;
use crate::control::links::runner::asking::Question;
use crate::control::links::runner::{Errand, Runner};
use crate::control::links::source::check_identity;

/// What follows from an answer.
pub(super) enum Verdict {
    Apply,
    /// The link must ask again, from the position that it has now.
    AskAgain,
    /// Nothing of this source may be applied. The text says why, and what to do.
    Refuse(String),
}

impl Runner {
    pub(super) fn judge(&mut self, control: &mut Control<'_>, question: &Question, followed: &Followed) -> Verdict {
        let errand = question.errand;
        let fits = check_identity(
            control.cluster,
            self.progress.source_cluster.as_deref(),
            &followed.cluster,
        )
        .and_then(|()| misfit(control, &self.progress, followed).map_or(Ok(()), Err));
        if let Err(reason) = fits.and_then(|()| self.check_source_links(question, &followed.facts)) {
            return Verdict::Refuse(reason);
        }
        if self.progress.source_cluster.replace(followed.cluster.clone()).is_none()
            && self.inherit(control.catalog, &followed.cluster)
        {
            return Verdict::AskAgain;
        }
        let conflicts = control
            .catalog
            .bucket_config(control.cluster, &self.link.bucket)
            .conflicts;
        if conflicts == followed.conflicts && std::mem::take(&mut self.progress.checks.lacks_values) {
            self.drop_check();
            return self.copy_again(false);
        }
        let has_lost_place = followed.page.is_err() && errand == Errand::Follow;
        // Once the restored nodes are replaced, the source takes the token for an old one.
        if followed.page == Err(NoPage::Restored) || (self.progress.is_source_restored && has_lost_place) {
            return Verdict::Refuse(self.stop_for_restore(control));
        }
        let is_checking = matches!(self.progress.position, LinkPosition::Checking(_));
        if is_checking && self.is_token_judged && followed.facts.losses.last != self.progress.source.loss {
            return self.copy_again(false);
        }
        // A single node that was restored says so until its peers have told it.
        self.progress.is_source_restored &= errand != Errand::Follow;
        if has_lost_place && !followed.facts.knows_token {
            self.doubt();
        }
        self.hear(&followed.facts);
        match (errand, &followed.page) {
            (Errand::Follow, _) if is_checking && !self.is_token_judged => {}
            (_, Ok(_)) => return Verdict::Apply,
            (Errand::Follow, Err(_)) => {
                let name = &self.progress.name;
                let text = format!(
                    "The source of link {name} no longer knows all changes that the link has missed. It copies all keys again."
                );
                control.outbox.warn_once("link copies", text);
            }
            (Errand::Compare | Errand::Review | Errand::Ends, Err(_)) => {
                self.drop_check();
                return Verdict::AskAgain;
            }
        }
        self.copy_again(true)
    }

    /// Keeps the token until the copy has given a new one, because only a token tells a restart of the source from a restore.
    fn copy_again(&mut self, is_token_judged: bool) -> Verdict {
        if let Some(token) = self.progress.position.token() {
            self.progress.position = LinkPosition::Checking(token.to_owned());
        }
        (self.progress.is_copying, self.is_token_judged) = (true, is_token_judged);
        Verdict::AskAgain
    }

    /// A new link takes over what an earlier one knew of the same source, and first asks whether the source still knows its token. Returns
    /// whether there was one. Without it, nobody knows what the source has lost since the bucket got its keys.
    fn inherit(&mut self, catalog: &Catalog, source: &str) -> bool {
        let earlier = readers_of(catalog, &self.progress, source).next().cloned();
        let Some((earlier, token)) = earlier
            .as_ref()
            .and_then(|earlier| Some((earlier, earlier.position.token()?)))
        else {
            self.doubt();
            return false;
        };
        let (progress, checks) = (&mut self.progress, &earlier.checks);
        progress.position = LinkPosition::Checking(token.to_owned());
        progress.is_source_restored = earlier.is_source_restored;
        progress.checks.basis.source_loss = checks.basis.source_loss;
        progress.checks.has_unguarded_writes = checks.has_unguarded_writes;
        if planted(Mutant::LossForgottenWithLink) {
            progress.checks.basis.source_loss = u64::MAX;
        }
        progress.checks.is_doubted = checks.is_doubted;
        progress.checks.lost_token.clone_from(&checks.lost_token);
        // The earlier link may have had another role, so this one may find no difference.
        progress.checks.difference.clone_from(&checks.difference);
        true
    }

    fn stop_for_restore(&mut self, control: &mut Control<'_>) -> String {
        let name = &self.progress.name;
        let reason = format!(
            "the source was restored from an old backup, so it may have lost writes that this cluster has; nothing is merged; \
             `annulus link verify {name}` lets the link go on if no key differs, and `annulus link repair {name} --keep …` resolves those that do"
        );
        self.doubt();
        self.is_token_judged = false;
        if let Some(token) = self.progress.position.token() {
            self.progress.checks.lost_token = Some(token.to_owned());
        }
        let is_news = !std::mem::replace(&mut self.progress.is_source_restored, true);
        if is_news && matches!(self.task(), Some(LinkTask::Repair(_))) {
            // The operator has decided about another state of the source.
            self.progress.checks.verified = None;
            self.finish_order();
        }
        self.progress.checks.difference = Some(reason.clone());
        if is_news {
            // An order begins a new runner, which knows only what was published.
            self.publish(control);
        }
        reason
    }
}

/// The progress of the bucket's links, present or removed, that have read this source. The latest one is first.
fn readers_of<'a>(
    catalog: &'a Catalog,
    link: &'a LinkProgress,
    source: &'a str,
) -> impl Iterator<Item = &'a LinkProgress> {
    let all = catalog.links().positions_so_far(&link.bucket);
    all.filter(move |other| {
        other.source_bucket == link.source_bucket && other.source_cluster.as_deref() == Some(source)
    })
}

fn misfit(control: &Control<'_>, progress: &LinkProgress, followed: &Followed) -> Option<String> {
    let cluster = &*control.cluster;
    let LinkProgress {
        bucket, source_bucket, ..
    } = progress;
    let conflicts = control.catalog.bucket_config(cluster, bucket).conflicts;
    let (theirs, ours) = (followed.conflicts.as_str(), conflicts.as_str());
    let has_values = followed
        .page
        .as_ref()
        .is_ok_and(|page| page.keys.iter().any(|(_, export)| has_value(export)));
    let is_other_type = followed.conflicts.is_typed() || conflicts.is_typed();
    // A bucket gets another type only when it is empty. So a part must bring the last deletes before its own bucket can follow.
    let takes_deletes = progress.is_part && (!has_values || is_other_type);
    let origin = followed.facts.origin;
    let is_new_origin = progress.source.origin != Some(origin);
    if progress.is_part && is_new_origin && is_strong_origin(&followed.cluster, source_bucket, origin) {
        return Some("the bucket has just become strong there".to_owned());
    }
    if theirs != ours && !takes_deletes {
        return Some(format!(
            "bucket {source_bucket} has `conflicts` {theirs} there, but bucket {bucket} has {ours} here; declare the same `conflicts` for both"
        ));
    }
    // If both were restored, one of them must be repaired first.
    let witnessed = followed
        .witnessed
        .as_ref()
        .filter(|_| progress.checks.lost_token.is_none())?;
    let position = open_feed_token(cluster, bucket, witnessed).ok()?;
    control.store.is_position_ahead_of_log(cluster, &position).then(|| {
        "this cluster was restored from an old backup: the source has writes that it has lost; nothing is merged, because that would delete \
         keys; run `annulus link verify` and, if keys differ, `annulus link repair` at the source, for its link from this bucket".to_owned()
    })
}
