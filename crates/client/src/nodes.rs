//! Selects the node for each attempt. Healthy nodes take turns, and a node that failed recently is avoided.

use std::{
    net::IpAddr,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use http::uri::{Authority, PathAndQuery, Scheme, Uri};

/// How long to avoid a node after a failure. Then a single request tries it again, so a node that hangs delays only
/// one request in this time.
const AVOID_FOR: Duration = Duration::from_secs(1);

/// The value of [`Node::avoid_until`] for a node that has not failed recently.
const HEALTHY: u64 = 0;

pub(crate) struct Node {
    pub(crate) url: String,
    scheme: Scheme,
    /// Whether nobody else can read what is sent to it: it has TLS, or runs on this machine.
    pub(crate) is_private: bool,
    authority: Authority,
    /// Prepended to every path. Empty, unless a proxy serves the node under a path prefix.
    prefix: String,
    /// The end of the avoidance in milliseconds since [`Nodes::started`], or [`HEALTHY`].
    avoid_until: AtomicU64,
}

impl Node {
    fn parse(url: &str, usual: &Scheme) -> Result<Self, String> {
        // The error must not repeat a secret.
        if url.contains('?') {
            return Err("a node's URL must have no query; a token is given apart from it".to_owned());
        }
        let url = &without_user(url);
        let bad = |why: &str| format!("invalid node URL {url:?}: {why}; use one like http://127.0.0.1:8101");
        let full = if url.contains("://") {
            url.to_owned()
        } else {
            format!("{usual}://{url}")
        };
        let uri: Uri = full
            .trim_end_matches('/')
            .parse()
            .map_err(|error| bad(&format!("{error}")))?;
        let scheme = uri
            .scheme()
            .filter(|scheme| [Scheme::HTTP, Scheme::HTTPS].contains(scheme));
        let scheme = scheme.ok_or_else(|| bad("the scheme must be http or https"))?.clone();
        let authority = uri.authority().ok_or_else(|| bad("it has no host"))?.clone();
        let prefix = uri.path().trim_end_matches('/').to_owned();
        Ok(Self {
            url: format!("{scheme}://{authority}{prefix}"),
            is_private: scheme == Scheme::HTTPS || is_loopback(authority.host()),
            scheme,
            authority,
            prefix,
            avoid_until: AtomicU64::new(HEALTHY),
        })
    }

    pub(crate) fn uri(&self, path: &str) -> Result<Uri, http::Error> {
        let path = PathAndQuery::try_from(format!("{}{path}", self.prefix))?;
        Uri::builder()
            .scheme(self.scheme.clone())
            .authority(self.authority.clone())
            .path_and_query(path)
            .build()
    }
}

/// A user and a password are never sent, and must not appear in errors.
fn without_user(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    let authority = rest.split('/').next().unwrap_or(rest);
    format!("{scheme}{}", &rest[authority.rfind('@').map_or(0, |at| at + 1)..])
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

pub(crate) struct Nodes {
    nodes: Vec<Node>,
    turn: AtomicUsize,
    started: Instant,
}

impl Nodes {
    pub(crate) fn parse<T: AsRef<str>>(urls: impl IntoIterator<Item = T>, usual: &Scheme) -> Result<Self, String> {
        let nodes = urls
            .into_iter()
            .map(|url| Node::parse(url.as_ref(), usual))
            .collect::<Result<Vec<_>, _>>()?;
        if nodes.is_empty() {
            return Err("a client needs the URL of at least one node".to_owned());
        }
        Ok(Self {
            nodes,
            turn: AtomicUsize::new(0),
            started: Instant::now(),
        })
    }

    /// `https` if any node has it.
    pub(crate) fn scheme(&self) -> Scheme {
        let has_tls = self.nodes.iter().any(|node| node.scheme == Scheme::HTTPS);
        if has_tls { Scheme::HTTPS } else { Scheme::HTTP }
    }

    pub(crate) fn urls(&self) -> impl Iterator<Item = &str> {
        self.nodes.iter().map(|node| node.url.as_str())
    }

    /// The node for the next attempt. `tried` are the nodes of earlier attempts. Returns `None` if all were tried.
    pub(crate) fn next(&self, tried: &[usize]) -> Option<(usize, &Node)> {
        let first = self.take_turn();
        let untried = || {
            (0..self.nodes.len())
                .map(move |step| first.wrapping_add(step) % self.nodes.len())
                .filter(|index| !tried.contains(index))
        };
        let index = untried()
            .find(|&index| self.may_be_asked(index))
            .or_else(|| untried().next())?;
        Some((index, &self.nodes[index]))
    }

    /// This node, unless it has failed recently.
    pub(crate) fn healthy(&self, index: usize) -> Option<(usize, &Node)> {
        self.may_be_asked(index).then(|| (index, &self.nodes[index]))
    }

    /// A number that grows with each call.
    pub(crate) fn take_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// The addresses of the nodes. A node behind a path prefix has none.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let address = |node: &Node| {
            if node.prefix.is_empty() {
                node.authority.to_string()
            } else {
                String::new()
            }
        };
        self.nodes.iter().map(address).collect()
    }

    /// Whether the node is healthy, or this request is the one that tries it again after a failure.
    fn may_be_asked(&self, index: usize) -> bool {
        let avoid_until = self.nodes[index].avoid_until.load(Ordering::Relaxed);
        avoid_until == HEALTHY
            || self.now() >= avoid_until
                && self.nodes[index]
                    .avoid_until
                    .compare_exchange(avoid_until, self.avoidance_end(), Ordering::Relaxed, Ordering::Relaxed)
                    .is_ok()
    }

    pub(crate) fn answered(&self, index: usize) {
        self.nodes[index].avoid_until.store(HEALTHY, Ordering::Relaxed);
    }

    pub(crate) fn failed(&self, index: usize) {
        self.nodes[index]
            .avoid_until
            .store(self.avoidance_end(), Ordering::Relaxed);
    }

    fn avoidance_end(&self) -> u64 {
        self.now() + AVOID_FOR.as_millis() as u64
    }

    fn now(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Nodes {
        Nodes::parse(["http://a:1", "b:2", "http://c:3/below/"], &Scheme::HTTP).expect("valid URLs")
    }

    #[test]
    fn urls_are_normalized() {
        assert_eq!(
            three().urls().collect::<Vec<_>>(),
            ["http://a:1", "http://b:2", "http://c:3/below"]
        );
        let uri = three().nodes[2].uri("/v1/kv/b/k?r=1").expect("a valid path");
        assert_eq!(uri.to_string(), "http://c:3/below/v1/kv/b/k?r=1");
        for bad in ["", "ftp://a", "http://", "http://a?x=1", "a b"] {
            assert!(Nodes::parse([bad], &Scheme::HTTP).is_err(), "{bad:?}");
        }
        assert!(Nodes::parse(Vec::<String>::new(), &Scheme::HTTP).is_err());
    }

    #[test]
    fn tokens_travel_only_with_tls_or_within_this_machine() {
        for (url, is_private) in [
            ("https://a:1", true),
            ("a:1", true),
            ("http://a:1", false),
            ("http://127.0.0.1.example:1", false),
            ("http://127.0.0.2:1", true),
            ("http://[::1]:1", true),
            ("http://localhost", true),
        ] {
            let node = Node::parse(url, &Scheme::HTTPS).expect(url);
            assert_eq!(node.is_private, is_private, "{url}");
        }
    }

    #[test]
    fn a_secret_in_a_url_is_not_repeated() {
        for url in ["https://a:1?token=secret", "https://me:secret@a:1", "me:secret@a:1"] {
            let shown = Node::parse(url, &Scheme::HTTP).map_or_else(|error| error, |node| node.url);
            assert!(!shown.contains("secret"), "{shown}");
        }
    }

    #[test]
    fn healthy_nodes_take_turns() {
        let nodes = three();
        let picked: Vec<_> = (0..6).filter_map(|_| nodes.next(&[])).map(|(index, _)| index).collect();
        assert_eq!(picked, [0, 1, 2, 0, 1, 2]);
    }

    #[test]
    fn failed_node_is_used_only_if_no_other_is_left() {
        let nodes = three();
        nodes.failed(1);
        assert!((0..9).all(|_| nodes.next(&[]).is_some_and(|(index, _)| index != 1)));
        assert_eq!(nodes.next(&[0, 2]).map(|(index, _)| index), Some(1));
        assert!(nodes.next(&[0, 1, 2]).is_none());
        nodes.answered(1);
        assert!((0..3).any(|_| nodes.next(&[]).is_some_and(|(index, _)| index == 1)));
    }

    #[test]
    fn only_one_request_tries_a_failed_node_again() {
        let nodes = three();
        nodes.nodes[1].avoid_until.store(1, Ordering::Relaxed);
        while nodes.now() < 1 {
            std::hint::spin_loop();
        }
        let probes = (0..9)
            .filter(|_| nodes.next(&[]).is_some_and(|(index, _)| index == 1))
            .count();
        assert_eq!(probes, 1);
    }
}
