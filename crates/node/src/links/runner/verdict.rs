//! Decides whether the answer of a source may be applied.

use annulus_coordinator::{Followed, FollowedPage, NoPage};
use annulus_protocol::{LinkPosition, LinkProgress};

use crate::core::Core;

/// What follows from an answer.
pub(super) enum Verdict {
    Apply(FollowedPage),
    /// The link must ask again, from here.
    Move(LinkPosition),
    /// Nothing of this source may be applied. The text says why, and what to do.
    Refuse(String),
}

pub(super) fn of(core: &mut Core, progress: &LinkProgress, followed: Followed) -> Verdict {
    if let Some(reason) = misfit(core, progress, &followed) {
        return Verdict::Refuse(reason);
    }
    if progress.source_cluster.is_none()
        && let Some(token) = readers_of(core, progress, &followed.cluster)
            .next()
            .and_then(|earlier| earlier.position.token())
    {
        return Verdict::Move(LinkPosition::Checking(token.to_owned()));
    }
    match followed.page {
        _ if matches!(progress.position, LinkPosition::Checking(_)) => Verdict::Move(LinkPosition::Beginning),
        Ok(page) => Verdict::Apply(page),
        Err(_) => {
            let name = &progress.name;
            let text = format!(
                "The source of link {name} no longer knows all changes that the link has missed. It copies all keys again."
            );
            core.warn_once("link copies", text);
            Verdict::Move(LinkPosition::Beginning)
        }
    }
}

/// The progress of the bucket's links, present or removed, that have read this source. The latest one is first.
fn readers_of<'a>(core: &'a Core, link: &'a LinkProgress, cluster: &'a str) -> impl Iterator<Item = &'a LinkProgress> {
    let all = core.links.positions_so_far(&link.bucket);
    all.filter(move |other| {
        other.source_bucket == link.source_bucket && other.source_cluster.as_deref() == Some(cluster)
    })
}

fn misfit(core: &Core, progress: &LinkProgress, followed: &Followed) -> Option<String> {
    let LinkProgress {
        bucket, source_bucket, ..
    } = progress;
    let (theirs, ours) = (
        followed.conflicts.as_str(),
        core.bucket_config(bucket).conflicts.as_str(),
    );
    let cluster = &followed.cluster;
    let is_source_restored = match followed.page {
        Ok(_) => false,
        Err(NoPage::Restored) => true,
        // Once the restored nodes are replaced, the source takes the token for an old one.
        Err(NoPage::CopyAgain) => {
            progress.is_source_restored || readers_of(core, progress, cluster).any(|other| other.is_source_restored)
        }
    };
    Some(if core.cluster().is_ok_and(|own| own.id.to_string() == *cluster) {
        "it belongs to this cluster, or to a copy of its data directories; a link follows another cluster".to_owned()
    } else if let Some(known) = progress.source_cluster.as_ref().filter(|known| *known != cluster) {
        format!(
            "it belongs to cluster {cluster}, but the link has followed cluster {known}; correct the address, or remove the link and add it again"
        )
    } else if theirs != ours {
        format!(
            "bucket {source_bucket} has `conflicts` {theirs} there, but bucket {bucket} has {ours} here; declare the same `conflicts` for both"
        )
    } else if followed
        .witnessed
        .as_ref()
        .and_then(|token| core.open_feed_token(bucket, token).ok())
        .is_some_and(|position| core.is_position_ahead_of_log(&position))
    {
        "this cluster was restored from an old backup: the source has writes that it has lost; nothing is merged, because that would delete \
         keys; replace this cluster by a new one that follows the source"
            .to_owned()
    } else if is_source_restored {
        "the source was restored from an old backup: it has lost writes that this cluster has; nothing is merged, because that would delete \
         keys here; promote this cluster and let a new one follow it, or follow the backup with another bucket"
            .to_owned()
    } else {
        return None;
    })
}
