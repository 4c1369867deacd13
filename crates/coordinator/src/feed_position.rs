//! How far a client has read a change feed. The client stores it as a token. Nodes store it only for named consumers.
//!
//! A position consists of places in the logs of nodes. That is exact for the nodes that have served the feed, its *sources*. For the other
//! nodes it is a lower bound: the client has seen every change that such a node had before this place. So each node can continue the feed,
//! and at worst repeats some changes (ADR 26).

use std::collections::BTreeMap;

use annulus_causality::{ConflictPolicy, DecodeError, Reader, TokenError, TokenKey, put_bytes, put_varint};
use annulus_ring::{Bucket, NodeId, Placement};
use bytes::Bytes;

use crate::changes::Part;

/// The next log entry of a node that the client has not seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPlace {
    /// The node's incarnation when it named this place.
    pub incarnation: u64,
    /// The number of the batch.
    pub batch: u64,
    /// The index of the entry in the batch.
    pub entry: u32,
}

/// How far a client has read a feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedPosition {
    /// The fingerprint of the ring by which the sources have divided the keys among themselves.
    pub ring: u64,
    /// The bucket's [declared](Placement::declared) placement.
    pub placement: Placement,
    /// The keys that the feed is about.
    pub prefix: Bytes,
    /// The part that the feed is about.
    pub part: Part,
    /// While the present state is being sent: the first key that is left.
    pub snapshot: Option<Bytes>,
    /// Each key is served by the first source that owns it. If there are gaps, all of them that own it serve it.
    pub sources: BTreeMap<NodeId, LogPlace>,
    /// The logs of these sources do not name all changes of some partitions before this batch. Other sources do.
    pub gaps_end: BTreeMap<NodeId, u64>,
    /// Where each node could take over all keys.
    pub covered: BTreeMap<NodeId, LogPlace>,
    /// If the reader is a link: see [`Follower::checked_loss`](crate::Follower::checked_loss).
    pub checked_loss: Option<u64>,
    /// Whether the client depends on the bucket's `conflicts`.
    pub siblings: SiblingsSeen,
}

/// After a change between `siblings` and `lww`, a key with siblings shows other values, although no log names a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiblingsSeen {
    /// It does not matter, as for links, counters, sets and maps. Or a token that a client has kept lacks this field.
    Untracked,
    /// The client has got no such key.
    None,
    /// It may have got one, under this rule.
    By(ConflictPolicy),
}

/// A token stores [`SiblingsSeen`] as the place of a node that does not exist.
const NO_NODE: NodeId = NodeId(0);
const SIBLINGS_SEEN: [SiblingsSeen; 3] = [
    SiblingsSeen::None,
    SiblingsSeen::By(ConflictPolicy::Siblings),
    SiblingsSeen::By(ConflictPolicy::LastWriteWins),
];

impl FeedPosition {
    /// Returns the token. It is valid only for this bucket and cluster.
    pub fn seal(&self, key: &TokenKey, bucket: &Bucket) -> String {
        let mut content = Vec::new();
        let out = &mut content;
        put_varint(out, self.ring);
        put_varint(out, u64::from(self.placement.number()));
        put_bytes(out, &self.prefix);
        put_varint(out, u64::from(self.part.number()));
        put_varint(out, u64::from(self.part.of()));
        put_varint(out, u64::from(self.snapshot.is_some()));
        if let Some(next) = &self.snapshot {
            put_bytes(out, next);
        }
        let mut all_covered = self.covered.clone();
        if let Some(index) = SIBLINGS_SEEN.iter().position(|seen| *seen == self.siblings) {
            all_covered.entry(NO_NODE).or_default().batch = index as u64;
        }
        // A source usually has the same place in both maps. So encode each node once.
        let nodes: BTreeMap<NodeId, ()> = [&self.sources, &all_covered]
            .into_iter()
            .flat_map(|places| places.keys().map(|node| (*node, ())))
            .collect();
        put_varint(out, nodes.len() as u64);
        for node in nodes.into_keys() {
            let (source, covered) = (self.sources.get(&node), all_covered.get(&node));
            let kind = match (source, covered) {
                (Some(source), Some(covered)) if source == covered => 3,
                (Some(_), Some(_)) => 2,
                (Some(_), None) => 1,
                (None, _) => 0,
            };
            out.extend_from_slice(&node.0.to_be_bytes());
            let gaps_end = self.gaps_end.get(&node);
            put_varint(out, if gaps_end.is_some() { kind | HAS_GAPS } else { kind });
            gaps_end.into_iter().for_each(|end| put_varint(out, *end));
            let places = source.into_iter().chain(covered.filter(|_| kind != 3));
            for place in places {
                put_varint(out, place.incarnation);
                put_varint(out, place.batch);
                put_varint(out, u64::from(place.entry));
            }
        }
        self.checked_loss.into_iter().for_each(|loss| put_varint(out, loss));
        key.seal_bytes(&scope(bucket), &content)
    }

