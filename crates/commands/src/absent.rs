//! Names the nodes that are down, and the restarted ones that cannot catch up because of that. Together they can prevent strict reads,
//! even if each alone would not.

use std::time::Duration;

use annulus_client::{Client, Liveness};

/// A node that does not answer within this time says nothing about itself.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);

/// Names of nodes that store data.
#[derive(Default)]
pub(crate) struct Absent {
    pub(crate) down: Vec<String>,
    /// Nodes that have not caught up with all other owners since they restarted. Strict reads may not count them.
    pub(crate) unconfirmed: Vec<String>,
}

impl Absent {
    /// Asks all nodes. If they do not answer, nothing is known about them.
    pub(crate) async fn find(client: &Client) -> Self {
        let mut absent = Self::default();
        let (Ok(cluster), Ok(ring)) = (client.cluster().await, client.ring().await) else {
            return absent;
        };
        let mut members = cluster.nodes;
        members.retain(|member| ring.has(&member.name));
        for member in members {
            if member.state == Liveness::Down {
                absent.down.push(member.name);
            } else if let Ok(client) = one_attempt(client, &member.http)
                && unconfirmed(&client).await > 0
            {
                absent.unconfirmed.push(member.name);
            }
        }
        absent
    }

    /// What is the matter, as a clause. `None` if nothing is.
    pub(crate) fn reason(&self) -> Option<String> {
        let down = format!("{} down", subject(&self.down, "is", "are"));
        let restarted = format!("{} restarted", subject(&self.unconfirmed, "has", "have"));
        match (&self.down[..], &self.unconfirmed[..]) {
            ([], []) => None,
            (_, []) => Some(down),
            ([], _) => Some(format!("{restarted} or got more copies, and must still catch up")),
            _ => Some(format!("{restarted} and cannot catch up while {down}")),
        }
    }
}

/// A client that asks only this node of a cluster, and only once.
pub(crate) fn one_attempt(cluster: &Client, address: &str) -> Result<Client, annulus_client::Error> {
    Client::builder()
        .attempts(1)
        .attempt_limit(PATIENCE)
        .build_beside(cluster, address)
}

/// The number of partitions for which a node has not caught up with all other owners. 0 if it does not answer.
pub(crate) async fn unconfirmed(client: &Client) -> u64 {
    let metrics = client.metrics().await.unwrap_or_default();
    let value = |line: &str| line.strip_prefix("annulus_partitions_unconfirmed ")?.parse().ok();
    metrics.lines().find_map(value).unwrap_or(0)
}

/// The names with the form of the verb that fits.
pub(crate) fn subject(names: &[String], one: &str, many: &str) -> String {
    match names {
        [name] => format!("{name} {one}"),
        [first @ .., last] => format!("{} and {last} {many}", first.join(", ")),
        [] => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_names_the_nodes() {
        let reason = |down: &[&str], unconfirmed: &[&str]| {
            let names = |names: &[&str]| names.iter().map(ToString::to_string).collect();
            let (down, unconfirmed) = (names(down), names(unconfirmed));
            Absent { down, unconfirmed }.reason().unwrap_or_default()
        };
        assert_eq!(reason(&[], &[]), "");
        assert_eq!(reason(&["n1", "n2", "n3"], &[]), "n1, n2 and n3 are down");
        assert_eq!(
            reason(&[], &["n3"]),
            "n3 has restarted or got more copies, and must still catch up"
        );
        assert_eq!(
            reason(&["n1"], &["n2", "n3"]),
            "n2 and n3 have restarted and cannot catch up while n1 is down"
        );
    }
}
