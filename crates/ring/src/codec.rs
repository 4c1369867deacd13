//! The binary encodings of a ring and of a topology. Numbers are little-endian.
//!
//! A ring:
//!
//! 1. Header: format `u8`, version `u64`, replicas `u8`, number of partitions at first `u32` and now `u32`, number
//!    of members `u16`.
//! 2. For each member: name, region and zone (each a length `u8` and UTF-8 text), and capacity in hundredths `u32`. If the format has the bit
//!    [`WITH_MACHINES`], its machine follows (text, may be empty).
//! 3. Only in the format with a pin: the number of its regions `u16`, their names, and a flag `u8` that says whether the next part follows.
//! 4. Only if the format has the bit [`WITH_MOVES`]: the number of splits `u8`, and for each the placement that its buckets had, the number of
//!    these `u16`, and their names. Then the number of placements that the ring defines without regions `u8`, and each of them with its number of
//!    copies `u8`. In this format, a placement is its number `u8` and its branch `u8`.
//! 5. Only if there are placements in regions: the number of placements `u8`, and for each the placement, the bucket for which it is
//!    reserved (text, only if the number has the bit [`RESERVED`]), its home (text, may be empty), the
//!    number of regions `u8`, and for each region its name and number of copies `u8`. Then the number of regions' rings `u8`, and for each
//!    the region's name, the length `u32` and the encoded ring.
//! 6. For each partition: the member index of each owner, `u16`.
//!
//! A topology has another format number. It contains rings, each with its length `u32`.
//!
//! The format number says which optional parts follow. **A stored ring or topology must always encode to the same bytes again.** The hash of a
//! ring's bytes is its [fingerprint](Ring::fingerprint), which is in the feed tokens that clients keep.

use crate::group::Group;
use crate::topology::{Founder, Founding};
use std::collections::{BTreeMap, BTreeSet};

use crate::key::Bucket;
use crate::layout::{Layout, Split};
use crate::member::{Capacity, MachineName, Member, NodeId, NodeName};
use crate::pin::{NO_PIN, Pin};
use crate::placement::Placement;
use crate::position::{Partitions, PartitionsError};
use crate::regional::Regional;
use crate::regions::Regions;
use crate::ring::{Parts, Ring, RingError, check_members, copies};
use crate::topology::{Moves, PastChange, RingChange, Stage, Topology};

/// The format of a ring without optional parts.
const FORMAT: u8 = 3;
/// The same, with placements in regions. Used only if there are any.
const FORMAT_WITH_REGIONS: u8 = 4;
/// The same, with a pin. That of a stored ring may be empty.
const FORMAT_WITH_PIN: u8 = 5;
/// Set in the format of a ring if it [has machines](Ring::has_machines).
const WITH_MACHINES: u8 = 0x80;
/// Set in the format of a ring if it [has moved buckets](Ring::has_moved_buckets).
const WITH_MOVES: u8 = 0x40;
const TOPOLOGY_FORMAT: u8 = 4;
/// The same, and at the end [`RingChange::cancelled`]. Used only if it contains rings.
const FORMAT_WITH_CANCELLED: u8 = 5;
/// A topology with strong placements begins with this number and its groups. One of the other formats follows.
const FORMAT_WITH_GROUPS: u8 = 6;

/// The size of a member with three empty strings.
const MIN_MEMBER_BYTES: usize = 3 + 4;

