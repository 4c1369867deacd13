//! Finds the links whose whole source has restarted before it had their consumers.
//!
//! Such a restart may be a restore that nothing shows, so the link must stop at a delete that it cannot prove (ADR 37). The operator then
//! repairs it, and all promises must hold afterwards.

use std::collections::BTreeMap;

use annulus_coordinator::Keep;
use annulus_coordinator::{LinkState, LinkTask, LinkView, SourceAnswer, SourceRequest};
use annulus_ring::Bucket;

use super::{Run, Stage, is_following, link_name, order};

/// The link of one bucket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BucketLink {
    source: usize,
    follower: usize,
    bucket: Bucket,
}

/// How far a link has come in storing its consumer at the source.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Consumer {
    #[default]
    NotAsked,
    Asked,
    Stored,
    /// The link has caught up since it was stored.
    Guards,
}

#[derive(Default)]
struct Guard {
    consumer: Consumer,
    /// The last loss that the source has named. Each start of the whole source counts as one.
    last_loss: Option<u64>,
    /// The start that the link may doubt, until it has compared all keys and found no difference.
    doubted_start: Option<u64>,
}

/// What the calls between the clusters show of each link.
#[derive(Default)]
pub(super) struct Guards(BTreeMap<BucketLink, Guard>);

impl Guards {
    /// Returns the link that [`Guards::note_answer`] needs, if the answer matters.
    pub(super) fn note_request(
        &mut self,
        request: &SourceRequest,
        (source, follower): (usize, usize),
    ) -> Option<BucketLink> {
        let (bucket, consumer, checked) = match request {
            SourceRequest::Page(page) => {
                let checked = Some(page.follower.checked_loss);
                (page.bucket.clone(), Consumer::NotAsked, checked)
            }
            SourceRequest::Confirm { bucket, .. } => (bucket.clone(), Consumer::Asked, None),
            SourceRequest::Leave(_) | SourceRequest::Inventory(_) => return None,
        };
        let link = BucketLink {
            source,
            follower,
            bucket,
        };
        let guard = self.0.entry(link.clone()).or_default();
        guard.consumer = guard.consumer.max(consumer);
        guard.doubted_start.take_if(|start| checked >= Some(*start));
        Some(link)
    }

    pub(super) fn note_answer(&mut self, link: BucketLink, answer: &SourceAnswer) {
        let guard = self.0.entry(link).or_default();
        let SourceAnswer::Page(followed) = answer else {
            guard.consumer = guard.consumer.max(Consumer::Stored);
            return;
        };
        let loss = Some(followed.facts.losses.last);
        if loss > guard.last_loss && matches!(guard.consumer, Consumer::Asked | Consumer::Stored) {
            guard.doubted_start = loss;
        }
        guard.last_loss = guard.last_loss.max(loss);
        if guard.consumer == Consumer::Stored && followed.page.as_ref().is_ok_and(|page| !page.has_more) {
            guard.consumer = Consumer::Guards;
        }
    }

    fn doubting(&self) -> Vec<BucketLink> {
        let doubting = self.0.iter().filter(|(_, guard)| guard.doubted_start.is_some());
        doubting.map(|(link, _)| link.clone()).collect()
    }
}

impl Run<'_> {
    /// Call this only if no source has lost data.
    pub(super) fn repair_unguarded_links(&mut self) -> Stage {
        for link in self.clusters.guards.doubting() {
            let (source, bucket) = (link.source, link.bucket.as_str());
            let is_other = |view: &LinkView| view.name != link_name(source, bucket);
            let views = self.await_links(link.follower, "a link without a consumer", |view| {
                is_other(view) || is_following(view) || lacks_proof(view)
            })?;
            if views.iter().any(|view| !is_other(view) && lacks_proof(view)) {
                self.insist(link.follower, &order(source, bucket, LinkTask::Repair(Keep::Source)))?;
                self.await_links(link.follower, "the repair", |view| view.task.is_none())?;
            }
        }
        Ok(())
    }
}

fn lacks_proof(link: &LinkView) -> bool {
    matches!(&link.state, LinkState::Failing(error) if error.contains("cannot prove which"))
}
