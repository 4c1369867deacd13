//! Finds the headers that each request is checked for.

use std::borrow::Borrow;

use http::{HeaderMap, HeaderName, HeaderValue};

/// Like the methods of [`HeaderMap`], but without hashing. A request has few headers, and lacks most of those that are looked for.
pub(crate) trait Lookup {
    /// The values of a header, in the order of their lines.
    fn all(&self, name: impl Borrow<HeaderName>) -> impl Iterator<Item = &HeaderValue>;

    #[inline]
    fn first(&self, name: impl Borrow<HeaderName>) -> Option<&HeaderValue> {
        self.all(name).next()
    }

    #[inline]
    fn has(&self, name: impl Borrow<HeaderName>) -> bool {
        self.first(name).is_some()
    }
}

impl Lookup for HeaderMap {
    #[inline]
    fn all(&self, name: impl Borrow<HeaderName>) -> impl Iterator<Item = &HeaderValue> {
        self.iter()
            .filter_map(move |(other, value)| (other == name.borrow()).then_some(value))
    }
}

#[cfg(test)]
mod tests {
    use http::header::{ACCEPT, HOST, RANGE};

    use super::*;

    /// `HeaderMap::iter` does not promise this order.
    #[test]
    fn values_keep_the_order_of_their_lines() {
        let mut headers = HeaderMap::new();
        for (name, value) in [(ACCEPT, "b"), (HOST, "h"), (ACCEPT, "c"), (ACCEPT, "a")] {
            headers.append(name, HeaderValue::from_static(value));
        }
        assert_eq!(Vec::from_iter(headers.all(ACCEPT)), ["b", "c", "a"]);
        assert!(headers.has(HOST) && !headers.has(RANGE));
    }
}
