//! Reads times in every form of RFC 3339, for nodes, commands and the Rust client.

use std::time::{Duration, SystemTime};

use chrono::DateTime;

/// The last moment that RFC 3339 can show in UTC, in milliseconds since 1970.
const END_OF_9999: i64 = 253_402_300_799_999;

/// Why a text is no time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// It would be a time if it had a zone.
    #[error("it has no time zone; add Z for UTC, or an offset such as +01:00")]
    NoZone,
    /// Anything else.
    #[error("it must be a time of RFC 3339, such as 2027-01-31T18:00:00Z or 2027-01-31T19:00:00.250+01:00")]
    Malformed,
}

/// Reads a time, as milliseconds since 1970. Times before 1970 and after 9999 become the nearest time between them.
///
/// Beyond RFC 3339, it takes what `date` and databases write: a decimal comma, `UTC`, the offsets `+0900` and `+09`, and a time without
/// seconds.
pub fn parse_millis(text: &str) -> Result<u64, TimeError> {
    match signed_millis(text) {
        Some(millis) => Ok(millis.clamp(0, END_OF_9999).unsigned_abs()),
        None if signed_millis(&format!("{text}Z")).is_some() => Err(TimeError::NoZone),
        None => Err(TimeError::Malformed),
    }
}

/// Like [`parse_millis`].
pub fn parse(text: &str) -> Result<SystemTime, TimeError> {
    parse_millis(text).map(|millis| SystemTime::UNIX_EPOCH + Duration::from_millis(millis))
}

fn signed_millis(text: &str) -> Option<i64> {
    let time = DateTime::parse_from_rfc3339(text).ok();
    let time = time.or_else(|| DateTime::parse_from_str(&regular(text)?, "%FT%T%.f%#z").ok());
    Some(time?.timestamp_millis())
}

/// The text with a `T`, with seconds, with a decimal point before any fraction, and with `Z` for UTC.
fn regular(text: &str) -> Option<String> {
    let text = text.to_ascii_uppercase().replace(',', ".");
    let text = text.replace(" UTC", "Z").replace(".Z", "Z");
    let (date, time) = text.split_once(['T', ' '])?;
    let (minutes, rest) = time.split_at_checked("18:00".len())?;
    let seconds = if rest.starts_with(':') { "" } else { ":00" };
    // The lenient parser would take `27-01-31` for a day in the year 27.
    (date.len() == "2027-01-31".len()).then(|| format!("{date}T{minutes}{seconds}{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_gives_the_same_moment() {
        for text in [
            "1970-01-02T00:00:00.25Z",
            "1970-01-02t00:00:00.250z",
            "1970-01-02T00:00:00.250-00:00",
            "1970-01-02 01:00:00.250999999999999+01:00",
            "1970-01-01T23:59:60.25Z",
            "1970-01-01t23:30:00,25-00:30",
            "1970-01-02T09:00:00.25+0900",
            "1970-01-02 00:00:00.25+00",
            "1970-01-02 00:00:00.25 UTC",
        ] {
            assert_eq!(parse_millis(text), Ok(86_400_250), "{text}");
        }
        assert_eq!(parse_millis("1970-01-01 00:01Z"), Ok(60_000));
    }

    #[test]
    fn every_time_can_be_shown_again() {
        assert_eq!(parse_millis("0001-01-01T00:00:00Z"), Ok(0));
        assert_eq!(
            parse_millis("9999-12-31T23:59:59-23:59"),
            Ok(END_OF_9999.unsigned_abs())
        );
    }

    #[test]
    fn a_missing_zone_is_named() {
        assert_eq!(parse("2027-01-31T18:00:00"), Err(TimeError::NoZone));
        for text in [
            "",
            "2027-01-31",
            "2027-02-30T18:00:00Z",
            "27-01-31T18:00:00Z",
            "2027-01-31Tééé",
        ] {
            assert_eq!(parse(text), Err(TimeError::Malformed), "{text}");
        }
    }
}
