//! What a replica stores. It keeps a copy in memory, where `raft` reads it.

use std::collections::VecDeque;

use raft::eraftpb::{Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError};

use super::config::{Config, Member};
use super::message::Point;

/// What a replica stores beside its entries. It changes in the same atomic batch as these, and as the data that they are applied to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The replica's ID.
    pub id: u64,
    /// The latest term that it has seen.
    pub term: u64,
    /// The candidate that has its vote in that term, or 0.
    pub vote: u64,
    /// The entry before the first one that it keeps.
    pub dropped: Point,
    /// The last entry that was applied.
    pub applied: u64,
    /// The last entry that it knows to be committed. Without this, a candidate could count votes by a configuration that is two changes old.
    pub commit: u64,
    /// Its last entry.
    pub last: u64,
    /// The configuration after `applied`.
    pub config: Config,
}

impl State {
    /// A replica that knows nothing yet.
    pub fn empty(id: u64) -> State {
        State { id, ..State::default() }
    }

    /// One of the first voters. All of them begin after the same entry, which does not exist. So every later replica needs a snapshot, and
    /// learns the configuration from it.
    pub fn founding(id: u64, voters: Vec<Member>) -> State {
        State {
            id,
            term: 1,
            vote: 0,
            dropped: Point { term: 1, index: 1 },
            applied: 1,
            commit: 1,
            last: 1,
            config: Config {
                voters,
                ..Config::default()
            },
        }
    }
}

#[derive(Debug)]
pub(super) struct Store {
    pub(super) state: State,
    /// Those after [`State::dropped`].
    entries: VecDeque<Entry>,
    /// The size of their data.
    pub(super) bytes: usize,
}

impl Store {
    pub(super) fn new(state: State, entries: Vec<Entry>) -> Store {
        let bytes = entries.iter().map(size).sum();
        Store {
            state,
            entries: entries.into(),
            bytes,
        }
    }

    /// Adds entries, in place of those from the first one's index on.
    pub(super) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first() else { return };
        debug_assert!(first.index > self.state.applied, "an applied entry is never replaced");
        let replaced = self.entries.drain(self.offset(first.index)..);
        self.bytes -= replaced.map(|entry| size(&entry)).sum::<usize>();
        self.bytes += entries.iter().map(size).sum::<usize>();
        self.entries.extend(entries);
        self.state.last = self.state.dropped.index + self.entries.len() as u64;
        debug_assert!(
            self.entries.back().is_some_and(|entry| entry.index == self.state.last),
            "the log has no gaps"
        );
    }

    /// Drops the applied entries up to this one. Returns whether there were any.
    pub(super) fn drop_until(&mut self, index: u64) -> bool {
        let (until, before) = (index.min(self.state.applied), self.state.dropped);
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= until) {
            self.bytes -= size(&entry);
            self.state.dropped = Point {
                term: entry.term,
                index: entry.index,
            };
        }
        if self.entries.is_empty() {
            // An entry takes 100 bytes, and a node has hundreds of logs.
            self.entries.shrink_to(8);
        }
        self.state.dropped != before
    }

    /// Replaces all entries by a snapshot.
    pub(super) fn restart_at(&mut self, last: Point, config: Config) {
        debug_assert!(last.index >= self.state.applied, "a snapshot undoes no applied entry");
        (self.entries, self.bytes) = (VecDeque::new(), 0);
        let state = &mut self.state;
        (state.dropped, state.applied, state.last, state.config) = (last, last.index, last.index, config);
    }

    pub(super) fn point(&self, index: u64) -> Point {
        let term = raft::Storage::term(self, index).expect("the caller names a stored entry, or the one before");
        Point { term, index }
    }

    pub(super) fn after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.range(self.offset(index + 1)..)
    }

    fn offset(&self, index: u64) -> usize {
        (index - self.state.dropped.index - 1) as usize
    }
}

/// About how much memory an entry takes.
fn size(entry: &Entry) -> usize {
    entry.data.len() + size_of::<Entry>()
}

impl raft::Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let State { term, vote, commit, .. } = self.state;
        let hard_state = HardState {
            term,
            vote,
            commit,
            ..HardState::default()
        };
        Ok(RaftState::new(hard_state, self.state.config.to_raft()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        most: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.state.dropped.index {
            return Err(StorageError::Compacted.into());
        }
        let (most, mut bytes) = (most.into().unwrap_or(u64::MAX), 0);
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += size(entry) as u64;
            is_first || bytes <= most
        };
        let wanted = self.entries.range(self.offset(low)..self.offset(high));
        Ok(wanted.take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let dropped = self.state.dropped;
        match index.checked_sub(dropped.index) {
            None => Err(StorageError::Compacted.into()),
            Some(0) => Ok(dropped.term),
            Some(_) => {
                let entry = self.entries.get(self.offset(index));
                Ok(entry.ok_or(StorageError::Unavailable)?.term)
            }
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.state.dropped.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.state.last)
    }

    /// Only says how far the snapshot goes at least. The replica fills in its content when it sends it.
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = self.state.applied;
        Ok(snapshot)
    }
}
