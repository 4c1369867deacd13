//! Where traces are sent, and with which headers.

use std::fmt;
use std::str::FromStr;

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

const HEADERS: &str = "OTEL_EXPORTER_OTLP_HEADERS";
const TRACES: &str = "/v1/traces";

/// The URL of a collector, with or without `/v1/traces`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct OtlpEndpoint(Uri);

impl OtlpEndpoint {
    pub(super) fn traces(&self) -> Uri {
        self.0.clone()
    }

    pub(super) fn has_tls(&self) -> bool {
        self.0.scheme_str() == Some("https")
    }
}

impl FromStr for OtlpEndpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<OtlpEndpoint, String> {
        if text.contains(['@', '?', '#']) {
            return Err(format!(
                "the URL must have no password and no query; put credentials in {HEADERS}"
            ));
        }
        let base = text.trim_end_matches('/');
        let url = format!("{}{TRACES}", base.strip_suffix(TRACES).unwrap_or(base)).parse::<Uri>();
        let is_web = |url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https")) && url.host().is_some_and(|host| !host.is_empty())
        };
        let refuse = || format!("{text:?} is not the URL of a collector, such as http://localhost:4318");
        url.ok().filter(is_web).map(OtlpEndpoint).ok_or_else(refuse)
    }
}

impl TryFrom<String> for OtlpEndpoint {
    type Error = String;

    fn try_from(text: String) -> Result<OtlpEndpoint, String> {
        text.parse()
    }
}

impl From<OtlpEndpoint> for String {
    fn from(endpoint: OtlpEndpoint) -> String {
        endpoint.to_string()
    }
}

impl fmt::Display for OtlpEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The headers can hold credentials, so they are not a configuration option: `annulus config check` prints all options.
pub fn headers_from_environment() -> Result<HeaderMap, String> {
    let names = ["OTEL_EXPORTER_OTLP_TRACES_HEADERS", HEADERS].into_iter();
    let mut set = names.filter_map(|name| Some((name, variable(name)?)));
    let Some((name, text)) = set.next() else {
        return Ok(HeaderMap::new());
    };
    headers(&text).ok_or_else(|| format!("{name} must be a list such as `authorization=Bearer%20TOKEN,x-team=shop`"))
}

/// OpenTelemetry takes an empty variable for one that is not set.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

fn headers(text: &str) -> Option<HeaderMap> {
    let header = |(name, value): (String, String)| {
        // As text, a value would have to be ASCII.
        let value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
        Some((HeaderName::try_from(name).ok()?, value))
    };
    pairs(text)?.into_iter().map(header).collect()
}

/// Parses `name=value,name=value`. The values are percent-encoded.
pub(super) fn pairs(text: &str) -> Option<Vec<(String, String)>> {
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
        Some((name.trim().to_owned(), value.into_owned()))
    };
    text.split(',')
        .filter(|pair| !pair.trim().is_empty())
        .map(pair)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_traces_is_added_once() {
        for text in [
            "http://c:4318/otlp",
            "http://c:4318/otlp/",
            "http://c:4318/otlp/v1/traces",
        ] {
            let url = text.parse::<OtlpEndpoint>().map(String::from);
            assert_eq!(url.as_deref(), Ok("http://c:4318/otlp/v1/traces"));
        }
        for text in ["c:4318", "grpc://c:4317", "", "http://", "http://user:secret@c"] {
            let error = text.parse::<OtlpEndpoint>().expect_err(text);
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn headers_are_percent_encoded_pairs() {
        let parsed = headers("Authorization=Basic%20YQ==, x-a = b ,").expect("valid");
        assert_eq!(
            (&parsed["authorization"], &parsed["x-a"]),
            (&HeaderValue::from_static("Basic YQ=="), &HeaderValue::from_static("b"))
        );
        let city = headers("x-team=M%C3%BCnchen").expect("valid");
        assert_eq!(city["x-team"].as_bytes(), "München".as_bytes());
        assert_eq!(headers("token"), None);
        assert_eq!(headers("a=b%0d%0ac"), None);
    }
}
