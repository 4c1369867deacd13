//! Parses query parameters. Unknown, repeated and invalid ones are refused by name.

use std::{borrow::Cow, ops::RangeInclusive, time::Duration};

use annulus_api::routes::Verb;
use annulus_causality::Provenance;
use annulus_coordinator::{Durability, Level, LevelError, Mode, Options};
use annulus_gateway::Expiry;

use crate::{
    expiry,
    percent::{BadEscape, decode_query},
    problem::{INVALID_PARAMETER, Problem, UNKNOWN_PARAMETER},
};

/// The range of `?timeout=`.
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_secs(5 * 60);

/// A response without a change comes after this time, even if the client wants to wait longer. Many proxies give up after 50 or 60 seconds. They
/// then take the node for broken, and refuse other clients.
pub(crate) const LONGEST_POLL: Duration = Duration::from_secs(45);

/// The parameter that every request has. [`explain`] parses it, and the routes skip it.
const EXPLAIN: &str = "explain";

/// Parses `?explain=`, and ignores all other parameters.
pub(crate) fn explain(query: Option<&str>) -> Result<bool, Problem> {
    let Some(query) = query else { return Ok(false) };
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut values = pairs.filter(|(name, _)| decode_query(name).is_ok_and(|name| *name == *EXPLAIN.as_bytes()));
    match (values.next().map(|(_, value)| value), values.next()) {
        (None | Some("false"), None) => Ok(false),
        (Some("true"), None) => Ok(true),
        (_, None) => Err(invalid(EXPLAIN, "it must be `true` or `false`")),
        (_, Some(_)) => Err(invalid(EXPLAIN, "it is given more than once")),
    }
}

/// Parses a query in which only the `known` parameters are allowed. Returns their values in the order of `known`.
pub(crate) fn parse<'q, const N: usize>(
    query: Option<&'q str>,
    known: [&'static str; N],
) -> Result<[Given<'q>; N], Problem> {
    let mut values = [const { None }; N];
    for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = decode_query(name).map_err(|bad| bad_escape(bad, name))?;
        if *name == *EXPLAIN.as_bytes() {
            continue;
        }
        let at = known
            .iter()
            .position(|known| known.as_bytes() == &*name)
            .ok_or_else(|| unknown(&name, &known))?;
        if values[at].is_some() {
            return Err(invalid(known[at], "it is given more than once"));
        }
        values[at] = Some(decode_query(value).map_err(|bad| bad_escape(bad, known[at]))?);
    }
    Ok(values)
}

/// Refuses every parameter, for routes that have none.
pub(crate) fn none(query: Option<&str>) -> Result<(), Problem> {
    parse(query, []).map(|[]| ())
}

/// For routes whose only parameter is the `op` of a POST. `otherwise` explains that parameter.
pub(crate) fn op_if_post(verb: Verb, query: Option<&str>, op: &str, otherwise: &str) -> Result<(), Problem> {
    if verb != Verb::Post {
        return none(query);
    }
    match parse(query, ["op"])? {
        [Some(given)] if *given == *op.as_bytes() => Ok(()),
        _ => Err(invalid("op", otherwise)),
    }
}

/// Parses the parameters of a request about a key.
pub(crate) fn options(query: Option<&str>) -> Result<Options, Problem> {
    if query.is_none() {
        return Ok(Options::default());
    }
    to_options(parse(query, OPTIONS)?)
}

/// Which of several concurrent values a reader wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    All,
    /// Only the one that was written last, for clients that cannot merge values.
    Latest,
    /// All of them as JSON, with everything that a copy of the key needs.
    Exact,
}

/// The parameters of a GET.
#[derive(Debug)]
pub(crate) struct ReadParameters {
    pub(crate) options: Options,
    pub(crate) wanted: Wanted,
    /// How long to wait until the value no longer matches `If-None-Match`.
    pub(crate) wait: Option<Duration>,
}

/// Parses the parameters of a GET.
pub(crate) fn of_read(query: Option<&str>) -> Result<ReadParameters, Problem> {
    if query.is_none() {
        return Ok(ReadParameters {
            options: Options::default(),
            wanted: Wanted::All,
            wait: None,
        });
    }
    let [r, w, sloppy, durability, timeout] = OPTIONS;
    let known = ["siblings", "wait", "stale", r, w, sloppy, durability, timeout];
    let [siblings, wait, stale, options @ ..] = parse(query, known)?;
    let wait = duration("wait", &wait, TIMEOUTS, "it must be from 1ms to 5m, such as `30s`")?;
    let wanted = match siblings {
        None => Wanted::All,
        Some(value) if &*value == b"latest" => Wanted::Latest,
        Some(value) if &*value == b"exact" => Wanted::Exact,
        Some(_) => {
            return Err(invalid(
                "siblings",
                "it must be `latest` or `exact`, or left out to get all values",
            ));
        }
    };
    Ok(ReadParameters {
        options: Options {
            is_stale: flag("stale", stale)?.unwrap_or(false),
            ..to_options(options)?
        },
        wanted,
        wait: wait.map(|wait| wait.min(LONGEST_POLL)),
    })
}

