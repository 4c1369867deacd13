//! Forms a new cluster without a coordinator. A cluster forms only when all of its founders have voted for the same set.
//!
//! 1. A founder *proposes* a set when it sees exactly as many founders as it expects.
//! 2. It *votes* for the set when all of them propose the same one.
//! 3. It *forms* the cluster when all of them have voted for it.
//!
//! Safety depends only on the votes. A vote is stored before it is announced and never changes, so two sets that share a
//! founder cannot both collect all their votes. Proposals only prevent wasted votes: a vote cannot be taken back.

use annulus_ring::{Member, NodeName, Partitions, check_machines};

use crate::gossip::{Candidate, ShownVote};
use crate::vote::{Digest, Founder, Vote};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sighting<'a> {
    pub(crate) member: &'a Member,
    pub(crate) candidate: &'a Candidate,
    /// Whether it is alive and has no cluster yet. Its vote counts even when it is not in sight.
    pub(crate) in_sight: bool,
}

#[derive(Debug)]
pub(crate) enum Step {
    /// Store this vote durably. It must not be announced before.
    Persist(Vote),
    Formed(Vote),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// Resolves without an operator.
    Waiting(String),
    /// Needs an operator.
    Problem(String),
}

impl Obstacle {
    pub(crate) fn into_text(self) -> String {
        match self {
            Obstacle::Waiting(text) | Obstacle::Problem(text) => text,
        }
    }
}

#[derive(Debug)]
enum OwnVote {
    Open,
    /// Not known to be durable yet.
    Cast(Vote),
    Stored(Vote),
}

#[derive(Debug)]
pub(crate) struct Founding {
    me: Founder,
    expect: usize,
    /// See [`Candidate::invites`].
    invites: bool,
    replicas: u8,
    partitions: Partitions,
    ballot: OwnVote,
}

impl Founding {
    pub(crate) fn new(me: Founder, expect: usize, replicas: u8, partitions: Partitions) -> Self {
        Self {
            me,
            expect,
            invites: false,
            replicas,
            partitions,
            ballot: OwnVote::Open,
        }
    }

    /// Continues after a restart. The stored vote overrides the options that the node is started with now.
    pub(crate) fn resume(me: Founder, vote: Vote) -> Self {
        Self {
            me,
            expect: vote.founders().len(),
            invites: false,
            replicas: vote.replicas(),
            partitions: vote.partitions(),
            ballot: OwnVote::Stored(vote),
        }
    }

    /// Takes the number of founders from `annulus init`. If it was this node that got the command, it `invites` the others.
    pub(crate) fn expect(&mut self, founders: usize, invites: bool) {
        if self.vote().is_none() && (invites || !self.invites) {
            self.expect = founders;
        }
        self.invites |= invites;
    }

    /// The vote, even if it is not stored yet: it cannot change once it is cast.
    pub(crate) fn vote(&self) -> Option<&Vote> {
        match &self.ballot {
            OwnVote::Open => None,
            OwnVote::Cast(vote) | OwnVote::Stored(vote) => Some(vote),
        }
    }

    pub(crate) fn on_vote_stored(&mut self) {
        self.ballot = match std::mem::replace(&mut self.ballot, OwnVote::Open) {
            OwnVote::Open => OwnVote::Open,
            OwnVote::Cast(vote) | OwnVote::Stored(vote) => OwnVote::Stored(vote),
        };
    }

