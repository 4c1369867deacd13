//! Waits until all nodes are ready.

use std::time::{Duration, Instant};

use annulus_client::{Client, Readiness};

use super::{Cluster, name};
use crate::error::Error;

/// Time limit for the nodes to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit of a single request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until all founders of a new cluster are ready. Fails if one of them ends.
pub(crate) async fn await_ready(cluster: &mut Cluster) -> Result<(), Error> {
    let founders = cluster.founders();
    let urls = &cluster.urls()[founders.clone()];
    let ended = async {
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let gone = founders.clone().find(|&index| !cluster.runs(index));
            if gone.is_some() {
                return cluster.notes.join("; ");
            }
        }
    };
    let why = tokio::select! {
        ready = ready(urls, START_TIMEOUT) => match ready {
            Ok(()) => return Ok(()),
            Err(why) => why,
        },
        ended = ended => ended,
    };
    Err(Error::NotReady(format!("the cluster did not start: {why}")))
}

/// Waits until all nodes are ready. Returns the reason if they are not ready in time.
pub(crate) async fn ready(urls: &[String], limit: Duration) -> Result<(), String> {
    let nodes = observers(urls);
    let mut waits_for = String::new();
    until(Instant::now() + limit, async || {
        for (index, node) in nodes.iter().enumerate() {
            let why = match node.ready().await {
                Ok(Readiness::Ready) => continue,
                Ok(Readiness::NotReady(problem)) => problem.to_string(),
                Err(error) => error.to_string(),
            };
            waits_for = format!("{} is still not ready after {limit:?}: {why}", name(index));
            return false;
        }
        true
    })
    .await
    .then_some(())
    .ok_or(waits_for)
}

/// Waits until each group of strong buckets has a leader, and all its copies vote. Returns the reason if that does not happen in time.
///
/// `/ready` alone does not tell: a node that knows no leader of a group cannot see that it is behind, and is ready.
pub(crate) async fn await_groups(urls: &[String], limit: Duration) -> Result<(), String> {
    let nodes = observers(urls);
    let mut waits_for = String::new();
    until(Instant::now() + limit, async || {
        let (mut led, mut all) = (0, 0);
        for (index, node) in nodes.iter().enumerate() {
            match node.replication().await.map(|replication| replication.groups) {
                Ok(None) => {}
                Ok(Some(groups)) if groups.catching_up + groups.without_leader == 0 => {
                    (led, all) = (led + groups.led, groups.all.max(all));
                }
                groups => {
                    waits_for = format!(
                        "the groups of {} are not in order after {limit:?}: {groups:?}",
                        name(index)
                    );
                    return false;
                }
            }
        }
        waits_for = format!("{all} groups have {led} leaders after {limit:?}");
        led == all
    })
    .await
    .then_some(())
    .ok_or(waits_for)
}

/// A client of each node, to check its state.
pub(crate) fn observers(urls: &[String]) -> Vec<Client> {
    let connect = |url: &String| {
        Client::builder()
            .attempts(1)
            .deadline(REQUEST_TIMEOUT)
            .build([url])
            .ok()
    };
    urls.iter().filter_map(connect).collect()
}

/// Polls a condition until it is true or the time is over, but at least once. Returns whether it became true.
pub(crate) async fn until(end: Instant, mut is_so: impl AsyncFnMut() -> bool) -> bool {
    loop {
        if is_so().await {
            return true;
        }
        if Instant::now() >= end {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
