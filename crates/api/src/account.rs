//! Accounts and their rights.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize, de::IgnoredAny};

use crate::{EncodedKey, JsonKey};

/// What a right allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum May {
    /// Read keys, list them, and follow their changes.
    Read,
    /// Also write and delete them.
    Write,
}

/// The right to use some keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "openapi", schemars(rename = "GrantedRight"))]
pub struct Right {
    /// Their bucket, or `*` for all buckets.
    pub bucket: String,
    /// They begin with these bytes. May be empty.
    pub prefix: JsonKey,
    /// What is allowed.
    pub may: May,
}

/// How much of each node an account may use. `None` sets no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct AccountLimits {
    /// Requests per second.
    pub requests: Option<u64>,
    /// Bytes per second, received and sent together.
    pub bytes: Option<u64>,
    /// Open connections.
    pub connections: Option<u64>,
}

/// What an administrator decides about an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct AccountSettings {
    /// Which keys it may use.
    pub rights: Vec<Right>,
    /// Whether it may do everything.
    pub admin: bool,
    /// Whether it may see metrics and the state of the cluster.
    pub monitor: bool,
    /// How much of each node it may use.
    pub limits: AccountLimits,
    /// When its token ends, as RFC 3339.
    pub expires: Option<String>,
}

/// An account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Account {
    /// Its name.
    #[serde(rename = "account")]
    pub name: String,
    /// Its settings.
    #[serde(flatten)]
    pub settings: AccountSettings,
    /// Whether `expires` has passed.
    pub expired: bool,
    /// Its `ETag`, for a conditional change. Empty in a list.
    #[serde(skip)]
    pub etag: String,
}

/// An account, with its token if that is new.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "openapi", schemars(rename = "Account"))]
pub struct AccountChange {
    /// The account.
    #[serde(flatten)]
    pub account: Account,
    /// Its token, if that is new. No node can show it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The nodes that have not confirmed the change. They go by the earlier state until they hear of it.
    #[serde(skip)]
    pub unreached: Vec<String>,
}

impl std::fmt::Debug for AccountChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = f.debug_struct("AccountChange");
        shown
            .field("account", &self.account)
            .field("unreached", &self.unreached);
        shown.finish_non_exhaustive()
    }
}

/// All accounts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Accounts {
    /// Sorted by name.
    #[cfg_attr(feature = "openapi", schemars(with = "Vec<AccountChange>"))]
    pub accounts: Vec<Account>,
}

/// What creates an account, or replaces its settings. A member that is `null` counts as absent.
#[derive(Clone, Debug, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AccountSpec {
    /// If it is given, it must be the name in the path.
    pub account: Option<String>,
    /// Which keys it may use.
    pub rights: Option<Vec<RightSpec>>,
    /// Whether it may do everything.
    pub admin: Option<bool>,
    /// Whether it may see metrics and the state of the cluster.
    pub monitor: Option<bool>,
    /// How much of each node it may use.
    pub limits: Option<LimitsSpec>,
    /// When its token ends, such as `2027-01-31T18:00:00.000Z`.
    pub expires: Option<String>,
    /// For restoring a backup: a new account gets the token that has this hash, instead of a new one.
    #[cfg_attr(feature = "openapi", schemars(pattern("^[0-9a-f]{64}$")))]
    pub token_hash: Option<String>,
    /// Ignored, so that an account can be sent back as it was shown.
    #[cfg_attr(feature = "openapi", schemars(with = "Option<serde_json::Value>"))]
    pub expired: Option<IgnoredAny>,
}

/// A right that an account should get.
#[derive(Clone, Debug, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", schemars(rename = "Right"))]
pub struct RightSpec {
    /// A bucket, or `*` for all.
    pub bucket: String,
    /// The keys begin with this.
    #[serde(default)]
    pub prefix: EncodedKey,
    /// `read`, or `write`, which includes reading.
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["read", "write"])))]
    pub may: String,
}

/// The limits that an account should get at each node.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct LimitsSpec {
    /// Requests per second.
    pub requests: Option<NonZeroU64>,
    /// Bytes per second, received and sent together.
    pub bytes: Option<NonZeroU64>,
    /// Open connections.
    pub connections: Option<NonZeroU64>,
}
