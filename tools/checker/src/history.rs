//! A history records what clients did and which answers they got. A file contains one JSON object per line, in any order.
//!
//! Each write writes its own [`Operation::number`] as the value. So every value identifies its write.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Write};

use serde::{Deserialize, Serialize};

/// A line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Record {
    /// The settings of a bucket. Buckets without a record have the default settings.
    Bucket(Bucket),
    /// A client's request and its answer.
    Operation(Operation),
    /// An injected fault. The checks ignore it; reports use it.
    Fault(Fault),
    /// What one owner stores at the end of the run, when all faults are over.
    Final(Final),
    /// A request to a strong bucket and its answer.
    Strong(crate::strong::Attempt),
}

/// The settings of a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The bucket's name: the part of [`Operation::key`] before the first `/`.
    pub name: String,
    /// Which of several concurrent values a read returns.
    pub conflicts: Conflicts,
    /// The lifetime of values, in milliseconds.
    pub ttl_ms: Option<u64>,
}

/// Which of several concurrent values a read returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Conflicts {
    /// All values.
    #[default]
    Siblings,
    /// Only the value with the latest timestamp.
    Lww,
    /// Sometimes all values and sometimes the latest one, because the bucket changes between the two.
    Either,
}

/// One request of one client. Times are in microseconds since the start of the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// A unique number, at least 1. A write writes it as the value.
    pub number: u64,
    /// The client's number.
    pub client: u32,
    /// The session's number, if the request was part of one. The requests of a session run one after the other, and each sends
    /// the session's latest token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<u64>,
    /// The node that received the request.
    pub node: String,
    /// `bucket/key`.
    pub key: String,
    /// When the client sent the request.
    pub start_us: u64,
    /// When the client received the answer. `None` if it received none.
    pub end_us: Option<u64>,
    /// The cluster does not start the request after this time.
    pub deadline_us: u64,
    /// Whose answers the request counted. [`Outcome`] has their numbers.
    #[serde(default, skip_serializing_if = "Counted::is_all")]
    pub counted: Counted,
    /// The request.
    pub action: Action,
    /// The answer.
    pub outcome: Outcome,
}

/// Whose answers a request counted. Only buckets that say in which regions their copies live have others than [`Counted::All`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Counted {
    /// Those of all owners together.
    #[default]
    All,
    /// Those of the owners in this region.
    Region(String),
    /// Those of the owners in every region, each region by itself. A majority of each has answered, unless a fallback was counted or the
    /// number of answers is 0.
    EachRegion,
}

impl Counted {
    fn is_all(&self) -> bool {
        *self == Counted::All
    }
}

/// What a client requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Action {
    /// A GET.
    Get {
        /// Whether the read required a strict quorum.
        strict: bool,
    },
    /// A PUT. The value is the operation's number.
    Put {
        /// The values that the write replaces.
        replaces: Replaces,
        /// Whether the write was acknowledged only once it was on disk. Otherwise a crash may lose it.
        durable: bool,
    },
    /// A DELETE.
    Delete {
        /// The values that the delete removes.
        replaces: Replaces,
        /// The same as for a PUT.
        durable: bool,
        /// How many owners were asked what there is to delete. 1 if only the coordinator.
        #[serde(default = "one")]
        asked: u8,
    },
}

fn one() -> u8 {
    1
}

/// The values that a write replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replaces {
    /// The write had no context, so it replaces every value that its coordinator knows.
    Known,
    /// The write had no context, and was strict. If a majority has acknowledged it, it also replaces every value that a majority had
    /// acknowledged before it began. For that, it may be [stored twice](History::stored_twice).
    Earlier,
    /// The write had a condition that holds only for these values. No other such write replaces them too.
    Matched(Vec<u64>),
    /// The write had a context, and replaces these values. The context of a read contains the values that it
    /// returned, and the context of a write contains its own value.
    Shown(Vec<u64>),
}

