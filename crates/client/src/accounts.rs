//! Accounts and revoked certificates. Only administrators may use these.

use http::{HeaderValue, Method, header::CONTENT_TYPE, header::ETAG};
use serde::{Deserialize, Serialize};

use crate::{
    client::{Client, call, guard_headers},
    encoding::JsonKey,
    error::Error,
    path,
    transport::{Call, Kind, Reply},
    value::Condition,
};

/// What a [`Right`] allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum May {
    /// Read keys, list them, and follow their changes.
    Read,
    /// Also write and delete them.
    Write,
}

/// The right to use some keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
pub struct Account {
    /// Its name.
    #[serde(rename = "account")]
    pub name: String,
    /// Its settings.
    #[serde(flatten)]
    pub settings: AccountSettings,
    /// Whether [`AccountSettings::expires`] has passed.
    pub expired: bool,
    /// For [`Condition::Matches`]. Empty in a list.
    #[serde(skip)]
    pub etag: String,
}

/// An account after a change. `Debug` does not print the token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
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

/// A certificate that no node accepts any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Its serial number, in hexadecimal.
    pub serial: String,
    /// When it was revoked, as RFC 3339.
    pub revoked: String,
}

/// How a node is protected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    /// Whether it has a certificate.
    pub tls: bool,
    /// The serial number of its certificate.
    pub serial: Option<String>,
    /// When its certificate or its authority expires, as RFC 3339.
    pub expires: Option<String>,
    /// The names of the authorities in its file.
    pub authorities: Vec<String>,
    /// What an operator should do, in sentences.
    pub warnings: Vec<String>,
}

impl Client {
    /// Creates an account, or replaces its settings. An existing account keeps its token.
    ///
    /// # Errors
    /// The status is 412 if the condition does not hold, and 409 if another change was made at the same time. If the outcome is unknown, a new
    /// account may exist whose token nobody has: use [`replace_token`](Self::replace_token).
    pub async fn put_account(
        &self,
        name: &str,
        settings: &AccountSettings,
        condition: &Condition,
    ) -> Result<AccountChange, Error> {
        let operation = format!("put account {name}");
        let body = serde_json::to_vec(settings).map_err(|error| Error::invalid(&operation, error.to_string()))?;
        let mut headers = guard_headers(None, condition).map_err(|why| Error::invalid(&operation, why))?;
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let call = Call {
            kind: Kind::GuardedWrite,
            headers,
            body: body.into(),
            ..account_call(operation, Method::PUT, name, "")?
        };
        account_change(&self.transport.call(call).await?)
    }

    /// Gives an account a new token. The old one ends at once.
    ///
    /// # Errors
    /// The status is 404 if there is no such account.
    pub async fn replace_token(&self, name: &str) -> Result<AccountChange, Error> {
        let call = Call {
            kind: Kind::GuardedWrite,
            ..account_call(format!("replace the token of {name}"), Method::POST, name, "?op=token")?
        };
        account_change(&self.transport.call(call).await?)
    }

    /// Removes an account. Returns the nodes that have not confirmed it.
    ///
    /// # Errors
    /// The status is 404 if there never was such an account. A removal can be repeated.
    pub async fn delete_account(&self, name: &str) -> Result<Vec<String>, Error> {
        let call = Call {
            kind: Kind::GuardedWrite,
            ..account_call(format!("remove account {name}"), Method::DELETE, name, "")?
        };
        Ok(unreached(&self.transport.call(call).await?.expect_success()?))
    }

    /// Returns an account.
    ///
    /// # Errors
    /// The status is 404 if there is no such account.
    pub async fn account(&self, name: &str) -> Result<Account, Error> {
        let call = account_call(format!("account {name}"), Method::GET, name, "")?;
        Ok(account_change(&self.transport.call(call).await?)?.account)
    }

    /// Returns all accounts, sorted by name.
    ///
    /// # Errors
    /// If no node answered in time, or this client is no administrator.
    pub async fn accounts(&self) -> Result<Vec<Account>, Error> {
        #[derive(Deserialize)]
        struct Accounts {
            accounts: Vec<Account>,
        }
        let all: Accounts = self.fetch("list accounts", "/v1/accounts".to_owned()).await?;
        Ok(all.accounts)
    }

    /// Revokes the certificate with this serial number, in hexadecimal, for good. Returns the nodes that have not confirmed it.
    ///
    /// # Errors
    /// The status is 409 if the node that was asked uses this certificate.
    pub async fn revoke(&self, serial: &str) -> Result<Vec<String>, Error> {
        let (operation, digits) = (format!("revoke certificate {serial}"), serial.replace(':', ""));
        if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(Error::invalid(operation, "a serial number has only hexadecimal digits"));
        }
        let call = Call {
            kind: Kind::Write,
            ..call(operation, Method::PUT, format!("/v1/revocations/{digits}"))
        };
        Ok(unreached(&self.transport.call(call).await?.expect_success()?))
    }

    /// Returns all revoked certificates.
    ///
    /// # Errors
    /// As [`accounts`](Self::accounts).
    pub async fn revocations(&self) -> Result<Vec<Revocation>, Error> {
        #[derive(Deserialize)]
        struct Revocations {
            revocations: Vec<Revocation>,
        }
        let all: Revocations = self.fetch("list revocations", "/v1/revocations".to_owned()).await?;
        Ok(all.revocations)
    }

    /// Returns how a node is protected. Use a client with the URL of only that node.
    ///
    /// # Errors
    /// If the node does not answer, or this client may not monitor it.
    pub async fn security(&self) -> Result<Security, Error> {
        self.fetch("security", "/v1/security".to_owned()).await
    }
}

fn account_call(operation: String, method: Method, name: &str, query: &str) -> Result<Call, Error> {
    // The rules for names are those of buckets.
    let name = path::bucket(name).map_err(|why| Error::invalid(&operation, why.replace("bucket", "account")))?;
    Ok(call(operation, method, format!("/v1/accounts/{name}{query}")))
}

fn account_change(reply: &Reply) -> Result<AccountChange, Error> {
    let mut change: AccountChange = reply.expect_json()?;
    let etag = reply.headers.get(ETAG).and_then(|etag| etag.to_str().ok());
    change.account.etag = etag.unwrap_or_default().to_owned();
    change.unreached = unreached(reply);
    Ok(change)
}

fn unreached(reply: &Reply) -> Vec<String> {
    let names = reply
        .headers
        .get("annulus-unreached")
        .and_then(|names| names.to_str().ok());
    let names = names.into_iter().flat_map(|names| names.split(','));
    names.map(|name| name.trim().to_owned()).collect()
}
