//! Why the gateway has not done what a client wanted. Each listener says this in its own protocol.

use std::{num::NonZeroU64, time::Duration};

use annulus_coordinator::{AccountName, Failure, Outcome};

/// The least time between two refusals on one connection, for credentials or for limits. So a client cannot keep the node busy with them.
pub(crate) const REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// After a refusal, nothing more is read from the client for this time at most. It is shorter than the timeouts of most clients.
const LONGEST_SILENCE: Duration = Duration::from_secs(2);

/// Nothing was done, unless a variant has an outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A failure that the node could also report.
    Failed(Failure),
    /// The client must use TLS.
    TlsRequired,
    /// The request has several sets of credentials.
    SeveralCredentials,
    /// Too many requests are in progress. The client should retry after this time.
    Overloaded(Duration),
    /// This many requests wait for changes, and no more may.
    TooManyFeeds(usize),
    /// The client's account has reached a limit.
    AccountLimit {
        /// The account.
        name: AccountName,
        /// The limit.
        limit: NonZeroU64,
        /// Its unit, such as `requests per second`.
        what: &'static str,
        /// The client should retry after this time.
        wait: Duration,
    },
    /// The node does not serve, and the client may not know why.
    NotServing,
    /// The certificate to revoke is that of this node. The other nodes would close their links before they confirm.
    CertificateInUse,
    /// A touch has timed out because other clients kept writing the key.
    KeptWriting(Outcome),
    /// The node's answer does not match the request. This is a bug.
    Unexpected,
}

impl Refusal {
    /// How long the listener should read nothing from the client, after the rest of the refused request.
    pub fn silence(&self) -> Option<Duration> {
        match self {
            Refusal::Overloaded(pause) => Some(LONGEST_SILENCE.min(*pause)),
            Refusal::AccountLimit { wait, .. } => Some(*wait.clamp(&REFUSAL_DELAY, &LONGEST_SILENCE)),
            _ => None,
        }
    }

    /// What the audit log and the client are told, if the credentials were the reason.
    pub fn of_credentials(&self) -> Option<String> {
        Some(match self {
            Refusal::Failed(failure @ Failure::Unauthenticated { .. }) => failure.to_string(),
            Refusal::TlsRequired => {
                "use https:// instead of http://; if you have sent a token, others may have seen it".to_owned()
            }
            Refusal::SeveralCredentials => {
                "the request has more than one Authorization header; nothing was done".to_owned()
            }
            _ => return None,
        })
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        Refusal::Failed(failure)
    }
}

pub(crate) fn overloaded(detail: &str) -> Failure {
    let detail = detail.to_owned();
    Failure::Overloaded { detail }
}
