//! Writes the content of the flight recorder as JSON lines.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use annulus_causality::Instant;
use annulus_coordinator::{EventKind, RecordedEvent, Recording};
use serde::Serialize;

#[derive(Default, Serialize)]
struct Line<'a> {
    time: String,
    node: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<EventKind>,
    #[serde(skip_serializing_if = "Option::is_none")]
    what: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peer: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<u64>,
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    parent: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    log: Option<&'a str>,
}

/// One line for each event and each line of the log, the oldest first. Each begins with its time, so `sort` merges several nodes.
pub fn json_lines(recording: &Recording) -> Vec<u8> {
    let mut lines = Vec::new();
    let mut write = |at: Instant, line: Line<'_>| {
        let line = Line {
            time: time(recording, at),
            node: &recording.node,
            ..line
        };
        serde_json::to_writer(&mut lines, &line).expect("writing to memory cannot fail");
        lines.push(b'\n');
    };
    let mut log_lines = recording.log_lines.iter().peekable();
    for event in recording.events.iter().map(Some).chain([None]) {
        while let Some((at, text)) = log_lines.next_if(|(at, _)| event.is_none_or(|event| *at < event.at)) {
            let log = Some(text.as_str());
            write(*at, Line { log, ..Line::default() });
        }
        if let Some(event) = event {
            write(event.at, line(recording, event));
        }
    }
    lines
}

fn line<'a>(recording: &'a Recording, event: &RecordedEvent) -> Line<'a> {
    let has_peer = matches!(event.kind, EventKind::Sent | EventKind::Received | EventKind::Link);
    let name = || match recording.names.get(&event.other) {
        Some(name) => Cow::Borrowed(name.as_str()),
        None => Cow::Owned(format!("{:016x}", event.other)),
    };
    Line {
        event: Some(event.kind),
        what: Some(event.what),
        peer: has_peer.then(name),
        number: (event.number != 0).then_some(event.number),
        parent: (event.kind == EventKind::Task).then_some(event.other),
        ..Line::default()
    }
}

fn time(recording: &Recording, at: Instant) -> String {
    let taken = Duration::from_millis(recording.taken_wall_ms.min(crate::response::LAST_MILLISECOND_OF_9999));
    let since_1970 = taken.saturating_sub(recording.taken.saturating_duration_since(at));
    humantime::format_rfc3339_micros(SystemTime::UNIX_EPOCH + since_1970).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_and_log_lines_are_merged_by_time() {
        let at = |micros: u64| Instant::from_nanos(micros * 1000);
        let event = |micros, kind, what, other| RecordedEvent {
            at: at(micros),
            kind,
            what,
            number: 7,
            other,
        };
        let recording = Recording {
            node: "n1".into(),
            taken: at(1000),
            taken_wall_ms: 1,
            events: vec![
                event(2, EventKind::Task, "write", 5),
                event(4, EventKind::Sent, "Write", 9),
            ],
            log_lines: vec![(at(3), "a\nb".into()), (at(5), "last".into())],
            names: [(9, "n2".into())].into(),
        };
        let expected = r#"{"time":"1970-01-01T00:00:00.000002Z","node":"n1","event":"task","what":"write","number":7,"for":5}
{"time":"1970-01-01T00:00:00.000003Z","node":"n1","log":"a\nb"}
{"time":"1970-01-01T00:00:00.000004Z","node":"n1","event":"sent","what":"Write","peer":"n2","number":7}
{"time":"1970-01-01T00:00:00.000005Z","node":"n1","log":"last"}
"#;
        assert_eq!(String::from_utf8_lossy(&json_lines(&recording)), expected);
    }
}
