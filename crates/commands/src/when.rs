//! Times as people type them.

use std::{
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use annulus_time::TimeError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum When {
    /// In milliseconds since the Unix epoch.
    At(u64),
    Ago(Duration),
}

impl When {
    /// In milliseconds since the Unix epoch.
    pub(crate) fn millis(self, now_ms: u64) -> u64 {
        match self {
            When::At(millis) => millis,
            When::Ago(ago) => now_ms.saturating_sub(millis(ago)),
        }
    }
}

impl FromStr for When {
    type Err = String;

    fn from_str(text: &str) -> Result<When, String> {
        let text = text.trim();
        if let Some(ago) = text.strip_suffix("ago") {
            return humantime::parse_duration(ago.trim())
                .map(When::Ago)
                .map_err(|error| error.to_string());
        }
        annulus_time::parse_millis(text)
            .map(When::At)
            .map_err(|error| match error {
                TimeError::NoZone => error.to_string(),
                TimeError::Malformed => format!("{error}, or one such as \"10m ago\""),
            })
    }
}

/// This machine's time, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_time_gives_the_same_moment() {
        let forms = [
            "1970-01-02T00:00:00.250Z",
            "1970-01-02 01:00:00.2509+01:00",
            "1970-01-01t23:30:00,25-00:30",
            "1970-01-02T09:00:00.25+0900",
            "1970-01-02 00:00:00.25+00",
            "1h 30m ago",
        ];
        for text in forms {
            assert_eq!(
                text.parse().map(|when: When| when.millis(91_800_250)),
                Ok(86_400_250),
                "{text}"
            );
        }
        assert!(
            "1970-01-02T00:00:00"
                .parse::<When>()
                .is_err_and(|why| why.contains("time zone"))
        );
        assert_eq!("1970-01-01 00:01 UTC".parse(), Ok(When::At(60_000)));
        assert!("yesterday".parse::<When>().is_err());
    }
}
