//! Accounts and revoked certificates. Only administrators may use these.

use annulus_api::{Account, AccountChange, AccountSettings, Accounts, Revocation, Revocations, Security};
use http::{Method, header::ETAG};

use crate::{
    call::{Call, Kind},
    client::Client,
    error::Error,
    transport::Reply,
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
        account_change(&self.transport.call(put_call(name, settings, condition)?).await?)
    }

    /// Gives an account a new token. The old one ends at once.
    ///
    /// # Errors
    /// The status is 404 if there is no such account.
    pub async fn replace_token(&self, name: &str) -> Result<AccountChange, Error> {
        let call = Call::named(format!("replace the token of {name}"), Method::POST, "account", name)?;
        let call = call.kind(Kind::GuardedWrite).parameter("op", "token");
        account_change(&self.transport.call(call).await?)
    }

    /// Removes an account. Returns the nodes that have not confirmed it.
    ///
    /// # Errors
    /// The status is 404 if there never was such an account. A removal can be repeated.
    pub async fn delete_account(&self, name: &str) -> Result<Vec<String>, Error> {
        let call = Call::named(format!("remove account {name}"), Method::DELETE, "account", name)?;
        Ok(self.transport.succeed(call.kind(Kind::GuardedWrite)).await?.unreached())
    }

    /// Returns an account.
    ///
    /// # Errors
    /// The status is 404 if there is no such account.
    pub async fn account(&self, name: &str) -> Result<Account, Error> {
        let call = Call::named(format!("account {name}"), Method::GET, "account", name)?;
        Ok(account_change(&self.transport.call(call).await?)?.account)
    }

    /// Returns all accounts, sorted by name.
    ///
    /// # Errors
    /// If no node answered in time, or this client is no administrator.
    pub async fn accounts(&self) -> Result<Vec<Account>, Error> {
        let all: Accounts = self.transport.fetch("list accounts", "/v1/accounts").await?;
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
        let call = Call::new(operation, Method::PUT, format!("/v1/revocations/{digits}"));
        Ok(self.transport.succeed(call).await?.unreached())
    }

    /// Returns all revoked certificates.
    ///
    /// # Errors
    /// As [`accounts`](Self::accounts).
    pub async fn revocations(&self) -> Result<Vec<Revocation>, Error> {
        let all: Revocations = self.transport.fetch("list revocations", "/v1/revocations").await?;
        Ok(all.revocations)
    }

    /// Returns how a node is protected. Use a client with the URL of only that node.
    ///
    /// # Errors
    /// If the node does not answer, or this client may not monitor it.
    pub async fn security(&self) -> Result<Security, Error> {
        self.transport.fetch("security", "/v1/security").await
    }
}

pub(crate) fn put_call(name: &str, settings: &impl serde::Serialize, condition: &Condition) -> Result<Call, Error> {
    let call = Call::named(format!("put account {name}"), Method::PUT, "account", name)?;
    call.kind(Kind::GuardedWrite).guarded(None, condition)?.json(settings)
}

fn account_change(reply: &Reply) -> Result<AccountChange, Error> {
    let mut change: AccountChange = reply.expect_json()?;
    let etag = reply.headers.get(ETAG).and_then(|etag| etag.to_str().ok());
    change.account.etag = etag.unwrap_or_default().to_owned();
    change.unreached = reply.unreached();
    Ok(change)
}
