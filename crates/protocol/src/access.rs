//! The records of accounts and revoked certificates, and how two records of the same thing are joined.
//!
//! The join is commutative, associative and idempotent, so linked clusters that have copied each other's accounts agree. It never brings back what has
//! ended, whatever the clocks show:
//!
//! - A removal wins over every edit of the account, also over a later one.
//! - Settings and token are joined separately. So an edit of the rights does not restore a token that was replaced at the same time.
//! - An account that is created again is another account. It inherits nothing.

use annulus_coordinator::{AccountName, AccountSettings, Revocation, TokenHash};

/// Identifies one change. Of two changes, the greater one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Edit {
    /// The hybrid logical time, as `millis << 16 | logical`. It is greater than that of the change which it replaces.
    pub version: u64,
    /// Distinguishes changes with the same version.
    pub random: u64,
}

/// An account that exists. Each part has the change that made it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// What it may do.
    pub settings: (Edit, AccountSettings),
    /// How it is recognised.
    pub token: (Edit, TokenHash),
}

/// The latest account that has had a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountRecord {
    /// The name.
    pub name: AccountName,
    /// The change that created the account.
    pub created: Edit,
    /// `None` if it was removed.
    pub account: Option<Account>,
}

impl AccountRecord {
    /// Joins two records of one name.
    #[must_use]
    pub fn join(self, other: AccountRecord) -> AccountRecord {
        if self.created != other.created {
            return std::cmp::max_by_key(self, other, |record| record.created);
        }
        let account = self.account.zip(other.account).map(|(one, other)| Account {
            settings: one.settings.max(other.settings),
            token: one.token.max(other.token),
        });
        AccountRecord { account, ..self }
    }
}

/// The stored form of an account. Up to data format 6, revocations were stored among the accounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessRecord {
    /// An account.
    Account(AccountRecord),
    /// A revoked certificate.
    Revoked(Revocation),
}
