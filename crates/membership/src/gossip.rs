//! The message that nodes send each other every heartbeat. It carries the table of members only when the tables differ.

use annulus_causality::{DecodeError, Instant, Reader, put_bytes, put_u8, put_varint};
use annulus_ring::{NodeName, Partitions};

use crate::hello::{decode_cluster, encode_cluster};
use crate::pace::Pace;
use crate::record::{ClusterId, MAX_MEMBERS, MIN_RECORD_BYTES, MemberRecord, decode_name};
use crate::secret::{Secret, array};
use crate::vote::{Digest, MAX_FOUNDERS};

/// The message that a node sends each heartbeat to every peer with which it is not quiet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gossip {
    /// The sender's clock when it sent this.
    pub clock: Instant,
    /// The sender's incarnation. Receivers ignore late messages of an earlier incarnation.
    pub incarnation: u64,
    /// The sender's cluster. `None` until it has formed or joined one.
    pub cluster: Option<ClusterId>,
    /// Whether the sender hears the receiver. If it does not, the receiver's requests do not arrive either.
    pub hears_you: bool,
    /// Whether the sender wants heartbeats.
    pub pace: Pace,
    /// What the sender has of the cluster's metadata.
    pub advertised: Advertised,
    /// The fingerprint of the sender's table of members.
    pub members_fingerprint: u64,
    /// The whole table, if the receiver's last fingerprint was different.
    pub members: Option<Vec<MemberRecord>>,
    /// Data for forming or joining a cluster, while the sender or the receiver has none.
    pub formation: Option<Formation>,
}

/// What a node has stored of the cluster's metadata, and its part in deciding more. Peers compare that to find out who is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Advertised {
    /// The metadata that the node has stored durably.
    pub edition: Edition,
    /// The epoch of the topology in it, or 0 without one.
    pub epoch: u64,
    /// What the node still has to do before the ring change can enter its next stage. 0 if nothing.
    pub unfinished: u64,
    /// The ID of its replica of the log. It gets another one if it may have lost votes.
    pub replica: u64,
    /// What that replica does.
    pub role: Role,
    /// Whether its data directory has yet to be refilled.
    pub directory: Directory,
}

/// What a node knows of its data directory. The worst comes last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Directory {
    /// It was never replaced, or has been refilled since.
    #[default]
    Filled,
    /// It was restored, or a peer has seen a later state of it.
    Outdated,
    /// The node has joined its cluster without any data.
    Empty,
}

/// A state of the cluster's metadata. The default is that of a node without any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Edition {
    /// The log that has decided it. A cluster begins another one if its voters are lost.
    pub generation: u64,
    /// The last decision's place in that log.
    pub index: u64,
    /// A random number of that decision. It tells apart two decisions with the same index, which rolled-back disks can cause.
    pub mark: u16,
}

/// A node's part in deciding changes of the metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// It only learns what others decide.
    #[default]
    Learner,
    /// It may help to decide.
    Voter,
    /// It leads in this term.
    Leader(u64),
}

/// Data for forming or joining a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Formation {
    /// The sender wants to found a cluster.
    Candidate(Candidate),
    /// The sender belongs to [`Gossip::cluster`] and admits the receiver to it.
    Welcome {
        /// The cluster's key.
        key: Secret,
    },
}

/// A node that is to found a cluster, because of `annulus init` or `--bootstrap-expect`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// How many founders it expects, including itself.
    pub expect: u32,
    /// Whether it got `annulus init`, which makes the nodes that it knows founders, too.
    pub invites: bool,
    /// The replication factor it was started with.
    pub replicas: u8,
    /// The number of partitions it was started with.
    pub partitions: Partitions,
    /// Its secret. The cluster's id and key are derived from the secrets of all founders.
    pub secret: Secret,
    /// The vote that it would cast now, if it sees exactly as many founders as it expects.
    pub proposal: Option<Digest>,
    /// Its stored vote, which never changes.
    pub vote: Option<ShownVote>,
}

/// A vote without its secrets, as announced to other founders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShownVote {
    /// The digest of the vote.
    pub digest: Digest,
    /// The founders' names, sorted. Used only in error messages.
    pub founders: Vec<NodeName>,
}

const HEARS_YOU: u8 = 1;
const HAS_MEMBERS: u8 = 1 << 1;
const IS_CANDIDATE: u8 = 1 << 2;
const IS_WELCOME: u8 = 1 << 3;
const IS_QUIET: u8 = 1 << 4;
const IS_ALARM: u8 = 1 << 5;
const IS_EMPTY: u8 = 1 << 6;
const IS_OUTDATED: u8 = 1 << 7;
const HAS_PROPOSAL: u8 = 1;
const HAS_VOTE: u8 = 1 << 1;
const INVITES: u8 = 1 << 2;

