//! Reads the keys of a running Redis, with their expiry. It only sends commands that read.
//!
//! It asks for the size of a value before the value, because Redis keeps a whole reply in its own memory.

mod address;
mod connection;
mod kind;
mod reply;
mod scan;

use std::time::{Duration, Instant};

use annulus_client::Put;
use annulus_ring::MAX_KEY_BYTES;

use super::{Found, MAX_RECORD_BYTES, Record, load::Sink, too_large};
pub(crate) use address::Address;
use connection::Connection;
use kind::Kind;
use reply::{ELEMENT_BYTES, Reply};
use scan::Scan;

/// About how many bytes of values are asked for at a time.
const GROUP_BYTES: usize = 4 << 20;
/// A collection with more elements is measured in pieces of this size. For a smaller one, each element counts as [`GUESSED_BYTES`].
const PIECE: usize = 1000;
const GUESSED_BYTES: usize = 256;
/// The longest `ttl` that nodes accept.
const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

pub(super) struct Redis {
    connection: Connection,
    scan: Scan,
    /// The number of keys, if it is known.
    pub(super) expected: Option<u64>,
}

/// A key whose value is to be read.
struct Wanted {
    key: Vec<u8>,
    kind: Kind,
    /// First its number of bytes or elements, and then about its size.
    size: usize,
}

impl Redis {
    pub(super) fn connect(address: &Address, prefix: Vec<u8>, patience: Duration) -> Result<Self, String> {
        let mut connection = Connection::open(address, patience)?;
        // An account may lack the right to these two.
        let info = match connection.ask(&[b"INFO"])? {
            Reply::Bytes(info) => String::from_utf8_lossy(&info).into_owned(),
            _ => String::new(),
        };
        if info.contains("master_link_status:down") {
            eprintln!(
                "warning: {address} is a replica that does not reach its primary, so it may lack keys, or have old values."
            );
        }
        if info.contains("cluster_enabled:1") {
            eprintln!(
                "warning: {address} is a node of a cluster, and has only some of its keys. Import from each primary."
            );
        }
        let expected = match connection.ask(&[b"DBSIZE"])? {
            Reply::Number(0) => {
                eprintln!("warning: database {} of {address} has no keys.", address.database);
                None
            }
            Reply::Number(keys) if prefix.is_empty() => Some(keys.unsigned_abs()),
            _ => None,
        };
        Ok(Self {
            connection,
            scan: Scan::new(&prefix),
            expected,
        })
    }

