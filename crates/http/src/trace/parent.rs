//! Parses the headers of W3C Trace Context.

use http::{HeaderMap, HeaderName};

use crate::lookup::Lookup as _;

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The caller's place in a distributed trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The ID of the trace.
    pub trace: u128,
    /// The ID of the caller's span.
    pub span: u64,
    /// Whether the caller records the trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// An invalid or repeated header is ignored, as the standard says.
    pub(super) fn of(headers: &HeaderMap) -> Option<TraceParent> {
        let mut all = headers.all(TRACEPARENT);
        let only = all.next().filter(|_| all.next().is_none())?;
        TraceParent::parse(only.to_str().ok()?)
    }

    fn parse(text: &str) -> Option<TraceParent> {
        let mut fields = text.split('-');
        let mut next = |digits| hexadecimal(fields.next()?, digits);
        let (version, trace, span, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
        // Later versions may have more fields.
        let is_valid = version != 0xff && (version != 0 || fields.next().is_none()) && trace != 0 && span != 0;
        is_valid.then_some(TraceParent {
            trace,
            span: span as u64,
            is_sampled: flags & 1 == 1,
        })
    }
}

/// What vendors have added to the trace. It is left out if it is longer than the 512 characters that must be passed on.
pub(super) fn state(headers: &HeaderMap) -> Option<String> {
    let lines: Option<Vec<&str>> = headers
        .get_all("tracestate")
        .iter()
        .map(|line| line.to_str().ok())
        .collect();
    Some(lines?.join(",")).filter(|state| (1..=512).contains(&state.len()))
}

fn hexadecimal(text: &str, digits: usize) -> Option<u128> {
    let is_valid = text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    is_valid.then(|| u128::from_str_radix(text, 16).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "000000000000000000000000000000a1-00000000000000b2";

    #[test]
    fn unknown_flags_and_later_versions_are_accepted() {
        let parent = |is_sampled| {
            Some(TraceParent {
                trace: 0xa1,
                span: 0xb2,
                is_sampled,
            })
        };
        assert_eq!(TraceParent::parse(&format!("00-{IDS}-03")), parent(true));
        assert_eq!(TraceParent::parse(&format!("00-{IDS}-02")), parent(false));
        assert_eq!(TraceParent::parse(&format!("cc-{IDS}-01-more")), parent(true));
    }

    #[test]
    fn invalid_headers_are_ignored() {
        for text in [
            format!("ff-{IDS}-01"),
            format!("00-{IDS}-01-more"),
            format!("00-{IDS}-+1"),
            format!("00-{IDS}"),
            format!("00-{}-01", IDS.to_uppercase()),
            format!("00-{}-01", IDS.replace("a1", "00")),
            format!("00-{}-01", IDS.replace("b2", "00")),
        ] {
            assert_eq!(TraceParent::parse(&text), None, "{text}");
        }
    }
}
