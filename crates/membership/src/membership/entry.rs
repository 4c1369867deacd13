//! How a node enters a cluster. It enters only one: the cluster that it knew, voted for, or was first admitted to.

use std::time::Duration;

use annulus_causality::Instant;

use super::{Membership, Settings};
use crate::action::Action;
use crate::formation::{Founding, Obstacle, Sighting, Step};
use crate::hello::Contact;
use crate::peer::{Connection, Peer, Standing};
use crate::record::{ClusterId, MemberRecord};
use crate::secret::Secret;
use crate::vote::{Founder, MAX_FOUNDERS, Vote};

/// How long a founder that expects nobody else waits for an answer from the other addresses of `--join`. All members of a cluster may be
/// starting at the same time.
const LISTEN_FOR: Duration = Duration::from_secs(10);

impl Membership {
    pub(super) fn restore_members(&mut self, members: Vec<MemberRecord>) {
        for record in members {
            if record.id() == self.id {
                self.consider_own_record(&record);
            } else {
                let peer = Peer::new(record, Standing::Member, self.timing, Instant::ZERO);
                self.peers.insert(peer.id(), peer);
            }
        }
    }

    pub(super) fn prepare_to_found(&mut self, settings: &Settings, secret: Secret, vote: Option<Vote>) {
        let me = Founder {
            member: self.member.clone(),
            secret,
        };
        let may_enter = |vote: &Vote| self.bound_to.is_none_or(|cluster| cluster == vote.cluster());
        match (vote, settings.bootstrap_expect) {
            (Some(vote), _) if me.takes_part_in(&vote) && may_enter(&vote) => {
                self.founding = Some(Founding::resume(me, vote));
            }
            // This node belongs to an existing cluster, whose members have the data that it lost. A new cluster would be empty.
            _ if self.bound_to.is_some() => {}
            (Some(_), _) => self.report_at_start(format!(
                "the data directory holds the vote of another node, not of {}: start the node with its earlier name",
                me.member.name
            )),
            (None, Some(expect)) if (1..=MAX_FOUNDERS).contains(&expect) => {
                self.founding = Some(Founding::new(me, expect, settings.replicas, settings.partitions));
                if expect == 1 {
                    self.unheard = self.join.iter().cloned().collect();
                }
                if expect > 1 && self.join.is_empty() {
                    self.report_at_start(format!(
                        "{expect} founders are expected, but --join names no other node, so this node can only wait until \
                        another one contacts it: start each founder with --join and the addresses of all"
                    ));
                }
            }
            (None, Some(expect)) => {
                self.report_at_start(format!("--bootstrap-expect must be 1 to {MAX_FOUNDERS}, not {expect}"));
            }
            (None, None) => {
                self.unasked = Some(Founding::new(me, 0, settings.replicas, settings.partitions));
                if self.join.is_empty() {
                    self.report_at_start(
                        "this node has no cluster and knows no other node: start it with --join and their addresses, or run \
                        `annulus init --nodes 1` for a cluster of one"
                            .to_owned(),
                    );
                }
            }
        }
    }

    pub(super) fn expect_founders(&mut self, founders: usize, invites: bool) {
        if self.cluster.is_some() || !(1..=MAX_FOUNDERS).contains(&founders) {
            return;
        }
        self.founding = self.founding.take().or(self.unasked.take());
        if let Some(founding) = &mut self.founding {
            founding.expect(founders, invites);
        }
    }

    fn report_at_start(&mut self, text: String) {
        self.pending.push(Action::Problem { text });
    }

    pub(super) fn start(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.listens_until = now + LISTEN_FOR;
        let any = |address: &String| Contact {
            address: address.clone(),
            node: None,
        };
        let contacts = self.join.iter().map(any).chain(self.peers.values().map(Peer::contact));
        out.extend(contacts.map(|contact| Action::Connect { contact }));
        // The peers were created with time zero, so they would all seem to have been silent since then.
        self.peers.values_mut().for_each(|peer| peer.forgive_silence(now));
        self.schedule_silence();
    }

    pub(super) fn sightings(&self) -> Vec<Sighting<'_>> {
        self.peers.values().filter_map(Peer::sighting).collect()
    }

    /// Why this founder does not vote yet: it may have lost its disk, and its cluster still exists.
    pub(super) fn reason_to_listen(&self) -> Option<String> {
        if self.founding.as_ref()?.vote().is_some() {
            return None;
        }
        let member = self
            .peers
            .values()
            .find(|peer| peer.cluster.is_some() && peer.connection == Connection::Up);
        if let Some(member) = member {
            let name = &member.record().member.name;
            return Some(format!("{name} has a cluster; waiting for it to admit this node"));
        }
        let is_over = self.last_event.is_none_or(|now| now >= self.listens_until);
        (!is_over && !self.unheard.is_empty()).then(|| {
            let addresses: Vec<_> = self.unheard.iter().map(String::as_str).collect();
            format!(
                "waiting {} seconds at most for an answer from {}, where a cluster may exist",
                LISTEN_FOR.as_secs(),
                addresses.join(", ")
            )
        })
    }

    pub(super) fn advance_formation(&mut self, out: &mut Vec<Action>) {
        if self.reason_to_listen().is_some() {
            return;
        }
        let Some(founding) = &mut self.founding else { return };
        let seen: Vec<_> = self.peers.values().filter_map(Peer::sighting).collect();
        match founding.step(&seen) {
            Some(Step::Formed(vote)) => return self.form(vote, out),
            Some(Step::Persist(vote)) => out.push(Action::Persist { vote }),
            None => {}
        }
        let (announced, obstacle) = (Some(founding.announce(&seen)), founding.obstacle(&seen));
        if announced != self.announced {
            self.announced = announced;
            self.send_now.extend(self.peers.keys());
        }
        let problem = match obstacle {
            Obstacle::Problem(text) => Some(text),
            Obstacle::Waiting(_) => None,
        };
        if problem != self.problem {
            out.extend(problem.clone().map(|text| Action::Problem { text }));
            self.problem = problem;
        }
    }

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

    pub(super) fn join(&mut self, cluster: ClusterId, key: Secret, out: &mut Vec<Action>) {
        self.enter(cluster, key);
        out.push(Action::Joined { cluster, key });
    }

    fn enter(&mut self, cluster: ClusterId, key: Secret) {
        self.cluster = Some((cluster, key));
        self.founding = None;
        self.announced = None;
        self.problem = None;
        self.refresh_fingerprint();
        self.send_now.extend(self.peers.keys());
    }
}
