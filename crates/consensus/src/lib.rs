//! Agreement on one value among a fixed set of voters, by Paxos (Lamport, "Paxos Made Simple", 2001). Strong buckets agree on a whole [`log`].
//!
//! A [`Proposal`] asks the voters twice: first for a promise to ignore earlier ballots, then to accept a value. Each voter
//! keeps a [`Vote`].
//!
//! **Guarantee:** at most one value is ever decided. It does not matter how many nodes propose, or which messages are lost, late
//! or repeated. This needs two things from the caller:
//!
//! - A voter stores its changed [`Vote`] durably before it sends the answer.
//! - A voter that has lost its disk, or restored an old copy of it, votes again only after a [`Relearning`].
//!
//! This crate has no I/O, no clock and no random numbers.
//!
//! ```
//! use annulus_consensus::{Ballot, Progress, Proposal, Vote};
//!
//! let mut votes = [Vote::default(), Vote::default(), Vote::default()];
//! let ballot = Ballot { round: 1, nonce: 42 };
//! let mut proposal = Proposal::new(ballot, [0, 1, 2].into(), "blue");
//! // Two of three voters are a majority. The third one is never asked.
//! assert_eq!(proposal.on_answer(0, votes[0].prepare(ballot)), Progress::Waiting);
//! assert_eq!(proposal.on_answer(1, votes[1].prepare(ballot)), Progress::Accept("blue"));
//! assert_eq!(proposal.on_answer(0, votes[0].accept(ballot, "blue")), Progress::Waiting);
//! assert_eq!(proposal.on_answer(1, votes[1].accept(ballot, "blue")), Progress::Decided("blue"));
//! ```

pub mod log;
mod proposal;
mod relearning;
mod vote;

pub use proposal::{Progress, Proposal};
pub use relearning::Relearning;
pub use vote::{Answer, Ballot, Vote};

/// The smallest number for which any two groups of so many voters have a voter in common.
pub(crate) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}
