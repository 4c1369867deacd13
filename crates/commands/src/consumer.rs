//! `annulus consumer`: the named consumers of change feeds.

use std::{ffi::OsString, os::unix::ffi::OsStringExt as _};

use annulus_client::{Consumer as Stored, JsonKey, Part};

use super::{failure::Failure, output, table::Table, target::Target};

// Not a doc comment: clap would show it instead of the command's description.
#[derive(clap::Subcommand)]
pub(crate) enum Consumer {
    /// Show all consumers, and how far they are behind
    List(Target),
    /// Show a consumer with its token
    Show {
        name: String,
        #[command(flatten)]
        target: Target,
    },
    /// Create a consumer, or store its position
    Set(Set),
    /// Delete a consumer; nodes no longer keep changes for it
    Delete {
        name: String,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(clap::Args)]
pub(crate) struct Set {
    /// The name of the consumer: 1 to 64 characters from a-z A-Z 0-9 . _ -
    name: String,
    /// The bucket whose changes it reads
    bucket: String,
    /// The consumer has processed everything before this token. Without a token, a new consumer begins with the present state, and an existing one
    /// keeps its position
    #[arg(long)]
    token: Option<String>,
    /// It reads only changes of keys that start with this prefix [default: that of the token]
    #[arg(long)]
    prefix: Option<OsString>,
    /// It reads only one of several equal parts, such as 1/4 [default: that of the token]
    #[arg(long, value_name = "N/PARTS")]
    part: Option<Part>,
    #[command(flatten)]
    target: Target,
}

impl Consumer {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::List(target) => {
                let consumers = target.client()?.consumers().await?;
                if consumers.is_empty() && !target.json {
                    return output::line("there are no consumers");
                }
                show(&consumers, &target)
            }
            Self::Show { name, target } => {
                let consumer = target.client()?.consumer(&name).await?;
                show(std::slice::from_ref(&consumer), &target)?;
                match consumer.token {
                    Some(token) if !target.json => output::line(format!("token: {token}")),
                    _ => Ok(()),
                }
            }
            Self::Set(set) => {
                let consumer = Stored {
                    prefix: set.prefix.map(|prefix| JsonKey(prefix.into_vec())),
                    part: set.part,
                    token: set.token,
                    ..Stored::new(&set.bucket)
                };
                let stored = set.target.client()?.put_consumer(&set.name, &consumer).await?;
                show(&[stored], &set.target)
            }
            Self::Delete { name, target } => {
                target.client()?.delete_consumer(&name).await?;
                target.confirm(&format!("consumer {name} is deleted"))
            }
        }
    }
}

/// A consumer as `GET /v1/consumers` shows it.
#[derive(serde::Serialize)]
struct Named<'a> {
    consumer: &'a str,
    #[serde(flatten)]
    stored: &'a Stored,
    updated: &'a str,
    behind_bytes: Option<u64>,
}

fn show(consumers: &[Stored], target: &Target) -> Result<(), Failure> {
    if target.json {
        let named = consumers.iter().map(|stored| Named {
            consumer: &stored.name,
            stored,
            updated: &stored.updated,
            behind_bytes: stored.behind_bytes,
        });
        return output::json(&named.collect::<Vec<_>>());
    }
    let mut table = Table::new(["CONSUMER", "BUCKET", "PREFIX", "PART", "UPDATED", "BEHIND"]);
    for consumer in consumers {
        let prefix = consumer.prefix.as_ref().filter(|prefix| !prefix.0.is_empty());
        let behind = match (&consumer.token, consumer.behind_bytes) {
            (None, _) => "not started".to_owned(),
            (_, None) => "unknown to this node".to_owned(),
            (_, Some(bytes)) => output::bytes(bytes),
        };
        table.row([
            consumer.name.clone(),
            consumer.bucket.clone(),
            prefix.map(|prefix| output::key(&prefix.0)).unwrap_or_default(),
            consumer.part.map(|part| part.to_string()).unwrap_or_default(),
            consumer.updated.clone(),
            behind,
        ]);
    }
    table.print()
}