    pub(super) fn read(mut self, sink: Sink<'_>) -> Result<(), String> {
        while let Some(keys) = self.scan.next_page(&mut self.connection)? {
            let mut found = Vec::new();
            let wanted = self.kinds(keys, &mut found)?;
            let mut wanted = self.sizes(wanted, &mut found)?.into_iter().peekable();
            if found.into_iter().any(|found| sink(found).is_break()) {
                return Ok(());
            }
            while wanted.peek().is_some() {
                let (mut group, mut bytes) = (Vec::new(), 0);
                while let Some(next) = wanted.next_if(|_| bytes < GROUP_BYTES) {
                    bytes += next.size;
                    self.connection.queue(&next.kind.whole(&next.key));
                    self.connection.queue(&[b"PTTL", &next.key]);
                    group.push(next);
                }
                let asked = Instant::now();
                for next in group {
                    if sink(self.value(next, asked)?).is_break() {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the keys that can be copied, and adds the others to `found`.
    fn kinds(&mut self, keys: Vec<Vec<u8>>, found: &mut Vec<Found>) -> Result<Vec<Wanted>, String> {
        keys.iter().for_each(|key| self.connection.queue(&[b"TYPE", key]));
        let mut wanted = Vec::new();
        for key in keys {
            match self.connection.reply()? {
                Reply::Bytes(name) => match Kind::of(&name) {
                    None if name == b"none" => found.push(Found::Gone),
                    None => found.push(Found::LeftOut {
                        kind: name.escape_ascii().to_string(),
                    }),
                    Some(_) if key.is_empty() || key.len() > MAX_KEY_BYTES => found.push(Found::Failed {
                        why: format!("the key has {} bytes, and must have 1 to {MAX_KEY_BYTES}", key.len()),
                        key,
                    }),
                    Some(kind) => wanted.push(Wanted { key, kind, size: 0 }),
                },
                reply => found.push(Found::Failed {
                    key,
                    why: self.connection.unexpected("TYPE", &reply),
                }),
            }
        }
        Ok(wanted)
    }

    /// Returns the keys that are not known to be too large, and adds the others to `found`.
    fn sizes(&mut self, mut wanted: Vec<Wanted>, found: &mut Vec<Found>) -> Result<Vec<Wanted>, String> {
        wanted
            .iter()
            .for_each(|next| self.connection.queue(&next.kind.length(&next.key)));
        for next in &mut wanted {
            // After an error, reading the value gives one too.
            if let Reply::Number(length) = self.connection.reply()? {
                next.size = usize::try_from(length).unwrap_or(usize::MAX);
            }
        }
        for next in wanted.iter_mut().filter(|next| next.kind != Kind::String) {
            next.size = match next.size {
                count @ 0..=PIECE => count * GUESSED_BYTES,
                count if count > MAX_RECORD_BYTES / ELEMENT_BYTES => usize::MAX,
                _ => self.measure(next)?,
            };
        }
        let large = wanted.extract_if(.., |next| next.size > MAX_RECORD_BYTES);
        found.extend(large.map(|Wanted { key, .. }| Found::Failed {
            key,
            why: too_large("it"),
        }));
        Ok(wanted)
    }

    /// Adds up the pieces of a collection, until it is known to be too large.
    fn measure(&mut self, Wanted { key, kind, size: count }: &Wanted) -> Result<usize, String> {
        let (mut bytes, mut cursor, piece) = (0, b"0".to_vec(), PIECE.to_string());
        let mut starts = (0..*count).step_by(PIECE);
        while bytes <= MAX_RECORD_BYTES {
            if *kind == Kind::List {
                let Some(start) = starts.next() else { break };
                let [first, last] = [start, start + PIECE - 1].map(|index| index.to_string());
                bytes += self
                    .connection
                    .ask(&[b"LRANGE", key, first.as_bytes(), last.as_bytes()])?
                    .size();
                continue;
            }
            let command = if *kind == Kind::Hash { b"HSCAN" } else { b"SSCAN" };
            let reply = self
                .connection
                .ask(&[command, key, &cursor, b"COUNT", piece.as_bytes()])?;
            bytes += reply.size();
            match scan::page(&reply) {
                Some((next, _)) if next != b"0" => cursor = next.to_vec(),
                _ => break,
            }
        }
        Ok(bytes)
    }

    /// Reads the replies with the value and the lifetime of a key.
    fn value(&mut self, Wanted { key, kind, .. }: Wanted, asked: Instant) -> Result<Found, String> {
        let (put, lifetime) = (kind.put(self.connection.reply()?), self.connection.reply()?);
        Ok(match (put, lifetime) {
            (Err(why), _) => Found::Failed { key, why },
            (Ok(None), _) | (_, Reply::Number(-2)) => Found::Gone,
            (Ok(Some(put)), Reply::Number(milliseconds)) => {
                let lifetime = u64::try_from(milliseconds).ok().map(Duration::from_millis);
                Found::Record(Record {
                    key,
                    // A key without expiry does not get that of the bucket.
                    put: Put {
                        ttl: Some(Duration::MAX),
                        ..put
                    },
                    ends: lifetime.map(|lifetime| asked + lifetime.min(LONGEST)),
                })
            }
            (_, reply) => Found::Failed {
                key,
                why: self.connection.unexpected("PTTL", &reply),
            },
        })
    }
}
