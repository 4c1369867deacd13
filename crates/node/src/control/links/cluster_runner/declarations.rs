//! Copies the declarations of a source, except for what depends on a cluster's nodes: `n`, `regions`, `home`, `r` and `w`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{ConflictPolicy, Instant};
use annulus_coordinator::{
    BucketPatch, Consistency, Failure, LinkRole, ListedBucket, Patch, Reply, SharedSettings, SourceLink,
};
use annulus_mutants::{Mutant, planted};
use annulus_ring::Bucket;
use annulus_sorting::Gather as _;

use crate::catalog::{Catalog, DeclaredLink, default_config};
use crate::control::Control;
use crate::control::changes;
use crate::control::declaring::{Asked, Copied, Declaring};
use crate::control::links::Tools;
use crate::requester::Requester;
use crate::wording::and;

/// Declarations in progress. They share syncs.
const MAX_RUNNING: usize = 8;
/// The pause after a declaration has failed.
const RETRY: Duration = Duration::from_secs(1);
/// Failures are reported after so many attempts. At first, the deletes that have emptied the bucket may be on their way.
const TOLERATED: u32 = 4;

/// When a declaration of the source replaces the one here. Clusters that follow each other must not undo each other's changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Rule {
    /// The source is a standby of this cluster, so its declarations are only copies.
    #[default]
    Never,
    IfLater,
    /// This cluster is a standby of the source, and of no other one.
    Always {
        /// If the source takes writes: the [`DeclaredLink::created`] of the link. Settings that were copied since then are not replaced by
        /// earlier ones, because such a source goes back only if it was restored.
        keeps_copies_since: Option<u64>,
        /// If the source has followed this cluster: when that ended, or when this one became its standby, whichever was first. The source may
        /// have been promoted without the last changes from before then.
        keeps_changes_until: Option<u64>,
    },
}

