//! Options that the client commands share: the nodes to ask, the quorum and the timeout.

use std::{ffi::OsString, os::unix::ffi::OsStringExt as _, path::PathBuf, time::Duration};

use annulus_client::{Builder, Client, Durability, Error, Options, Quorum};
use clap::Args;

use crate::{failure::Failure, output};

/// Attempts of an interactive command. If nothing listens at the address, all of them fail within half a second.
const INTERACTIVE_ATTEMPTS: u32 = 4;

const CREDENTIALS: &str = "Credentials";

/// The nodes to ask.
#[derive(Args)]
pub(crate) struct Nodes {
    /// Address of a node; give several, separated by commas, to share the load and to survive the failure of one. Without a scheme, it
    /// is https if there is a certificate or an authority
    #[arg(long, env = "ANNULUS_URL", value_delimiter = ',', default_value = "127.0.0.1:8101")]
    url: Vec<String>,
    /// File with an administrator's key and certificate, such as certs/admin.pem, or a directory with tls.key, tls.crt and ca.crt
    /// [env: ANNULUS_CERTIFICATE]
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    certificate: Option<PathBuf>,
    /// File with the token of an account [env: ANNULUS_TOKEN_FILE, or the token itself in ANNULUS_TOKEN]
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    token_file: Option<PathBuf>,
    /// Trust the nodes that this authority has signed, such as certs/ca.pem or a directory with ca.crt [env: ANNULUS_AUTHORITY] [default: the one
    /// in --certificate, or else those of the system]
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    authority: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct Target {
    #[command(flatten)]
    nodes: Nodes,
    /// Print one JSON document, for programs
    #[arg(long)]
    pub(crate) json: bool,
}

impl Target {
    pub(crate) fn client(&self) -> Result<Client, Error> {
        self.nodes.client()
    }

    pub(crate) fn client_with(&self, builder: Builder) -> Result<Client, Error> {
        self.nodes.client_with(builder)
    }

    /// A client that repeats each request until the deadline.
    pub(crate) fn patient_client(&self, deadline: Duration) -> Result<Client, Error> {
        self.client_with(Client::builder().attempts(u32::MAX).deadline(deadline))
    }

    /// Says what was done. With `--json`, the exit status alone says so.
    pub(crate) fn confirm(&self, done: &str) -> Result<(), Failure> {
        if self.json { Ok(()) } else { output::line(done) }
    }

    /// Prints a document with `--json`. People have seen its content already.
    pub(crate) fn print_if_json(&self, document: &impl serde::Serialize) -> Result<(), Failure> {
        if self.json { output::json(document) } else { Ok(()) }
    }

    /// The file with the authority that has signed the nodes. `None` if it is one of the system's.
    pub(crate) fn authority_file(&self) -> Option<PathBuf> {
        let variable = |name| {
            std::env::var_os(name)
                .filter(|path| !path.is_empty())
                .map(PathBuf::from)
        };
        let authority = self.nodes.authority.clone().or_else(|| variable("ANNULUS_AUTHORITY"));
        authority.or_else(|| {
            self.nodes
                .certificate
                .clone()
                .or_else(|| variable("ANNULUS_CERTIFICATE"))
        })
    }
}

impl Nodes {
    pub(crate) fn client(&self) -> Result<Client, Error> {
        // Try every node at least twice.
        let attempts = INTERACTIVE_ATTEMPTS.max(2 * self.url.len() as u32);
        self.client_with(Client::builder().attempts(attempts))
    }

    pub(crate) fn client_with(&self, mut builder: Builder) -> Result<Client, Error> {
        if let Some(path) = &self.certificate {
            builder = builder.certificate(path);
        }
        if let Some(path) = &self.token_file {
            builder = builder.token_file(path);
        }
        if let Some(path) = &self.authority {
            builder = builder.authority(path);
        }
        builder.on_unreached(warn_of_unreached).build(&self.url)
    }
}

pub(crate) fn warn_of_unreached(operation: &str, nodes: &[String]) {
    let names = nodes.join(", ");
    eprintln!(
        "warning: {operation}: not confirmed by {names}; a node that runs but is cut off uses the old settings until it reaches the others"
    );
}

/// Options of a read. Options that are not given have the defaults of the bucket, or else of the cluster.
#[derive(Args)]
pub(crate) struct ReadOptions {
    #[arg(long, help = format!("Replicas that must answer: {}", Quorum::VALUES))]
    r: Option<Quorum>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Args)]
pub(crate) struct WriteOptions {
    /// A name for this write. For 24 hours, a strong bucket answers the same write with the same name without doing it again. Eventual buckets
    /// refuse it
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    quorum: WriteQuorum,
}

#[derive(Args)]
struct WriteQuorum {
    #[arg(long, help = format!("Replicas that must acknowledge: {}", Quorum::VALUES))]
    w: Option<Quorum>,
    /// Where a replica must have stored a write before it acknowledges: disk or memory
    #[arg(long)]
    durability: Option<Durability>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Args)]
pub(crate) struct AllOptions {
    #[arg(long, help = format!("Replicas that must answer a read: {}", Quorum::VALUES))]
    r: Option<Quorum>,
    #[command(flatten)]
    write: WriteQuorum,
}

#[derive(Args)]
struct CommonOptions {
    /// Whether fallbacks may answer for owners that are down
    #[arg(long, value_name = "true|false")]
    sloppy: Option<bool>,
    /// How long a node may take for one attempt, such as 750ms
    #[arg(long, value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
}

impl ReadOptions {
    pub(crate) fn options(&self) -> Options {
        Options {
            r: self.r,
            ..self.common.options()
        }
    }
}

impl WriteOptions {
    pub(crate) fn options(&self) -> Options {
        Options {
            idempotency_key: self.idempotency_key.clone(),
            ..self.quorum.options()
        }
    }
}

impl WriteQuorum {
    fn options(&self) -> Options {
        Options {
            w: self.w,
            durability: self.durability,
            ..self.common.options()
        }
    }
}

impl AllOptions {
    pub(crate) fn options(&self) -> Options {
        Options {
            r: self.r,
            ..self.write.options()
        }
    }
}

impl CommonOptions {
    fn options(&self) -> Options {
        Options {
            sloppy: self.sloppy,
            timeout: self.timeout,
            ..Options::default()
        }
    }
}

/// These options without those that a strong bucket refuses, for commands that may also work on eventual ones.
pub(crate) fn without_quorums(options: &Options) -> Options {
    Options {
        r: None,
        w: None,
        sloppy: None,
        durability: None,
        ..options.clone()
    }
}

/// A bucket and a key. The key may be any bytes, not only UTF-8.
#[derive(Args)]
pub(crate) struct KeyArguments {
    /// The bucket: 1 to 64 characters from a-z A-Z 0-9 . _ -
    pub(crate) bucket: String,
    /// The key: 1 to 1024 bytes; in bash, $'…\xff…' gives any byte except NUL
    key: OsString,
}

impl KeyArguments {
    pub(crate) fn key(&self) -> Vec<u8> {
        self.key.clone().into_vec()
    }

    pub(crate) fn shown(&self) -> String {
        format!("{}/{}", self.bucket, super::output::key(&self.key()))
    }
}
