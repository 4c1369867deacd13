//! Asks each node of a cluster, also if a proxy stands between this command and the nodes.

use std::time::Duration;

use annulus_client::{Client, Cluster, Error, Liveness, Member};
use futures_util::future::join_all;

use super::absent::PATIENCE;

/// Requests through a proxy, for each node. A proxy that chooses at random then misses a given node less than once in 20,000 times.
const TRIES_PER_NODE: usize = 10;

/// How this command gets to a single node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// At the address that it advertises.
    Direct,
    /// The same without TLS and credentials, because only the proxy has TLS.
    Plain,
    /// Only through the URL, which chooses the node.
    Proxy,
}

#[derive(Clone)]
pub(super) struct Reach {
    cluster: Client,
    way: Way,
}

impl Reach {
    /// Finds out whether the node that has just answered can also be reached at its own address.
    pub(super) async fn find(client: &Client, seen: &Cluster) -> Reach {
        let by = |way| Reach {
            cluster: client.clone(),
            way,
        };
        let is_given = |member: &Member| client.urls().any(|url| address_of(url) == member.http);
        let answering = seen.nodes.iter().find(|member| member.name == seen.node);
        let Some(answering) = answering.filter(|_| !seen.nodes.iter().any(is_given)) else {
            return by(Way::Direct);
        };
        let works = async |way| match by(way).node(&answering.http, PATIENCE) {
            Some(Ok(node)) => {
                (node.cluster().await).is_ok_and(|its| (&its.cluster, &its.node) == (&seen.cluster, &seen.node))
            }
            _ => false,
        };
        if works(Way::Direct).await {
            by(Way::Direct)
        } else if client.urls().any(|url| url.starts_with("https:"))
            && client.security().await.is_ok_and(|security| !security.tls)
            && works(Way::Plain).await
        {
            by(Way::Plain)
        } else {
            by(Way::Proxy)
        }
    }

    /// Whether no node can be chosen.
    pub(super) fn is_proxy(&self) -> bool {
        self.way == Way::Proxy
    }

    /// A client that asks only the node at this address, and only once. `None` if no node can be chosen.
    pub(super) fn node(&self, address: &str, patience: Duration) -> Option<Result<Client, Error>> {
        let builder = Client::builder().attempts(1).attempt_limit(patience);
        match self.way {
            Way::Direct => Some(builder.build_beside(&self.cluster, address)),
            Way::Plain => Some(
                builder
                    .only_credentials(None, None)
                    .build([format!("http://{address}")]),
            ),
            Way::Proxy => None,
        }
    }

    /// The answer of each member, in their order. `author` tells whose an answer is. A node may be asked more than once.
    pub(super) async fn ask_each<T>(
        &self,
        members: &[Member],
        patience: Duration,
        ask: impl AsyncFn(&Client) -> Result<T, Error>,
        author: impl Fn(&T) -> &str,
    ) -> Vec<Result<T, String>> {
        let direct = members.iter().map(|member| self.node(&member.http, patience));
        if let Some(nodes) = direct.collect::<Option<Vec<_>>>() {
            let answers = join_all(nodes.into_iter().map(|node| async { ask(&node?).await })).await;
            let answers = answers.into_iter();
            return answers
                .map(|answer| answer.map_err(|error| error.to_string()))
                .collect();
        }
        let mut answers: Vec<Option<T>> = members.iter().map(|_| None).collect();
        let mut why =
            "no request through --url has arrived there, and its own address cannot be used from here".to_owned();
        let mut failures = 0;
        for url in self
            .cluster
            .urls()
            .collect::<Vec<_>>()
            .into_iter()
            .cycle()
            .take(TRIES_PER_NODE * members.len())
        {
            let is_awaited =
                |(member, answer): (&Member, &Option<T>)| answer.is_none() && member.state != Liveness::Down;
            if failures > members.len() || !members.iter().zip(&answers).any(is_awaited) {
                break;
            }
            // A new client has a new connection, which the proxy may give to another node.
            let builder = Client::builder().attempts(1).attempt_limit(patience);
            match async { ask(&builder.build_beside(&self.cluster, address_of(url))?).await }.await {
                Ok(answer) => {
                    if let Some(index) = members.iter().position(|member| member.name == author(&answer)) {
                        answers[index] = Some(answer);
                    }
                }
                Err(error) => (why, failures) = (error.to_string(), failures + 1),
            }
        }
        answers
            .into_iter()
            .map(|answer| answer.ok_or_else(|| why.clone()))
            .collect()
    }
}

fn address_of(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}
