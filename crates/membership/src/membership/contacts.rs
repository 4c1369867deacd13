//! Whom this node dials, whom it listens to, and what it knows about nodes that it cannot reach.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::{NodeId, NodeName};

use super::Membership;
use crate::action::Action;
use crate::detector::Liveness;
use crate::hello::{Addressee, Contact, Hello, HelloError, WallClock};
use crate::peer::{Connection, Peer, Standing};
use crate::record::MAX_MEMBERS;

/// A node outside the ring that is silent for so long has left, and is no longer dialled. If it returns, it dials the others.
const LEFT_AFTER: Duration = Duration::from_secs(600);

/// A peer that can reach this node, but not the other way round, is reported after this time. At a start, one direction works before the
/// other.
const ONE_WAY_AFTER: Duration = Duration::from_secs(5);

// The handshake.
impl Membership {
    /// The hello for a call to this contact. `None` if this node no longer wants a connection to it: the node has another address now, or has left
    /// the cluster.
    ///
    /// It says nothing about the receiver. Another node than the wanted one may answer.
    pub fn call(&self, now: Instant, contact: &Contact) -> Option<Hello> {
        let to = match &contact.node {
            None => None,
            Some(name) if self.me.is_duplicate(contact) => {
                self.doubt().filter(|address| *address == contact.address)?;
                Some(self.addressee(name))
            }
            Some(name) => {
                let peer = self.peers.get(&NodeId::of(name))?;
                if peer.record().peer != contact.address || self.has_left(peer, now) {
                    return None;
                }
                Some(self.addressee(name))
            }
        };
        Some(self.hello(now, to))
    }

    /// The hello that answers this call. Its receiver is known, so it says what this node knows about that one.
    pub fn answer(&self, now: Instant, call: &Hello) -> Hello {
        let caller = &call.record;
        Hello {
            seen: self.record(caller.id()).map(|record| record.incarnation),
            ..self.hello(now, Some(self.addressee(&caller.member.name)))
        }
    }

    fn hello(&self, now: Instant, to: Option<Addressee>) -> Hello {
        Hello {
            cluster: self.cluster(),
            record: self.me.record.clone(),
            seen: None,
            witnessed: None,
            clock: now,
            wall: WallClock::default(),
            to,
            machine: self.me.member.machine.clone(),
        }
    }

    fn addressee(&self, name: &NodeName) -> Addressee {
        Addressee {
            name: name.clone(),
            is_in_ring: self.ring.contains(&NodeId::of(name)),
        }
    }

    /// Whether to listen to the sender of this call. [`Membership::on_accepted`] ignores a refused call, but reports it to the operator.
    ///
    /// A member of a cluster may call a node that has none, because another node had this address before. So a node enters a cluster only if
    /// it has connected to a member itself or is about to, has a place in the ring, or was told to wait for anybody. A place in the ring says
    /// nothing about a founder with a join list: its machine may have belonged to the caller's cluster, and now founds another one.
    ///
    /// # Errors
    /// The reason for the refusal. After [`HelloError::Myself`] and [`HelloError::ForAnother`], answer with [`Membership::answer`], so that
    /// the caller learns who is here.
    pub fn check_call(&self, call: &Hello) -> Result<(), HelloError> {
        if let Some(to) = &call.to
            && to.name != self.me.member.name
        {
            let sought = to.name.clone();
            return Err(HelloError::ForAnother { sought });
        }
        self.check_hello(call)?;
        let Some(theirs) = call.cluster else { return Ok(()) };
        let entry = &self.entry;
        let knows_cluster = entry.destined_for().is_some() || entry.vote().is_some();
        let is_connected = || {
            let peer = self.peers.get(&call.record.id());
            peer.is_some_and(|peer| peer.connection == Connection::Up)
        };
        let is_in_join = || entry.join.contains(&call.record.peer);
        let must_look_itself = entry.founding.is_some() && !entry.join.is_empty();
        let has_place = || !must_look_itself && call.to.as_ref().is_some_and(|to| to.is_in_ring);
        let waits_for_anybody = || entry.founding.is_none() && entry.join.is_empty();
        if knows_cluster || is_connected() || is_in_join() || has_place() || waits_for_anybody() {
            return Ok(());
        }
        Err(HelloError::NotSought {
            name: call.record.member.name.clone(),
            address: call.record.peer.clone(),
            theirs,
        })
    }