impl Gossip {
    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let formation = match &self.formation {
            None => 0,
            Some(Formation::Candidate(_)) => IS_CANDIDATE,
            Some(Formation::Welcome { .. }) => IS_WELCOME,
        };
        let pace = flag(self.pace == Pace::Quiet, IS_QUIET) | flag(self.pace == Pace::Alarm, IS_ALARM);
        let directory = match self.advertised.directory {
            Directory::Filled => 0,
            Directory::Outdated => IS_OUTDATED,
            Directory::Empty => IS_EMPTY,
        };
        let state = flag(self.hears_you, HEARS_YOU) | directory;
        put_u8(
            out,
            state | flag(self.members.is_some(), HAS_MEMBERS) | formation | pace,
        );
        put_varint(out, self.clock.nanos());
        put_varint(out, self.incarnation);
        encode_cluster(self.cluster, out);
        let advertised = self.advertised;
        debug_assert!(advertised.role != Role::Leader(0), "term 0 would mean a voter");
        let role = match advertised.role {
            Role::Learner => 0,
            Role::Voter => 1,
            Role::Leader(term) => 1 + term,
        };
        for number in [
            advertised.edition.generation,
            advertised.edition.index,
            advertised.edition.mark.into(),
            advertised.epoch,
            advertised.unfinished,
            role,
        ] {
            put_varint(out, number);
        }
        for fingerprint in [advertised.replica, self.members_fingerprint] {
            out.extend_from_slice(&fingerprint.to_le_bytes());
        }
        if let Some(members) = &self.members {
            put_varint(out, members.len() as u64);
            members.iter().for_each(|record| record.encode(out));
        }
        match &self.formation {
            None => {}
            Some(Formation::Candidate(candidate)) => candidate.encode(out),
            Some(Formation::Welcome { key }) => key.encode(out),
        }
    }

    /// Decodes the output of [`Gossip::encode`]. Refuses tables of more than [`MAX_MEMBERS`].
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let flags = reader.u8("gossip")?;
        let formation = flags & (IS_CANDIDATE | IS_WELCOME);
        let pace = match flags & !(IS_WELCOME | IS_CANDIDATE | HAS_MEMBERS | HEARS_YOU | IS_EMPTY | IS_OUTDATED) {
            0 => Pace::Regular,
            IS_QUIET => Pace::Quiet,
            IS_ALARM => Pace::Alarm,
            _ => return Err(reader.malformed("gossip")),
        };
        if formation == IS_CANDIDATE | IS_WELCOME {
            return Err(reader.malformed("gossip"));
        }
        Ok(Self {
            clock: Instant::from_nanos(reader.varint("clock")?),
            incarnation: reader.varint("incarnation")?,
            cluster: decode_cluster(reader)?,
            hears_you: flags & HEARS_YOU != 0,
            pace,
            advertised: Advertised {
                edition: Edition {
                    generation: reader.varint("generation")?,
                    index: reader.varint("index")?,
                    mark: u16::try_from(reader.varint("mark")?).map_err(|_| reader.malformed("mark"))?,
                },
                epoch: reader.varint("epoch")?,
                unfinished: reader.varint("unfinished work")?,
                role: match reader.varint("role")? {
                    0 => Role::Learner,
                    1 => Role::Voter,
                    number => Role::Leader(number - 1),
                },
                replica: fingerprint(reader)?,
                directory: match flags & (IS_EMPTY | IS_OUTDATED) {
                    0 => Directory::Filled,
                    IS_OUTDATED => Directory::Outdated,
                    IS_EMPTY => Directory::Empty,
                    _ => return Err(reader.malformed("gossip")),
                },
            },
            members_fingerprint: fingerprint(reader)?,
            members: if flags & HAS_MEMBERS == 0 {
                None
            } else {
                Some(decode_table(reader)?)
            },
            formation: match formation {
                IS_CANDIDATE => Some(Formation::Candidate(Candidate::decode(reader)?)),
                IS_WELCOME => Some(Formation::Welcome {
                    key: Secret::decode(reader)?,
                }),
                _ => None,
            },
        })
    }
}

impl Candidate {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(self.expect));
        put_u8(out, self.replicas);
        put_varint(out, u64::from(self.partitions.count()));
        self.secret.encode(out);
        put_u8(
            out,
            flag(self.proposal.is_some(), HAS_PROPOSAL)
                | flag(self.vote.is_some(), HAS_VOTE)
                | flag(self.invites, INVITES),
        );
        if let Some(proposal) = &self.proposal {
            out.extend_from_slice(&proposal.0);
        }
        if let Some(vote) = &self.vote {
            out.extend_from_slice(&vote.digest.0);
            put_varint(out, vote.founders.len() as u64);
            vote.founders
                .iter()
                .for_each(|name| put_bytes(out, name.as_str().as_bytes()));
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let expect = u32::try_from(reader.varint("expected founders")?).map_err(|_| reader.malformed("candidate"))?;
        let replicas = reader.u8("replicas")?;
        let partitions = crate::vote::decode_partitions(reader)?;
        let secret = Secret::decode(reader)?;
        let flags = reader.u8("candidate")?;
        if flags > HAS_PROPOSAL | HAS_VOTE | INVITES {
            return Err(reader.malformed("candidate"));
        }
        let proposal = if flags & HAS_PROPOSAL == 0 {
            None
        } else {
            Some(Digest(array(reader, "proposal")?))
        };
        let vote = if flags & HAS_VOTE == 0 {
            None
        } else {
            Some(ShownVote::decode(reader)?)
        };
        Ok(Self {
            expect,
            invites: flags & INVITES != 0,
            replicas,
            partitions,
            secret,
            proposal,
            vote,
        })
    }
}

impl ShownVote {
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let digest = Digest(array(reader, "vote")?);
        let count = reader.count(2, "founders")?;
        if count > MAX_FOUNDERS {
            return Err(reader.malformed("founders"));
        }
        let founders = (0..count).map(|_| decode_name(reader)).collect::<Result<_, _>>()?;
        Ok(Self { digest, founders })
    }
}

fn flag(set: bool, bit: u8) -> u8 {
    if set { bit } else { 0 }
}

fn fingerprint(reader: &mut Reader) -> Result<u64, DecodeError> {
    array(reader, "fingerprint").map(u64::from_le_bytes)
}

fn decode_table(reader: &mut Reader) -> Result<Vec<MemberRecord>, DecodeError> {
    let count = reader.count(MIN_RECORD_BYTES, "members")?;
    if count > MAX_MEMBERS {
        return Err(reader.malformed("members"));
    }
    (0..count).map(|_| MemberRecord::decode(reader)).collect()
}
