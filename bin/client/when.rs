//! Times as people type them.

use std::{
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chrono::DateTime;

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
        let parse = |text: &str| {
            let text = as_rfc_3339(text);
            // The second form takes the offsets `+0900` and `+09`, as `date` and databases write them.
            DateTime::parse_from_rfc3339(&text)
                .or_else(|_| DateTime::parse_from_str(&text.replacen(' ', "T", 1), "%FT%T%.f%#z"))
        };
        match parse(text) {
            Ok(time) => Ok(When::At(u64::try_from(time.timestamp_millis()).unwrap_or(0))),
            Err(_) if parse(&format!("{text}Z")).is_ok() => {
                Err("it has no time zone; add Z for UTC, or an offset such as +01:00".to_owned())
            }
            Err(_) => {
                Err("write it like 2027-01-31T18:00:00Z, 2027-01-31T19:00:00.250+01:00 or \"10m ago\"".to_owned())
            }
        }
    }
}

/// Also takes a decimal comma, as `date --iso-8601=ns` writes it, `UTC` for `Z`, and a time without seconds.
fn as_rfc_3339(text: &str) -> String {
    const END_OF_MINUTES: usize = "2027-01-31T18:00".len();
    let text = text.replace(',', ".").replace(" UTC", "Z");
    match text.split_at_checked(END_OF_MINUTES) {
        Some((minutes, zone)) if !zone.starts_with(':') => format!("{minutes}:00{zone}"),
        _ => text,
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
