//! Writes the events of a change feed, as lines of JSON or as server-sent events.

use std::{collections::BTreeMap, time::Duration};

use annulus_causality::Version;
use annulus_coordinator::{ChangesPage, Event, KeyEvent, KeyState, Removal, Served, Values};
use annulus_gateway::Held;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderMap, header};
use serde::Serialize;
use serde_json::Value;

use super::asked::last_event;
use crate::{
    problem::{Problem, json_bytes},
    response,
    siblings::media_range,
};

/// The format of a change feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// Each line is a JSON document.
    Lines,
    /// The same documents for the `EventSource` of browsers. The ID of an event is the token to continue with.
    ServerSentEvents,
}

impl Format {
    /// Server-sent events if `Accept` names them and does not prefer lines.
    pub(super) fn of(headers: &HeaderMap) -> Format {
        let quality = |wanted: &str| {
            let accepted = headers.get_all(header::ACCEPT).iter();
            let ranges = accepted.flat_map(|line| line.to_str().unwrap_or_default().split(','));
            let qualities = ranges
                .map(media_range)
                .filter(|(media, _)| media.eq_ignore_ascii_case(wanted));
            qualities.map(|(_, quality)| quality).max().unwrap_or(0)
        };
        let events = quality("text/event-stream");
        if events > 0 && events >= quality("application/x-ndjson") {
            Format::ServerSentEvents
        } else {
            Format::Lines
        }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Format::Lines => "application/x-ndjson",
            Format::ServerSentEvents => "text/event-stream",
        }
    }

    /// The events of a page. Readers of the same page share them, and their memory.
    pub(super) fn events(self, page: &ChangesPage, values: &Values, memory: Held) -> Bytes {
        match self {
            Format::Lines => page.lines.get_or_render(|| memory.hold(lines(&page.events, values))),
            Format::ServerSentEvents => page.server_sent.get_or_render(|| {
                let lines = lines(&page.events, values);
                let events = lines.split_inclusive(|&byte| byte == b'\n');
                let parts = events.flat_map(|line| [&b"data: "[..], line, b"\n"]);
                memory.hold(parts.collect::<Vec<_>>().concat().into())
            }),
        }
    }

    /// How a response begins. A browser forgets its last event ID at the first event of a response, unless that has one (WHATWG HTML §9.2.6).
    /// Its next request would then skip changes.
    pub(super) fn start(self, headers: &HeaderMap) -> Bytes {
        match (self, last_event(headers)) {
            (Format::ServerSentEvents, Ok(Some(id))) => format!("id: {id}\n").into(),
            _ => Bytes::new(),
        }
    }

    /// Tells a browser when to connect again. An event must follow.
    pub(super) fn retry(self, pause: Duration) -> Bytes {
        match self {
            Format::Lines => Bytes::new(),
            Format::ServerSentEvents => format!("retry: {}\n", pause.as_millis()).into(),
        }
    }

    /// The line that ends a page.
    pub(super) fn token_of(self, page: &ChangesPage) -> Bytes {
        self.token(&page.token, page.is_whole, page.served.as_ref())
    }

    /// Everything before this token has been sent. See [`ChangesPage::is_whole`]. A stream has sent its headers long ago, so the line also says
    /// if its region is behind.
    pub(super) fn token(self, token: &str, is_whole: bool, served: Option<&Served>) -> Bytes {
        #[derive(Serialize)]
        struct Token<'t> {
            token: &'t str,
            #[serde(skip_serializing_if = "std::ops::Not::not")]
            whole: bool,
            #[serde(skip_serializing_if = "Option::is_none")]
            region: Option<&'t str>,
            #[serde(skip_serializing_if = "Option::is_none")]
            behind: Option<u64>,
        }
        let id = match self {
            Format::Lines => String::new(),
            Format::ServerSentEvents => format!("id: {token}\n"),
        };
        let behind = served.and_then(|served| served.behind);
        let line = Token {
            token,
            whole: is_whole,
            region: behind.and(served).map(|served| served.region.as_str()),
            behind: behind.map(|behind| behind.as_secs()),
        };
        self.one(id, &line)
    }

    /// Why the feed ends.
    pub(super) fn error(self, problem: &Problem) -> Bytes {
        #[derive(Serialize)]
        struct Failed<'p> {
            error: &'p Problem,
        }
        self.one(String::new(), &Failed { error: problem })
    }

    fn one(self, id: String, document: &impl Serialize) -> Bytes {
        let document = response::to_json(document);
        let parts: &[&[u8]] = match self {
            Format::Lines => &[&document, b"\n"],
            Format::ServerSentEvents => &[id.as_bytes(), b"data: ", &document, b"\n\n"],
        };
        parts.concat().into()
    }
}

