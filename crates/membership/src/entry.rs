//! How a node enters a cluster. It enters only one: the cluster that it knew, voted for, or was first admitted to.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_causality::Instant;

use crate::action::Action;
use crate::formation::{Founding, Obstacle, Sighting, Step};
use crate::gossip::{Candidate, Formation};
use crate::hello::HelloError;
use crate::membership::Settings;
use crate::peer::{Connection, Peer, Peers};
use crate::record::{ClusterId, MemberRecord};
use crate::secret::Secret;
use crate::vote::{Founder, MAX_FOUNDERS, Vote};

/// How long a founder that expects nobody else waits for an answer from the other addresses of `--join`. All members of a cluster may be
/// starting at the same time.
const LISTEN_FOR: Duration = Duration::from_secs(10);

/// The node's cluster, or how far it has come on its way into one.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    cluster: Option<(ClusterId, Secret)>,
    /// The only cluster that this node may enter. `None` if it may enter any.
    bound_to: Option<ClusterId>,
    /// The addresses of `--join`, without this node's own.
    pub(crate) join: Vec<String>,
    pub(crate) founding: Option<Founding>,
    /// Becomes `founding` with `annulus init`. `None` if this node may not found a cluster.
    unasked: Option<Founding>,
    /// Addresses of `--join` that must answer before this node founds a cluster alone.
    unheard: BTreeSet<String>,
    /// When the node began to wait for them.
    listens_since: Option<Instant>,
    announced: Option<Candidate>,
    problem: Option<String>,
}

/// What a step of the formation asks of the node.
pub(crate) enum Progress {
    /// Its peers must hear what it announces now.
    Announced,
    Formed(Vote),
}

impl Entry {
    /// `cluster` is the stored cluster, and `vote` the stored vote.
    pub(crate) fn new(
        settings: &Settings,
        cluster: Option<(ClusterId, Secret)>,
        me: Founder,
        vote: Option<Vote>,
        out: &mut Vec<Action>,
    ) -> Self {
        let others = settings.join.iter().filter(|&address| *address != settings.me.peer);
        let mut entry = Self {
            cluster,
            bound_to: settings.cluster,
            join: others.cloned().collect(),
            ..Self::default()
        };
        if cluster.is_some() {
            return entry;
        }
        let mut report = |text| out.push(Action::Problem { text });
        let may_enter = |vote: &Vote| entry.bound_to.is_none_or(|cluster| cluster == vote.cluster());
        match (vote, settings.bootstrap_expect) {
            (Some(vote), _) if me.takes_part_in(&vote) && may_enter(&vote) => {
                entry.founding = Some(Founding::resume(me, vote));
            }
            // This node belongs to an existing cluster, whose members have the data that it lost. A new cluster would be empty.
            _ if entry.bound_to.is_some() => {}
            (Some(_), _) => report(format!(
                "the data directory holds the vote of another node, not of {}: start the node with its earlier name",
                me.member.name
            )),
            (None, Some(expect)) if (1..=MAX_FOUNDERS).contains(&expect) => {
                entry.founding = Some(Founding::new(me, expect, settings.replicas, settings.partitions));
                if expect == 1 {
                    entry.unheard = entry.join.iter().cloned().collect();
                }
                if expect > 1 && entry.join.is_empty() {
                    report(format!(
                        "{expect} founders are expected, but --join names no other node, so this node can only wait until \
                        another one contacts it: start each founder with --join and the addresses of all"
                    ));
                }
            }
            (None, Some(expect)) => {
                report(format!("--bootstrap-expect must be 1 to {MAX_FOUNDERS}, not {expect}"));
            }
            (None, None) => {
                entry.unasked = Some(Founding::new(me, 0, settings.replicas, settings.partitions));
                if entry.join.is_empty() {
                    report(
                        "this node has no cluster and knows no other node: start it with --join and their addresses, or run \
                        `annulus init --nodes 1` for a cluster of one"
                            .to_owned(),
                    );
                }
            }
        }
        entry
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.cluster.map(|(id, _)| id)
    }

    pub(crate) fn key(&self) -> Option<Secret> {
        self.cluster.map(|(_, key)| key)
    }

    /// The cluster that this node has, or had before it lost its data.
    pub(crate) fn destined_for(&self) -> Option<ClusterId> {
        self.cluster().or(self.bound_to)
    }

    pub(crate) fn vote(&self) -> Option<&Vote> {
        self.founding.as_ref()?.vote()
    }

    pub(crate) fn on_start(&mut self, now: Instant) {
        self.listens_since = Some(now);
    }

    /// A node has answered at this address.
    pub(crate) fn on_answer(&mut self, address: &str) {
        self.unheard.remove(address);
    }