pub(crate) fn encode(ring: &Ring, out: &mut Vec<u8>) {
    let format = if ring.stored_pin().is_some() {
        FORMAT_WITH_PIN
    } else if ring.regional().is_empty() {
        FORMAT
    } else {
        FORMAT_WITH_REGIONS
    };
    let machines = if ring.has_machines() { WITH_MACHINES } else { 0 };
    let moves = if ring.has_moved_buckets() { WITH_MOVES } else { 0 };
    out.push(format | machines | moves);
    out.extend(ring.version().to_le_bytes());
    out.push(ring.replicas());
    put_partitions(ring.partitions(), out);
    out.extend((ring.members().len() as u16).to_le_bytes());
    for member in ring.members() {
        for text in [member.name.as_str(), &member.region, &member.zone] {
            put_text(text, out);
        }
        out.extend(member.capacity.hundredths().to_le_bytes());
        if ring.has_machines() {
            put_text(member.machine_name(), out);
        }
    }
    if let Some(pin) = ring.stored_pin() {
        out.extend((pin.regions().count() as u16).to_le_bytes());
        pin.regions().for_each(|region| put_text(region, out));
        out.push(u8::from(!ring.regional().is_empty()));
    }
    if ring.has_moved_buckets() {
        ring.layout().encode_splits(out);
        out.push(ring.anywhere().len() as u8);
        for (placement, copies) in ring.anywhere() {
            out.extend([placement.number(), placement.branch(), *copies]);
        }
    }
    if !ring.regional().is_empty() {
        put_regional(ring, out);
    }
    out.reserve(ring.table().len() * 2);
    out.extend(ring.table().iter().flat_map(|owner| owner.to_le_bytes()));
}

/// Set in the number of a placement if the name of a bucket follows.
const RESERVED: u8 = 0x80;

fn put_text(text: &str, out: &mut Vec<u8>) {
    assert!(text.len() <= usize::from(u8::MAX), "the length of a name has one byte");
    out.push(text.len() as u8);
    out.extend(text.as_bytes());
}

pub(crate) fn put_splits(splits: &[Split], out: &mut Vec<u8>) {
    out.push(splits.len() as u8);
    for Split { from, buckets, .. } in splits {
        out.extend([from.number(), from.branch()]);
        out.extend((buckets.len() as u16).to_le_bytes());
        buckets.iter().for_each(|bucket| put_text(bucket.as_str(), out));
    }
}

pub(crate) fn decode_splits(partitions: Partitions, bytes: &[u8]) -> Result<Layout, RingError> {
    let mut reader = Reader { rest: bytes };
    let layout = reader.splits(partitions)?;
    reader.end().map(|()| layout)
}

