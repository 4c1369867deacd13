//! A session records what one client has seen in each partition. The client stores it as a token. Nodes keep no session state.
//!
//! Sessions provide the guarantees of Terry et al. ("Session Guarantees for Weakly Consistent Replicated Data", 1994). A read
//! in a session is answered only when the merged result covers what the session has seen in the key's partition.
//!
//! **What does not fit.** A token has at most [`MAX_SESSION_BYTES`], so that it passes through proxies. A session that has seen more
//! forgets the dots of some partitions. It keeps only how far all of these are known to have spread, at least: see [`Spread`]. From then on,
//! so many owners must answer its reads that one of them has what was forgotten.
//!
//! **Proof.** Let a partition have `n` owners, and let `s` of them be known to have a write that the session has forgotten. A read needs
//! `n - s + 1` owners. Together these are more than `n`, so one owner that answers is one that has the write. A write that an owner has
//! stays there, or a write that replaced it. The exceptions are a lost disk, an old copy of one, and a crash before the write was synced. So a
//! restarted owner counts in a read only once it has caught up with as many others (`crates/node/src/data/store/confirmation.rs`).
//!
//! **While writes go to two rings**, reads at different nodes may use either. So a write is on a majority only if each ring has one. The
//! only owner that has a write may be in just one ring, so a read that needs all owners asks those of both. A change ends only when the
//! owners that stay have everything that the others had.
//!
//! A session that forgets keeps its guarantees, but needs more owners. It needs no more if all owners have what it forgets, which is true
//! a second or two after a write. That is forgotten first.
//!
//! What only fallbacks have is forgotten last, because then `s` is 0 and no read is sure to find it. Such a session is over: its next
//! request fails, and the client begins a new one.

use annulus_causality::{CausalContext, Reader, TokenError, TokenKey, put_u8, put_varint, sealed_bytes};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, Layout, PartitionId, Placement};
use bytes::Bytes;

/// Longest `Annulus-Session` header value, in characters. Many proxies accept 4 KiB for all headers of a response. The longest
/// `Annulus-Context` takes up about as much as this, and the other headers a few hundred bytes.
pub const MAX_SESSION_BYTES: usize = 1600;

/// The token scope of sessions. It differs from every key's scope, because that starts with a bucket name, which is not empty.
const SCOPE: &[u8] = b"\0session";

/// The first byte of a compact token. A plain one begins with the placement of a partition, whose number is never 0, or is empty.
const COMPACT: u8 = 0;

/// How many owners of a partition are known to have what a session has seen there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Spread {
    /// None of them. A fallback has it.
    #[default]
    Nowhere,
    /// One of them.
    Somewhere,
    /// More than half of them.
    Majority,
    /// All of them.
    Everywhere,
}

impl Spread {
    /// How many of the owners must answer, so that one of them has it. More than there are if perhaps none has it.
    pub fn required(self, owners: u8) -> u8 {
        match self {
            Spread::Nowhere => owners.saturating_add(1),
            Spread::Somewhere => owners,
            Spread::Majority => owners - owners / 2,
            Spread::Everywhere => 1,
        }
    }
}

/// What one client has seen: a set of dots for each partition. The most recently used partition is first.
///
/// ```
/// use annulus_causality::{Actor, CausalContext, Dot, TokenKey};
/// use annulus_coordinator::{Session, Spread};
/// use annulus_ring::{Layout, Partitions, Placement};
///
/// let cluster = TokenKey::new([7; 32]);
/// let partition = |index| Partitions::default().id(Placement::anywhere(3), index);
/// let (here, elsewhere) = (partition(17), partition(18));
/// let written = CausalContext::from_iter([Dot::new(Actor { node: 1, incarnation: 1 }, 5)]);
/// let mut session = Session::default();
/// session.add(here, &written, Spread::Majority);
///
/// let session = Session::open(&cluster, &session.seal(&cluster))?;
/// let seen = |partition| session.seen(&Layout::default(), partition);
/// assert_eq!((seen(here), seen(elsewhere)), (written, CausalContext::new()));
/// assert_eq!(session.forgotten(), None);
/// # Ok::<(), annulus_causality::TokenError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session {
    /// Each partition appears once and has at least one dot.
    partitions: Vec<SeenPartition>,
    /// The least spread of all that was forgotten. `None` if nothing was.
    forgotten: Option<Spread>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct SeenPartition {
    partition: PartitionId,
    dots: CausalContext,
    spread: Spread,
}

impl Session {
    /// The partition under which to look for what the session has seen of a key: the smallest one that it knows.
    ///
    /// A node that has not heard of a halving yet still has the whole partition. But the halves may have given the same dot to different
    /// writes. So what the client saw in one half must not count in the other one, whichever node it asks.
    pub fn partition_of(&self, address: &Address) -> PartitionId {
        narrowed(address, self.partitions.iter())
    }

