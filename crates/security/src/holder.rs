//! Whom a certificate names, in URIs among its alternative names.

use std::fmt;

use annulus_coordinator::AccountName;
use annulus_ring::NodeName;

const NODE: &str = "urn:annulus:node:";
const ADMINISTRATOR: &str = "urn:annulus:admin:";
/// A certificate may name hundreds of nodes, and each line of the audit log shows its holders.
const MOST_SHOWN: usize = 5;

/// A node or an administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// `urn:annulus:node:NAME`.
    Node(NodeName),
    /// `urn:annulus:admin:NAME`.
    Administrator(AccountName),
}

impl Holder {
    /// The name of the node or administrator.
    pub fn name(&self) -> &str {
        match self {
            Holder::Node(name) => name.as_str(),
            Holder::Administrator(name) => name.as_str(),
        }
    }

    pub(crate) fn uri(&self) -> String {
        match self {
            Holder::Node(name) => format!("{NODE}{name}"),
            Holder::Administrator(name) => format!("{ADMINISTRATOR}{name}"),
        }
    }

    fn of_uri(uri: &str) -> Option<Holder> {
        match uri.strip_prefix(NODE) {
            Some(name) => NodeName::parse(name).ok().map(Holder::Node),
            None => AccountName::parse(uri.strip_prefix(ADMINISTRATOR)?)
                .ok()
                .map(Holder::Administrator),
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Node(name) => write!(f, "node {name}"),
            Holder::Administrator(name) => write!(f, "administrator {name}"),
        }
    }
}

/// All whom a certificate names. It counts only if that is one administrator, or any number of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders(Vec<Holder>);

impl Holders {
    /// Other URIs are ignored.
    pub(crate) fn of_uris<'a>(uris: impl Iterator<Item = &'a str>) -> Holders {
        let mut all = Vec::new();
        for holder in uris.filter_map(Holder::of_uri) {
            if !all.contains(&holder) {
                all.push(holder);
            }
        }
        Holders(all)
    }

    /// The holder, if there is exactly one.
    pub fn only(&self) -> Option<&Holder> {
        self.0.first().filter(|_| self.0.len() == 1)
    }

    /// Whether it names nobody.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it names one administrator, and nobody else.
    pub fn is_administrator(&self) -> bool {
        matches!(self.only(), Some(Holder::Administrator(_)))
    }

    /// Whether it names at least one node, and no administrator.
    pub fn are_nodes(&self) -> bool {
        !self.is_empty() && self.0.iter().all(|holder| matches!(holder, Holder::Node(_)))
    }

    /// Whether it counts at all.
    pub fn have_rights(&self) -> bool {
        self.is_administrator() || self.are_nodes()
    }

    /// Whether its user may act as this node.
    pub fn include(&self, node: &NodeName) -> bool {
        let is_meant = |holder: &Holder| matches!(holder, Holder::Node(name) if name == node);
        self.are_nodes() && self.0.iter().any(is_meant)
    }
}

impl fmt::Display for Holders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.0.iter().take(MOST_SHOWN);
        match &self.0[..] {
            [] => return f.write_str("nobody"),
            [_, _, ..] if self.are_nodes() => {
                write!(f, "nodes {}", shown.map(Holder::name).collect::<Vec<_>>().join(", "))?;
            }
            _ => f.write_str(&shown.map(Holder::to_string).collect::<Vec<_>>().join(", "))?,
        }
        match self.0.len().saturating_sub(MOST_SHOWN) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}
