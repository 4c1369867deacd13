//! What a node must know of its own data after a restart.

use std::collections::BTreeMap;

use annulus_causality::{Reader, put_varint};
use annulus_coordinator::Losses;
use annulus_membership::{Directory, Witnessed};
use annulus_ring::NodeId;

use crate::data::store::losses::{KnownLosses, Loss};
use crate::data::store::witness::Witness;
use crate::stored::{OpenError, Records, Replica, array, encoded};

const LOSSES: &str = "losses";
const WITNESS: &str = "witness";
const LAST_BATCHES: &str = "lives";
const HISTORY_FROM: &str = "history-from";
const GAP_SINCE: &str = "gap-since";
const WHOLE: &str = "whole";
const DIRECTORY: &str = "directory";

/// These records, as loaded when the node starts.
#[derive(Debug)]
pub(super) struct Remembered {
    pub(super) losses: KnownLosses,
    pub(super) witness: Witness,

    /// Since when the node may lack writes of another region. See [`super::staleness`].
    pub(super) gap_since_ms: Option<u64>,
    /// See [`put_whole`].
    pub(super) is_whole: bool,
    pub(super) directory: Directory,
}

impl Remembered {
    pub(super) fn load(records: &impl Records) -> Result<Remembered, OpenError> {
        let peers = records.read(WITNESS, decode_witness)?;
        let last_batches = records.read(LAST_BATCHES, decode_last_batches)?;
        let mut witness = Witness::new(peers.unwrap_or_default(), last_batches.unwrap_or_default());
        witness.begin_history(records.array(HISTORY_FROM)?.map_or(0, u64::from_be_bytes));
        Ok(Remembered {
            losses: records.read(LOSSES, decode_losses)?.unwrap_or_default(),
            witness,
            gap_since_ms: match records.get(GAP_SINCE)?.filter(|bytes| !bytes.is_empty()) {
                Some(bytes) => Some(u64::from_be_bytes(array(GAP_SINCE, &bytes)?)),
                None => None,
            },
            is_whole: records.is_set(WHOLE)?,
            directory: match records.array(DIRECTORY)? {
                None | Some([0]) => Directory::Filled,
                Some([1]) => Directory::Outdated,
                Some(_) => Directory::Empty,
            },
        })
    }
}

/// Whether each partition of an eventual bucket counts in reads. See [`super::confirmation`].
pub(super) fn put_whole(replica: &mut Replica, is_whole: bool) {
    replica.put_meta(WHOLE, &[u8::from(is_whole)]);
}

pub(super) fn put_directory(replica: &mut Replica, directory: Directory) {
    replica.put_meta(DIRECTORY, &[directory as u8]);
}

pub(super) fn put_history_from(replica: &mut Replica, incarnation: u64) {
    replica.put_meta(HISTORY_FROM, &incarnation.to_be_bytes());
}

pub(super) fn put_gap_since(replica: &mut Replica, since_ms: Option<u64>) {
    replica.put_meta(GAP_SINCE, since_ms.map(u64::to_be_bytes).as_slice().as_flattened());
}

pub(super) fn put_losses(replica: &mut Replica, losses: Losses, pending: Option<Loss>) {
    let Losses { last, certain, hidden } = losses;
    let numbers = [last, certain, hidden, pending.map_or(0, |loss| 1 + loss as u64)];
    let bytes = encoded(|out| numbers.into_iter().for_each(|number| put_varint(out, number)));
    replica.put_meta(LOSSES, &bytes);
}

fn decode_losses(reader: &mut Reader) -> Result<KnownLosses, annulus_causality::DecodeError> {
    let mut number = || reader.varint(LOSSES);
    let (last, certain, hidden) = (number()?, number()?, number()?);
    let pending = match number()? {
        0 => None,
        1 => Some(Loss::Possible),
        _ => Some(Loss::Certain),
    };
    Ok(KnownLosses::new(Losses { last, certain, hidden }, pending))
}

pub(super) fn put_witness(replica: &mut Replica, peers: &BTreeMap<NodeId, Witnessed>) {
    let bytes = encoded(|out| {
        for (peer, said) in peers {
            put_varint(out, peer.0);
            put_varint(out, said.incarnation);
            put_varint(out, said.batch);
        }
    });
    replica.put_meta(WITNESS, &bytes);
}

pub(super) fn put_last_batches(replica: &mut Replica, last_batches: &BTreeMap<u64, u64>) {
    let bytes = encoded(|out| {
        for (incarnation, batch) in last_batches {
            put_varint(out, *incarnation);
            put_varint(out, *batch);
        }
    });
    replica.put_meta(LAST_BATCHES, &bytes);
}

fn decode_witness(reader: &mut Reader) -> Result<BTreeMap<NodeId, Witnessed>, annulus_causality::DecodeError> {
    let mut peers = BTreeMap::new();
    while !reader.is_empty() {
        let peer = NodeId(reader.varint("node")?);
        let (incarnation, batch) = (reader.varint("incarnation")?, reader.varint("batch")?);
        peers.insert(peer, Witnessed { incarnation, batch });
    }
    Ok(peers)
}

fn decode_last_batches(reader: &mut Reader) -> Result<BTreeMap<u64, u64>, annulus_causality::DecodeError> {
    let mut last_batches = BTreeMap::new();
    while !reader.is_empty() {
        last_batches.insert(reader.varint("incarnation")?, reader.varint("batch")?);
    }
    Ok(last_batches)
}
