//! The URL of a Redis. Its password appears in no message.

use std::fmt;

use percent_encoding::percent_decode_str;

const USUAL_PORT: u16 = 6379;

#[derive(PartialEq, Eq)]
pub(crate) struct Address {
    pub(super) has_tls: bool,
    /// Without brackets.
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) database: u32,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
}

impl Address {
    /// `None` if the text is no URL of a Redis, but perhaps the name of a file.
    pub(crate) fn parse(text: &str) -> Option<Result<Self, String>> {
        let (scheme, rest) = text.split_once("://")?;
        let has_tls = match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            // An error about a file with this name would show the password.
            other if other.starts_with("redis") || other.starts_with("valkey") => {
                return Some(Err("the URL must begin with redis://, or rediss:// for TLS".to_owned()));
            }
            _ => return None,
        };
        let invalid = |why| format!("the URL {why}; write it as redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]");
        Some(
            Self::parse_rest(rest)
                .map(|address| Self { has_tls, ..address })
                .map_err(invalid),
        )
    }

    fn parse_rest(text: &str) -> Result<Self, &'static str> {
        let (credentials, place) = text.rsplit_once('@').unwrap_or(("", text));
        // As for redis-cli, a single word is the password.
        let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
        if place.contains('?') {
            return Err("has parameters");
        }
        let (server, database) = place.split_once('/').unwrap_or((place, ""));
        let (host, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| "has an invalid port")?),
            None => (server, USUAL_PORT),
        };
        if host.is_empty() {
            return Err("has no host");
        }
        let decoded = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
        Ok(Self {
            has_tls: false,
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            database: match database.trim_end_matches('/') {
                "" => 0,
                number => number.parse().map_err(|_| "has a database that is no number")?,
            },
            user: decoded(user),
            password: decoded(password),
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') {
            write!(f, "Redis at [{host}]:{port}")
        } else {
            write!(f, "Redis at {host}:{port}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parts_of_a_url_are_read() {
        let parse = |text| Address::parse(text).expect("a URL").expect("valid");
        let whole = parse("rediss://mia:p@s%2Fs:w@[::1]:7000/3");
        assert_eq!(whole.to_string(), "Redis at [::1]:7000");
        assert_eq!((whole.has_tls, whole.database), (true, 3));
        assert_eq!(
            (whole.user, whole.password),
            (Some(b"mia".into()), Some(b"p@s/s:w".into()))
        );
        assert!(parse("redis://cache") == parse("redis://cache:6379/0"));
        assert!(parse("redis://word@cache") == parse("redis://:word@cache/"));
    }

    #[test]
    fn an_invalid_url_is_refused_without_its_password() {
        for text in [
            "redis://:secret@",
            "redis://:secret@a:x",
            "redis://a/secret",
            "redis://a?password=secret",
        ] {
            assert!(
                matches!(Address::parse(text), Some(Err(why)) if !why.contains("secret")),
                "{text}"
            );
        }
        assert!(Address::parse("redis.csv").is_none());
    }
}