    /// The partition under which a node adds what the session has seen of a key, if the node's ring is current.
    ///
    /// A node that may have missed a halving uses the [smallest part](PartitionId::smallest_part) instead. Such a part says nothing about
    /// the ring, so it does not count here.
    pub fn partition_to_add(&self, address: &Address) -> PartitionId {
        narrowed(
            address,
            self.partitions.iter().filter(|seen| !seen.partition.is_smallest()),
        )
    }

    /// How many splits a node must know to serve the session. With fewer, it would look for a key's writes in the wrong placement.
    pub fn splits(&self) -> u8 {
        let known = self.partitions.iter().map(|seen| seen.partition.splits());
        known.max().unwrap_or(0)
    }

    /// What the client has seen in a partition. Partitions may have been divided since. What the client saw in the whole counts in each
    /// part, because the parts have inherited the clock of the whole.
    pub fn seen(&self, layout: &Layout, partition: PartitionId) -> CausalContext {
        let mut all = CausalContext::new();
        for seen in &self.partitions {
            let is_ignored = planted(Mutant::SessionLostInSplit) && seen.partition.placement != partition.placement;
            if layout.is_part_of(partition, seen.partition) && !is_ignored {
                all.union(&seen.dots);
            }
        }
        all
    }

    /// How far all that the session has forgotten had spread, at least. It may concern any partition.
    pub fn forgotten(&self) -> Option<Spread> {
        self.forgotten
    }

    /// Adds what the client has seen in a partition, and marks the partition as the most recently used.
    pub fn add(&mut self, partition: PartitionId, dots: &CausalContext, spread: Spread) {
        let place = self.partitions.iter().position(|seen| seen.partition == partition);
        let mut all = match place {
            Some(place) => self.partitions.remove(place),
            None => SeenPartition {
                partition,
                dots: CausalContext::new(),
                spread,
            },
        };
        // All owners have these dots, and so also the earlier ones among them.
        let is_replaced = spread == Spread::Everywhere && all.dots.is_subset(dots);
        all.spread = if is_replaced { spread } else { spread.min(all.spread) };
        all.dots.union(dots);
        if !all.dots.is_empty() {
            self.partitions.insert(0, all);
        }
    }

    /// Forgets partitions until the token fits into `limit` characters. Returns how many. `spread_of` says how far these dots of a
    /// partition are known to have spread by now. What has spread furthest is forgotten first, and then what was used longest ago.
    pub fn shorten(&mut self, limit: usize, mut spread_of: impl FnMut(PartitionId, &CausalContext) -> Spread) -> usize {
        let before = self.partitions.len();
        let fits = |session: &Session| session.compact().len() <= sealed_bytes(limit);
        if fits(self) {
            return 0;
        }
        for seen in &mut self.partitions {
            // Not `Somewhere`: a plain token would then forget the partition, and all later requests would need all owners.
            if let spread @ (Spread::Majority | Spread::Everywhere) = spread_of(seen.partition, &seen.dots) {
                seen.spread = seen.spread.max(spread);
            }
        }
        // All of these at once, so that the next requests need not look again.
        self.forget(Spread::Everywhere, usize::MAX);
        for spread in [Spread::Majority, Spread::Somewhere, Spread::Nowhere] {
            while !fits(self) && self.forget(spread, self.partitions.len().div_ceil(8)) > 0 {}
        }
        debug_assert!(self.partitions.is_empty() || fits(self), "the token keeps to its limit");
        before - self.partitions.len()
    }

    /// Forgets up to `most` partitions with this spread, beginning with those used longest ago. Returns how many.
    fn forget(&mut self, spread: Spread, most: usize) -> usize {
        let mut count = 0;
        for place in (0..self.partitions.len()).rev() {
            if count < most && self.partitions[place].spread == spread {
                self.partitions.remove(place);
                count += 1;
            }
        }
        if count > 0 {
            self.forgotten = Some(self.forgotten.map_or(spread, |least| least.min(spread)));
        }
        count
    }

    /// Returns the token. Call [`Session::shorten`] before.
    pub fn seal(&self, key: &TokenKey) -> String {
        let content = self.compact();
        debug_assert!(
            Session::decode(content.clone().into()).as_ref() == Some(self),
            "the token has the whole session"
        );
        key.seal_bytes(SCOPE, &content)
    }

