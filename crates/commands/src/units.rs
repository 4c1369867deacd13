//! Parses and prints sizes (`1MiB`), durations (`30s`) and addresses (`host:port`).

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// No node accepts a larger value.
pub const LARGEST_VALUE_BYTES: u64 = 8 << 20;

/// A number of bytes, written as `512`, `64KiB`, `1.5GiB` or `10MB`. As in Kubernetes, the `B` may be left out: `512Mi`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "String")]
pub struct Size(pub u64);

const UNITS: [(&str, u64); 9] = [
    ("Ti", 1 << 40),
    ("Gi", 1 << 30),
    ("Mi", 1 << 20),
    ("Ki", 1 << 10),
    ("T", 1_000_000_000_000),
    ("G", 1_000_000_000),
    ("M", 1_000_000),
    ("K", 1_000),
    ("k", 1_000),
];

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        let refuse = || format!("{text:?} is not a size: write a number and B, KiB, MiB, GiB or TiB, such as 64MiB");
        let short = text.strip_suffix('B').unwrap_or(text);
        let (number, unit) = UNITS
            .iter()
            .find_map(|(name, bytes)| Some((short.strip_suffix(name)?, *bytes)))
            .unwrap_or((short, 1));
        let number = number.trim_end();
        if let Ok(whole) = number.parse::<u64>() {
            return whole.checked_mul(unit).map(Size).ok_or_else(refuse);
        }
        let digits = number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let bytes = number
            .parse::<f64>()
            .ok()
            .filter(|_| digits)
            .map(|number| number * unit as f64);
        // Above 2^53, a float cannot represent every number of bytes.
        bytes
            .filter(|bytes| *bytes < 9.0e15)
            .map(|bytes| Size(bytes as u64))
            .ok_or_else(refuse)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let binary = &UNITS[..4];
        match binary
            .iter()
            .find(|(_, bytes)| self.0 >= *bytes && self.0.is_multiple_of(*bytes))
        {
            Some((name, bytes)) => write!(f, "{}{name}B", self.0 / bytes),
            None => write!(f, "{}B", self.0),
        }
    }
}

/// A length of time, written as `750ms`, `30s`, `1h 30m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Span(pub Duration);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Span, String> {
        humantime::parse_duration(text).map(Span).map_err(|error| {
            format!("{text:?} is not a duration ({error}): write a number and a unit, such as 750ms or 30s")
        })
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

/// A host name or IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Endpoint {
    host: String,
    port: u16,
}

impl Endpoint {
    /// The same host with another port.
    pub fn with_port(&self, port: u16) -> Endpoint {
        Endpoint {
            host: self.host.clone(),
            port,
        }
    }

    /// The name or the address.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port. With 0, the system chooses a free one.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether this is the wildcard address (`0.0.0.0` or `[::]`), which nobody can connect to.
    pub fn is_unspecified(&self) -> bool {
        self.ip().is_some_and(|address| address.is_unspecified())
    }

    /// Whether the host is a name. It may stand for several nodes.
    pub fn is_name(&self) -> bool {
        self.ip().is_none()
    }

    fn ip(&self) -> Option<std::net::IpAddr> {
        let bare = self.host.trim_start_matches('[').trim_end_matches(']');
        bare.parse().ok()
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Endpoint, String> {
        let refuse = || format!("{text:?} is not host:port, such as 127.0.0.1:8101 or [::1]:8101");
        let (host, port) = text.rsplit_once(':').ok_or_else(refuse)?;
        let port = port.parse().map_err(|_| refuse())?;
        let bracketed = host.starts_with('[') && host.ends_with(']');
        let legible = host
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"/@,".contains(&byte));
        if host.is_empty() || host.len() > 255 || !legible || (host.contains(':') && !bracketed) {
            return Err(refuse());
        }
        Ok(Endpoint {
            host: host.to_owned(),
            port,
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// A size in a file: a string, or a plain number of bytes.
#[derive(Deserialize)]
#[serde(untagged)]
enum Written {
    Number(u64),
    Text(String),
}

impl TryFrom<Written> for Size {
    type Error = String;

    fn try_from(written: Written) -> Result<Size, String> {
        match written {
            Written::Number(bytes) => Ok(Size(bytes)),
            Written::Text(text) => text.parse(),
        }
    }
}

macro_rules! read_and_written_as_text {
    ($($name:ident),*) => {$(
        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<$name, String> {
                text.parse()
            }
        }
    )*};
}
read_and_written_as_text!(Span, Endpoint);

macro_rules! printed_as_text {
    ($($name:ident),*) => {$(
        impl From<$name> for String {
            fn from(value: $name) -> String {
                value.to_string()
            }
        }
    )*};
}
printed_as_text!(Size, Span, Endpoint);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_a_number_and_a_unit() {
        for (text, bytes) in [
            ("0", 0),
            ("512", 512),
            ("1MiB", 1 << 20),
            ("1.5 KiB", 1536),
            ("10MB", 10_000_000),
            ("512Mi", 512 << 20),
            ("2G", 2_000_000_000),
        ] {
            assert_eq!(text.parse::<Size>(), Ok(Size(bytes)), "{text}");
        }
        for text in [
            "",
            "MiB",
            "-1",
            "1 parsec",
            "99999999999TiB",
            "1e9",
            "nan",
            "infB",
            "512m",
        ] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
    }

    #[test]
    fn printed_values_parse_back_to_the_same_value() {
        for bytes in [0, 1, 1000, 1024, 3 << 20, (1 << 30) + 1, u64::MAX] {
            assert_eq!(Size(bytes).to_string().parse::<Size>(), Ok(Size(bytes)));
        }
        for millis in [0, 750, 30_000, 5_400_000] {
            let span = Span(Duration::from_millis(millis));
            assert_eq!(span.to_string().parse::<Span>(), Ok(span));
        }
        for text in ["127.0.0.1:8101", "[::1]:7101", "n1.example:80", "0.0.0.0:0"] {
            assert_eq!(
                text.parse::<Endpoint>().map(|endpoint| endpoint.to_string()),
                Ok(text.to_owned())
            );
        }
    }

    #[test]
    fn an_endpoint_needs_a_host_and_a_port() {
        for text in [
            "",
            "8101",
            ":8101",
            "localhost",
            "localhost:http",
            "::1:8101",
            "a b:1",
            "http://a:1",
            "a:65536",
        ] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
        assert!(
            "0.0.0.0:1"
                .parse::<Endpoint>()
                .is_ok_and(|endpoint| endpoint.is_unspecified())
        );
        assert!(
            "[::]:1"
                .parse::<Endpoint>()
                .is_ok_and(|endpoint| endpoint.is_unspecified())
        );
    }
}