fn lines(events: &[Event], values: &Values) -> Bytes {
    let mut lines = Vec::new();
    for event in events {
        lines.extend_from_slice(&response::to_json(&Line::of(event, values)));
        lines.push(b'\n');
    }
    lines.into()
}

/// An event as JSON. Members that do not apply are left out.
#[derive(Serialize)]
#[serde(tag = "op", rename_all = "lowercase")]
enum Line<'e> {
    Snapshot {
        state: &'static str,
    },
    Put {
        key: Value,
        id: String,
        etag: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        context: Option<&'e str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
        siblings: usize,
        #[serde(flatten)]
        latest: Option<State<'e>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        versions: Option<Vec<State<'e>>>,
    },
    Delete {
        key: Value,
        id: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        context: Option<&'e str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
        reason: &'static str,
    },
}

impl<'e> Line<'e> {
    fn of(event: &'e Event, values: &Values) -> Line<'e> {
        match event {
            Event::SnapshotBegin => Line::Snapshot { state: "begin" },
            Event::SnapshotEnd => Line::Snapshot { state: "end" },
            Event::Key(event) => Line::of_key(event, values),
        }
    }

    fn of_key(event: &'e KeyEvent, values: &Values) -> Line<'e> {
        let key = json_bytes(event.key.as_bytes());
        let id = format!("{:032x}", event.id);
        let revision = event.revision;
        let context = revision.is_none().then_some(event.token.as_str());
        match &event.state {
            KeyState::Present { etag, versions } => Line::Put {
                key,
                id,
                etag: response::etag_text(*etag),
                context,
                revision,
                siblings: versions.len(),
                latest: versions.last().map(|version| State::of(version, values)),
                versions: (versions.len() > 1)
                    .then(|| versions.iter().map(|version| State::of(version, values)).collect()),
            },
            KeyState::Exported(_) | KeyState::Digest(_) | KeyState::Object(_) => {
                unreachable!("only links ask for exports, and they get no lines")
            }
            KeyState::Absent { reason } => Line::Delete {
                key,
                id,
                context,
                revision,
                reason: match reason {
                    Removal::Deleted => "deleted",
                    Removal::Expired => "expired",
                },
            },
        }
    }
}

/// One value of a key. The members are those of a sibling in the answer to a GET.
#[derive(Serialize)]
struct State<'v> {
    modified: String,
    content_type: &'v str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<&'v str, &'v str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
}

impl<'v> State<'v> {
    fn of(version: &'v Version, values: &Values) -> State<'v> {
        let meta = version.meta.iter();
        State {
            modified: response::modified(version),
            content_type: response::content_type(version),
            meta: meta.map(|(name, value)| (name.as_str(), value.as_str())).collect(),
            expires: response::expires(version),
            value: (*values == Values::Included).then(|| STANDARD.encode(&version.value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use annulus_coordinator::Rendered;
    use annulus_gateway::{Gate, GateLimits};

    use super::*;

    #[test]
    fn readers_of_a_page_share_its_lines() {
        let page = ChangesPage {
            next_key: None,
            events: vec![Event::SnapshotBegin, Event::SnapshotEnd],
            token: "t".to_owned(),
            has_more: false,
            is_unanimous: false,
            complete_until_ms: None,
            served: None,
            is_whole: false,
            lines: Rendered::default(),
            server_sent: Rendered::default(),
        };
        let gate = Gate::new(GateLimits::default());
        let [first, second] = [(); 2].map(|()| Format::Lines.events(&page, &Values::LeftOut, gate.later_page()));
        assert_eq!(first.as_ptr(), second.as_ptr());
        let events = Format::ServerSentEvents.events(&page, &Values::LeftOut, gate.later_page());
        let expected =
            "data: {\"op\":\"snapshot\",\"state\":\"begin\"}\n\ndata: {\"op\":\"snapshot\",\"state\":\"end\"}\n\n";
        assert_eq!(events, expected);
    }
}
