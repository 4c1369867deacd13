//! Checks that the cluster settles after the last fault: all nodes are ready, the ring no longer changes, all hints are delivered, and all
//! owners of a key agree.
//!
//! Until then each key is read from single owners only, so that read repair cannot help. At the end every key must be readable from all of
//! its owners.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use annulus_checker::{Final, Operation, Outcome};
use annulus_client::{Client, Liveness, Options, Quorum, RingChangeStatus};

use super::record::Recorder;
use super::workload::number_of;
use crate::cluster::{await_groups, name, observers, ready, until};

/// Checks the state of all nodes and reads all keys.
#[derive(Clone)]
pub(crate) struct Observer {
    urls: Vec<String>,
    keys: Vec<(&'static str, String)>,
}

/// One owner's values of one key.
struct Seen {
    node: String,
    at_us: u64,
    values: Vec<u64>,
}

impl Observer {
    pub(crate) fn new(urls: Vec<String>, keys: Vec<(&'static str, String)>) -> Observer {
        Observer { urls, keys }
    }

    /// Creates new clients, because connections cannot be shared between runtimes.
    fn nodes(&self) -> Vec<Client> {
        observers(&self.urls)
    }

    /// The first owner of each key.
    pub(crate) async fn first_owners(&self) -> Result<Vec<usize>, String> {
        let nodes = self.nodes();
        let mut first = Vec::new();
        for (bucket, key) in &self.keys {
            let location = nodes[0].locate(bucket, key).await.map_err(|error| error.to_string())?;
            let owner = (0..nodes.len()).find(|&index| location.owners.first() == Some(&name(index)));
            first.push(owner.ok_or(format!("{bucket}/{key} has no owner"))?);
        }
        Ok(first)
    }

    /// Waits until every node considers all others alive, and no hint is left.
    async fn quiet(&self, limit: Duration) -> Result<(), String> {
        let nodes = self.nodes();
        let mut waits_for = String::new();
        until(Instant::now() + limit, async || {
            for (index, node) in nodes.iter().enumerate() {
                let Ok(cluster) = node.cluster().await else {
                    return false;
                };
                if let Some(member) = cluster.nodes.iter().find(|member| member.state != Liveness::Alive) {
                    waits_for = format!(
                        "{} considers {} {}, {limit:?} after the last fault",
                        name(index),
                        member.name,
                        member.state
                    );
                    return false;
                }
                let Ok(metrics) = node.metrics().await else {
                    return false;
                };
                let hints = metric(&metrics, "annulus_hints_waiting");
                if hints != Some(0.0) {
                    waits_for = format!(
                        "{} still has {} undelivered hints",
                        name(index),
                        hints.unwrap_or(f64::NAN)
                    );
                    return false;
                }
            }
            true
        })
        .await
        .then_some(())
        .ok_or(waits_for)
    }

    /// Waits until all nodes have the same ring, and no change of it is in progress.
    async fn ring_settles(&self, limit: Duration) -> Result<(), String> {
        let nodes = self.nodes();
        let mut waits_for = String::new();
        until(Instant::now() + limit, async || {
            let mut epochs = BTreeSet::new();
            for (index, node) in nodes.iter().enumerate() {
                let (Ok(cluster), Ok(changes)) = (node.cluster().await, node.ring_changes().await) else {
                    return false;
                };
                epochs.insert(cluster.epoch);
                // A change that is being cancelled may still wait for nodes.
                let has_ended = |change: &RingChangeStatus| {
                    ["settled", "cancelled"].contains(&change.state.as_str()) && change.waiting_for.is_empty()
                };
                if let Some(change) = changes.iter().find(|change| !has_ended(change)) {
                    waits_for = format!(
                        "{} still shows this change of the ring {limit:?} after the last fault: {change:?}",
                        name(index)
                    );
                    return false;
                }
            }
            waits_for = format!("the nodes still have different epochs {limit:?} after the last fault: {epochs:?}");
            epochs.len() == 1
        })
        .await
        .then_some(())
        .ok_or(waits_for)
    }

    /// Reads every key from all its owners. Retries until all have answered or the time is over.
    async fn read_all(&self, limit: Duration) -> Result<(), String> {
        let nodes = self.nodes();
        let all = options(Quorum::All);
        let mut why = String::new();
        let end = Instant::now() + limit;
        for (place, (bucket, key)) in self.keys.iter().enumerate() {
            let mut turn = place;
            let answered = until(end, async || {
                turn += 1;
                match nodes[turn % nodes.len()].get(bucket, key, &all).await {
                    Ok(_) => true,
                    Err(error) => {
                        why = error.to_string();
                        false
                    }
                }
            });
            if !answered.await {
                return Err(format!(
                    "a read from all owners still failed {limit:?} after the last fault: {why}"
                ));
            }
        }
        Ok(())
    }

    /// Waits until no node is recovering and no hint is left. Returns whether this happened in time.
    pub(crate) async fn recovers(&self, limit: Duration) -> bool {
        ready(&self.urls, limit).await.is_ok()
            && self.quiet(limit).await.is_ok()
            && await_groups(&self.urls, limit).await.is_ok()
    }

    /// Waits until the cluster has settled, and records the final values at each owner. Returns what did not settle.
    pub(crate) async fn settle(&self, recorder: &Recorder, limit: Duration) -> Vec<String> {
        if let Err(why) = ready(&self.urls, limit).await {
            return vec![why];
        }
        let mut problems = Vec::new();
        problems.extend(self.ring_settles(limit).await.err());
        problems.extend(self.quiet(limit).await.err());
        problems.extend(await_groups(&self.urls, limit).await.err());
        self.finals(recorder, limit, &mut problems).await;
        problems.extend(self.read_all(limit).await.err());
        problems
    }

    async fn finals(&self, recorder: &Recorder, limit: Duration, problems: &mut Vec<String>) {
        let nodes = self.nodes();
        let end = Instant::now() + limit;
        for (bucket, key) in &self.keys {
            let mut seen: Result<Vec<Seen>, String> = Ok(Vec::new());
            let alike = until(end, async || {
                seen = self.owners(&nodes, recorder, (bucket, key)).await;
                seen.as_ref().is_ok_and(|seen| are_alike(seen))
            });
            alike.await;
            match seen {
                Err(why) => problems.push(why),
                Ok(seen) => {
                    for Seen { node, at_us, values } in seen {
                        let key = format!("{bucket}/{key}");
                        recorder.last(Final {
                            key,
                            node,
                            at_us,
                            values,
                        });
                    }
                }
            }
        }
    }

    /// Reads a key from each of its owners alone.
    async fn owners(
        &self,
        nodes: &[Client],
        recorder: &Recorder,
        (bucket, key): (&str, &str),
    ) -> Result<Vec<Seen>, String> {
        let location = nodes[0].locate(bucket, key).await.map_err(|error| error.to_string())?;
        let one = options(Quorum::One);
        let mut seen = Vec::new();
        for owner in location.owners {
            let index = (0..nodes.len()).find(|&index| name(index) == owner);
            let node = index
                .map(|index| &nodes[index])
                .ok_or(format!("{owner} is an owner, but not a node of this cluster"))?;
            let read = node.get(bucket, key, &one).await.map_err(|error| error.to_string())?;
            let mut values: Vec<u64> = read.values().iter().map(|value| number_of(&value.bytes)).collect();
            values.sort_unstable();
            seen.push(Seen {
                node: owner,
                at_us: recorder.now_us(),
                values,
            });
        }
        Ok(seen)
    }
}

/// Waits until the deadline of every write with an unknown outcome has passed. After that, none can take effect any more.
pub(crate) async fn stragglers(recorder: &Recorder) {
    let latest = {
        let kept = recorder.kept();
        let unknown = kept
            .history
            .operations
            .iter()
            .filter(|operation| operation.outcome == Outcome::Unknown);
        unknown
            .map(|operation: &Operation| operation.deadline_us)
            .max()
            .unwrap_or(0)
    };
    let left = latest.saturating_sub(recorder.now_us());
    tokio::time::sleep(Duration::from_micros(left)).await;
}

fn options(r: Quorum) -> Options {
    Options {
        r: Some(r),
        sloppy: Some(false),
        timeout: Some(Duration::from_secs(2)),
        attempts: Some(1),
        ..Options::default()
    }
}

fn are_alike(seen: &[Seen]) -> bool {
    seen.iter().map(|seen| &seen.values).collect::<BTreeSet<_>>().len() <= 1
}

/// The value of a metric without labels.
fn metric(text: &str, name: &str) -> Option<f64> {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_matched_by_their_full_name() {
        let text = "# HELP hints x\nhints_waiting_bytes 7\nhints_waiting 3\n";
        assert_eq!(metric(text, "hints_waiting"), Some(3.0));
        assert_eq!(metric(text, "hints"), None);
    }
}