    pub(crate) fn step(&mut self, seen: &[Sighting<'_>]) -> Option<Step> {
        match &self.ballot {
            OwnVote::Open => {
                let proposal = self.proposal(seen).ok()?;
                let digest = proposal.digest();
                let agreed = self
                    .others(&proposal, seen)
                    .all(|(_, sighting)| proposes(sighting, digest));

                agreed.then(|| {
                    self.ballot = OwnVote::Cast(proposal.clone());
                    Step::Persist(proposal)
                })
            }
            OwnVote::Cast(_) => None,
            OwnVote::Stored(vote) => {
                debug_assert!(self.me.takes_part_in(vote), "a vote includes its founder");
                let digest = vote.digest();
                let all = self
                    .others(vote, seen)
                    .all(|(_, sighting)| shown(sighting).is_some_and(|v| v.digest == digest));
                all.then(|| Step::Formed(vote.clone()))
            }
        }
    }

    pub(crate) fn announce(&self, seen: &[Sighting<'_>]) -> Candidate {
        debug_assert!(
            self.vote().is_none_or(|vote| vote.founders().len() == self.expect),
            "a vote fixes the number of founders"
        );
        let (proposal, vote) = match &self.ballot {
            OwnVote::Open => (self.proposal(seen).ok().map(|vote| vote.digest()), None),
            // The vote is not durable yet, so it is announced only as a proposal.
            OwnVote::Cast(vote) => (Some(vote.digest()), None),
            OwnVote::Stored(vote) => (Some(vote.digest()), Some(show(vote))),
        };
        let (expect, replicas, partitions) = (self.expect as u32, self.replicas, self.partitions);
        Candidate {
            expect,
            invites: self.invites,
            replicas,
            partitions,
            secret: self.me.secret,
            proposal,
            vote,
        }
    }

    pub(crate) fn obstacle(&self, seen: &[Sighting<'_>]) -> Obstacle {
        match (self.vote(), self.proposal(seen)) {
            (Some(vote), _) => self.obstacle_to_votes(vote, seen),
            (None, Ok(proposal)) => self.obstacle_to_agreement(&proposal, seen),
            (None, Err(obstacle)) => obstacle,
        }
    }

    /// A vote for all founders in sight, if their number is the expected one and all were started with the same options.
    fn proposal(&self, seen: &[Sighting<'_>]) -> Result<Vote, Obstacle> {
        let seen: Vec<_> = seen.iter().filter(|sighting| sighting.in_sight).collect();
        if let Some(text) = seen.iter().find_map(|sighting| self.mismatched_option(sighting)) {
            return Err(Obstacle::Problem(text));
        }
        let founders = seen
            .iter()
            .map(|sighting| Founder {
                member: sighting.member.clone(),
                secret: sighting.candidate.secret,
            })
            .chain([self.me.clone()])
            .collect::<Vec<_>>();
        let members = || founders.iter().map(|founder| &founder.member);
        check_machines(members()).map_err(|split| Obstacle::Problem(split.to_string()))?;
        let vote = Vote::new(founders, self.replicas, self.partitions);
        let (count, expect) = (vote.founders().len(), self.expect);
        let names = names(vote.founders().iter().map(|founder| &founder.member.name));
        match count {
            _ if count > expect => Err(Obstacle::Problem(format!(
                "{count} founders are in sight ({names}), but {expect} are expected: stop the extra ones until \
                the cluster has formed"
            ))),
            _ if count < expect => Err(Obstacle::Waiting(format!(
                "waiting for {} more of {expect} founders; in sight: {names}",
                expect - count
            ))),
            _ => Ok(vote),
        }
    }

    fn mismatched_option(&self, other: &Sighting<'_>) -> Option<String> {
        let (name, theirs) = (&other.member.name, other.candidate);
        let differs = |flag: &str, theirs: u64, ours: u64| {
            (theirs != ours).then(|| {
                format!(
                    "{name} was started with {flag} {theirs}, but this node with {ours}: give all founders the same value"
                )
            })
        };
        differs("--bootstrap-expect", theirs.expect.into(), self.expect as u64)
            .or_else(|| differs("--replicas", theirs.replicas.into(), self.replicas.into()))
            .or_else(|| {
                differs(
                    "--partitions",
                    theirs.partitions.count().into(),
                    self.partitions.count().into(),
                )
            })
    }

    fn others<'a>(
        &'a self,
        vote: &'a Vote,
        seen: &'a [Sighting<'a>],
    ) -> impl Iterator<Item = (&'a Founder, Option<&'a Sighting<'a>>)> {
        let others = vote
            .founders()
            .iter()
            .filter(|founder| founder.member.name != self.me.member.name);
        others.map(|founder| {
            (
                founder,
                seen.iter().find(|sighting| sighting.member.name == founder.member.name),
            )
        })
    }

    fn obstacle_to_agreement(&self, proposal: &Vote, seen: &[Sighting<'_>]) -> Obstacle {
        let digest = proposal.digest();
        let conflicting_vote = self.others(proposal, seen).find_map(|(founder, sighting)| {
            let vote = shown(sighting).filter(|vote| vote.digest != digest)?;
            Some(other_vote(
                &founder.member.name,
                vote,
                &names(proposal.founders().iter().map(|f| &f.member.name)),
            ))
        });
        if let Some(text) = conflicting_vote {
            return Obstacle::Problem(text);
        }
        let behind = self
            .others(proposal, seen)
            .filter(|(_, sighting)| !proposes(*sighting, digest));
        Obstacle::Waiting(format!(
            "all {} founders are in sight; waiting for {} to see them too",
            self.expect,
            names(behind.map(|(founder, _)| &founder.member.name))
        ))
    }

    fn obstacle_to_votes(&self, vote: &Vote, seen: &[Sighting<'_>]) -> Obstacle {
        let digest = vote.digest();
        let founders = names(vote.founders().iter().map(|founder| &founder.member.name));
        for (founder, sighting) in self.others(vote, seen) {
            let name = &founder.member.name;
            match (sighting, shown(sighting)) {
                (_, Some(other)) if other.digest != digest => {
                    return Obstacle::Problem(other_vote(name, other, &founders));
                }
                (Some(sighting), _) if sighting.candidate.secret != founder.secret => {
                    return Obstacle::Problem(format!(
                        "{name} was started with an empty data directory after this node had voted to found a cluster \
                        with it: if no founder serves requests yet, empty the data directories of {founders} and restart them"
                    ));
                }
                _ => {}
            }
        }
        let silent = self
            .others(vote, seen)
            .filter(|(_, sighting)| shown(*sighting).is_none());
        Obstacle::Waiting(format!(
            "this node has voted to found a cluster of {founders}; waiting for the votes of {}",
            names(silent.map(|(founder, _)| &founder.member.name))
        ))
    }
}

fn shown<'a>(sighting: Option<&'a Sighting<'a>>) -> Option<&'a ShownVote> {
    sighting?.candidate.vote.as_ref()
}

fn proposes(sighting: Option<&Sighting<'_>>, digest: Digest) -> bool {
    sighting.is_some_and(|sighting| sighting.candidate.proposal == Some(digest))
}

fn show(vote: &Vote) -> ShownVote {
    let founders = vote
        .founders()
        .iter()
        .map(|founder| founder.member.name.clone())
        .collect();
    ShownVote {
        digest: vote.digest(),
        founders,
    }
}

fn other_vote(name: &NodeName, vote: &ShownVote, ours: &str) -> String {
    format!(
        "{name} has voted to found a cluster of {} with the options of that time, but this node sees {ours}: if no founder \
        serves requests yet, correct the join lists, empty the founders' data directories and restart them",
        names(vote.founders.iter())
    )
}

/// Formats names as "n1, n2 and n3".
fn names<'a>(names: impl Iterator<Item = &'a NodeName>) -> String {
    let names: Vec<_> = names.map(NodeName::as_str).collect();
    match names.split_last() {
        None => "nobody".to_owned(),
        Some((last, [])) => (*last).to_owned(),
        Some((last, rest)) => format!("{} and {last}", rest.join(", ")),
    }
}

impl Founder {
    /// Whether the vote includes this founder, by both name and secret.
    pub(crate) fn takes_part_in(&self, vote: &Vote) -> bool {
        let same = |founder: &Founder| founder.member.name == self.member.name && founder.secret == self.secret;
        vote.founders().iter().any(same)
    }
}
