//! The requests of a backup. A backup keeps its state in its files, so the nodes store only a consumer for it.

use std::collections::BTreeMap;

use annulus_coordinator::{BackupRequest, ConsumerName, ConsumerSpec, Failure, FeedPosition, LogPlace};
use annulus_ring::{Bucket, NodeId};

use crate::cluster::Cluster;
use crate::cluster::token::open_feed_token;
use crate::control::Control;
use crate::control::consumer::put_consumer;
use crate::control::list_buckets::{Purpose, list_buckets};
use crate::requester::Requester;

pub(crate) fn on_backup_request(control: &mut Control<'_>, requester: Requester, request: BackupRequest) {
    match request {
        BackupRequest::Survey => list_buckets(control, requester, Purpose::Backup),
        BackupRequest::Page(bucket, since) => {
            let (data, cx) = &mut control.data_path();
            data.start_backup_page(cx, requester, bucket, since);
        }
        BackupRequest::KeepLog(name, tokens) => {
            match control
                .check_admission()
                .and_then(|()| earliest(control.cluster, &name, &tokens))
            {
                Ok(spec) => put_consumer(control, requester, name, spec),
                Err(failure) => control.reply(requester, Err(failure)),
            }
        }
    }
}

/// One consumer for all buckets, because they share each node's log. In each log, it has the earliest place of these tokens. A consumer
/// needs a bucket, so its own name serves as a placeholder.
fn earliest(cluster: &Cluster, name: &ConsumerName, tokens: &[(Bucket, String)]) -> Result<ConsumerSpec, Failure> {
    let bucket = Bucket::parse(name.as_str()).expect("consumers have the names of buckets");
    let mut covered = BTreeMap::<NodeId, LogPlace>::new();
    let mut last = None;
    for (bucket, token) in tokens {
        let position = open_feed_token(cluster, bucket, token)?;
        for (node, place) in position.sources.iter().chain(&position.covered) {
            let known = covered.entry(*node).or_insert(*place);
            *known = *place.min(known);
        }
        last = Some(position);
    }
    let position = last.map(|last| FeedPosition {
        snapshot: None,
        sources: BTreeMap::new(),
        gaps_end: BTreeMap::new(),
        covered,
        ..last
    });
    let key = &cluster.formed()?.key;
    Ok(ConsumerSpec {
        token: position.map(|position| position.seal(key, &bucket)),
        bucket,
        prefix: None,
        part: None,
    })
}
