//! Accounts and revoked certificates. Only administrators may use these.

use annulus_api::{Account, AccountChange, AccountSettings, Accounts, Revocation, Revocations, Security};
use http::{HeaderValue, Method, header::CONTENT_TYPE, header::ETAG};

use crate::{
    client::{Client, call, guard_headers},
    error::Error,
    path,
    transport::{Call, Kind, Reply},
    value::Condition,
};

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
        self.send_account(name, settings, condition).await
    }

    pub(crate) async fn send_account(
        &self,
        name: &str,
        settings: &impl serde::Serialize,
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

pub(crate) fn unreached(reply: &Reply) -> Vec<String> {
    let names = reply
        .headers
        .get("annulus-unreached")
        .and_then(|names| names.to_str().ok());
    let names = names.into_iter().flat_map(|names| names.split(','));
    names.map(|name| name.trim().to_owned()).collect()
}