/// How a request ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "was", rename_all = "snake_case")]
pub enum Outcome {
    /// A GET succeeded.
    Read {
        /// The values returned. 0 stands for a value that is not an operation's number.
        values: Vec<u64>,
        /// The number of owners that answered.
        answered: u8,
        /// The number of owners.
        n: u8,
    },
    /// A listing has named the key. One that leaves it out is recorded as a read of no values.
    Listed {
        /// The number of owners that answered.
        answered: u8,
        /// The number of owners.
        n: u8,
    },
    /// A write succeeded.
    Written {
        /// The number of replicas that stored the write, including fallbacks.
        answered: u8,
        /// The number of fallbacks among them.
        fallbacks: u8,
        /// The number of owners.
        n: u8,
    },
    /// A write failed, and the answer promised that it will never be visible. Or a GET failed.
    Nothing,
    /// A write failed or was not answered, and may have been written.
    Unknown,
}

/// An injected fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The kind of fault.
    pub name: String,
    /// What was affected.
    pub detail: String,
    /// When the fault started.
    pub start_us: u64,
    /// When the fault ended.
    pub end_us: u64,
}

/// What one owner stores at the end of the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Final {
    /// `bucket/key`.
    pub key: String,
    /// The owner.
    pub node: String,
    /// When the owner was read.
    pub at_us: u64,
    /// The values that the owner returned.
    pub values: Vec<u64>,
}

/// A whole history. The lists are in no particular order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The buckets by name.
    pub buckets: BTreeMap<String, Bucket>,
    /// All requests of all clients.
    pub operations: Vec<Operation>,
    /// All injected faults.
    pub faults: Vec<Fault>,
    /// What the owners store at the end.
    pub finals: Vec<Final>,
    /// All requests to strong buckets. [`strong::judge`](crate::strong::judge) checks them.
    pub strong: Vec<crate::strong::Attempt>,
    /// The values that were stored under two dots, if that is known. Clients cannot know it, so files leave it out.
    pub stored_twice: Option<BTreeSet<u64>>,
}

/// Why a history cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// Reading failed.
    #[error("cannot read the history: {0}")]
    Io(#[from] io::Error),
    /// A line is not a valid [`Record`].
    #[error("line {line} is not a valid record: {source}")]
    Line {
        /// The line's number, from 1.
        line: usize,
        /// The JSON error.
        source: serde_json::Error,
    },
}

impl History {
    /// Adds a record.
    pub fn push(&mut self, record: Record) {
        match record {
            Record::Bucket(bucket) => {
                self.buckets.insert(bucket.name.clone(), bucket);
            }
            Record::Operation(operation) => self.operations.push(operation),
            Record::Fault(fault) => self.faults.push(fault),
            Record::Final(last) => self.finals.push(last),
            Record::Strong(attempt) => self.strong.push(attempt),
        }
    }

    /// The settings of a key's bucket.
    pub fn bucket(&self, key: &str) -> Bucket {
        let name = key.split('/').next().unwrap_or_default();
        self.buckets.get(name).cloned().unwrap_or_default()
    }

    /// Reads a history with one JSON object per line. Skips empty lines.
    ///
    /// # Errors
    /// [`HistoryError`] if reading fails or a line is invalid.
    pub fn read(input: impl BufRead) -> Result<History, HistoryError> {
        let mut history = History::default();
        for (index, line) in input.lines().enumerate() {
            let line = line?;
            if line.trim().is_empty() {
                continue;
            }
            let record = serde_json::from_str(&line).map_err(|source| HistoryError::Line {
                line: index + 1,
                source,
            })?;
            history.push(record);
        }
        Ok(history)
    }

    /// Writes the history in the format that [`History::read`] reads.
    ///
    /// # Errors
    /// If writing to `out` fails.
    pub fn write(&self, mut out: impl Write) -> io::Result<()> {
        let buckets = self.buckets.values().cloned().map(Record::Bucket);
        let operations = self.operations.iter().cloned().map(Record::Operation);
        let faults = self.faults.iter().cloned().map(Record::Fault);
        let finals = self.finals.iter().cloned().map(Record::Final);
        let strong = self.strong.iter().cloned().map(Record::Strong);
        for record in buckets.chain(operations).chain(faults).chain(finals).chain(strong) {
            serde_json::to_writer(&mut out, &record)?;
            out.write_all(b"\n")?;
        }
        Ok(())
    }
}
