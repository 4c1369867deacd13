//! Records a run as a hash, to compare runs, and optionally as readable lines.

use annulus_coordinator::Reply;
use annulus_protocol::{Message, PeerList, PeerRead, PeerRelay, PeerWrite};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::queue::{Nanos, SECOND};
use crate::run::Readable;

#[derive(Debug, Default)]
pub(crate) struct Trace {
    hash: u64,
    lines: Option<Vec<String>>,
}

impl Trace {
    pub(crate) fn of(readable: Readable) -> Trace {
        match readable {
            Readable::Yes => Trace::readable(),
            Readable::No => Trace::silent(),
        }
    }

    /// A trace that keeps only the hash.
    pub(crate) fn silent() -> Trace {
        Trace::default()
    }

    /// A trace that also keeps the lines.
    pub(crate) fn readable() -> Trace {
        Trace {
            hash: 0,
            lines: Some(Vec::new()),
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default()
    }

    fn mix(&mut self, at: Nanos, what: u64) {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&at.to_le_bytes());
        bytes[8..].copy_from_slice(&what.to_le_bytes());
        self.hash = xxh3_64_with_seed(&bytes, self.hash);
    }

    pub(crate) fn note(&mut self, at: Nanos, text: impl FnOnce() -> String) {
        self.mix(at, 1);
        self.line(at, text);
    }

    pub(crate) fn delivered(&mut self, at: Nanos, (from, to): (usize, usize), message: &Message) {
        let kind = message.kind();
        let number = (from as u64) << 8 | to as u64 | (kind.len() as u64) << 16 | u64::from(kind.as_bytes()[0]) << 24;
        self.mix(at, number ^ request(message).rotate_left(32));
        if !matches!(message, Message::Gossip { .. }) {
            self.line(at, || format!("n{} -> n{} {}", from + 1, to + 1, shown(message)));
        }
    }

    pub(crate) fn replied(&mut self, at: Nanos, node: usize, client: u64, reply: &Reply) {
        self.mix(at, client << 1 | u64::from(reply.is_ok()));
        self.line(at, || format!("n{} answers {client}: {reply:?}", node + 1));
    }

    pub(crate) fn line(&mut self, at: Nanos, text: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:>4}.{:06} {}", at / SECOND, at % SECOND / 1000, text()));
        }
    }
}

/// The number that a request and its answer share.
fn request(message: &Message) -> u64 {
    match message {
        Message::Write(PeerWrite { request, .. })
        | Message::Relay(PeerRelay {
            write: PeerWrite { request, .. },
            ..
        })
        | Message::Relayed {
            write: PeerWrite { request, .. },
            ..
        }
        | Message::WriteDone { request, .. }
        | Message::Read(PeerRead { request, .. })
        | Message::ReadDone { request, .. }
        | Message::List(PeerList { request, .. })
        | Message::Listed { request, .. }
        | Message::ListBuckets { request, .. }
        | Message::BucketsListed { request, .. }
        | Message::Changes { request, .. }
        | Message::Changed { request, .. }
        | Message::ChangesNow { request }
        | Message::Declared { request } => *request,
        Message::Forward(forward) => forward.id.number,
        Message::Forwarded { number, .. } => *number,
        Message::Hint { sequence, .. } | Message::HintTaken { sequence } => *sequence,
        _ => 0,
    }
}

/// A readable, shortened form of a message.
fn shown(message: &Message) -> String {
    match message {
        Message::Write(PeerWrite {
            request,
            hint_for,
            delta,
            ..
        }) => format!(
            "Write #{request} {}{}",
            delta_shown(delta),
            hint_for.map(|owner| format!(" for {owner}")).unwrap_or_default()
        ),
        Message::Hint { sequence, delta, .. } => format!("Hint #{sequence} {}", delta_shown(delta)),
        Message::ReadDone {
            request,
            result: Ok(annulus_protocol::Known::Object(object)),
        } => format!("ReadDone #{request} {}", object_shown(object)),
        Message::ReadDone {
            request,
            result: Ok(annulus_protocol::Known::SameVersions(rest)),
        } => format!("ReadDone #{request} the same versions, context {:?}", rest.context()),
        other => {
            let mut text = format!("{other:?}");
            if text.len() > 300 {
                let end = (0..=300).rev().find(|&end| text.is_char_boundary(end)).unwrap_or(0);
                text.truncate(end);
                text.push('…');
            }
            text
        }
    }
}

fn delta_shown(delta: &annulus_protocol::Delta) -> String {
    let key = String::from_utf8_lossy(delta.at.key.as_bytes()).into_owned();
    format!(
        "{}/{key} brings {} {}",
        delta.at.bucket.as_str(),
        delta.dots,
        object_shown(&delta.object)
    )
}

fn object_shown(object: &annulus_causality::Object) -> String {
    let versions: Vec<String> = object
        .versions()
        .iter()
        .map(|(dot, version)| {
            let value = String::from_utf8_lossy(&version.value[..version.value.len().min(12)]).into_owned();
            format!("{dot}={value}")
        })
        .collect();
    format!("[{}] context {}", versions.join(", "), object.context())
}
