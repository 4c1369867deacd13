//! The table of members. Nodes that receive the same records, in any order, have the same table.

use annulus_causality::Instant;

use super::Membership;
use crate::action::Action;
use crate::hello::HelloError;
use crate::peer::{Peer, Standing};
use crate::record::{ClusterId, MAX_MEMBERS, MemberRecord};
use crate::secret::Secret;
use crate::vote::Vote;

impl Membership {
    pub(super) fn table(&self) -> impl Iterator<Item = &Peer> {
        let formed = self.cluster().is_some();
        self.peers
            .values()
            .filter(move |peer| !formed || peer.standing == Standing::Member)
    }

    pub(super) fn refresh_fingerprint(&mut self) {
        let fingerprint = self
            .table()
            .map(Peer::fingerprint)
            .fold(self.me.record.fingerprint(), u64::wrapping_add);
        // Formation waits until all founders know each other, so changes are sent immediately.
        if self.cluster().is_none() && fingerprint != self.table_fingerprint {
            self.send_now.extend(self.peers.keys());
        }
        self.table_fingerprint = fingerprint;
    }

    /// Merges a table from a member, or from another node without a cluster while this node has none either.
    pub(super) fn merge(&mut self, now: Instant, records: Vec<MemberRecord>, out: &mut Vec<Action>) {
        let standing = if self.cluster().is_some() {
            Standing::Member
        } else {
            Standing::Stranger
        };
        for record in records {
            if record.id() == self.me.id {
                self.consider_own_record(&record);
            } else {
                self.learn(now, record, standing, out);
            }
        }
        self.refresh_fingerprint();
    }

    /// Stores a record of another node, if it is new or replaces the known one.
    pub(super) fn learn(&mut self, now: Instant, record: MemberRecord, standing: Standing, out: &mut Vec<Action>) {
        let Some(peer) = self.peers.get_mut(&record.id()) else {
            return self.learn_new(now, record, standing, out);
        };
        let admitted = standing == Standing::Member && peer.standing == Standing::Stranger;
        if admitted {
            peer.standing = standing;
        }
        let known = peer.record().peer.clone();
        let replaced = record != *peer.record() && record.replaces(peer.record());
        let moved = replaced && record.peer != known;
        let second = moved && peer.is_connected_and_alive();
        if replaced {
            peer.replace_record(record);
        }
        let (record, standing) = (peer.record().clone(), peer.standing);
        if moved {
            // Also if a connection is up: it may lead to a frozen process at the old address.
            let contact = peer.contact();
            out.push(Action::Connect { contact });
        }
        if second {
            let (name, address) = (record.member.name.clone(), record.peer.clone());
            self.problems
                .report(HelloError::NameTaken { name, known, address }.to_string(), out);
        }
        if (replaced || admitted) && self.shows(standing) {
            out.push(Action::MemberAdded { record });
        }
    }

    fn learn_new(&mut self, now: Instant, record: MemberRecord, standing: Standing, out: &mut Vec<Action>) {
        if self.peers.len() + 1 >= MAX_MEMBERS {
            let name = record.member.name;
            return self.problems.report(HelloError::TooMany { name }.to_string(), out);
        }
        debug_assert!(record.id() != self.me.id, "a node is not its own peer");
        let peer = Peer::new(record.clone(), standing, self.timing, now);
        self.next_silence = self.next_silence.min(peer.next_change());
        out.push(Action::Connect {
            contact: peer.contact(),
        });
        self.peers.insert(peer.id(), peer);
        if self.shows(standing) {
            out.push(Action::MemberAdded { record });
        }
    }

    /// All founders have voted. They are the first members.
    pub(super) fn form(&mut self, vote: Vote, out: &mut Vec<Action>) {
        for founder in vote.founders() {
            if let Some(peer) = self.peers.get_mut(&founder.member.id()) {
                peer.standing = Standing::Member;
            }
        }
        self.enter(vote.cluster(), vote.key());
        out.push(Action::Formed {
            cluster: vote.cluster(),
            key: vote.key(),
            founders: vote.founders().to_vec(),
            replicas: vote.replicas(),
            partitions: vote.partitions(),
        });
    }

    /// From now on, the table has only the members of this cluster.
    pub(super) fn enter(&mut self, cluster: ClusterId, key: Secret) {
        self.entry.enter(cluster, key);
        self.refresh_fingerprint();
        self.send_now.extend(self.peers.keys());
    }

    fn shows(&self, standing: Standing) -> bool {
        self.cluster().is_none() || standing == Standing::Member
    }

    /// Handles a record of this node that a peer sent. If it is newer than this node's own, this node needs a new incarnation.
    pub(super) fn consider_own_record(&mut self, record: &MemberRecord) {
        if !record.replaces(&self.me.record) {
            return;
        }
        // Another process may have replaced this one. With a new incarnation, this one would replace it in turn.
        if record.peer != self.me.record.peer && self.cluster().is_some() {
            return self
                .me
                .look_for_duplicate(&record.peer, record.incarnation, &mut self.pending);
        }
        if record.peer != self.me.record.peer {
            let text = format!(
                "{} also ran at {}, with a later incarnation than this process has at {}: if the other process still runs, \
                 stop one of the two",
                record.member.name, record.peer, self.me.record.peer
            );
            self.problems.report(text, &mut self.pending);
        }
        self.me.consider_seen(record.incarnation, &mut self.pending);
    }
}
