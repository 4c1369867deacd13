//! `annulus get`: writes exactly the bytes of the value to stdout, unless that is a terminal, and everything else to stderr.

use std::{
    fs,
    io::{self, IsTerminal as _, Write as _},
    path::{Path, PathBuf},
};

use annulus_client::{Options, Read, Value};
use serde_json::json;

use super::{
    failure::Failure,
    output,
    target::{KeyArguments, ReadOptions, Target},
    waterfall::Waterfall,
};
use crate::files;

#[derive(clap::Args)]
pub(crate) struct Get {
    #[command(flatten)]
    place: KeyArguments,
    #[command(flatten)]
    output: Output,
    /// Let the nearest copy answer alone, also without a majority; it may lack the latest writes
    #[arg(long, conflicts_with = "r")]
    stale: bool,
    #[command(flatten)]
    options: ReadOptions,
    #[command(flatten)]
    waterfall: Waterfall,
    #[command(flatten)]
    target: Target,
}

// Not a doc comment: clap would show it instead of the command's description.
#[derive(clap::Args)]
pub(super) struct Output {
    /// Write the value to this file
    #[arg(long, short, value_name = "FILE", conflicts_with = "json")]
    output: Option<PathBuf>,
    /// If there are concurrent values, take this one (counted from 1)
    #[arg(long, value_name = "N", conflicts_with = "json")]
    sibling: Option<usize>,
    /// Also print the type, metadata, expiry, context, entity tag, revision, replicas and region of the value, to stderr
    #[arg(long, short)]
    verbose: bool,
}

impl Get {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.waterfall.apply(self.target.client()?);
        let options = Options {
            stale: self.stale,
            ..self.options.options()
        };
        let (read, served) = client
            .get_served(&self.place.bucket, self.place.key(), &options)
            .await?;
        output::warn_if_behind(&served);
        if self.target.json {
            return print_json(&read);
        }
        self.output.write(&self.place, &read)
    }
}

impl Output {
    /// A read from a backup has an empty context.
    pub(super) fn write(&self, place: &KeyArguments, read: &Read) -> Result<(), Failure> {
        if self.verbose && !read.context().is_strong() && !read.context().as_str().is_empty() {
            eprintln!("context: {}", read.context());
        }
        let value = self.chosen(place, read)?;
        if self.verbose {
            describe(value);
        }
        match &self.output {
            Some(file) => {
                save(file, value).map_err(|error| Failure::new(format!("cannot write {}: {error}", file.display())))
            }
            None => print(value),
        }
    }

    fn chosen<'a>(&self, place: &KeyArguments, read: &'a Read) -> Result<&'a Value, Failure> {
        let values = read.values();
        match (values, self.sibling) {
            ([], _) => Err(Failure::Missing(Some(format!("{}: no such key", place.shown())))),
            ([one], None | Some(1)) => Ok(one),
            (_, Some(number)) => values.get(number.wrapping_sub(1)).ok_or_else(|| {
                Failure::new(format!(
                    "{}: there is no sibling {number}; the key has {}",
                    place.shown(),
                    values.len()
                ))
            }),
            (_, None) => Err(Self::undecided(place, read)),
        }
    }

    fn undecided(place: &KeyArguments, read: &Read) -> Failure {
        let list: String = read
            .values()
            .iter()
            .enumerate()
            .map(|(index, value)| sibling_line(index, value))
            .collect();
        let (shown, count) = (place.shown(), read.values().len());
        let mut message = format!(
            "{shown}: the key has {count} concurrent values (siblings):\n{list}\n  Use --sibling N or --json to read them."
        );
        if !read.context().as_str().is_empty() {
            let (bucket, key, context) = (&place.bucket, output::key(&place.key()), read.context());
            message += &format!(
                " To replace all of them with a merged value:\n  annulus put {bucket} {key} VALUE --context {context}"
            );
        }
        Failure::new(message)
    }
}

/// Writes into the file, and does not replace it: it may be a device or a pipe.
fn save(path: &Path, value: &Value) -> io::Result<()> {
    let is_new = !path.exists();
    let mut file = files::create_private(path)?;
    file.write_all(&value.bytes)?;
    files::sync_if_regular(&file)?;
    if is_new {
        files::sync_folder(files::folder_of(&fs::canonicalize(path)?))?;
    }
    Ok(())
}

fn sibling_line(index: usize, value: &Value) -> String {
    let size = output::bytes(value.bytes.len() as u64);
    let content_type = value.content_type.as_deref().unwrap_or("no type");
    let modified = value.modified.as_deref().unwrap_or("unknown time");
    format!("  {}: {size}, {content_type}, {modified}\n", index + 1)
}

fn describe(value: &Value) {
    let mut facts = vec![
        ("content-type".to_owned(), value.content_type.clone()),
        ("modified".to_owned(), value.modified.clone()),
        ("expires".to_owned(), value.expires.clone()),
        ("etag".to_owned(), value.etag.clone()),
        (
            "revision".to_owned(),
            value.revision.map(|revision| revision.to_string()),
        ),
        (
            "replicas".to_owned(),
            value.replicas.map(|replicas| replicas.to_string()),
        ),
        ("region".to_owned(), value.region.clone()),
    ];
    facts.extend(
        value
            .meta
            .iter()
            .map(|(name, text)| (format!("meta {name}"), Some(text.clone()))),
    );
    for (name, fact) in facts {
        if let Some(fact) = fact {
            eprintln!("{name}: {}", output::visible(&fact));
        }
    }
}

fn print(value: &Value) -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        let text = String::from_utf8_lossy(&value.bytes);
        return output::line(text.trim_end_matches(['\r', '\n']));
    }
    let mut stdout = io::stdout().lock();
    stdout.write_all(&value.bytes)?;
    Ok(stdout.flush()?)
}

pub(super) fn print_json(read: &Read) -> Result<(), Failure> {
    let first = read.values().first();
    let mut document = json!({
        "context": read.context(),
        "etag": first.and_then(|value| value.etag.clone()),
        "replicas": first.and_then(|value| value.replicas).map(|replicas| replicas.to_string()),
        "region": first.and_then(|value| value.region.clone()),
        "siblings": read.values(),
    });
    if let Some(revision) = first.and_then(|value| value.revision) {
        document["revision"] = revision.into();
    }
    output::json(&document)?;
    if first.is_none() {
        Err(Failure::Missing(None))
    } else {
        Ok(())
    }
}