    pub(crate) fn expect_founders(&mut self, founders: usize, invites: bool) {
        if self.cluster.is_some() || !(1..=MAX_FOUNDERS).contains(&founders) {
            return;
        }
        self.founding = self.founding.take().or(self.unasked.take());
        if let Some(founding) = &mut self.founding {
            founding.expect(founders, invites);
        }
    }

    pub(crate) fn check_cluster(&self, record: &MemberRecord, theirs: Option<ClusterId>) -> Result<(), HelloError> {
        let Some(theirs) = theirs else { return Ok(()) };
        let (name, address) = (record.member.name.clone(), record.peer.clone());
        let voted = self.vote().map(Vote::cluster);
        match (self.destined_for(), voted) {
            (Some(ours), _) if ours != theirs => Err(HelloError::OtherCluster {
                name,
                address,
                theirs,
                ours,
            }),
            (None, Some(ours)) if ours != theirs => Err(HelloError::VotedOtherwise {
                name,
                address,
                theirs,
                ours,
            }),
            _ => Ok(()),
        }
    }

    /// What gossip says about the formation to a peer with this cluster.
    pub(crate) fn formation_for(&self, theirs: Option<ClusterId>) -> Option<Formation> {
        match (self.cluster, theirs) {
            (Some((_, key)), None) => Some(Formation::Welcome { key }),
            (None, None) => self.announced.clone().map(Formation::Candidate),
            _ => None,
        }
    }

    /// Why there is no cluster yet. `None` once there is one.
    pub(crate) fn status(&self, peers: &Peers, now: Option<Instant>) -> Option<String> {
        self.cluster.is_none().then(|| match (&self.founding, self.bound_to) {
            (Some(_), _) if let Some(reason) = self.reason_to_listen(peers, now) => reason,
            (Some(founding), _) => founding.obstacle(&sightings(peers)).into_text(),
            (None, Some(cluster)) => format!("waiting for a member of cluster {cluster} to admit this node again"),
            (None, None) => "waiting for a member of a cluster to admit this node, or for `annulus init`".to_owned(),
        })
    }

    /// Why this founder does not vote yet: it may have lost its disk, and its cluster still exists.
    fn reason_to_listen(&self, peers: &Peers, now: Option<Instant>) -> Option<String> {
        if self.founding.as_ref()?.vote().is_some() {
            return None;
        }
        let member = peers
            .values()
            .find(|peer| peer.cluster.is_some() && peer.connection == Connection::Up);
        if let Some(member) = member {
            let name = &member.record().member.name;
            return Some(format!("{name} has a cluster; waiting for it to admit this node"));
        }
        let is_over = now
            .zip(self.listens_since)
            .is_none_or(|(now, since)| now >= since + LISTEN_FOR);
        (!is_over && !self.unheard.is_empty()).then(|| {
            let addresses: Vec<_> = self.unheard.iter().map(String::as_str).collect();
            format!(
                "waiting {} seconds at most for an answer from {}, where a cluster may exist",
                LISTEN_FOR.as_secs(),
                addresses.join(", ")
            )
        })
    }

    pub(crate) fn advance(&mut self, peers: &Peers, now: Instant, out: &mut Vec<Action>) -> Option<Progress> {
        if self.reason_to_listen(peers, Some(now)).is_some() {
            return None;
        }
        let founding = self.founding.as_mut()?;
        debug_assert!(self.cluster.is_none(), "a member founds no other cluster");
        let seen = sightings(peers);
        match founding.step(&seen) {
            Some(Step::Formed(vote)) => return Some(Progress::Formed(vote)),
            Some(Step::Persist(vote)) => out.push(Action::Persist { vote }),
            None => {}
        }
        let problem = match founding.obstacle(&seen) {
            Obstacle::Problem(text) => Some(text),
            Obstacle::Waiting(_) => None,
        };
        if problem != self.problem {
            out.extend(problem.clone().map(|text| Action::Problem { text }));
            self.problem = problem;
        }
        let before = self.announced.replace(founding.announce(&seen));
        (before != self.announced).then_some(Progress::Announced)
    }

    pub(crate) fn enter(&mut self, cluster: ClusterId, key: Secret) {
        assert!(self.cluster.is_none(), "a node enters one cluster, once");
        debug_assert!(
            self.bound_to.is_none_or(|bound| bound == cluster),
            "a directory stays with its cluster"
        );
        debug_assert!(
            self.vote().is_none_or(|vote| vote.cluster() == cluster),
            "a vote is binding"
        );
        self.cluster = Some((cluster, key));
        (self.founding, self.announced, self.problem) = (None, None, None);
    }
}

fn sightings(peers: &Peers) -> Vec<Sighting<'_>> {
    peers.values().filter_map(Peer::sighting).collect()
}
