//! Replaces `machine:NAME` in a change of the ring with the nodes of that machine.

use super::RingChange;
use crate::cluster::Member;

/// No node's name has a colon.
const PREFIX: &str = "machine:";

/// Why a change cannot name a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineFlaw {
    /// The member of the change that names it.
    pub parameter: &'static str,
    /// What is wrong.
    pub detail: String,
}

impl RingChange {
    /// Whether it has a `machine:NAME`.
    #[must_use]
    pub fn names_machines(&self) -> bool {
        let lists = self.add.iter().chain(&self.remove).chain(&self.lost);
        let mut names = lists
            .chain(self.replace.keys())
            .chain(self.replace.values())
            .chain(self.set.keys());
        names.any(|name| name.starts_with(PREFIX))
    }

    /// The same change, with only the names of nodes. A leaving machine stands for its nodes in the ring, and an entering one for its nodes outside.
    ///
    /// # Errors
    /// If a machine has no such nodes, or is replaced by another number of nodes.
    pub fn with_node_names(
        &self,
        members: &[Member],
        is_in_ring: impl Fn(&str) -> bool,
    ) -> Result<RingChange, MachineFlaw> {
        let nodes = |parameter, name: &String, is_meant: &dyn Fn(&str) -> bool, otherwise: &str| {
            let Some(machine) = name.strip_prefix(PREFIX) else {
                return Ok(vec![name.clone()]);
            };
            let is_there = |member: &&Member| member.machine.as_deref() == Some(machine);
            let mut nodes: Vec<String> = members.iter().filter(is_there).map(|node| node.name.clone()).collect();
            let detail = if nodes.is_empty() {
                format!("no node of this cluster is on machine {machine}; `annulus status` shows the machines")
            } else {
                format!("{otherwise} of machine {machine} is in the ring")
            };
            nodes.retain(|node| is_meant(node));
            if nodes.is_empty() {
                return Err(MachineFlaw { parameter, detail });
            }
            Ok(nodes)
        };
        let inside = |parameter, name: &String| nodes(parameter, name, &is_in_ring, "no node");
        let outside = |parameter, name: &String| nodes(parameter, name, &|node| !is_in_ring(node), "every node");
        let all = |lists: Result<Vec<Vec<String>>, MachineFlaw>| lists.map(|lists| lists.concat());
        let mut change = RingChange {
            add: all(self.add.iter().map(|name| outside("add", name)).collect())?,
            remove: all(self.remove.iter().map(|name| inside("remove", name)).collect())?,
            lost: all(self.lost.iter().map(|name| inside("lost", name)).collect())?,
            replace: [].into(),
            set: [].into(),
            ..self.clone()
        };
        for (old, new) in &self.replace {
            let (leaving, entering) = (inside("replace", old)?, outside("replace", new)?);
            if leaving.len() != entering.len() {
                let (leave, enter) = (leaving.len(), entering.len());
                let detail = format!(
                    "{old} and {new} have different numbers of nodes, {leave} and {enter}; add {new}, and then remove {old}; \
                     if {old} is lost for good, remove it as lost first"
                );
                let parameter = "replace";
                return Err(MachineFlaw { parameter, detail });
            }
            change.replace.extend(leaving.into_iter().zip(entering));
        }
        let enters = |node: &str| {
            change
                .add
                .iter()
                .chain(change.replace.values())
                .any(|name| name == node)
        };
        let leaves = |node: &str| {
            let mut leaving = change.remove.iter().chain(&change.lost).chain(change.replace.keys());
            leaving.any(|name| name == node)
        };
        let stays = |node: &str| (is_in_ring(node) || enters(node)) && !leaves(node);
        for (name, settings) in &self.set {
            for node in nodes("set", name, &stays, "no node")? {
                // What a change says of a node overrides what it says of its machine.
                let settings = self.set.get(&node).unwrap_or(settings).clone();
                change.set.insert(node, settings);
            }
        }
        Ok(change)
    }
}