    /// Whether the node that answered a call is the wanted one, and may have a connection. [`Membership::on_connection_up`] ignores a refused answer, but
    /// reports it to the operator.
    ///
    /// # Errors
    /// The reason for closing the connection.
    pub fn check_answer(&self, contact: &Contact, answer: &Hello) -> Result<(), HelloError> {
        let name = &answer.record.member.name;
        if contact.node.as_ref().is_some_and(|node| node != name) {
            return Err(HelloError::AnotherAnswers {
                name: name.clone(),
                cluster: answer.cluster.filter(|theirs| self.cluster() != Some(*theirs)),
            });
        }
        self.check_hello(answer)
    }

    /// The checks that both sides of a connection make.
    pub(super) fn check_hello(&self, hello: &Hello) -> Result<(), HelloError> {
        let record = &hello.record;
        let (name, address) = (record.member.name.clone(), record.peer.clone());
        if record.id() == self.me.id {
            return Err(if *record == self.me.record {
                HelloError::Myself
            } else {
                HelloError::MyName { name, address }
            });
        }
        self.entry.check_cluster(record, hello.cluster)?;
        match self.peers.get(&record.id()) {
            None if self.peers.len() + 1 >= MAX_MEMBERS => Err(HelloError::TooMany { name }),
            Some(peer) if peer.record().peer != address && peer.is_connected_and_alive() => {
                Err(HelloError::NameTaken {
                    name,
                    known: peer.record().peer.clone(),
                    address,
                })
            }
            _ => Ok(()),
        }
    }
}

// Contacts.
impl Membership {
    /// Whether this node cannot do its work without this contact: one from `--join`, or a member of the ring.
    pub fn needs(&self, contact: &Contact) -> bool {
        let is_needed = |name| self.ring.is_empty() || self.ring.contains(&NodeId::of(name));
        contact.node.as_ref().is_none_or(is_needed) && !self.me.is_duplicate(contact)
    }

    fn has_left(&self, peer: &Peer, now: Instant) -> bool {
        !self.ring.is_empty() && !self.ring.contains(&peer.id()) && peer.silence(now) >= LEFT_AFTER
    }

    /// Asks for a connection to a peer, unless there is one.
    pub(super) fn dial(&self, peer: NodeId, out: &mut Vec<Action>) {
        let peer = self.peers.get(&peer).filter(|peer| peer.connection == Connection::Down);
        out.extend(peer.map(|peer| Action::Connect {
            contact: peer.contact(),
        }));
    }

    pub(super) fn note_unreached(&mut self, now: Instant, contact: &Contact, reason: &str, out: &mut Vec<Action>) {
        let Some(id) = contact.node.as_ref().map(NodeId::of) else {
            return;
        };
        let peer = self.peers.get_mut(&id);
        // The peer may have another address by now.
        let Some(peer) =
            peer.filter(|peer| peer.record().peer == contact.address && peer.connection == Connection::Down)
        else {
            return;
        };
        let lasts = peer.on_connect_failed(now, reason.to_owned()) >= ONE_WAY_AFTER;
        if lasts && peer.liveness() == Liveness::Alive {
            let text = peer.problem(&self.me.record);
            text.into_iter().for_each(|text| self.problems.report(text, out));
        }
    }

    /// A node of this cluster answered instead of the wanted one. So this node now knows where that one is.
    pub(super) fn learn_address(&mut self, now: Instant, answer: &Hello, out: &mut Vec<Action>) {
        if self.cluster().is_some() && answer.cluster == self.cluster() && self.check_hello(answer).is_ok() {
            self.learn(now, answer.record.clone(), Standing::Member, out);
            self.refresh_fingerprint();
        }
    }
}
