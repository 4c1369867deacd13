//! A founder's vote: the exact set of founders and their options. The cluster's id and key are derived from it.

use annulus_causality::{DecodeError, Reader, put_bytes, put_u8, put_varint};
use annulus_ring::{Member, Partitions};

use crate::record::{ClusterId, decode_machine, decode_member, encode_member};
use crate::secret::Secret;

/// Maximum number of founders. To start a larger cluster, form it with a few nodes and let the others join.
pub const MAX_FOUNDERS: usize = 256;

const FORMAT: u8 = 1;
/// The same, with the machine after each founder. Used only if a founder names one.
const FORMAT_WITH_MACHINES: u8 = 2;

/// A founder, identified by its name and the secret in its data directory. A node that lost its directory is a different
/// founder, even under the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founder {
    /// Name, region, zone, machine and capacity. The first ring is planned from them.
    pub member: Member,
    /// Its secret. The cluster's id and key are derived from the secrets of all founders.
    pub secret: Secret,
}

/// A vote for one exact set of founders, with everything that the first ring is planned from. A founder votes only once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vote {
    founders: Vec<Founder>,
    replicas: u8,
    partitions: Partitions,
}

/// A cryptographic hash of a [`Vote`]. Equal digests mean equal votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest(pub [u8; 32]);

impl Vote {
    /// A vote for these founders, given in any order.
    pub(crate) fn new(mut founders: Vec<Founder>, replicas: u8, partitions: Partitions) -> Self {
        founders.sort_by(|a, b| a.member.name.cmp(&b.member.name));
        debug_assert!(
            founders.is_sorted_by(|a, b| a.member.name < b.member.name),
            "no founder counts twice"
        );
        Self {
            founders,
            replicas,
            partitions,
        }
    }

    /// The founders, sorted by name.
    pub fn founders(&self) -> &[Founder] {
        &self.founders
    }

    /// The replication factor.
    pub fn replicas(&self) -> u8 {
        self.replicas
    }

    /// The number of partitions.
    pub fn partitions(&self) -> Partitions {
        self.partitions
    }

    /// The hash of the vote.
    pub fn digest(&self) -> Digest {
        Digest(self.derive("annulus 2026 first formation: vote"))
    }

    /// The id of the cluster that this vote forms.
    pub fn cluster(&self) -> ClusterId {
        let derived = self.derive("annulus 2026 first formation: cluster id");
        let mut id = [0; 16];
        id.copy_from_slice(&derived[..16]);
        ClusterId(id)
    }

    /// The key of that cluster. Computing it requires the secrets of all founders.
    pub fn key(&self) -> Secret {
        Secret::new(self.derive("annulus 2026 first formation: cluster key"))
    }

    fn derive(&self, domain: &str) -> [u8; 32] {
        let mut encoded = Vec::new();
        self.encode(&mut encoded);
        blake3::derive_key(domain, &encoded)
    }

    /// Appends the encoding. It contains the founders' secrets. The cluster's ID and key are hashed from it, so a vote has one encoding for ever.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let has_machines = self.founders.iter().any(|founder| founder.member.machine.is_some());
        put_u8(out, if has_machines { FORMAT_WITH_MACHINES } else { FORMAT });
        put_u8(out, self.replicas);
        put_varint(out, u64::from(self.partitions.count()));
        put_varint(out, self.founders.len() as u64);
        for founder in &self.founders {
            encode_member(&founder.member, out);
            founder.secret.encode(out);
            if has_machines {
                put_bytes(out, founder.member.machine_name().as_bytes());
            }
        }
    }

    /// Decodes the output of [`Vote::encode`].
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let has_machines = match reader.u8("vote")? {
            FORMAT => false,
            FORMAT_WITH_MACHINES => true,
            _ => return Err(reader.malformed("vote's format")),
        };
        let replicas = reader.u8("replicas")?;
        let partitions = decode_partitions(reader)?;
        let count = reader.count(37, "founders")?;
        if count > MAX_FOUNDERS {
            return Err(reader.malformed("founders"));
        }
        let founders = (0..count)
            .map(|_| {
                let (mut member, secret) = (decode_member(reader)?, Secret::decode(reader)?);
                if has_machines {
                    member.machine = decode_machine(reader)?;
                }
                Ok(Founder { member, secret })
            })
            .collect::<Result<Vec<_>, _>>()?;
        if !founders.is_sorted_by(|a, b| a.member.name < b.member.name) {
            return Err(reader.malformed("founders"));
        }
        Ok(Self {
            founders,
            replicas,
            partitions,
        })
    }
}

pub(crate) fn decode_partitions(reader: &mut Reader) -> Result<Partitions, DecodeError> {
    u32::try_from(reader.varint("partitions")?)
        .ok()
        .and_then(|count| Partitions::new(count).ok())
        .ok_or_else(|| reader.malformed("partitions"))
}
