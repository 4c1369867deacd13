//! Strict percent-decoding: an invalid escape is an error, and is never kept as it is.

use std::borrow::Cow;

/// The position of a `%` that is not followed by two hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadEscape(pub usize);

/// Decodes a part of a path (RFC 3986 §2.1).
pub(crate) fn decode_path(text: &str) -> Result<Cow<'_, [u8]>, BadEscape> {
    decode(text.as_bytes(), b'+')
}

/// Decodes a part of a query. There `+` means a space, as in HTML forms (WHATWG URL §5.1).
pub(crate) fn decode_query(text: &str) -> Result<Cow<'_, [u8]>, BadEscape> {
    decode(text.as_bytes(), b' ')
}

fn decode(text: &[u8], plus: u8) -> Result<Cow<'_, [u8]>, BadEscape> {
    let special = |&byte: &u8| byte == b'%' || (byte == b'+' && plus != b'+');
    let Some(first) = text.iter().position(special) else {
        return Ok(Cow::Borrowed(text));
    };
    let mut bytes = Vec::with_capacity(text.len());
    bytes.extend_from_slice(&text[..first]);
    let mut at = first;
    while let Some(&byte) = text.get(at) {
        let (decoded, length) = match byte {
            b'%' => (escaped(text, at).ok_or(BadEscape(at))?, 3),
            b'+' => (plus, 1),
            other => (other, 1),
        };
        bytes.push(decoded);
        at += length;
    }
    Ok(Cow::Owned(bytes))
}

/// The byte that the two digits after `at` stand for.
fn escaped(text: &[u8], at: usize) -> Option<u8> {
    let digit = |at| char::from(*text.get::<usize>(at)?).to_digit(16);
    Some((digit(at + 1)? << 4 | digit(at + 2)?) as u8)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Escapes every byte.
    fn escape(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("%{byte:02X}")).collect()
    }

    #[test]
    fn plus_is_a_space_only_in_a_query() {
        assert_eq!(decode_path("a+b").as_deref(), Ok(&b"a+b"[..]));
        assert_eq!(decode_query("a+b%2B").as_deref(), Ok(&b"a b+"[..]));
    }

    #[test]
    fn invalid_escape_is_refused_with_its_position() {
        for (text, at) in [("%", 0), ("a%4", 1), ("ab%zz", 2), ("%4g", 0), ("%41%", 3), ("%+1", 0)] {
            assert_eq!(decode_path(text), Err(BadEscape(at)), "{text}");
        }
    }

    proptest! {
        #[test]
        fn prop_escaped_bytes_are_decoded(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            prop_assert_eq!(decode_path(&escape(&bytes)).expect("escaped").into_owned(), bytes.clone());
            prop_assert_eq!(decode_query(&escape(&bytes)).expect("escaped").into_owned(), bytes);
        }

        #[test]
        fn prop_text_without_escapes_is_unchanged(text in "[a-z/~._-]{0,64}") {
            prop_assert_eq!(decode_path(&text).expect("plain").into_owned(), text.into_bytes());
        }

        #[test]
        fn prop_no_text_panics(text in "\\PC*") {
            let _ = (decode_path(&text), decode_query(&text));
        }
    }
}