impl Rule {
    pub(super) fn of(catalog: &Catalog, link: &DeclaredLink, source: &str, theirs: &[SourceLink]) -> Rule {
        let follows = theirs.iter().any(|back| back.leads_back);
        let followed_until = follows.then_some(u64::MAX).or_else(|| catalog.followed_until(source));
        let is_source_our_standby = theirs.iter().any(|back| back.is_standby && back.leads_back);
        match (link.role == LinkRole::Standby, is_source_our_standby) {
            (false, true) => Rule::Never,
            (true, false) if catalog.links().for_all().len() == 1 => Rule::Always {
                keeps_copies_since: theirs.iter().all(|link| !link.is_standby).then_some(link.created),
                keeps_changes_until: link
                    .standby_since
                    .zip(followed_until)
                    .map(|(since, until)| since.min(until)),
            },
            _ => Rule::IfLater,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Declarations {
    rule: Rule,
    /// Whether the link was a standby.
    is_promoted: bool,
    /// As of the last listing with which majorities have agreed.
    theirs: BTreeMap<Bucket, ListedBucket>,
    has_listing: bool,
    /// The buckets with settings that the source may have lost. Only an operator undoes these.
    disputed: BTreeSet<Bucket>,
    /// Those of them that a repair has given up.
    given_up: BTreeSet<Bucket>,
    /// The strong buckets that the source has deleted, but that have keys here. No link brings deletes for these, so they stay.
    undeletable: BTreeSet<Bucket>,
    /// The fingerprint of this cluster's declarations when they were last compared with these.
    compared: Option<u64>,
    /// The buckets whose declaration has yet to begin.
    waiting: BTreeSet<Bucket>,
    /// By the numbers of their requests.
    running: BTreeMap<u64, Bucket>,
    failed: BTreeMap<Bucket, Failed>,
}

#[derive(Debug)]
struct Failed {
    attempts: u32,
    /// When to try again.
    retry_at: Instant,
    why: String,
}

impl Declarations {
    pub(super) fn new(role: LinkRole) -> Declarations {
        Declarations {
            is_promoted: role == LinkRole::Promoted,
            ..Declarations::default()
        }
    }

    pub(super) fn set_rule(&mut self, rule: Rule) {
        if std::mem::replace(&mut self.rule, rule) != rule {
            self.compared = None;
        }
    }

    /// Whether the source has said which buckets it has.
    pub(super) fn has_listing(&self) -> bool {
        self.has_listing
    }

    pub(super) fn hear(&mut self, listed: Vec<ListedBucket>) {
        self.theirs = listed
            .into_iter()
            .map(|listed| (listed.bucket.clone(), listed))
            .gather();
        (self.has_listing, self.compared) = (true, None);
    }

    /// The buckets of the source whose keys this cluster lacks because they are strong on either side, in order.
    pub(super) fn left_out(&self, catalog: &Catalog) -> Vec<Bucket> {
        // A standby of this cluster has nothing that this one lacks.
        let existing = self
            .theirs
            .values()
            .filter(|listed| listed.exists && self.rule != Rule::Never);
        let buckets = existing.map(|listed| &listed.bucket);
        buckets
            .filter(|bucket| self.is_strong_on_either_side(catalog, bucket) && !planted(Mutant::LeftOutUnnamed))
            .cloned()
            .collect()
    }

    /// Whether the bucket is strong here, and the source lacked it at the last listing. No part would notice its keys there.
    pub(super) fn is_only_strong_here(&self, catalog: &Catalog, bucket: &Bucket) -> bool {
        catalog.is_declared_strong(bucket) && !self.theirs.get(bucket).is_some_and(|listed| listed.exists)
    }

    /// Whether the source had deleted the bucket at the last listing.
    pub(super) fn is_deleted(&self, bucket: &Bucket) -> bool {
        self.theirs.get(bucket).is_some_and(|listed| !listed.exists)
    }

    pub(super) fn is_strong_on_either_side(&self, catalog: &Catalog, bucket: &Bucket) -> bool {
        self.theirs.get(bucket).is_some_and(is_strong) || catalog.is_declared_strong(bucket)
    }

    /// Whether the first attempt to declare the bucket has not ended.
    pub(super) fn is_awaited(&self, bucket: &Bucket) -> bool {
        (self.waiting.contains(bucket) || self.is_running(bucket)) && !self.failed.contains_key(bucket)
    }

    /// Whether no first attempt is left.
    pub(super) fn is_at_rest(&self) -> bool {
        self.waiting
            .iter()
            .chain(self.running.values())
            .all(|bucket| self.failed.contains_key(bucket))
    }

    /// Whether all buckets have the settings that they should have.
    pub(super) fn are_done(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    /// Why some bucket does not get them.
    pub(super) fn error(&self) -> Option<String> {
        if !self.disputed.is_empty() {
            return Some(format!(
                "this cluster has settings that the source lacks or has lost, for {}; make the source equal with `annulus bucket set` or `delete`; \
                 `annulus link repair --keep source` drops these settings, and also all keys that the source lacks, so export those first",
                and(self.disputed.iter().map(Bucket::as_str))
            ));
        }
        let (bucket, Failed { why, .. }) = self.failed.iter().find(|(_, failed)| failed.attempts >= TOLERATED)?;
        Some(if self.is_deleted(bucket) {
            format!("bucket {bucket} was deleted at the source, but cannot be deleted here: {why}")
        } else {
            format!("bucket {bucket} cannot get the settings that it has at the source: {why}")
        })
    }

    /// Says if a bucket has other `conflicts` than at the source, and the link does not change that.
    pub(super) fn misfit(&self, control: &Control<'_>, bucket: &Bucket) -> Option<String> {
        let theirs = self.theirs.get(bucket).and_then(|listed| listed.settings);
        let theirs = theirs.map(|settings| settings.conflicts).unwrap_or_default();
        let ours = control.catalog.bucket_config(control.cluster, bucket).conflicts;
        (theirs != ours && self.needed(control, bucket).is_none()).then(|| {
            let [theirs, ours] = [theirs, ours].map(|conflicts| conflicts.as_str());
            format!("it has `conflicts` {theirs} at the source, but {ours} here, so no value arrives; declare the same `conflicts` for both")
        })
    }

    /// Finds the buckets that need a declaration. Returns false if neither side has changed since the last call.
    pub(super) fn compare(&mut self, control: &Control<'_>) -> bool {
        let own = control.catalog.buckets().fingerprint();
        if self.compared.replace(own) == Some(own) {
            return false;
        }
        let declared = || control.catalog.buckets().declared().map(|(bucket, _)| bucket);
        let all = || self.theirs.keys().chain(declared());
        let differing: BTreeSet<&Bucket> = all()
            .filter(|bucket| self.difference(control, bucket).is_some())
            .gather();
        let given_up = self
            .given_up
            .iter()
            .filter(|bucket| differing.contains(bucket))
            .cloned()
            .gather();
        let disputed = differing
            .into_iter()
            .filter(|bucket| self.is_disputed(control.catalog, bucket))
            .cloned()
            .gather();
        let waiting = all()
            .filter(|bucket| self.needed(control, bucket).is_some())
            .cloned()
            .gather();
        (self.given_up, self.disputed, self.waiting) = (given_up, disputed, waiting);
        self.failed.retain(|bucket, _| self.waiting.contains(bucket));
        true
    }

    /// An operator wants what the source has.
    pub(super) fn give_up_disputed(&mut self) {
        self.waiting.extend(self.disputed.iter().cloned());
        self.given_up.append(&mut self.disputed);
    }

    /// Begins as many declarations as may be in progress.
    pub(super) fn advance(&mut self, tools: &mut Tools<'_>) {
        let now = tools.control.cluster.now();
        while self.running.len() < MAX_RUNNING {
            let is_due = |bucket: &&Bucket| {
                !self.is_running(bucket) && self.failed.get(*bucket).is_none_or(|failed| failed.retry_at <= now)
            };
            let Some(bucket) = self.waiting.iter().find(is_due).cloned() else {
                break;
            };
            self.waiting.remove(&bucket);
            let Some(asked) = self.needed(&tools.control, &bucket) else {
                self.failed.remove(&bucket);
                continue;
            };
            let number = tools.next_number();
            let mut declaring = Declaring::new(tools.control.cluster, bucket.clone(), asked);
            let only_marks = self.new_mark(&tools.control, &bucket).is_some();
            debug_assert!(
                only_marks || self.rule != Rule::Never,
                "a standby's declarations never return to its source"
            );
            declaring.copied = (!only_marks).then(|| Copied {
                authored: self.theirs.get(&bucket).map_or(0, |listed| listed.authored),
                replaced: tools.control.catalog.authored(&bucket),
            });
            changes::begin(&mut tools.control, Requester::Link(number), declaring);
            self.running.insert(number, bucket);
        }
    }

    pub(super) fn has_requested(&self, number: u64) -> bool {
        self.running.contains_key(&number)
    }

    pub(super) fn on_reply(&mut self, tools: &mut Tools<'_>, number: u64, reply: Reply) {
        let Some(bucket) = self.running.remove(&number) else {
            return;
        };
        let catalog = &*tools.control.catalog;
        match reply {
            Ok(_) => {
                self.failed.remove(&bucket);
                if catalog.lacks_keys(&bucket) && !catalog.is_declared_strong(&bucket) {
                    self.waiting.insert(bucket);
                }
            }
            Err(Failure::BucketHoldsKeys { .. }) if self.is_deleted(&bucket) && catalog.is_declared_strong(&bucket) => {
                self.failed.remove(&bucket);
                self.undeletable.insert(bucket);
            }
            Err(failure) => {
                let failed = Failed {
                    attempts: self
                        .failed
                        .get(&bucket)
                        .map_or(0, |failed| failed.attempts)
                        .saturating_add(1),
                    retry_at: tools.control.cluster.now() + RETRY,
                    why: failure.to_string(),
                };
                self.failed.insert(bucket.clone(), failed);
                self.waiting.insert(bucket);
            }
        }
        self.advance(tools);
    }

    fn is_running(&self, bucket: &Bucket) -> bool {
        self.running.values().any(|running| running == bucket)
    }

    /// The request that makes a bucket's declaration like the source's. `None` if it is, or if it must stay as it is.
    fn needed(&self, control: &Control<'_>, bucket: &Bucket) -> Option<Asked> {
        let catalog = &*control.catalog;
        // The mark comes first, because the bucket may be unable to become strong.
        if let lacks_keys @ Some(_) = self.new_mark(control, bucket) {
            return Some(Asked::Patch(BucketPatch {
                lacks_keys,
                ..BucketPatch::default()
            }));
        }
        let mut asked = self
            .difference(control, bucket)
            .filter(|_| !self.is_disputed(catalog, bucket))?;
        if let Asked::Patch(patch) = &mut asked {
            patch.lacks_keys = if !self.theirs.get(bucket).is_some_and(is_strong) {
                Some(false)
            } else {
                (self.is_promoted && !catalog.is_declared_strong(bucket)).then_some(true)
            };
        }
        Some(asked)
    }

    /// Whether a standby lacks a bucket's keys. `None` if it has noted that already, or cannot know.
    fn new_mark(&self, control: &Control<'_>, bucket: &Bucket) -> Option<bool> {
        let catalog = &*control.catalog;
        // A mark is a declaration, so it must not bring back a bucket that was deleted here later.
        let becomes_strong =
            self.theirs.get(bucket).is_some_and(is_strong) && self.difference(control, bucket).is_some();
        let lacks_keys = becomes_strong || catalog.is_declared_strong(bucket);
        let is_news = lacks_keys != catalog.lacks_keys(bucket) && (lacks_keys || self.has_listing);
        (is_news && catalog.links().check_no_standby(bucket).is_err()).then_some(lacks_keys)
    }

    fn difference(&self, control: &Control<'_>, bucket: &Bucket) -> Option<Asked> {
        let is_mirror = matches!(self.rule, Rule::Always { .. }) && self.has_listing;
        let listed = self.theirs.get(bucket);
        let (theirs, their_time) = listed.map_or((None, 0), |listed| (listed.settings, listed.authored));
        let own = control.catalog.buckets().config(bucket).map(SharedSettings::from);
        let authored = control.catalog.authored(bucket);
        // A declaration of the defaults changes no setting.
        let is_later = their_time > authored || (their_time == authored && own.is_none());
        if own == theirs || !(is_mirror || (self.rule == Rule::IfLater && is_later)) {
            return None;
        }
        // The bucket may return, and its copies must then live where this cluster's operator wants them. But a strong one would become
        // eventual, and stay so when it is restored.
        let keeps_shape = is_mirror && has_own_settings(control, bucket) && !control.catalog.is_declared_strong(bucket);
        if self.is_deleted(bucket) && is_later && !keeps_shape {
            return (!self.undeletable.contains(bucket)).then_some(Asked::Removal);
        }
        let defaults = || SharedSettings::from(&default_config(control.cluster.ring.usual_placement()));
        let wanted = theirs.unwrap_or_else(defaults);
        (own != Some(wanted)).then(|| Asked::Patch(patch_to(wanted)))
    }

    /// Whether a declaration that differs is one that the source has never had, or a later copy than the source has now.
    fn is_disputed(&self, catalog: &Catalog, bucket: &Bucket) -> bool {
        let (
            Rule::Always {
                keeps_copies_since,
                keeps_changes_until,
            },
            Some(own),
        ) = (self.rule, catalog.buckets().get(bucket))
        else {
            return false;
        };
        let theirs = self.theirs.get(bucket).map_or(0, |listed| listed.authored);
        // A change of these settings here has no `authored`. A mark has one, but is no copy.
        let is_later_copy = keeps_copies_since.is_some_and(|since| own.version > since && own.authored > Some(theirs));
        let authored = catalog.authored(bucket);
        let is_only_here = theirs == 0 && own.config.is_some() && authored > 0;
        // Only an empty bucket becomes strong, and a deleted one has the defaults.
        let affects_keys = self
            .theirs
            .get(bucket)
            .and_then(|listed| listed.settings)
            .is_none_or(|settings| {
                !settings.is_strong
                    && (own.config.is_some()
                        || settings.ttl.is_some()
                        || settings.conflicts != ConflictPolicy::default())
            });
        let was_missed = affects_keys && theirs < authored && Some(authored) < keeps_changes_until;
        (is_only_here || was_missed || (is_later_copy && !own.lacks_keys)) && !self.given_up.contains(bucket)
    }
}

/// Whether a bucket has other than the default `n`, `regions`, `r` or `w`.
fn has_own_settings(control: &Control<'_>, bucket: &Bucket) -> bool {
    let cluster = &*control.cluster;
    let (own, usual) = (
        control.catalog.bucket_config(cluster, bucket),
        default_config(cluster.ring.usual_placement()),
    );
    cluster.ring.is_regional(own.placement)
        || cluster.ring.copies_of(own.placement) != cluster.ring.replicas()
        || (own.r, own.w) != (usual.r, usual.w)
}

fn is_strong(listed: &ListedBucket) -> bool {
    listed.settings.is_some_and(|settings| settings.is_strong)
}

fn patch_to(wanted: SharedSettings) -> BucketPatch {
    let common = BucketPatch {
        conflicts: Patch::Set(wanted.conflicts),
        ttl: wanted.ttl.map_or(Patch::Reset, Patch::Set),
        ..BucketPatch::default()
    };
    if wanted.is_strong {
        // Without a declaration, programs would get an eventual bucket after a promotion, and their locks would not hold.
        return BucketPatch {
            consistency: Patch::Set(Consistency::Strong),
            ..common
        };
    }
    BucketPatch {
        consistency: Patch::Reset,
        mode: Patch::Set(wanted.mode),
        durability: Patch::Set(wanted.durability),
        max_siblings: Patch::Set(wanted.max_siblings),
        ..common
    }
}
