//! A preference list contains a partition's owners and then its fallbacks. No node appears twice.

use annulus_sorting::Order as _;

use crate::domains::Domains;
use crate::member::NodeId;

/// The nodes that serve a partition, in order of preference (Dynamo, SOSP'07, section 4.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreferenceList<'ring> {
    /// The owners. The first one that is alive coordinates.
    pub owners: &'ring [NodeId],
    /// The nodes that replace unavailable owners, in order of preference: nodes in other zones than the owners come first,
    /// then ring order decides. Nodes on the machine of an earlier node come last. In clusters of up to `3·N + 2` nodes, all other members are fallbacks.
    pub fallbacks: &'ring [NodeId],
}

impl<'ring> PreferenceList<'ring> {
    /// The owners, then the fallbacks.
    pub fn nodes(self) -> impl Iterator<Item = NodeId> + 'ring {
        self.owners.iter().chain(self.fallbacks).copied()
    }

    /// Whether the node is one of the owners.
    pub fn is_owner(self, node: NodeId) -> bool {
        self.owners.contains(&node)
    }
}

/// The length of a preference list. Even if all N owners are down, `2·N + 2` fallbacks remain. The limit keeps the lists of
/// large clusters small.
pub(crate) fn width(members: usize, replicas: u8) -> usize {
    members.min(3 * usize::from(replicas) + 2)
}

/// Computes the preference lists of all partitions, `width` member indexes each. `table` has `copies` owners per partition.
///
/// Ring order from partition p is the order in which members first appear among the owners of p, p+1, … around the ring.
/// The loop walks the partitions backwards and moves the owners of p to the front, so the total work is linear.
pub(crate) fn lists(domains: &Domains, table: &[u16], copies: usize, width: usize) -> Vec<u16> {
    let Domains { zones, machines } = domains;
    let mut order = RingOrder::new(zones.nodes());
    for owners in table.chunks_exact(copies).rev() {
        order.bring_forward(owners);
    }
    let mut lists = vec![0; table.len() / copies * width];
    let (mut apart, mut on_same_machine) = (Vec::new(), Vec::new());
    for (list, owners) in lists.chunks_exact_mut(width).zip(table.chunks_exact(copies)).rev() {
        order.bring_forward(owners);
        debug_assert!(
            order.iter().take(copies).eq(owners.iter().copied()),
            "ring order begins with the owners"
        );
        apart.extend_from_slice(owners);
        for node in order.iter().skip(copies) {
            let has_all_machines = apart.len() >= machines.count();
            if apart.len() == width || (has_all_machines && apart.len() + on_same_machine.len() >= width) {
                break;
            }
            if machines.repeats(node, &apart) {
                on_same_machine.push(node);
            } else {
                apart.push(node);
            }
        }
        debug_assert!(apart.len() + on_same_machine.len() >= width, "the list is full");
        apart[copies..].order_by_key(|&node| zones.repeats(node, owners));
        let nodes = apart.drain(..).chain(on_same_machine.drain(..));
        list.iter_mut().zip(nodes).for_each(|(slot, node)| *slot = node);
    }
    lists
}

/// A doubly linked list of all members, stored in arrays. Moving a member to the front takes constant time.
struct RingOrder {
    /// The neighbours of each member. The last element links the list's head and tail.
    next: Vec<u16>,
    previous: Vec<u16>,
}

impl RingOrder {
    fn new(members: usize) -> RingOrder {
        let cycle = members + 1;
        RingOrder {
            next: (0..cycle).map(|i| ((i + 1) % cycle) as u16).collect(),
            previous: (0..cycle).map(|i| ((i + members) % cycle) as u16).collect(),
        }
    }

    fn bring_forward(&mut self, owners: &[u16]) {
        let head = (self.next.len() - 1) as u16;
        for &member in owners.iter().rev() {
            let (before, after) = (self.previous[usize::from(member)], self.next[usize::from(member)]);
            self.link(before, after);
            let first = self.next[usize::from(head)];
            self.link(head, member);
            self.link(member, first);
        }
    }

    fn link(&mut self, left: u16, right: u16) {
        self.next[usize::from(left)] = right;
        self.previous[usize::from(right)] = left;
    }

    fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        let head = (self.next.len() - 1) as u16;
        std::iter::successors(Some(self.next[usize::from(head)]), |&at| {
            Some(self.next[usize::from(at)])
        })
        .take_while(move |&at| at != head)
    }
}
