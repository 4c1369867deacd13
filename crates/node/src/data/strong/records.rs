//! What a node must know of its groups after a restart.

use annulus_causality::{DecodeError, Reader, put_bytes, put_varint};
use annulus_consensus::log::{Config, Entry, Point, State};
use annulus_ring::Group;
use annulus_storage::{Frontier, GroupEntry, GroupState, StoredGroup};

use super::Held;
use crate::data::store::Store;
use crate::stored::{OpenError, Records, encoded, encoded_all, read_all};

const INCARNATIONS: &str = "founder-incarnations";

pub(super) fn incarnations(store: &Store) -> Result<Vec<u64>, OpenError> {
    read_all(&|name| store.get(name), INCARNATIONS, |reader| {
        reader.varint(INCARNATIONS)
    })
}

pub(super) fn put_incarnations(store: &mut Store, incarnations: &[u64]) {
    store.put(
        INCARNATIONS,
        &encoded_all(incarnations.iter().copied(), |number, out| put_varint(out, number)),
    );
}

/// Stages the state of a replica, and the frontier that belongs to its applied entries.
pub(super) fn put_state(store: &mut Store, group: Group, held: &Held) {
    let (state, last) = (held.replica.state(), held.replica.last());
    let State {
        id,
        term,
        vote,
        dropped,
        applied,
        commit,
        ..
    } = *state;
    debug_assert!([dropped.index, applied, commit, state.last].is_sorted(), "must load");
    let mut rest = Vec::with_capacity(192);
    for number in [id, term, vote, dropped.term, dropped.index, applied, commit, state.last] {
        put_varint(&mut rest, number);
    }
    put_bytes(&mut rest, &state.config.to_bytes());
    if let Some(frontier) = store.frontiers.get(group) {
        frontier.encode(&mut rest);
    }
    let state = GroupState {
        recency: [held.generation, last.term, last.index],
        rest: rest.into(),
    };
    store.replica.disk_mut().put_group(group, Some(&state));
}

pub(super) fn encode_frontier(frontier: Option<&Frontier>) -> bytes::Bytes {
    encoded(|out| frontier.into_iter().for_each(|frontier| frontier.encode(out))).into()
}

/// A replica as it was stored.
pub(super) struct Loaded {
    pub(super) generation: u64,
    pub(super) state: State,
    pub(super) frontier: Option<Frontier>,
    pub(super) entries: Vec<Entry>,
    /// The numbers of these in the sequence of all entries.
    pub(super) sequences: Vec<u64>,
    /// Whether later entries are damaged or missing. `state` then ends before them.
    pub(super) is_cut_short: bool,
}

/// `None` if the state is damaged or missing.
pub(super) fn load(stored: &StoredGroup) -> Option<Loaded> {
    let GroupState {
        recency: [generation, ..],
        rest,
    } = stored.state.as_ref()?;
    let (mut state, frontier) = decode(&mut Reader::new(rest.clone())).ok()?;
    let mut loaded: Vec<(u64, &GroupEntry)> = Vec::new();
    for (sequence, entry) in &stored.entries {
        let next = state.dropped.index + 1 + loaded.len() as u64;
        match entry {
            Some(entry) if entry.index == next && next <= state.last => loaded.push((*sequence, entry)),
            _ => break,
        }
    }
    let last = state.dropped.index + loaded.len() as u64;
    let is_cut_short = last < state.last;
    (state.last, state.commit) = (last, state.commit.min(last));
    let entry = |(_, entry): &(u64, &GroupEntry)| Entry {
        term: entry.term,
        is_config: entry.is_config,
        data: entry.data.clone(),
    };
    Some(Loaded {
        generation: *generation,
        state,
        frontier,
        entries: loaded.iter().map(entry).collect(),
        sequences: loaded.iter().map(|(sequence, _)| *sequence).collect(),
        is_cut_short,
    })
}

fn decode(reader: &mut Reader) -> Result<(State, Option<Frontier>), DecodeError> {
    const WHAT: &str = "group";
    let state = State {
        id: reader.varint(WHAT)?,
        term: reader.varint(WHAT)?,
        vote: reader.varint(WHAT)?,
        dropped: Point {
            term: reader.varint(WHAT)?,
            index: reader.varint(WHAT)?,
        },
        applied: reader.varint(WHAT)?,
        commit: reader.varint(WHAT)?,
        last: reader.varint(WHAT)?,
        config: Config::from_bytes(&reader.bytes(WHAT)?).ok_or_else(|| reader.malformed(WHAT))?,
    };
    let frontier = (!reader.is_empty()).then(|| Frontier::decode(reader));
    Ok((state, frontier.transpose()?))
}