    /// The content of a compact token. The clocks of most partitions have the same actors, and differ only in how many dots of each they
    /// contain. So such clocks share an [outline](outline_of), and each partition adds a byte or two for each actor.
    fn compact(&self) -> Vec<u8> {
        let mut outlines: Vec<CausalContext> = Vec::new();
        let mut partitions = Vec::new();
        for SeenPartition {
            partition,
            dots,
            spread,
        } in &self.partitions
        {
            let (outline, ends) = outline_of(dots);
            let known = outlines.iter().position(|known| *known == outline);
            let number = known.unwrap_or_else(|| {
                outlines.push(outline);
                outlines.len() - 1
            });
            let placement = partition.placement.number();
            debug_assert!(placement < 64, "the spread needs two bits");
            put_u8(&mut partitions, placement << 2 | *spread as u8);
            put_varint(&mut partitions, u64::from(partition.number()));
            put_varint(&mut partitions, number as u64);
            ends.into_iter().for_each(|end| put_varint(&mut partitions, end));
        }
        let mut content = vec![COMPACT, self.forgotten.map_or(0, |spread| 1 + spread as u8)];
        put_varint(&mut content, outlines.len() as u64);
        outlines.iter().for_each(|outline| outline.encode(&mut content));
        content.extend(partitions);
        content
    }

    /// Decodes a compact or a plain token of this cluster.
    ///
    /// # Errors
    /// See [`TokenError`].
    pub fn open(key: &TokenKey, token: &str) -> Result<Session, TokenError> {
        Session::decode(key.open_bytes(SCOPE, token)?).ok_or(TokenError::Malformed)
    }

    /// Decodes the content of a token.
    pub fn decode(content: Bytes) -> Option<Session> {
        let is_compact = content.first() == Some(&COMPACT);
        let mut reader = Reader::new(content);
        if is_compact {
            read_compact(&mut reader)
        } else {
            read_plain(&mut reader)
        }
    }

    /// What the session remembers, the most recently used partition first.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &CausalContext)> {
        self.partitions.iter().map(|seen| (seen.partition, &seen.dots))
    }
}

/// The part of a key's partition that is as small as the smallest of these.
fn narrowed<'s>(address: &Address, known: impl Iterator<Item = &'s SeenPartition>) -> PartitionId {
    known.fold(address.partition, |partition, seen| {
        partition.narrowed_like(seen.partition, address.position)
    })
}

/// A context in which each range `1..=end` is only `1..=1`, and these ends. See [`fill_in`].
fn outline_of(dots: &CausalContext) -> (CausalContext, Vec<u64>) {
    let (mut rest, mut ends) = (CausalContext::new(), Vec::new());
    for (actor, counters) in dots.open_ranges().filter(|(_, counters)| *counters.start() == 1) {
        rest.insert_range(actor, 2..=*counters.end());
        ends.push(*counters.end());
    }
    (dots.difference(&rest), ends)
}

/// Restores a context from its outline. `None` if the ends do not fit.
fn fill_in(outline: &CausalContext, mut next_end: impl FnMut() -> Option<u64>) -> Option<CausalContext> {
    let mut dots = outline.clone();
    for (actor, _) in outline.open_ranges().filter(|(_, counters)| *counters == (1..=1)) {
        dots.insert_range(actor, 1..=next_end()?);
    }
    Some(dots)
}

fn spread_numbered(number: u8) -> Option<Spread> {
    let all = [Spread::Nowhere, Spread::Somewhere, Spread::Majority, Spread::Everywhere];
    all.into_iter().find(|spread| *spread as u8 == number)
}

/// Does not check for duplicates, because the content is authenticated.
fn read_compact(reader: &mut Reader) -> Option<Session> {
    reader.u8("form").ok()?;
    let forgotten = match reader.u8("forgotten").ok()? {
        0 => None,
        number => Some(spread_numbered(number - 1)?),
    };
    let outlines: Vec<CausalContext> = (0..reader.count(1, "outlines").ok()?)
        .map(|_| CausalContext::decode(reader).ok())
        .collect::<Option<_>>()?;
    let mut partitions = Vec::new();
    while !reader.is_empty() {
        let kind = reader.u8("placement").ok()?;
        let partition = read_partition(reader, kind >> 2)?;
        let outline = usize::try_from(reader.varint("outline").ok()?).ok()?;
        partitions.push(SeenPartition {
            partition,
            dots: fill_in(outlines.get(outline)?, || reader.varint("end").ok())?,
            spread: spread_numbered(kind & 3)?,
        });
    }
    Some(Session { partitions, forgotten })
}

/// Reads a plain token. Nodes write none, but clients may have kept one.
fn read_plain(reader: &mut Reader) -> Option<Session> {
    let mut session = Session::default();
    while !reader.is_empty() {
        let placement = reader.u8("placement").ok()?;
        session.partitions.push(SeenPartition {
            partition: read_partition(reader, placement)?,
            dots: CausalContext::decode(reader).ok()?,
            // Plain tokens do not say.
            spread: Spread::Nowhere,
        });
    }
    Some(session)
}

fn read_partition(reader: &mut Reader, placement: u8) -> Option<PartitionId> {
    let number = u32::try_from(reader.varint("partition").ok()?).ok()?;
    PartitionId::numbered(Placement::numbered(placement)?, number)
}