fn put_regional(ring: &Ring, out: &mut Vec<u8>) {
    let regional = ring.regional();
    out.push(regional.definitions().len() as u8);
    for (placement, regions) in regional.definitions() {
        out.push(placement.number() | regions.reserved_for().map_or(0, |_| RESERVED));
        out.extend(ring.has_moved_buckets().then_some(placement.branch()));
        if let Some(bucket) = regions.reserved_for() {
            put_text(bucket.as_str(), out);
        }
        put_text(regions.home().unwrap_or_default(), out);
        out.push(regions.iter().count() as u8);
        for (region, copies) in regions.iter() {
            put_text(region, out);
            out.push(copies);
        }
    }
    out.push(regional.rings().len() as u8);
    for (region, ring) in regional.rings() {
        put_text(region, out);
        put_ring(ring, out);
    }
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Parts, RingError> {
    let mut reader = Reader { rest: bytes };
    let [got] = reader.array()?;
    let format @ (FORMAT | FORMAT_WITH_REGIONS | FORMAT_WITH_PIN) = got & !(WITH_MACHINES | WITH_MOVES) else {
        return Err(RingError::Format { got });
    };
    let version = u64::from_le_bytes(reader.array()?);
    let [replicas] = reader.array()?;
    let partitions = reader.partitions()?;
    let count = usize::from(u16::from_le_bytes(reader.array()?));
    reader.require(count * MIN_MEMBER_BYTES)?;
    let members = (0..count)
        .map(|index| reader.member(index, got))
        .collect::<Result<Vec<_>, _>>()?;
    check_members(replicas, &members)?;
    if got & WITH_MACHINES != 0 && members.iter().all(|member| member.machine.is_none()) {
        return Err(RingError::Format { got });
    }
    let pin = (format == FORMAT_WITH_PIN).then(|| reader.pin()).transpose()?;
    let has_regions = format == FORMAT_WITH_REGIONS || (pin.is_some() && reader.flag()?);
    let (layout, anywhere) = if got & WITH_MOVES != 0 {
        (reader.splits(partitions)?, reader.anywhere()?)
    } else {
        (Layout::from(partitions), BTreeMap::new())
    };
    if got & WITH_MOVES != 0 && layout.partitions().splits() == 0 && anywhere.is_empty() {
        return Err(RingError::Format { got });
    }
    let regional = if has_regions {
        reader.regional(&members, partitions, got)?
    } else {
        Regional::default()
    };
    let allowed = pin.as_ref().unwrap_or(&NO_PIN).indexes_in(&members).len();
    let table = reader.table(partitions.count() as usize * copies(replicas, allowed))?;
    Ok(Parts {
        version,
        replicas,
        layout,
        members,
        table,
        regional,
        anywhere,
        pin,
    })
}

fn put_groups(groups: &BTreeMap<Group, Founding>, out: &mut Vec<u8>) {
    out.extend((groups.len() as u16).to_le_bytes());
    for (group, founding) in groups {
        out.extend([group.placement.number(), group.index, u8::from(founding.is_repeated)]);
        out.extend(founding.generation.to_le_bytes());
        out.push(founding.founders.len() as u8);
        for founder in &founding.founders {
            out.extend(founder.node.0.to_le_bytes());
            out.extend(founder.incarnation.to_le_bytes());
        }
    }
}

pub(crate) fn encode_topology(topology: &Topology, out: &mut Vec<u8>) {
    if !topology.groups.is_empty() {
        out.push(FORMAT_WITH_GROUPS);
        put_groups(&topology.groups, out);
    }
    let rings = topology.change.as_ref().map_or(&[][..], |change| &change.cancelled);
    out.push(if rings.is_empty() {
        TOPOLOGY_FORMAT
    } else {
        FORMAT_WITH_CANCELLED
    });
    out.extend(topology.epoch.to_le_bytes());
    out.extend(topology.known_by_all.to_le_bytes());
    put_ring(&topology.ring, out);
    for member in topology.ring.members() {
        out.extend(topology.since.get(&member.id()).copied().unwrap_or(1).to_le_bytes());
    }
    out.push(u8::from(topology.change.is_some()));
    if let Some(change) = &topology.change {
        debug_assert!(change.id <= topology.epoch, "a change has the ID of a past epoch");
        debug_assert!(
            change.next.layout().follows(topology.ring.layout()),
            "partitions are only divided"
        );
        out.extend(change.id.to_le_bytes());
        put_ring(&change.next, out);
        put_partitions(change.partitions_before, out);
        out.extend((change.next.partitions().splits() > 0).then_some(change.partitions_before.splits()));
        out.push(change.stage as u8);
        out.push(u8::from(change.is_cancelled));
        out.extend((change.lost.len() as u16).to_le_bytes());
        out.extend(change.lost.iter().flat_map(|node| node.0.to_le_bytes()));
        put_moves(change.moves, out);
    }
    debug_assert!(topology.past.len() <= usize::from(u8::MAX), "the count has one byte");
    out.push(topology.past.len() as u8);
    for past in &topology.past {
        out.extend(past.id.to_le_bytes());
        out.push(u8::from(past.is_cancelled));
        put_moves(past.moves, out);
    }
    if !rings.is_empty() {
        out.extend((rings.len() as u16).to_le_bytes());
        rings.iter().for_each(|ring| put_ring(ring, out));
    }
}

fn put_ring(ring: &Ring, out: &mut Vec<u8>) {
    let mut encoded = Vec::new();
    encode(ring, &mut encoded);
    out.extend((encoded.len() as u32).to_le_bytes());
    out.extend(encoded);
}

fn put_partitions(partitions: Partitions, out: &mut Vec<u8>) {
    out.extend(partitions.original().count().to_le_bytes());
    out.extend(partitions.count().to_le_bytes());
}

fn put_moves(moves: Moves, out: &mut Vec<u8>) {
    out.extend(moves.copies.to_le_bytes());
    out.extend(moves.bytes.to_le_bytes());
}

pub(crate) fn decode_topology(bytes: &[u8]) -> Result<Topology, RingError> {
    let mut reader = Reader { rest: bytes };
    let mut groups = BTreeMap::new();
    if bytes.first() == Some(&FORMAT_WITH_GROUPS) {
        reader.take(1)?;
        groups = reader.groups()?;
    }
    let has_cancelled = match reader.array()? {
        [TOPOLOGY_FORMAT] => false,
        [FORMAT_WITH_CANCELLED] => true,
        [format] => return Err(RingError::Format { got: format }),
    };
    let (epoch, known_by_all) = (reader.u64()?, reader.u64()?);
    let ring = reader.ring()?;
    let mut since = BTreeMap::new();
    for member in ring.members() {
        since.insert(member.id(), reader.u64()?);
    }
    let mut change = if reader.flag()? { Some(reader.change()?) } else { None };
    let fits = |change: &RingChange| {
        let (layout, next) = (ring.layout(), change.next.layout());
        let are_partitions_right = match change.stage {
            Stage::Announced => next.follows(layout),
            _ => next == layout && layout.partitions().is_divided_from(change.partitions_before),
        };
        are_partitions_right && change.next.replicas() == ring.replicas() && change.id <= epoch
    };
    if !change.as_ref().is_none_or(fits) {
        return Err(RingError::Change);
    }
    let [count] = reader.array()?;
    let past = (0..count).map(|_| {
        Ok(PastChange {
            id: reader.u64()?,
            is_cancelled: reader.flag()?,
            moves: reader.moves()?,
        })
    });
    let past = past.collect::<Result<_, RingError>>()?;
    if has_cancelled {
        let count = u16::from_le_bytes(reader.array()?);
        let rings = (0..count).map(|_| reader.ring()).collect::<Result<Vec<_>, _>>()?;
        let fits = |other: &Ring| other.layout() == ring.layout() && other.replicas() == ring.replicas();
        match &mut change {
            Some(change) if !rings.is_empty() && rings.iter().all(fits) => change.cancelled = rings,
            _ => return Err(RingError::Change),
        }
    }
    reader.end()?;
    Ok(Topology {
        epoch,
        known_by_all,
        ring,
        since,
        change,
        past,
        groups,
    })
}

/// Entries in another order would encode to other bytes.
fn insert_last<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V) -> Result<(), RingError> {
    if map.last_key_value().is_some_and(|(last, _)| *last >= key) {
        return Err(RingError::Regions);
    }
    map.insert(key, value);
    Ok(())
}

struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn require(&self, expected: usize) -> Result<(), RingError> {
        match self.rest.len() {
            got if got < expected => Err(RingError::Length { expected, got }),
            _ => Ok(()),
        }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], RingError> {
        self.require(length)?;
        let (head, rest) = self.rest.split_at(length);
        self.rest = rest;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RingError> {
        let (head, rest) = self.rest.split_first_chunk().ok_or(RingError::Length {
            expected: N,
            got: self.rest.len(),
        })?;
        self.rest = rest;
        Ok(*head)
    }

    fn u64(&mut self) -> Result<u64, RingError> {
        self.array().map(u64::from_le_bytes)
    }

    fn partitions(&mut self) -> Result<Partitions, RingError> {
        let original = Partitions::new(u32::from_le_bytes(self.array()?))?;
        let got = u32::from_le_bytes(self.array()?);
        Ok(original.halved_to(got).ok_or(PartitionsError { got })?)
    }

    fn flag(&mut self) -> Result<bool, RingError> {
        match self.array()? {
            [0] => Ok(false),
            [1] => Ok(true),
            _ => Err(RingError::Change),
        }
    }

    fn ring(&mut self) -> Result<Ring, RingError> {
        let length = u32::from_le_bytes(self.array()?);
        Ring::decode(self.take(length as usize)?)
    }

    fn groups(&mut self) -> Result<BTreeMap<Group, Founding>, RingError> {
        let mut groups = BTreeMap::new();
        let count = u16::from_le_bytes(self.array()?);
        for _ in 0..count {
            let [placement, index] = self.array()?;
            let placement = Placement::numbered(placement).filter(|placement| placement.is_strong());
            let placement = placement.ok_or(RingError::Groups)?;
            let (is_repeated, generation, [count]) = (self.flag()?, self.u64()?, self.array()?);
            let mut founders: Vec<Founder> = Vec::new();
            for _ in 0..count {
                let (node, incarnation) = (NodeId(self.u64()?), self.u64()?);
                if founders.iter().any(|founder| founder.node == node) {
                    return Err(RingError::Groups);
                }
                founders.push(Founder { node, incarnation });
            }
            let group = Group { placement, index };
            if founders.is_empty() || groups.last_key_value().is_some_and(|(last, _)| *last >= group) {
                return Err(RingError::Groups);
            }
            groups.insert(
                group,
                Founding {
                    generation,
                    is_repeated,
                    founders,
                },
            );
        }
        if groups.is_empty() {
            Err(RingError::Groups)
        } else {
            Ok(groups)
        }
    }

    fn moves(&mut self) -> Result<Moves, RingError> {
        Ok(Moves {
            copies: u32::from_le_bytes(self.array()?),
            bytes: self.u64()?,
        })
    }

    fn change(&mut self) -> Result<RingChange, RingError> {
        let (id, next) = (self.u64()?, self.ring()?);
        let mut partitions_before = self.partitions()?;
        if next.partitions().splits() > 0 {
            let [splits] = self.array()?;
            if splits > next.partitions().splits() {
                return Err(RingError::Change);
            }
            partitions_before = partitions_before.after_splits(splits);
        }
        let [stage] = self.array()?;
        let stage = *Stage::ALL.get(usize::from(stage)).ok_or(RingError::Change)?;
        let is_cancelled = self.flag()?;
        let mut lost = BTreeSet::new();
        for _ in 0..u16::from_le_bytes(self.array()?) {
            lost.insert(NodeId(self.u64()?));
        }
        Ok(RingChange {
            id,
            next,
            partitions_before,
            stage,
            is_cancelled,
            lost,
            moves: self.moves()?,
            cancelled: Vec::new(),
        })
    }

    fn end(&self) -> Result<(), RingError> {
        match self.rest.len() {
            0 => Ok(()),
            got => Err(RingError::Length { expected: 0, got }),
        }
    }

    fn text(&mut self, index: usize, field: &'static str) -> Result<&'a str, RingError> {
        self.any_text()?.ok_or(RingError::Member { index, field })
    }

    /// `None` if the text is not UTF-8.
    fn any_text(&mut self) -> Result<Option<&'a str>, RingError> {
        let [length] = self.array()?;
        Ok(std::str::from_utf8(self.take(usize::from(length))?).ok())
    }

    fn pin(&mut self) -> Result<Pin, RingError> {
        let mut regions = Vec::new();
        for _ in 0..u16::from_le_bytes(self.array()?) {
            regions.push(self.any_text()?.ok_or(RingError::Pin)?);
        }
        if !regions.is_sorted_by(|earlier, later| earlier < later) {
            return Err(RingError::Pin);
        }
        Ok(Pin::new(regions))
    }

    fn placement(&mut self) -> Result<Placement, RingError> {
        let [number, branch] = self.array()?;
        let placement = Placement::numbered(number).and_then(|declared| declared.with_branch(branch));
        placement.ok_or(RingError::Shapes)
    }

    fn splits(&mut self, partitions: Partitions) -> Result<Layout, RingError> {
        let mut layout = Layout::from(partitions);
        let [count] = self.array()?;
        for _ in 0..count {
            let (from, mut buckets) = (self.placement()?, BTreeSet::new());
            for _ in 0..u16::from_le_bytes(self.array()?) {
                let bucket = self.any_text()?.and_then(|name| Bucket::parse(name).ok());
                let bucket = bucket.filter(|bucket| Some(bucket) > buckets.last());
                buckets.insert(bucket.ok_or(RingError::Shapes)?);
            }
            (layout, _) = layout.split_off(from, buckets).ok_or(RingError::Shapes)?;
        }
        Ok(layout)
    }

    fn anywhere(&mut self) -> Result<BTreeMap<Placement, u8>, RingError> {
        let mut anywhere = BTreeMap::new();
        let [count] = self.array()?;
        for _ in 0..count {
            let (placement, [copies]) = (self.placement()?, self.array()?);
            if anywhere.last_key_value().is_some_and(|(last, _)| *last >= placement) {
                return Err(RingError::Shapes);
            }
            anywhere.insert(placement, copies);
        }
        Ok(anywhere)
    }

    fn regional(&mut self, members: &[Member], partitions: Partitions, format: u8) -> Result<Regional, RingError> {
        let text = |reader: &mut Self| reader.any_text()?.ok_or(RingError::Regions);
        let mut definitions = BTreeMap::new();
        let [count] = self.array()?;
        for _ in 0..count {
            let [number] = self.array()?;
            let [branch] = if format & WITH_MOVES != 0 { self.array()? } else { [0] };
            let bucket = (number & RESERVED != 0).then(|| text(self)).transpose()?;
            let home = Some(text(self)?).filter(|home| !home.is_empty());
            let [regions] = self.array()?;
            let mut copies = Vec::new();
            for _ in 0..regions {
                let region = text(self)?;
                let [number] = self.array()?;
                copies.push((region, number));
            }
            if !copies.is_sorted_by(|earlier, later| earlier.0 < later.0) {
                return Err(RingError::Regions);
            }
            let mut regions = Regions::new(copies, home).map_err(|_| RingError::Regions)?;
            if let Some(bucket) = bucket {
                regions = regions.reserve(Bucket::parse(bucket).map_err(|_| RingError::Regions)?);
            }
            let placement = Placement::numbered(number & !RESERVED).and_then(|declared| declared.with_branch(branch));
            insert_last(&mut definitions, placement.ok_or(RingError::Regions)?, regions)?;
        }
        let mut rings = BTreeMap::new();
        let [count] = self.array()?;
        for _ in 0..count {
            let region = text(self)?.to_owned();
            // Only the outer ring may have regions. Otherwise rings could be nested without limit.
            let ring = match self.peek_ring_format()? & !WITH_MACHINES {
                FORMAT => self.ring()?,
                _ => return Err(RingError::Regions),
            };
            insert_last(&mut rings, region, ring)?;
        }
        if definitions.is_empty() {
            return Err(RingError::Regions);
        }
        Regional::restore(definitions, rings, members, partitions)
    }

    /// The format of the ring that comes next, after its length.
    fn peek_ring_format(&self) -> Result<u8, RingError> {
        self.require(5)?;
        Ok(self.rest[4])
    }

    fn member(&mut self, index: usize, format: u8) -> Result<Member, RingError> {
        let flawed = |field| RingError::Member { index, field };
        let name = NodeName::parse(self.text(index, "name")?).map_err(|_| flawed("name"))?;
        let region = self.text(index, "region")?.to_owned();
        let zone = self.text(index, "zone")?.to_owned();
        let hundredths = u32::from_le_bytes(self.array()?);
        let capacity = Capacity::from_hundredths(hundredths).ok_or_else(|| flawed("capacity"))?;
        let machine = (format & WITH_MACHINES != 0).then(|| self.text(index, "machine"));
        let machine = machine
            .transpose()?
            .filter(|name| !name.is_empty())
            .map(MachineName::parse);
        Ok(Member {
            name,
            region,
            zone,
            machine: machine.transpose().map_err(|_| flawed("machine"))?,
            capacity,
        })
    }

    /// Reads the table, which must be all that is left.
    fn table(&mut self, slots: usize) -> Result<Vec<u16>, RingError> {
        if self.rest.len() != slots * 2 {
            return Err(RingError::Length {
                expected: slots * 2,
                got: self.rest.len(),
            });
        }
        let (pairs, _) = self.rest.as_chunks();
        Ok(pairs.iter().copied().map(u16::from_le_bytes).collect())
    }
}
