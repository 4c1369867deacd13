//! The error of a failed request: the operation, the node, the cause, the number of attempts and the outcome of a write.

use std::{fmt, time::Duration};

use crate::{
    problem::{Outcome, Problem},
    transport::TRANSIENT,
};

/// Why the last attempt of a request failed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Cause {
    /// The client refused the request before sending it, because of an invalid URL, bucket, key or header.
    Invalid(String),
    /// The client could not connect, so nothing was sent.
    Unreachable(String),
    /// The connection broke after the client had started to send the request.
    Lost(String),
    /// The node did not answer within this time.
    TimedOut(Duration),
    /// The node answered with an error.
    Answered(Box<Problem>),
    /// The client does not understand the answer.
    Unreadable(String),
    /// The nodes no longer know the changes after this token. Read them again from [`Since::Beginning`](crate::Since::Beginning), and
    /// remove the keys that are not in the snapshot.
    TokenTooOld(Box<Problem>),
    /// Other updates of the key through this client were in progress, until too little time was left.
    Busy,
    /// Others changed the key again and again during an update, until no time was left. This is the last answer.
    Contended(Box<Problem>),
    /// Another holder had the lock until the time to wait was over.
    Locked,
    /// The lock was lost before it was released.
    LockLost,
}

/// A failed request.
#[derive(Clone, Debug)]
pub struct Error {
    operation: String,
    node: Option<String>,
    attempts: u32,
    outcome: Option<Outcome>,
    cause: Cause,
}

impl Error {
    pub(crate) fn invalid(operation: impl Into<String>, why: impl Into<String>) -> Self {
        Self::of(operation.into(), Cause::Invalid(why.into()))
    }

    pub(crate) fn credentials(why: String) -> Self {
        Self::invalid("credentials", why)
    }

    pub(crate) fn at(operation: &str, node: &str, cause: Cause) -> Self {
        Self {
            operation: operation.to_owned(),
            node: Some(node.to_owned()),
            attempts: 1,
            outcome: None,
            cause,
        }
    }

    /// An error that is about no single request.
    pub(crate) fn of(operation: String, cause: Cause) -> Self {
        Self {
            operation,
            node: None,
            attempts: 0,
            outcome: None,
            cause,
        }
    }

    /// An update that had no turn.
    pub(crate) fn busy(operation: String) -> Self {
        Self {
            operation,
            node: None,
            attempts: 0,
            outcome: Some(Outcome::None),
            cause: Cause::Busy,
        }
    }

    /// What to say if an update fails because of this error, the answer that the key has changed.
    pub(crate) fn into_contended(self, operation: String) -> Self {
        let cause = match self.cause {
            Cause::Answered(problem) => Cause::Contended(problem),
            other => other,
        };
        Self {
            operation,
            cause,
            ..self
        }
    }

    pub(crate) fn with_attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    pub(crate) fn with_outcome(mut self, outcome: Option<Outcome>) -> Self {
        self.outcome = outcome;
        self
    }

    /// Why the last attempt failed.
    #[must_use]
    pub fn cause(&self) -> &Cause {
        &self.cause
    }

    /// The URL of the node that the last attempt went to.
    #[must_use]
    pub fn node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    /// Whether a failed write may have taken effect, considering all attempts. `None` for a read, and for a request that
    /// the client refused before the first attempt.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// The number of attempts.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// The node's error answer, if there was one.
    #[must_use]
    pub fn problem(&self) -> Option<&Problem> {
        match &self.cause {
            Cause::Answered(problem) | Cause::TokenTooOld(problem) | Cause::Contended(problem) => Some(problem),
            _ => None,
        }
    }

    /// The HTTP status of the node's error answer, if there was one.
    #[must_use]
    pub fn status(&self) -> Option<u16> {
        self.problem().map(|problem| problem.status)
    }

    /// The line of an [atomic batch](crate::Client::atomic) that is invalid, or whose condition does not hold. The first one is 1.
    #[must_use]
    pub fn line(&self) -> Option<usize> {
        self.problem()?.number("line")?.try_into().ok()
    }

    /// Whether the same request may succeed later, because nodes are down, not ready or overloaded, or the key was busy.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match &self.cause {
            Cause::Unreachable(_) | Cause::Lost(_) | Cause::TimedOut(_) | Cause::Busy | Cause::Contended(_) => true,
            Cause::Locked => true,
            Cause::Answered(problem) => TRANSIENT.contains(&problem.status),
            Cause::Invalid(_) | Cause::Unreadable(_) | Cause::TokenTooOld(_) | Cause::LockLost => false,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node.as_deref().unwrap_or("the node");
        write!(f, "{}: ", self.operation)?;
        match &self.cause {
            Cause::Invalid(why) => write!(f, "{why}")?,
            Cause::Unreachable(why) => write!(f, "cannot connect to {node}: {why}")?,
            Cause::Lost(why) => write!(f, "the connection to {node} broke before it answered: {why}")?,
            Cause::TimedOut(limit) => write!(f, "{node} did not answer within {limit:?}")?,
            Cause::Answered(problem) => write!(f, "{node} answered {problem}")?,
            Cause::Unreadable(why) => write!(f, "{node} sent an unexpected answer: {why}")?,
            Cause::TokenTooOld(_) => {
                f.write_str("the changes after this token are no longer known; start again from the beginning")?
            }
            Cause::Busy => f.write_str(
                "other updates of this key through this client were in progress, until too little time was left",
            )?,
            Cause::Contended(_) => f.write_str("others changed the key again and again, until no time was left")?,
            Cause::Locked => f.write_str("another holder has the lock")?,
            Cause::LockLost => f.write_str("the lock was lost, and another holder may have had it since")?,
        }
        if self.attempts > 1 {
            write!(f, " (after {} attempts)", self.attempts)?;
        }
        match self.outcome {
            Some(Outcome::None) => write!(f, "; nothing was written"),
            Some(Outcome::Unknown) => write!(f, "; the write may or may not have taken effect"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Error {}