/// Parses the parameters of a PUT.
pub(crate) fn put_options(query: Option<&str>) -> Result<(Options, Option<Expiry>), Problem> {
    let [r, w, sloppy, durability, timeout] = OPTIONS;
    let [ttl, expires, options @ ..] = parse(query, ["ttl", "expires", r, w, sloppy, durability, timeout])?;
    Ok((to_options(options)?, expiry(ttl, expires)?))
}

fn expiry(ttl: Given<'_>, expires: Given<'_>) -> Result<Option<Expiry>, Problem> {
    expiry::parse(text("ttl", &ttl)?, text("expires", &expires)?)
}

/// Whether a POST of a key asks for this operation.
pub(crate) fn asks_for(query: Option<&str>, op: &str) -> bool {
    let mut pairs = query
        .unwrap_or_default()
        .split('&')
        .filter_map(|pair| pair.split_once('='));
    pairs.any(|(name, value)| name == "op" && decode_query(value).is_ok_and(|value| *value == *op.as_bytes()))
}

/// Parses the parameters of `op=touch`.
pub(crate) fn touch_options(query: Option<&str>) -> Result<(Options, Expiry), Problem> {
    let [r, w, sloppy, durability, timeout] = OPTIONS;
    let [_, ttl, expires, options @ ..] = parse(query, ["op", "ttl", "expires", r, w, sloppy, durability, timeout])?;
    let missing = || invalid("ttl", "op=touch needs the new lifetime, such as `24h`, or `never`");
    Ok((to_options(options)?, expiry(ttl, expires)?.ok_or_else(missing)?))
}

/// Parses the parameters of `op=replace`.
pub(crate) fn replace_options(query: Option<&str>) -> Result<(Options, Provenance), Problem> {
    let [r, w, sloppy, durability, timeout] = OPTIONS;
    let [_, given, options @ ..] = parse(query, ["op", "lineage", r, w, sloppy, durability, timeout])?;
    Ok((to_options(options)?, provenance(&given)?))
}

/// Any `lineage` marks a value as a copy.
pub(crate) fn provenance(lineage: &Given<'_>) -> Result<Provenance, Problem> {
    match lineage.as_deref() {
        None => Ok(Provenance::Chosen),
        Some([]) => Err(invalid("lineage", "it is empty; `unknown` marks the value as a copy")),
        Some(_) => Ok(Provenance::Copied),
    }
}

/// The value of a parameter, if the client gave one.
pub(crate) type Given<'q> = Option<Cow<'q, [u8]>>;

