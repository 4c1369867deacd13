//! The audit log: who has changed the cluster, and who was refused, as one JSON object per line. It has no secrets, keys or values.
//!
//! Every change is logged. Refusals have a limit, because strangers must not be able to fill the disk.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::SystemTime;

use serde::Serialize;
use serde_json::Value;

use crate::handshake::Presented;

/// Refusals that are logged in one second, for each of the three kinds of [`Actor`]. So a flood of strangers hides no account.
const REFUSALS_PER_SECOND: u64 = 10;

/// Who has asked. All members but `from` are `None` for a stranger.
#[derive(Clone, Debug, Serialize)]
pub struct Actor {
    /// The other end of the connection.
    pub from: SocketAddr,
    /// The account of the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The holder of the certificate, such as `administrator admin`.
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<String>,
    /// The serial number of the certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    serial: Option<String>,
}

impl Actor {
    /// Somebody with this certificate, or with none.
    pub fn new(from: SocketAddr, presented: Option<&Presented>) -> Actor {
        let holders = presented.map(|presented| &presented.holders);
        Actor {
            from,
            account: None,
            holder: holders.filter(|holders| !holders.is_empty()).map(ToString::to_string),
            serial: presented.map(|presented| presented.serial.to_string()),
        }
    }

    fn kind(&self) -> usize {
        match (&self.account, &self.holder) {
            (Some(_), _) => 2,
            (None, Some(_)) => 1,
            (None, None) => 0,
        }
    }
}

/// What has happened.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "audit", rename_all = "lowercase")]
pub enum AuditEvent {
    /// Somebody who may do so has asked for a change of the ring, a bucket or an account, or for a revocation.
    Change {
        /// Who.
        #[serde(flatten)]
        actor: Actor,
        /// The method and the path.
        request: String,
        /// The `X-Request-Id` of the response.
        request_id: String,
        /// What was to be stored.
        #[serde(skip_serializing_if = "Value::is_null")]
        body: Value,
        /// `done`, `none` if nothing was changed, or `unknown`.
        outcome: &'static str,
        /// Why the request has failed.
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
    /// A connection or request was refused.
    Refused {
        /// Who.
        #[serde(flatten)]
        actor: Actor,
        /// `http` or `peer`.
        port: &'static str,
        /// The method and the path, without any key. `None` if the connection itself was refused.
        #[serde(skip_serializing_if = "Option::is_none")]
        request: Option<String>,
        /// The `X-Request-Id` of the response.
        #[serde(skip_serializing_if = "Option::is_none")]
        request_id: Option<String>,
        /// Why.
        reason: String,
    },
    /// So many refusals of the last second were not logged.
    Omitted {
        /// Their number.
        refusals: u64,
    },
}

/// Where the audit log goes. By default, nowhere.
#[derive(Debug, Default)]
pub struct Audit {
    node: String,
    sink: Sink,
    /// Refusals since the last [`Audit::end_second`], by [`Actor::kind`].
    refusals: [AtomicU64; 3],
    pub(crate) failures: AtomicU64,
}

#[derive(Debug, Default)]
enum Sink {
    #[default]
    Nowhere,
    Stderr,
    /// Opened for each line, so that it can be rotated at any time.
    File(PathBuf),
}

impl Audit {
    /// Appends to this file, or writes to stderr.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn new(node: &str, file: Option<&Path>) -> io::Result<Audit> {
        let sink = match file {
            Some(path) => open(path).map(|_| Sink::File(path.to_owned()))?,
            None => Sink::Stderr,
        };
        Ok(Audit {
            node: node.to_owned(),
            sink,
            ..Audit::default()
        })
    }

    /// Logs an event, unless it is a refusal beyond the limit.
    pub fn record(&self, event: &AuditEvent) {
        #[derive(Serialize)]
        struct Line<'a> {
            time: String,
            node: &'a str,
            #[serde(flatten)]
            event: &'a AuditEvent,
        }
        if matches!(self.sink, Sink::Nowhere) {
            return;
        }
        if let AuditEvent::Refused { actor, .. } = event
            && self.refusals[actor.kind()].fetch_add(1, Relaxed) >= REFUSALS_PER_SECOND
        {
            return;
        }
        let line = Line {
            time: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
            node: &self.node,
            event,
        };
        let mut line = serde_json::to_vec(&line).expect("its maps have string keys");
        line.push(b'\n');
        self.write(&line);
    }

    /// A line that the file does not take goes to stderr. The node goes on serving.
    fn write(&self, line: &[u8]) {
        if let Sink::File(path) = &self.sink {
            let Err(error) = open(path).and_then(|mut file| file.write_all(line)) else {
                return;
            };
            self.failures.fetch_add(1, Relaxed);
            tracing::error!("cannot write the audit log {}: {error}; using stderr", path.display());
        }
        let _ = io::stderr().write_all(line);
    }

    /// Logs how many refusals were left out, and lets further ones through.
    pub(crate) fn end_second(&self) {
        let omitted = |count: &AtomicU64| count.swap(0, Relaxed).saturating_sub(REFUSALS_PER_SECOND);
        if let refusals @ 1.. = self.refusals.iter().map(omitted).sum() {
            self.record(&AuditEvent::Omitted { refusals });
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o640).open(path)
}
