//! When a cluster cannot know the time, so that `lww` and `ttl` promise nothing.

use annulus_ring::Topology;

use crate::process::Process;
use crate::world::World;

impl World {
    /// Whether some node may use a wrong time and cannot know it: it reaches no majority, or most of the nodes that are left in the ring have
    /// wrong clocks.
    pub(crate) fn is_time_wrong(&self) -> bool {
        let is_wrong = |process: &Process| process.clock.ahead_millis().unsigned_abs() > 60_000;
        let mut wrong = self.processes.iter().filter(|process| is_wrong(process));
        wrong.any(|process| {
            let Some(node) = &process.node else { return false };
            let members = node.topology().map(Topology::members).unwrap_or_default();
            let all = self.processes.iter().filter(|other| members.contains(&other.id));
            !node.usage().knows_time || 2 * all.filter(|member| is_wrong(member)).count() > members.len()
        })
    }

    /// Whether a node cannot know that earlier values have timestamps of another clock.
    pub(crate) fn is_leap_missed(&self) -> bool {
        self.processes.iter().any(|process| process.clock.has_missed_leap)
    }

    /// Whether a node serves in a ring in which most clocks were set back by a restore. Fewer such clocks excuse nothing, because a restored
    /// node does not serve alone.
    pub(crate) fn is_time_set_back(&self) -> bool {
        let set_back = || self.processes.iter().filter(|process| process.restores > 0);
        let mut nodes = set_back().filter_map(|process| process.node.as_ref());
        nodes.any(|node| {
            let members = node
                .topology()
                .map(|topology| topology.ring().members())
                .unwrap_or_default();
            let wrong = set_back().filter(|process| members.iter().any(|member| member.id() == process.id));
            2 * wrong.count() > members.len() && node.usage().serves
        })
    }
}
