//! The secret with which a client proves its account.

use std::fmt;

use annulus_coordinator::TokenHash;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use rand::RngExt as _;

/// 256 random bits, as text. `Debug` does not print them.
///
/// Nobody can guess a token or find it from its hash, so a fast hash is enough. Passwords would need a slow one for each request.
#[derive(Clone)]
pub struct Token(String);

impl Token {
    /// Begins every token, so that people and scanners recognise one that has leaked.
    pub const PREFIX: &str = "annulus_";

    /// The length of a token.
    pub const BYTES: usize = Token::PREFIX.len() + 43;

    /// A new token.
    pub fn random() -> Token {
        // This generator is cryptographically secure, and the system seeds it.
        let bits: [u8; 32] = rand::rng().random();
        Token(format!("{}{}", Token::PREFIX, URL_SAFE_NO_PAD.encode(bits)))
    }

    /// The secret.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// What nodes store.
    pub fn hash(&self) -> TokenHash {
        hash(self.0.as_bytes())
    }

    /// The hash of the token in the value of an `Authorization` header. `None` if the value has another scheme than `Bearer` (RFC 6750 §2.1).
    /// An empty token is a wrong one, so that it never gets the rights of the connection's certificate.
    ///
    /// ```
    /// use annulus_security::Token;
    ///
    /// let token = Token::random();
    /// let header = format!("bearer  {}", token.reveal());
    /// assert_eq!(Token::hash_in(header.as_bytes()), Some(token.hash()));
    /// assert_eq!(Token::hash_in(b"Basic YTpi"), None);
    /// ```
    pub fn hash_in(authorization: &[u8]) -> Option<TokenHash> {
        let (scheme, token) = authorization.split_at_checked("bearer".len())?;
        let is_bearer = scheme.eq_ignore_ascii_case(b"bearer") && token.first().is_none_or(u8::is_ascii_whitespace);
        is_bearer.then(|| hash(token.trim_ascii()))
    }
}

fn hash(token: &[u8]) -> TokenHash {
    TokenHash(blake3::hash(token).into())
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

/// Hashes an `Idempotency-Key` with the account that has sent it. No account can choose a key that has the hash of another account's key.
pub fn hash_idempotency_key(account: Option<&str>, key: &str) -> u128 {
    let account = account.unwrap_or_default();
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(account.len() as u64).to_le_bytes());
    hasher.update(account.as_bytes());
    hasher.update(key.as_bytes());
    let mut hash = [0; 16];
    hash.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    u128::from_le_bytes(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idempotency_keys_of_accounts_differ() {
        let hashes = [(None, "abc"), (Some("a"), "bc"), (Some("ab"), "c"), (Some("b"), "bc")];
        let hashes = hashes.map(|(account, key)| hash_idempotency_key(account, key));
        assert_eq!(std::collections::BTreeSet::from(hashes).len(), hashes.len());
    }
}