    /// Decodes a token that [`FeedPosition::seal`] created for this bucket, in this cluster.
    ///
    /// # Errors
    /// See [`TokenError`].
    pub fn open(key: &TokenKey, bucket: &Bucket, token: &str) -> Result<FeedPosition, TokenError> {
        let mut reader = Reader::new(key.open_bytes(&scope(bucket), token)?);
        read(&mut reader).map_err(|_| TokenError::Malformed)
    }
}

/// It differs from every key's scope, because that starts with a bucket name, which is not empty.
fn scope(bucket: &Bucket) -> Vec<u8> {
    [b"\0changes\0", bucket.as_str().as_bytes()].concat()
}

/// Added to the kind of a source whose log has gaps.
const HAS_GAPS: u64 = 4;

fn read(reader: &mut Reader) -> Result<FeedPosition, DecodeError> {
    const WHAT: &str = "feed position";
    let small = |reader: &mut Reader| u32::try_from(reader.varint(WHAT)?).map_err(|_| reader.malformed(WHAT));
    let ring = reader.varint(WHAT)?;
    let placement = u8::try_from(reader.varint(WHAT)?).ok().and_then(Placement::numbered);
    let placement = placement.ok_or_else(|| reader.malformed(WHAT))?;
    let prefix = reader.bytes(WHAT)?;
    let (number, of) = (small(reader)?, small(reader)?);
    let part = Part::new(number, of).ok_or_else(|| reader.malformed(WHAT))?;
    let snapshot = match reader.varint(WHAT)? {
        0 => None,
        _ => Some(reader.bytes(WHAT)?),
    };
    let (mut sources, mut covered, mut gaps_end) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for _ in 0..reader.count(12, WHAT)? {
        let id = reader.take(8, WHAT)?;
        let node = NodeId(id.iter().fold(0, |id, byte| id << 8 | u64::from(*byte)));
        let mut kind = reader.varint(WHAT)?;
        if kind & HAS_GAPS > 0 {
            gaps_end.insert(node, reader.varint(WHAT)?);
            kind -= HAS_GAPS;
        }
        let place = |reader: &mut Reader| {
            Ok(LogPlace {
                incarnation: reader.varint(WHAT)?,
                batch: reader.varint(WHAT)?,
                entry: small(reader)?,
            })
        };
        if kind > 0 {
            sources.insert(node, place(reader)?);
        }
        match kind {
            0 | 2 => _ = covered.insert(node, place(reader)?),
            3 => covered.extend(sources.get(&node).map(|place| (node, *place))),
            _ => {}
        }
    }
    let checked_loss = (!reader.is_empty()).then(|| reader.varint(WHAT)).transpose()?;
    reader.finish(WHAT)?;
    let siblings = covered
        .remove(&NO_NODE)
        .and_then(|place| SIBLINGS_SEEN.get(place.batch as usize));
    Ok(FeedPosition {
        ring,
        placement,
        prefix,
        part,
        snapshot,
        sources,
        gaps_end,
        covered,
        checked_loss,
        siblings: siblings.copied().unwrap_or(SiblingsSeen::Untracked),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn place(batch: u64) -> LogPlace {
        LogPlace {
            incarnation: 1 << 50,
            batch,
            entry: 0,
        }
    }

    #[test]
    fn a_token_is_short_and_restores_the_position() {
        let (key, bucket) = (TokenKey::new([7; 32]), Bucket::parse("photos").unwrap());
        let mut position = FeedPosition {
            ring: 1 << 50,
            placement: Placement::anywhere(3),
            prefix: Bytes::from_static(b"a/"),
            part: Part::new(2, 8).unwrap(),
            snapshot: None,
            sources: [(NodeId(u64::MAX), place(70_000))].into(),
            gaps_end: BTreeMap::new(),
            covered: [
                (NodeId(u64::MAX), place(70_000)),
                (NodeId(1 << 60), place(80_000)),
                (NodeId(2), place(90_000)),
            ]
            .into(),
            checked_loss: None,
            siblings: SiblingsSeen::Untracked,
        };
        let token = position.seal(&key, &bucket);
        assert_eq!(FeedPosition::open(&key, &bucket, &token), Ok(position.clone()));
        assert!(token.len() < 150, "{}", token.len());
        position.snapshot = Some(Bytes::from_static(b"a/b"));
        position.covered.insert(NodeId(u64::MAX), place(5));
        position.gaps_end.insert(NodeId(u64::MAX), 60_000);
        position.checked_loss = Some(0);
        position.siblings = SiblingsSeen::By(ConflictPolicy::LastWriteWins);
        let token = position.seal(&key, &bucket);
        assert_eq!(FeedPosition::open(&key, &bucket, &token), Ok(position));
        let other = Bucket::parse("other").unwrap();
        assert_eq!(FeedPosition::open(&key, &other, &token), Err(TokenError::Forged));
    }
}
