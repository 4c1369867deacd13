//! Decides whether what remains of a group can elect a leader.

use annulus_consensus::log::Member;
use annulus_protocol::Orphan;
use annulus_ring::NodeId;

/// Whether the replicas that remain of a group can elect a leader.
pub(super) fn can_elect(known: &[(NodeId, &Orphan)], latest_log: &Orphan) -> bool {
    let remains = |voter: Member| {
        known
            .iter()
            .any(|(node, orphan)| (node.0, orphan.id) == (voter.node, voter.id))
    };
    let has_majority = |orphan: &Orphan| orphan.config.has_majority(remains);
    let orphans = || known.iter().map(|(_, orphan)| *orphan);
    // The node with the most recent log may not have applied a change of voters that another node has.
    let most_applied = orphans().max_by_key(|orphan| orphan.applied);
    // Without a leader, only a campaign tells the others of such a change. An old copy may have applied it, but has no vote.
    let has_candidate = orphans().any(|orphan| orphan.config.votes(orphan.id) && has_majority(orphan));
    has_majority(latest_log) && most_applied.is_some_and(has_majority) && has_candidate
}

#[cfg(test)]
mod tests {
    use annulus_consensus::log::{Config, Point};
    use annulus_ring::{Group, Placement};

    use super::*;

    /// The tens of an ID are its node.
    fn orphan(id: u64, applied: u64, voters: &[u64], outgoing: &[u64]) -> Orphan {
        let members = |ids: &[u64]| ids.iter().map(|&id| Member { node: id / 10, id }).collect();
        Orphan {
            group: Group {
                placement: Placement::anywhere(3).strong(),
                index: 0,
            },
            generation: 1,
            id,
            last: Point { term: 7, index: 10 },
            applied,
            config: Config {
                voters: members(voters),
                outgoing: members(outgoing),
                ..Config::default()
            },
            is_ruined: false,
        }
    }

    #[test]
    fn a_change_of_voters_that_only_an_old_copy_has_applied_elects_nobody() {
        let (before, after) = ([10, 20, 30], [10, 20, 31]);
        let (joint, done) = (|id| orphan(id, 9, &after, &before), |id| orphan(id, 10, &after, &[]));
        let elects = |orphans: [Orphan; 3]| {
            let known = orphans.each_ref().map(|orphan| (NodeId(orphan.id / 10), orphan));
            can_elect(&known, &orphans[1])
        };
        assert!(!elects([joint(10), done(21), joint(31)]));
        assert!(elects([done(10), done(21), joint(31)]));
    }
}
