//! Accounts, and the requests with which administrators manage them and revoke certificates.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

use annulus_ring::{Bucket, BucketError, NameFlaw};

use crate::access::{Revocation, Serial, TokenHash};
use crate::request::Condition;
use crate::rights::Rights;

/// The name of an account or of an administrator. The rules are those for names of buckets. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccountName(Arc<str>);

/// Why the name of an account is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccountNameError {
    /// It is empty or too long, or has a wrong character.
    #[error("{0}")]
    Flaw(NameFlaw),
    /// It is `.` or `..`.
    #[error("it cannot be `.` or `..`, because HTTP clients resolve these as parts of the path")]
    Dots,
}

impl AccountName {
    /// Validates the name's length and characters.
    pub fn parse(text: &str) -> Result<AccountName, AccountNameError> {
        match Bucket::parse(text) {
            Ok(_) if matches!(text, "." | "..") => Err(AccountNameError::Dots),
            Ok(_) => Ok(AccountName(text.into())),
            Err(BucketError(flaw)) => Err(AccountNameError::Flaw(flaw)),
        }
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for AccountName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// How much of each node an account may use. `None` sets no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccountLimits {
    /// Requests per second. Each line of a batch and each page of a feed counts as one.
    pub requests: Option<NonZeroU64>,
    /// Bytes per second, received and sent together.
    pub bytes: Option<NonZeroU64>,
    /// Open connections.
    pub connections: Option<NonZeroU64>,
}

/// What an administrator decides about an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccountSettings {
    /// What it may do.
    pub rights: Rights,
    /// How much of it.
    pub limits: AccountLimits,
    /// From this time on, in milliseconds since the Unix epoch, its token is refused. `None` if never.
    pub expires: Option<u64>,
}

/// An account, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountView {
    /// Its name.
    pub name: AccountName,
    /// Its settings.
    pub settings: AccountSettings,
    /// The entity tag. It changes whenever the settings are stored.
    pub etag: u128,
    /// Whether [`AccountSettings::expires`] has passed, by the cluster's time.
    pub is_expired: bool,
}

/// What an administrator can ask about accounts and certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessRequest {
    /// `PUT /v1/accounts/{name}`.
    Put {
        /// The account.
        name: AccountName,
        /// They replace all earlier ones.
        settings: AccountSettings,
        /// The token if the account is new. An existing account keeps its own.
        token: TokenHash,
        /// The settings are stored only if this holds.
        condition: Option<Condition>,
    },
    /// `POST /v1/accounts/{name}?op=token`.
    ReplaceToken(AccountName, TokenHash),
    /// `DELETE /v1/accounts/{name}`.
    Remove(AccountName),
    /// `GET /v1/accounts/{name}`.
    Get(AccountName),
    /// `GET /v1/accounts`.
    List,
    /// `PUT /v1/revocations/{serial}`.
    Revoke(Serial),
    /// `GET /v1/revocations`.
    Revocations,
}

impl AccessRequest {
    /// Whether the request changes something.
    pub fn writes(&self) -> bool {
        !matches!(self, Self::Get(_) | Self::List | Self::Revocations)
    }
}

/// The answer to an [`AccessRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessAnswer {
    /// A majority of the members has stored the change.
    Changed(AccessChanged),
    /// One account.
    Account(AccountView),
    /// All accounts, sorted by name.
    Accounts(Vec<AccountView>),
    /// All revoked certificates.
    Revocations(Vec<Revocation>),
}

/// The result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessChanged {
    /// The account, with the hash of its present token. `None` after a removal or a revocation.
    pub account: Option<(AccountView, TokenHash)>,
    /// The members that have not confirmed the change, by name. They accept what it has ended until they hear of it.
    pub unreached: Vec<String>,
}
