//! What a client has asked of a strong bucket, and what it was told.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One request about one tag. Times are in microseconds since the start of the history, on one monotonic clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Names the attempt in reports.
    pub number: u64,
    /// The client's number.
    pub client: u32,
    /// `bucket/tag`. Attempts are judged together if they have the same.
    pub tag: String,
    /// When the client sent the request.
    pub start_us: u64,
    /// When the client got the answer or gave up. It does not matter if the outcome is unknown.
    pub end_us: u64,
    /// Stands for the `Idempotency-Key`. Attempts with the same one must have the same request, and lie within its lifetime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency: Option<u64>,
    /// The request.
    pub request: Request,
    /// The answer.
    pub outcome: Outcome,
}

/// What a client asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// An atomic batch about different keys. A request about one key is a batch of one line.
    Lines(Vec<Line>),
    /// All keys of the tag, at one moment. Record any other listing as `get` lines that have seen [`Seen::Present`] or [`Seen::Absent`].
    List,
    /// A read with `stale=true`. It has one result.
    Stale {
        /// The key.
        key: String,
    },
}

/// What a transaction does with one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The key.
    pub key: String,
    /// What to do.
    pub action: Action,
    /// The transaction takes effect only if the conditions of all lines hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<Condition>,
    /// The lifetime of the new value, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// What a line does. Values are numbers, and need not be unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Reads the key.
    Get,
    /// Only tests the condition.
    Check,
    /// Writes a value, or sets a counter.
    Put(i64),
    /// Deletes the key.
    Delete,
    /// Writes the present value again, if there is one.
    Touch,
    /// Adds to a counter. One that does not exist counts as 0.
    Increment(i64),
}

/// The condition of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// The key has a value with this revision.
    Match(u64),
    /// The key has a value.
    Exists,
    /// The key has no value.
    Absent,
}

/// What a client was told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// All conditions have held.
    Done {
        /// The revision of all written keys. `None` if nothing was written.
        revision: Option<u64>,
        /// One for each line.
        results: Vec<Seen>,
    },
    /// `412`.
    Failed {
        /// The line whose condition has failed, from 1.
        line: usize,
        /// The present revision of its key. 0 if it has no value.
        revision: u64,
    },
    /// The answer to [`Request::List`].
    Listed(Vec<String>),
    /// The attempt has had no effect, and never will.
    None,
    /// The attempt may take effect at any time after its start, or never.
    Unknown,
}

/// The result of one line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seen {
    /// A `check`, `put`, `delete` or `touch` has succeeded.
    Nothing,
    /// A `get` or `touch` has found no value.
    Absent,
    /// A listing has shown the key.
    Present,
    /// A `get` has found a value or a count.
    Value {
        /// The value.
        value: i64,
        /// Its revision.
        revision: u64,
    },
    /// The count after an increment.
    Count(i64),
}

impl Attempt {
    pub(super) fn is_answered(&self) -> bool {
        self.outcome != Outcome::Unknown
    }

    /// An attempt with an unknown outcome never returns.
    pub(super) fn returned_us(&self) -> u64 {
        if self.is_answered() { self.end_us } else { u64::MAX }
    }
}

impl Request {
    /// The lines of a batch. Other requests have none.
    pub fn lines(&self) -> &[Line] {
        match self {
            Request::Lines(lines) => lines,
            Request::List | Request::Stale { .. } => &[],
        }
    }

    /// Whether it can change a key.
    pub fn writes(&self) -> bool {
        self.lines()
            .iter()
            .any(|line| !matches!(line.action, Action::Get | Action::Check))
    }
}

impl Line {
    /// A line without a condition or a lifetime.
    pub fn new(key: impl Into<String>, action: Action) -> Line {
        Line {
            key: key.into(),
            action,
            condition: None,
            ttl_ms: None,
        }
    }

    /// The same line with a condition.
    pub fn only_if(self, condition: Condition) -> Line {
        Line {
            condition: Some(condition),
            ..self
        }
    }

    /// The same line with a lifetime.
    pub fn lasting_ms(self, ttl_ms: u64) -> Line {
        Line {
            ttl_ms: Some(ttl_ms),
            ..self
        }
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [start, end] = [self.start_us, self.end_us].map(|us| us as f64 / 1e6);
        write!(f, "#{} ({start:.6} to {end:.6})", self.number)?;
        match &self.request {
            Request::List => write!(f, " list")?,
            Request::Stale { key } => write!(f, " stale {key}")?,
            Request::Lines(lines) => {
                for line in lines {
                    write!(f, " {:?} {}", line.action, line.key)?;
                    line.condition
                        .map_or(Ok(()), |condition| write!(f, " if {condition:?}"))?;
                    line.ttl_ms.map_or(Ok(()), |ttl| write!(f, " for {ttl} ms"))?;
                }
            }
        }
        write!(f, " -> {:?}", self.outcome)
    }
}
