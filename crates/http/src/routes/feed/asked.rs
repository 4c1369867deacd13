//! Parses the parameters of a change feed.

use std::{ops::RangeInclusive, time::Duration};

use annulus_coordinator::{ChangesRequest, ConsumerName, MAX_CHANGES, Part, Since, Values};
use annulus_ring::Bucket;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, request::Parts};

use crate::{
    headers,
    parameters::{self, LONGEST_POLL, duration, given, invalid},
    problem::{INVALID_HEADER, Problem},
    routes::list,
    target::consumer_name,
};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

const HEARTBEATS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(60);
const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(10);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// What the client asked for.
#[derive(Debug)]
pub(super) struct Asked {
    /// The request for the first page. It does not wait.
    pub(super) request: ChangesRequest,
    pub(super) mode: Mode,
    /// The feed begins where this consumer has stored its position.
    pub(super) consumer: Option<ConsumerName>,
}

/// How long the response goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// It has what there is now.
    Page,
    /// It waits for the first event, but at most this long.
    Poll(Duration),
    /// It has no end. If there are no events for this long, it sends a token.
    Stream(Duration),
}

impl Asked {
    pub(super) fn of(bucket: Bucket, head: &Parts) -> Result<Asked, Problem> {
        let names = [
            "since",
            "mode",
            "limit",
            "prefix",
            "include",
            "heartbeat",
            "timeout",
            "part",
            "consumer",
        ];
        let [since, mode, limit, prefix, include, heartbeat, timeout, part, consumer] =
            parameters::parse(head.uri.query(), names)?;
        let expected = "it must be from 1s to 60s, such as `10s`";
        let heartbeat = duration("heartbeat", &heartbeat, HEARTBEATS, expected)?;
        let timeout = given("timeout", &timeout, parameters::timeout)?;
        let mode = match mode.as_deref() {
            None | Some(b"page") => Mode::Page,
            Some(b"poll") => Mode::Poll(timeout.unwrap_or(DEFAULT_TIMEOUT).min(LONGEST_POLL)),
            Some(b"stream") => Mode::Stream(heartbeat.unwrap_or(DEFAULT_HEARTBEAT)),
            Some(_) => return Err(invalid("mode", "it must be `page`, `poll` or `stream`")),
        };
        let is_stream = matches!(mode, Mode::Stream(_));
        if heartbeat.is_some() && !is_stream {
            return Err(invalid("heartbeat", "only mode=stream has heartbeats"));
        }
        if timeout.is_some() && !matches!(mode, Mode::Poll(_)) {
            return Err(invalid("timeout", "only mode=poll waits for a change"));
        }
        if limit.is_some() && is_stream {
            return Err(invalid("limit", "a stream has no end; use mode=page or mode=poll"));
        }
        let last_event = last_event(&head.headers)?;
        if consumer.is_some() && (since.is_some() || prefix.is_some() || part.is_some()) {
            let detail = "it has a position, a prefix and a part of its own; leave out `since`, `prefix` and `part`";
            return Err(invalid("consumer", detail));
        }
        let consumer = given("consumer", &consumer, consumer_name)?;
        let since = match last_event {
            Some(token) => parse_since(&token)?,
            None => given("since", &since, parse_since)?.unwrap_or(Since::Now),
        };
        let request = ChangesRequest {
            bucket,
            since,
            prefix: prefix.map_or_else(Bytes::new, |prefix| prefix.into_owned().into()),
            part: given("part", &part, parse_part)?.unwrap_or(Part::WHOLE),
            values: match include.as_deref() {
                None => Values::LeftOut,
                Some(b"value") => Values::Included,
                Some(_) => return Err(invalid("include", "it must be `value`, or left out")),
            },
            limit: list::limit_of(&limit, MAX_CHANGES)?,
            wait: Duration::ZERO,
        };
        Ok(Asked {
            request,
            mode,
            consumer,
        })
    }
}

/// The token of the last event that a browser has received, if it connects again.
pub(super) fn last_event(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let token = headers::token(headers, &LAST_EVENT_ID, INVALID_HEADER)?;
    Ok(token.filter(|token| !token.is_empty()))
}

fn parse_since(text: &str) -> Result<Since, Problem> {
    match text {
        "" => Err(invalid(
            "since",
            "it must be `0` for the present state and all later changes, `now`, or the token of an earlier response",
        )),
        "0" => Ok(Since::Beginning),
        "now" => Ok(Since::Now),
        token => Ok(Since::Token(token.to_owned())),
    }
}

pub(in crate::routes) fn parse_part(text: &str) -> Result<Part, Problem> {
    let number = |text: &str| text.parse().ok().filter(|_| !text.starts_with('+'));
    let part = text
        .split_once('/')
        .and_then(|(part, of)| Part::new(number(part)?, number(of)?));
    part.ok_or_else(|| {
        let detail = format!(
            "it must be a part and the number of parts, such as `2/8`; there can be {} parts",
            Part::MOST
        );
        invalid("part", &detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_wait_less_long_than_proxies() {
        let mode = |uri| {
            let (head, ()) = http::Request::get(uri).body(()).expect("a request").into_parts();
            let bucket = Bucket::parse("b").expect("a name");
            Asked::of(bucket, &head).expect("valid").mode
        };
        assert_eq!(mode("/?mode=poll&timeout=5m"), Mode::Poll(LONGEST_POLL));
        assert_eq!(mode("/?mode=poll"), Mode::Poll(DEFAULT_TIMEOUT));
    }
}
