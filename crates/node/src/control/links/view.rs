//! Says how a link is doing, from the last report of the node that runs it.

use std::time::Duration;

use annulus_causality::MAX_SKEW;
use annulus_coordinator::{Covers, Link, LinkRole, LinkState, LinkTask, LinkView};
use annulus_protocol::{ClusterProgress, LinkProgress, SourceRole};

use crate::catalog::link_state::age_of;
use crate::catalog::{Catalog, DeclaredLink, wall_ms_of};
use crate::cluster::Cluster;
use crate::control::links::{HEARTBEAT, runner_of};
use crate::data::store::Store;

/// A heartbeat may take so much longer than usual before the link counts as behind. Reports alone are up to a second old.
const GRACE: Duration = Duration::from_secs(2);

/// All links, sorted by name.
pub(crate) fn link_views(cluster: &Cluster, catalog: &Catalog, store: &Store) -> Vec<LinkView> {
    let links = catalog.links().all();
    links.map(|link| link_view(cluster, catalog, store, link)).collect()
}

pub(super) fn link_view(cluster: &Cluster, catalog: &Catalog, store: &Store, link: &DeclaredLink) -> LinkView {
    let (links, name, state) = (catalog.links(), &link.name, catalog.state_of_whole(cluster, link));
    let report = match &link.covers {
        Covers::Bucket { bucket, .. } => {
            let progress = links.progress_of(&link.part(bucket));
            progress.map(|progress| summary(cluster, catalog, link, progress))
        }
        Covers::Cluster => links.reports().of_cluster(name, link.created).cloned(),
    };
    let report = report.unwrap_or_default();
    let unheard = age_of(cluster, report.current_at_ms.unwrap_or(wall_ms_of(link.created)));
    // The source holds the next request until something changes.
    let is_waiting = state == LinkState::Following && unheard <= HEARTBEAT + GRACE;
    let task = link
        .order
        .filter(|order| order.version > report.order)
        .map(|order| order.task);
    let parts = links.of_buckets().filter(|part| part.name == *name);
    let parts: Vec<&LinkProgress> = parts.filter_map(|part| links.progress_of(part)).collect();
    let takes_writes = |part: &&LinkProgress| part.error.is_none() && part.source.role == SourceRole::TakesWrites;
    let source_takes_writes = report.source_cluster.is_some()
        && report.source_error.is_none()
        && (parts.is_empty() || parts.iter().any(takes_writes));
    LinkView {
        source_takes_writes,
        name: name.clone(),
        from: link.from.clone(),
        covers: link.covers.clone(),
        accounts: link.accounts,
        trusts_imports: link.trusts_imports,
        buckets: (link.covers == Covers::Cluster).then_some(report.buckets),
        left_out: report.left_out,
        is_standby: link.role == LinkRole::Standby,
        state,
        differs: report.differs,
        task,
        waits_for: task.and(report.waits_for),
        verified: report.verified.filter(|_| matches!(task, None | Some(LinkTask::Drain))),
        behind: if is_waiting {
            Duration::from_millis(report.lag_ms)
        } else {
            unheard
        },
        warning: report.warning,
        node: runner_of(cluster, catalog, store, link).map(|node| cluster.name_of(node)),
        source_cluster: report.source_cluster,
        current_at_ms: report.current_at_ms,
        counts: report.counts,
    }
}

/// What a view shows of a link for one bucket, in the form that a link for all buckets reports.
fn summary(cluster: &Cluster, catalog: &Catalog, link: &Link, progress: &LinkProgress) -> ClusterProgress {
    ClusterProgress {
        source_cluster: progress.source_cluster.clone(),
        warning: link_warning(cluster, catalog, progress),
        differs: progress.checks.difference.is_some(),
        current_at_ms: progress.current_at_ms,
        lag_ms: progress.lag_ms,
        order: progress.checks.order,
        waits_for: link.order.and_then(|order| waits_for(progress, order.task)).cloned(),
        verified: progress.checks.verified.clone(),
        counts: progress.counts,
        ..ClusterProgress::default()
    }
}

/// Why a task gets no further.
pub(super) fn waits_for(progress: &LinkProgress, task: LinkTask) -> Option<&String> {
    let checks = &progress.checks;
    let difference = checks.difference.as_ref().filter(|_| task == LinkTask::Drain);
    progress.error.as_ref().or(checks.hindrance.as_ref()).or(difference)
}

/// Why a link does not repair a bucket that its source lacks, and what an operator can do.
pub(super) fn would_empty_bucket(progress: &LinkProgress) -> String {
    let bucket = &progress.source_bucket;
    if progress.is_part {
        format!(
            "the source has no bucket {bucket}, or has lost all its keys, so this would delete their last copies; `--keep both` brings \
             them to the source; to delete them instead, write any key to that bucket there, and run `annulus link verify` first"
        )
    } else {
        format!(
            "the source has no bucket {bucket}, so this would delete all keys; if you want that, declare the bucket there first"
        )
    }
}

pub(super) fn link_warning(cluster: &Cluster, catalog: &Catalog, progress: &LinkProgress) -> Option<String> {
    if let Some(warning) = warning_about_writes(cluster, catalog, progress) {
        return Some(warning);
    }
    if progress.source.lacks_bucket
        && !progress.is_part
        && (!progress.is_copying || progress.checks.difference.is_some())
    {
        return Some(format!(
            "the source has no bucket {}; if the name is wrong, remove the link and add it again",
            progress.source_bucket
        ));
    }
    if let Some(hindrance) = &progress.checks.hindrance {
        return Some(format!(
            "the link cannot finish comparing the bucket with its source: {hindrance}"
        ));
    }
    if let Some(at) = progress.current_at_ms
        && let skew = Duration::from_millis(at.abs_diff(progress.source_wall_ms))
        && skew > MAX_SKEW
    {
        return Some(format!(
            "the clocks of this cluster and its source differ by {} seconds, so values expire too early or too late on one side; set both clocks",
            skew.as_secs()
        ));
    }
    let reason = progress.unconfirmed.as_ref()?;
    Some(format!(
        "the source does not keep its log and its deleted keys for this link: {reason}"
    ))
}

/// Says if both sides of a standby's link take writes, or neither does.
pub(super) fn warning_about_writes(cluster: &Cluster, catalog: &Catalog, progress: &LinkProgress) -> Option<String> {
    let link = catalog.links().link(&progress.name)?;
    let takes_writes = progress.is_source_promoted
        || (link.role == LinkRole::Promoted && progress.source.role == SourceRole::TakesWrites);
    if takes_writes && catalog.links().is_promoted(&progress.bucket) {
        return Some(format!(
            "this bucket was promoted, but its source takes writes too; the link merges them and loses none; keys that were written on \
             both sides so far: {}; if only one side should take writes, make the other one a standby",
            progress.counts.concurrent
        ));
    }
    // During a switch, both sides are standbys for a moment.
    let has_lasted = age_of(cluster, wall_ms_of(link.declared.max(link.created))) > HEARTBEAT + GRACE;
    (link.role == LinkRole::Standby && progress.source.role == SourceRole::OwnStandby && has_lasted).then(|| {
        "neither side takes writes, because each is a standby of the other; run `annulus link switch` at the one that should".to_owned()
    })
}
