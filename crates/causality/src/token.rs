//! Tokens: opaque, authenticated strings that carry a causal context to a client and back. Clients cannot forge them or
//! use them for another key.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

use crate::codec::Reader;
use crate::context::CausalContext;

/// Longer tokens are refused before they are decoded.
///
/// A context needs about 30 characters for each node: 23 for its closed incarnations (or for the open one, if none is
/// closed) and 7 for the open incarnation after them.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;

/// The first byte of every token. It identifies the layout and is authenticated too.
const FORMAT: u8 = 1;

/// Length of the authentication code at the end. A guess succeeds with probability 2⁻¹²⁸.
const CODE_BYTES: usize = 16;
/// Enough for the context of most keys.
const USUAL_CONTEXT_BYTES: usize = 128;

/// The cluster's secret key. It authenticates tokens.
///
/// A token is unpadded URL-safe base64 of the format byte, the content (for example a context) and an authentication
/// code. The code is the first 16 bytes of a keyed BLAKE3 hash over the scope, the format byte and the content.
///
/// ```
/// use annulus_causality::{CausalContext, TokenError, TokenKey};
///
/// let cluster = TokenKey::new([7; 32]);
/// let token = cluster.seal(b"bucket\0key", &CausalContext::new());
/// assert_eq!(cluster.open(b"bucket\0key", &token), Ok(CausalContext::new()));
/// assert_eq!(cluster.open(b"bucket\0other", &token), Err(TokenError::Forged));
/// ```
#[derive(Clone)]
pub struct TokenKey([u8; 32]);

/// Why a token was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Not base64, too short, of an unknown format, or its content cannot be decoded.
    #[error("the token is malformed")]
    Malformed,
    /// The authentication code does not match.
    #[error("the token belongs to another key or another cluster, or was altered")]
    Forged,
    /// Longer than [`MAX_TOKEN_BYTES`].
    #[error("the token is longer than {MAX_TOKEN_BYTES} bytes")]
    TooLong,
}

impl TokenKey {
    /// A token key from 32 secret bytes. All nodes of a cluster use the same.
    pub const fn new(secret: [u8; 32]) -> Self {
        Self(secret)
    }

    /// Creates a token for a context. It is valid only for this scope, `bucket ‖ 0 ‖ key`.
    pub fn seal(&self, key_scope: &[u8], context: &CausalContext) -> String {
        self.seal_with(key_scope, USUAL_CONTEXT_BYTES, |out| context.encode(out))
    }

    /// Creates a token for any content. It is valid only for this scope. [`sealed_bytes`] returns how much content fits
    /// into a token of a given length.
    pub fn seal_bytes(&self, scope: &[u8], content: &[u8]) -> String {
        self.seal_with(scope, content.len(), |out| out.extend_from_slice(content))
    }

    /// `put_content` appends about `size` bytes.
    fn seal_with(&self, scope: &[u8], size: usize, put_content: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut bytes = scope_prefix(scope, 1 + size + CODE_BYTES);
        let token_at = bytes.len();
        bytes.push(FORMAT);
        put_content(&mut bytes);
        let code = self.code(&bytes);
        bytes.extend_from_slice(&code);
        URL_SAFE_NO_PAD.encode(&bytes[token_at..])
    }

    /// Returns the context in a token that [`TokenKey::seal`] created for this scope.
    ///
    /// # Errors
    /// See [`TokenError`].
    pub fn open(&self, key_scope: &[u8], token: &str) -> Result<CausalContext, TokenError> {
        let mut reader = Reader::new(self.open_bytes(key_scope, token)?);
        let context = CausalContext::decode(&mut reader).map_err(|_| TokenError::Malformed)?;
        reader.finish("token").map_err(|_| TokenError::Malformed)?;
        Ok(context)
    }

    /// Returns the content of a token that [`TokenKey::seal_bytes`] created for this scope.
    ///
    /// # Errors
    /// See [`TokenError`].
    pub fn open_bytes(&self, scope: &[u8], token: &str) -> Result<Bytes, TokenError> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::TooLong);
        }
        let mut token = URL_SAFE_NO_PAD.decode(token).map_err(|_| TokenError::Malformed)?;
        if token.len() <= CODE_BYTES || token[0] != FORMAT {
            return Err(TokenError::Malformed);
        }
        let code = token.split_off(token.len() - CODE_BYTES);
        let mut hashed = scope_prefix(scope, token.len());
        hashed.extend_from_slice(&token);
        if !equal_in_constant_time(&code, &self.code(&hashed)) {
            return Err(TokenError::Forged);
        }
        Ok(Bytes::from(token).slice(1..))
    }

    /// `hashed` is what [`scope_prefix`] returns, then the format byte and the content.
    fn code(&self, hashed: &[u8]) -> [u8; CODE_BYTES] {
        let hash = blake3::keyed_hash(&self.0, hashed);
        std::array::from_fn(|at| hash.as_bytes()[at])
    }
}

/// The scope's length and the scope, with capacity for `room` more bytes. The length makes the boundary to the content unambiguous.
fn scope_prefix(scope: &[u8], room: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(size_of::<u64>() + scope.len() + room);
    bytes.extend_from_slice(&(scope.len() as u64).to_be_bytes());
    bytes.extend_from_slice(scope);
    bytes
}

/// How many bytes of content fit into a token of `token_bytes` characters.
pub const fn sealed_bytes(token_bytes: usize) -> usize {
    (token_bytes / 4 * 3).saturating_sub(1 + CODE_BYTES)
}

/// Uses the comparison of [`blake3::Hash`], which takes constant time.
fn equal_in_constant_time(given: &[u8], expected: &[u8; CODE_BYTES]) -> bool {
    let widened = |code: &[u8]| {
        let mut hash = [0; blake3::OUT_LEN];
        hash[..CODE_BYTES].copy_from_slice(code);
        blake3::Hash::from_bytes(hash)
    };
    widened(given) == widened(expected)
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(secret)")
    }
}
