//! Converts the catalog of data formats 3 to 6, which spread one table over several records, and had no log.
//!
//! The converted tables and the emptied records go into one batch. So a crash leaves either the old form or the new one.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{ConflictPolicy, DecodeError, Era, Reader};
use annulus_coordinator::Revocation;
use annulus_metadata::Part;
use annulus_protocol::BucketRecord;
use annulus_protocol::Wire;
use annulus_ring::Bucket;
use annulus_ring::NodeId;
use annulus_sorting::Gather as _;

use crate::catalog::gossiped::Gossiped;
use crate::catalog::link_reports::PROGRESS;
use crate::catalog::load_metadata;
use crate::stored::{Lookup, OpenError, Records, encoded_all, read_all};

// Each has one field of the declarations.
const ERAS: &str = "eras";
const PLACED: &str = "placed";
const AUTHORED: &str = "authored";
const LACKING: &str = "lacking-keys";
/// The buckets whose placement was just changing.
const HOLDS: &str = "holds";

/// Formats 5 and 6 may have these tables twice: with all fields under the second name, and with fewer under the first.
const TWICE: [(&str, &str); 2] = [("links", "links-11"), (PROGRESS, "link-progress-11")];

/// Does nothing if the records are converted already.
pub(crate) fn convert(records: &mut impl Records) -> Result<(), OpenError> {
    for (name, second_name) in TWICE {
        if let Some(whole) = records.get(second_name)?.filter(|whole| !whole.is_empty()) {
            // Of two records with the same version, the first one counts.
            let both = [whole, records.get(name)?.unwrap_or_default()].concat();
            records.put(name, &both);
            records.put(second_name, &[]);
        }
    }
    if let Some(declarations) = whole_declarations(&|name| records.get(name))? {
        records.put(
            Part::Buckets.name(),
            &encoded_all(declarations.iter(), BucketRecord::encode),
        );
        for name in [ERAS, PLACED, AUTHORED, LACKING] {
            records.put(name, &[]);
        }
    }
    if records.get(Part::Ledger.name())?.is_none() {
        begin_ledger(records)?;
    }
    Ok(())
}

/// Takes the revocations out of the accounts' record, and seals the buckets whose declaration was interrupted.
fn begin_ledger(records: &mut impl Records) -> Result<(), OpenError> {
    let mut metadata = load_metadata(&|name| records.get(name))?;
    if !metadata.lineage().is_imported() {
        return Ok(());
    }
    for (bucket, rank) in read_all(&|name| records.get(name), HOLDS, decode_hold)? {
        if metadata.buckets().get(&bucket).is_none_or(|known| known.rank() < rank) {
            metadata.seal_imported(bucket);
        }
    }
    // Each table skips the records of the other one.
    let both = records.get(Part::Accounts.name())?.unwrap_or_default();
    records.put(Revocation::STORED_AS, &both);
    records.put(Part::Ledger.name(), &metadata.part(Part::Ledger));
    Ok(())
}

/// The bucket, and the rank of the declaration that was to come.
fn decode_hold(reader: &mut Reader) -> Result<(Bucket, (u64, u64, NodeId)), DecodeError> {
    let (bucket, _placement) = (decode_bucket(reader)?, reader.u8(HOLDS)?);
    Ok((
        bucket,
        (
            reader.varint(HOLDS)?,
            reader.varint(HOLDS)?,
            NodeId(reader.varint(HOLDS)?),
        ),
    ))
}

fn decode_bucket(reader: &mut Reader) -> Result<Bucket, DecodeError> {
    Bucket::read(reader, "bucket")
}

/// `None` if no field of a declaration is stored apart.
fn whole_declarations(get: Lookup<'_>) -> Result<Option<Vec<BucketRecord>>, OpenError> {
    let mut eras: BTreeMap<Bucket, Vec<Era>> = BTreeMap::new();
    for (bucket, era) in read_all(get, ERAS, decode_era)? {
        eras.entry(bucket).or_default().push(era);
    }
    let placed: BTreeMap<Bucket, u64> = read_all(get, PLACED, decode_version)?.into_iter().gather();
    let authored: BTreeMap<(Bucket, u64), u64> = read_all(get, AUTHORED, decode_authored)?.into_iter().gather();
    let lacking: BTreeSet<Bucket> = read_all(get, LACKING, decode_bucket)?.into_iter().gather();
    if eras.is_empty() && placed.is_empty() && authored.is_empty() && lacking.is_empty() {
        return Ok(None);
    }
    let mut declarations = read_all(get, Part::Buckets.name(), BucketRecord::decode)?;
    for record in &mut declarations {
        record.eras = eras.remove(&record.bucket).unwrap_or_default();
        record.placed = placed.get(&record.bucket).copied().unwrap_or_default();
        record.authored = authored.get(&(record.bucket.clone(), record.version)).copied();
        record.lacks_keys = lacking.contains(&record.bucket);
    }
    Ok(Some(declarations))
}

fn decode_version(reader: &mut Reader) -> Result<(Bucket, u64), DecodeError> {
    Ok((decode_bucket(reader)?, reader.varint("version")?))
}

/// The bucket and the version of a declaration, and when that was authored.
fn decode_authored(reader: &mut Reader) -> Result<((Bucket, u64), u64), DecodeError> {
    Ok((decode_version(reader)?, reader.varint("version")?))
}

fn decode_era(reader: &mut Reader) -> Result<(Bucket, Era), DecodeError> {
    let bucket = decode_bucket(reader)?;
    let policy = match reader.u8("policy")? {
        0 => ConflictPolicy::Siblings,
        _ => ConflictPolicy::LastWriteWins,
    };
    let until_ms = reader.varint("time")?;
    Ok((bucket, Era { policy, until_ms }))
}
