//! Which part of a value a client wants (`Range`, RFC 9110 §14). A header with several ranges, or one that is not valid, is ignored, so the
//! client gets the whole value.

use std::ops::Range;

use http::{HeaderMap, Method, header, request::Parts};

use crate::lookup::Lookup as _;

/// The header `Range: bytes=…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WantedRange {
    bytes: Bytes,
    /// `If-Range`: the client has another part of the value with this entity tag.
    only_of: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bytes {
    /// From this byte up to and including the other one, or up to the end.
    From(usize, Option<usize>),
    /// This many at the end.
    Last(usize),
}

impl WantedRange {
    /// Only `GET` has ranges.
    pub(crate) fn of(head: &Parts) -> Option<WantedRange> {
        (head.method == Method::GET).then(|| parse(&head.headers))?
    }

    /// Whether the range belongs to the value with this entity tag.
    pub(crate) fn is_of(&self, etag: &[u8]) -> bool {
        self.only_of.as_ref().is_none_or(|wanted| wanted == etag)
    }

    /// The bytes to send of a value that has this length. `None` if it has none of the wanted bytes.
    pub(crate) fn within(&self, length: usize) -> Option<Range<usize>> {
        let range = match self.bytes {
            Bytes::From(first, last) => first..last.map_or(length, |last| last.saturating_add(1).min(length)),
            Bytes::Last(count) => length.saturating_sub(count)..length,
        };
        (!range.is_empty()).then_some(range)
    }
}

fn parse(headers: &HeaderMap) -> Option<WantedRange> {
    let text = headers.first(header::RANGE)?.to_str().ok()?;
    let (first, last) = text.strip_prefix("bytes=")?.trim().split_once('-')?;
    let number = |text: &str| {
        text.bytes()
            .all(|byte| byte.is_ascii_digit())
            .then(|| text.parse().ok())?
    };
    let bytes = match (first, last) {
        ("", count) => Bytes::Last(number(count)?),
        (first, "") => Bytes::From(number(first)?, None),
        (first, last) => Bytes::From(number(first)?, Some(number(last)?)),
    };
    if matches!(bytes, Bytes::From(first, Some(last)) if last < first) {
        return None;
    }
    let only_of = headers.first(header::IF_RANGE).map(|etag| etag.as_bytes().to_vec());
    Some(WantedRange { bytes, only_of })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn within(range: &str, length: usize) -> Option<Option<Range<usize>>> {
        let mut headers = HeaderMap::new();
        headers.insert(header::RANGE, range.parse().expect("a header value"));
        parse(&headers).map(|wanted| wanted.within(length))
    }

    #[test]
    fn ranges_are_cut_to_the_value() {
        for (range, expected) in [
            ("bytes=0-4", Some(0..5)),
            ("bytes=3-", Some(3..10)),
            ("bytes=8-99999999999", Some(8..10)),
            ("bytes=-3", Some(7..10)),
            ("bytes=-30", Some(0..10)),
            ("bytes=10-", None),
            ("bytes=-0", None),
        ] {
            assert_eq!(within(range, 10), Some(expected), "{range}");
        }
        assert_eq!(within("bytes=-3", 0), Some(None));
        assert_eq!(within("bytes=0-18446744073709551615", 10), Some(Some(0..10)));
    }

    #[test]
    fn ranges_that_are_not_supported_are_ignored() {
        for range in [
            "bytes=0-1,3-4",
            "lines=0-1",
            "bytes=4-3",
            "bytes=-",
            "bytes=a-b",
            "bytes=+1-2",
            "bytes",
        ] {
            assert_eq!(within(range, 10), None, "{range}");
        }
    }
}
