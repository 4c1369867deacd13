//! The record that a node publishes about itself. Among records of one node, the one with the greatest incarnation wins.

use std::fmt;

use annulus_causality::{DecodeError, Reader, put_bytes, put_varint};
use annulus_ring::{Capacity, MAX_NAME_BYTES, MachineName, Member, NodeId, NodeName};
use xxhash_rust::xxh3::xxh3_64;

/// Maximum length of an address (`host:port`). A host name has at most 253 bytes.
pub const MAX_ADDRESS_BYTES: usize = 260;
/// Maximum length of a version.
pub const MAX_VERSION_BYTES: usize = 64;
/// Maximum number of members of a cluster. Every node sends heartbeats to every other, so the number of messages grows with
/// the square of the members.
pub const MAX_MEMBERS: usize = 4096;

const ENTROPY_BITS: u32 = 20;
/// 2025-01-01, in seconds since the Unix epoch. Incarnations count from here because small numbers have shorter encodings.
const FIRST_SECOND: u64 = 1_735_689_600;

/// The id of a cluster. Displayed as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

/// The text is not 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cluster id must be 32 hexadecimal digits")]
pub struct ClusterIdError;

impl ClusterId {
    /// Parses 32 hexadecimal digits, the output of `Display`.
    ///
    /// ```
    /// use annulus_membership::ClusterId;
    ///
    /// let id = ClusterId::parse("00112233445566778899aabbccddeeff")?;
    /// assert_eq!(id.to_string(), "00112233445566778899aabbccddeeff");
    /// # Ok::<(), annulus_membership::ClusterIdError>(())
    /// ```
    pub fn parse(text: &str) -> Result<ClusterId, ClusterIdError> {
        // `from_str_radix` accepts a leading `+`, so every byte is checked first.
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(ClusterIdError);
        }
        let number = u128::from_str_radix(text, 16).map_err(|_| ClusterIdError)?;
        Ok(ClusterId(number.to_be_bytes()))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Returns a new incarnation for a node. `last` is the greatest incarnation that the node or any peer has seen, or 0.
/// `wall_millis` is the wall clock in milliseconds since the Unix epoch.
///
/// Incarnations are based on the wall clock because a node may start from an old copy of its data directory. Such a node
/// does not know the incarnations after the copy, and by counting up it could reuse a lower number. Peers would then
/// mistake its new writes for old ones that they already have.
///
/// The low 20 bits are random, so that two nodes started from the same copy in the same second still differ.
///
/// ```
/// use annulus_membership::next_incarnation;
///
/// let first = next_incarnation(0, 1_800_000_000_000, 0xdead_beef);
/// let from_an_empty_disk_later = next_incarnation(0, 1_800_000_001_000, 0);
/// assert!(from_an_empty_disk_later > first);
/// assert!(next_incarnation(first, 0, 0) > first, "though the clock was set back");
/// ```
pub fn next_incarnation(last: u64, wall_millis: u64, random: u64) -> u64 {
    let mask = (1 << ENTROPY_BITS) - 1;
    let seconds = (wall_millis / 1000)
        .saturating_sub(FIRST_SECOND)
        .min(u64::from(u32::MAX));
    (seconds.max((last >> ENTROPY_BITS) + 1) << ENTROPY_BITS) | (random & mask)
}

/// A node's published description of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRecord {
    /// Name, region, zone and capacity, but no machine. A node names its machine in its [`Hello`](crate::Hello).
    pub member: Member,
    /// The address for clients, `host:port`.
    pub http: String,
    /// The address for peers, `host:port`.
    pub peer: String,
    /// The version of its software.
    pub version: String,
    /// Identifies one run of the node's process; see [`next_incarnation`].
    pub incarnation: u64,
}

impl MemberRecord {
    /// The node's id, derived from its name.
    pub fn id(&self) -> NodeId {
        self.member.id()
    }

    /// Whether this record replaces `other`, a record of the same node. This must be a total order: otherwise tables that
    /// receive records in different orders would not converge.
    pub(crate) fn replaces(&self, other: &MemberRecord) -> bool {
        (self.incarnation, self.encoded()) > (other.incarnation, other.encoded())
    }

    /// Hash of the record. The fingerprint of a table is the sum of these, so the order of records does not matter.
    pub(crate) fn fingerprint(&self) -> u64 {
        xxh3_64(&self.encoded())
    }

    fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        self.encode(&mut out);
        out
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_member(&self.member, out);
        for text in [&self.http, &self.peer, &self.version] {
            put_bytes(out, text.as_bytes());
        }
        put_varint(out, self.incarnation);
    }

    /// Decodes the output of [`MemberRecord::encode`]. Refuses texts that are too long.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            member: decode_member(reader)?,
            http: text(reader, MAX_ADDRESS_BYTES, "HTTP address")?,
            peer: text(reader, MAX_ADDRESS_BYTES, "peer address")?,
            version: text(reader, MAX_VERSION_BYTES, "version")?,
            incarnation: reader.varint("incarnation")?,
        })
    }
}

pub(crate) const MIN_RECORD_BYTES: usize = 9;

pub(crate) fn encode_member(member: &Member, out: &mut Vec<u8>) {
    for text in [member.name.as_str(), &member.region, &member.zone] {
        put_bytes(out, text.as_bytes());
    }
    put_varint(out, u64::from(member.capacity.hundredths()));
}

pub(crate) fn decode_member(reader: &mut Reader) -> Result<Member, DecodeError> {
    let name = decode_name(reader)?;
    let region = text(reader, MAX_NAME_BYTES, "region")?;
    let zone = text(reader, MAX_NAME_BYTES, "zone")?;
    let hundredths = u32::try_from(reader.varint("capacity")?).map_err(|_| reader.malformed("capacity"))?;
    let capacity = Capacity::parse(f64::from(hundredths) / 100.0).map_err(|_| reader.malformed("capacity"))?;
    Ok(Member {
        name,
        region,
        zone,
        machine: None,
        capacity,
    })
}

pub(crate) fn decode_name(reader: &mut Reader) -> Result<NodeName, DecodeError> {
    NodeName::parse(&reader.string("node name")?).map_err(|_| reader.malformed("node name"))
}

/// `None` is the empty text.
pub(crate) fn decode_machine(reader: &mut Reader) -> Result<Option<MachineName>, DecodeError> {
    let name = Some(reader.string("machine")?).filter(|name| !name.is_empty());
    (name.map(MachineName::try_from).transpose()).map_err(|_| reader.malformed("machine"))
}

fn text(reader: &mut Reader, most: usize, what: &'static str) -> Result<String, DecodeError> {
    let text = reader.string(what)?;
    // Control characters would let an attacker forge lines in logs.
    if text.len() > most || text.chars().any(char::is_control) {
        Err(reader.malformed(what))
    } else {
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(incarnation: u64, peer: &str) -> MemberRecord {
        let name = NodeName::parse("n1").expect("a short plain name");
        let member = Member {
            name,
            region: String::new(),
            zone: String::new(),
            machine: None,
            capacity: Capacity::default(),
        };
        MemberRecord {
            member,
            http: String::new(),
            peer: peer.into(),
            version: String::new(),
            incarnation,
        }
    }

    #[test]
    fn exactly_one_of_two_different_records_replaces_the_other() {
        let records = [record(1, "a:1"), record(1, "b:1"), record(2, "a:1"), record(300, "a:1")];
        for a in &records {
            for b in &records {
                assert_eq!(a.replaces(b) ^ b.replaces(a), a != b);
                assert!(a.incarnation <= b.incarnation || a.replaces(b));
            }
        }
    }
}