/// Parses the parameters of an operation on a counter, set or map: its options, its expiry, and the values of `op`, `by`, `to`, `lineage` and `field`.
pub(crate) fn change_options(query: Option<&str>) -> Result<(Options, Option<Expiry>, [Given<'_>; 5]), Problem> {
    let [r, w, sloppy, durability, timeout] = OPTIONS;
    let known = [
        "op", "by", "to", "lineage", "field", "ttl", "expires", r, w, sloppy, durability, timeout,
    ];
    let [op, by, to, lineage, field, ttl, expires, options @ ..] = parse(query, known)?;
    Ok((
        to_options(options)?,
        expiry(ttl, expires)?,
        [op, by, to, lineage, field],
    ))
}

/// The parameters that every request about a key has.
const OPTIONS: [&str; 5] = ["r", "w", "sloppy", "durability", "timeout"];

/// Parses the values of [`OPTIONS`], given in the same order.
pub(crate) fn to_options(values: [Given<'_>; 5]) -> Result<Options, Problem> {
    let [r, w, sloppy, durability, timeout] = values;
    Ok(Options {
        r: given("r", &r, |text| level("r", text))?,
        w: given("w", &w, |text| level("w", text))?,
        mode: flag("sloppy", sloppy)?.map(|is_sloppy| if is_sloppy { Mode::Sloppy } else { Mode::Strict }),
        durability: given("durability", &durability, self::durability)?,
        timeout: given("timeout", &timeout, self::timeout)?,
        ..Options::default()
    })
}

pub(crate) fn invalid(name: &'static str, detail: &str) -> Problem {
    INVALID_PARAMETER
        .because(format!("{name}: {detail}"))
        .fact("parameter", name)
}

fn unknown(name: &[u8], known: &[&'static str]) -> Problem {
    let name = String::from_utf8_lossy(name).into_owned();
    let known = if known.is_empty() {
        "none".to_owned()
    } else {
        known.join(", ")
    };
    let detail = format!("there is no parameter {name:?} here; the parameters are: {known}");
    UNKNOWN_PARAMETER.because(detail).fact("parameter", name)
}

fn bad_escape(BadEscape(at): BadEscape, name: &str) -> Problem {
    let detail =
        format!("{name}: the `%` at byte {at} does not begin an escape such as %2F; write a literal `%` as %25");
    INVALID_PARAMETER.because(detail).fact("parameter", name)
}

/// The value of a parameter, if it is given. It must be UTF-8.
pub(crate) fn text<'v>(name: &'static str, value: &'v Given<'_>) -> Result<Option<&'v str>, Problem> {
    let text = value.as_deref().map(str::from_utf8).transpose();
    text.map_err(|_| invalid(name, "it is not UTF-8"))
}

/// Parses the [`text`] of a parameter.
pub(crate) fn given<T>(
    name: &'static str,
    value: &Given<'_>,
    parse: impl FnOnce(&str) -> Result<T, Problem>,
) -> Result<Option<T>, Problem> {
    text(name, value)?.map(parse).transpose()
}

/// Parses a consistency level.
pub(crate) fn level(name: &'static str, text: &str) -> Result<Level, Problem> {
    text.parse()
        .map_err(|error: LevelError| invalid(name, &error.to_string()))
}

/// Parses `true` or `false`.
pub(crate) fn flag(name: &'static str, value: Given<'_>) -> Result<Option<bool>, Problem> {
    given(name, &value, |text| {
        text.parse().map_err(|_| invalid(name, "it must be `true` or `false`"))
    })
}

pub(crate) fn durability(text: &str) -> Result<Durability, Problem> {
    match text {
        "disk" => Ok(Durability::Disk),
        "memory" => Ok(Durability::Memory),
        _ => Err(invalid("durability", "it must be `disk` or `memory`")),
    }
}

/// Parses the default lifetime of a bucket's values, such as `24h`.
pub(crate) fn ttl(text: &str) -> Result<Duration, Problem> {
    const LONGEST: Duration = Duration::from_secs(100 * 366 * 24 * 3600);
    match humantime::parse_duration(text) {
        Ok(ttl) if ttl >= Duration::from_millis(1) && ttl <= LONGEST => Ok(ttl),
        Ok(_) => Err(invalid("ttl", "it must be from 1ms to 100 years")),
        Err(_) => Err(invalid("ttl", "it must be a duration such as `24h` or `90s`")),
    }
}

/// Parses a duration within a range. `expected` says which values are valid.
pub(crate) fn duration(
    name: &'static str,
    value: &Given<'_>,
    range: RangeInclusive<Duration>,
    expected: &str,
) -> Result<Option<Duration>, Problem> {
    given(name, value, |text| {
        let duration = humantime::parse_duration(text).ok();
        duration
            .filter(|duration| range.contains(duration))
            .ok_or_else(|| invalid(name, expected))
    })
}

/// Parses a timeout such as `750ms` or `2s`.
pub(crate) fn timeout(text: &str) -> Result<Duration, Problem> {
    match humantime::parse_duration(text) {
        Ok(timeout) if TIMEOUTS.contains(&timeout) => Ok(timeout),
        Ok(_) => Err(invalid("timeout", "it must be from 1ms to 5m")),
        Err(_) => Err(invalid("timeout", "it must be a duration such as `750ms` or `2s`")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_returned_in_the_order_of_the_known_names() {
        let [a, b] = parse(Some("b=%2f+x&&a"), ["a", "b"]).expect("known names");
        assert_eq!((a.as_deref(), b.as_deref()), (Some(&b""[..]), Some(&b"/ x"[..])));
    }

    #[test]
    fn reads_wait_less_long_than_proxies() {
        let wait = |query| of_read(Some(query)).expect("valid").wait;
        assert_eq!(wait("wait=5m"), Some(LONGEST_POLL));
        assert_eq!(wait("wait=30s"), Some(Duration::from_secs(30)));
    }

    #[test]
    fn every_option_is_parsed() {
        let options = options(Some("r=one&w=3&sloppy=false&durability=memory&timeout=750ms")).expect("valid");
        let expected = Options {
            r: Some(Level::One),
            w: Some(Level::Count(3)),
            mode: Some(Mode::Strict),
            durability: Some(Durability::Memory),
            timeout: Some(Duration::from_millis(750)),
            ttl: None,
            expires: None,
            is_stale: false,
        };
        assert_eq!(options, expected);
    }

    #[test]
    fn invalid_option_is_refused_by_name() {
        for query in [
            "r=0",
            "r=256",
            "r=",
            "r=-1",
            "r=+1",
            "r=1.5",
            "r=QUORUM",
            "r=1&r=1",
            "w=two",
            "w=%ff",
            "w=%",
            "sloppy=1",
            "durability=ssd",
            "timeout=1",
            "timeout=0s",
            "timeout=6m",
            "timeout=ms",
            "timeout=-1s",
            "R=1",
            "x",
        ] {
            let problem = options(Some(query)).expect_err(query);
            let json = serde_json::to_value(&problem).expect("a problem is JSON");
            let name = query.split('=').next().expect("split gives one part at least");
            assert_eq!(json["parameter"], name, "{query}");
            assert_eq!(json["status"], 400, "{query}");
        }
    }
}
