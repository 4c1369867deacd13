//! Builds request paths. The node decodes them to exactly the same bytes.

use std::fmt::Write as _;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// Bytes to escape in a query parameter: all but the "unreserved" ones of RFC 3986.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Bytes to escape in a key. Slashes are kept.
const KEY: &AsciiSet = &SEGMENT.remove(b'/');

const MAX_BUCKET_BYTES: usize = 64;

/// Checks a bucket name. The node cannot do this, because an empty name or a slash would change the meaning of the path.
pub(crate) fn bucket(name: &str) -> Result<&str, String> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if name.is_empty() || name.len() > MAX_BUCKET_BYTES || !name.bytes().all(allowed) {
        return Err(format!(
            "invalid bucket name {name:?}: use 1 to {MAX_BUCKET_BYTES} characters of a-z A-Z 0-9 . _ -"
        ));
    }
    Ok(name)
}

/// The path of a key below `root`, such as `/v1/kv`. Refuses an empty key, because that path would list the bucket.
pub(crate) fn key(root: &str, bucket_name: &str, key: &[u8]) -> Result<String, String> {
    if key.is_empty() {
        return Err("the key must not be empty".to_owned());
    }
    Ok(format!("{root}/{}/{}", bucket(bucket_name)?, percent_encode(key, KEY)))
}

/// Adds `name=value` to the query of a path.
pub(crate) fn parameter(path: &mut String, name: &str, value: impl AsRef<[u8]>) {
    let separator = if path.contains('?') { '&' } else { '?' };
    // Writing to a String cannot fail.
    let _ = write!(path, "{separator}{name}={}", percent_encode(value.as_ref(), SEGMENT));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_any_bytes_round_trip_through_the_path() {
        let all: Vec<u8> = (0..=255).collect();
        let path = key("/v1/kv", "b", &all).expect("a valid key");
        let encoded = path.strip_prefix("/v1/kv/b/").expect("the prefix");
        assert!(encoded.is_ascii() && !encoded.contains(['?', '#', ' ']));
        assert_eq!(percent_encoding::percent_decode_str(encoded).collect::<Vec<_>>(), all);
    }

    #[test]
    fn slashes_are_escaped_in_parameters_but_not_in_keys() {
        let mut path = key("/v1/kv", "photos", b"2024/a b.jpg").expect("a valid key");
        assert_eq!(path, "/v1/kv/photos/2024/a%20b.jpg");
        parameter(&mut path, "r", "2");
        parameter(&mut path, "prefix", "a/b&c");
        assert_eq!(path, "/v1/kv/photos/2024/a%20b.jpg?r=2&prefix=a%2Fb%26c");
    }

    #[test]
    fn invalid_buckets_and_empty_keys_are_refused() {
        for bad in ["", "a/b", "a?b", "é", &"x".repeat(65)] {
            assert!(bucket(bad).is_err(), "{bad:?}");
        }
        let write = |bucket| crate::call::Call::operation("touch", bucket, b"k");
        assert!(write("..").is_err() && write("...").is_ok());
        assert!(bucket(&"x".repeat(64)).is_ok());
        assert!(key("/v1/kv", "b", b"").is_err());
    }
}
