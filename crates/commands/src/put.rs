//! `annulus put`: writes a value from an argument, a file or stdin, byte for byte.

use std::{ffi::OsString, fs::File, io, os::unix::ffi::OsStringExt as _, path::PathBuf, time::Duration};

use annulus_client::{Condition, Context, Put as Request, Written};
use serde::Serialize;

use super::{
    failure::Failure,
    output,
    target::{KeyArguments, Target, WriteOptions},
    waterfall::Waterfall,
};
use crate::{files::read_at_most, units::LARGEST_VALUE_BYTES};

#[derive(clap::Args)]
// clap would show the value before the bucket.
#[command(override_usage = "annulus put [OPTIONS] <BUCKET> <KEY> <VALUE|--file <FILE>>")]
#[command(group(clap::ArgGroup::new("source").required(true).args(["value", "file"])))]
pub(crate) struct Put {
    #[command(flatten)]
    place: KeyArguments,
    /// The value; - reads it from stdin
    value: Option<OsString>,
    /// Read the value from this file
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Content type [default: guessed from the file name; text/plain for an argument]
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Metadata to store with the value; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value)]
    meta: Vec<(String, String)>,
    /// Delete the value after this time, such as 90s or 24h, or `never` [default: that of the bucket]
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    ttl: Option<Duration>,
    #[command(flatten)]
    guard: Guard,
    /// Write only if the key has no value
    #[arg(long, conflicts_with = "if_match")]
    if_absent: bool,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    waterfall: Waterfall,
    #[command(flatten)]
    target: Target,
}

/// What a write replaces, and its condition.
#[derive(clap::Args)]
pub(crate) struct Guard {
    /// Replace only the values that this token covers; an earlier read or write returned it
    #[arg(long, value_name = "TOKEN")]
    context: Option<String>,
    /// Do it only if the key still has this entity tag, or in a strong bucket this revision
    #[arg(long, value_name = "ETAG")]
    if_match: Option<String>,
}

impl Guard {
    pub(crate) fn context(&self) -> Option<Context> {
        self.context.clone().map(Context::new)
    }

    pub(crate) fn condition(&self) -> Condition {
        if_match(self.if_match.as_deref())
    }
}

/// The condition of `--if-match`. A revision needs no quotes. The entity tags of eventual buckets are too long for one.
pub(crate) fn if_match(etag: Option<&str>) -> Condition {
    match etag.map(|etag| (etag, etag.parse())) {
        Some((etag, Ok(revision))) if etag.len() < 32 => Condition::revision(revision),
        Some((etag, _)) => Condition::Matches(etag.to_owned()),
        None => Condition::Always,
    }
}

impl Put {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.waterfall.apply(self.target.client()?);
        let (bytes, usual_type) = self.source()?;
        let size = bytes.len() as u64;
        let request = Request {
            bytes: bytes.into(),
            content_type: Some(self.content_type.clone().unwrap_or(usual_type)),
            meta: self.meta.iter().cloned().collect(),
            context: self.guard.context(),
            condition: if self.if_absent {
                Condition::Absent
            } else {
                self.guard.condition()
            },
            ttl: self.ttl,
            expires: None,
        };
        let written = client
            .put(&self.place.bucket, self.place.key(), request, &self.options.options())
            .await?;
        let done = format!("stored {} at {}", output::bytes(size), self.place.shown());
        acknowledge(&done, &written, &self.target)
    }

    fn source(&self) -> Result<(Vec<u8>, String), Failure> {
        let cannot = |what: &str, error: io::Error| match error.kind() {
            io::ErrorKind::FileTooLarge => Failure::new(format!(
                "{what}: {error}, and no node accepts such a value; nothing was written"
            ))
            .advise("Split the value."),
            _ => Failure::new(format!("cannot read {what}: {error}")),
        };
        match (&self.file, &self.value) {
            (Some(file), _) => {
                let read = File::open(file).and_then(|file| read_at_most(file, LARGEST_VALUE_BYTES));
                let bytes = read.map_err(|error| cannot(&file.display().to_string(), error))?;
                Ok((bytes, mime_guess::from_path(file).first_or_octet_stream().to_string()))
            }
            (None, Some(value)) if value == "-" => {
                let bytes =
                    read_at_most(io::stdin().lock(), LARGEST_VALUE_BYTES).map_err(|error| cannot("stdin", error))?;
                Ok((bytes, "application/octet-stream".to_owned()))
            }
            (None, value) => {
                let bytes = value.clone().unwrap_or_default().into_vec();
                Ok((bytes, "text/plain; charset=utf-8".to_owned()))
            }
        }
    }
}

/// A successful write in JSON. Members that do not apply are left out.
#[derive(Serialize)]
struct Acknowledged<'w> {
    context: &'w Context,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<i128>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<&'w str>,
    fallbacks: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<&'w str>,
    replicas: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
}

/// Reports a successful write, with its revision or context.
pub(crate) fn acknowledge(done: &str, written: &Written, target: &Target) -> Result<(), Failure> {
    let replicas = written.replicas.map(|replicas| replicas.to_string());
    if target.json {
        return output::json(&Acknowledged {
            context: &written.context,
            count: written.count,
            expires: written.expires.as_deref(),
            fallbacks: written.fallbacks,
            region: written.region.as_deref(),
            replicas,
            revision: written.revision,
        });
    }
    let replicas = replicas
        .map(|replicas| format!(", {replicas} replicas"))
        .unwrap_or_default();
    let fallbacks = match written.fallbacks {
        0 => String::new(),
        count => format!(", {count} of them fallbacks for owners that are down"),
    };
    let region = written.region.as_deref().map(|region| format!(", region {region}"));
    let region = region.unwrap_or_default();
    let next = match written.revision {
        Some(revision) => format!("revision: {revision}"),
        None => format!("context: {}", written.context),
    };
    output::line(format!("{done}{replicas}{fallbacks}{region}\n{next}"))
}

/// Parses how long a value lives.
pub(crate) fn lifetime(text: &str) -> Result<Duration, humantime::DurationError> {
    match text {
        "never" => Ok(Duration::MAX),
        text => humantime::parse_duration(text),
    }
}

fn name_and_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_ascii_lowercase(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::name_and_value;

    #[test]
    fn metadata_splits_at_its_first_equals_sign() {
        assert_eq!(name_and_value("Owner=a=b"), Ok(("owner".into(), "a=b".into())));
        assert_eq!(name_and_value("empty="), Ok(("empty".into(), String::new())));
        assert!(name_and_value("=x").is_err() && name_and_value("x").is_err());
    }
}
