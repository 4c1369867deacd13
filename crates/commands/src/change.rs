//! `annulus counter`, `annulus set` and `annulus map`: change keys that merge concurrent changes. `annulus get` reads them.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use annulus_client::{Change, Context, Written};

use super::{
    failure::Failure,
    put::{acknowledge, lifetime},
    target::{KeyArguments, Target, WriteOptions},
};

// Not a doc comment: clap would show it instead of the command's description.
#[derive(clap::Subcommand)]
pub(crate) enum Counter {
    /// Add a number to a counter. After an error, look at the counter first: a repeated command may count twice
    Increment {
        #[command(flatten)]
        place: KeyArguments,
        /// The number to add; a negative one subtracts
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        /// Begin the counter anew this long after its first increment, such as 1m. Later increments do not prolong this
        #[arg(long, value_name = "TIME", value_parser = lifetime, conflicts_with = "context")]
        ttl: Option<Duration>,
        #[command(flatten)]
        rest: Rest,
    },
    /// Give a counter a value. Concurrent increments are added to it, and the command can be repeated
    Reset {
        #[command(flatten)]
        place: KeyArguments,
        /// The new value
        #[arg(default_value_t = 0, allow_negative_numbers = true)]
        to: i128,
        #[command(flatten)]
        options: WriteOptions,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(clap::Subcommand)]
pub(crate) enum Set {
    /// Add an element to a set
    Add {
        #[command(flatten)]
        place: KeyArguments,
        element: OsString,
        #[command(flatten)]
        rest: Rest,
    },
    /// Remove an element from a set
    Remove {
        #[command(flatten)]
        place: KeyArguments,
        element: OsString,
        #[command(flatten)]
        rest: Rest,
    },
}

#[derive(clap::Subcommand)]
pub(crate) enum Map {
    /// Set a field of a map
    Set {
        #[command(flatten)]
        place: KeyArguments,
        field: String,
        value: OsString,
        #[command(flatten)]
        rest: Rest,
    },
    /// Remove a field from a map
    Unset {
        #[command(flatten)]
        place: KeyArguments,
        field: String,
        #[command(flatten)]
        rest: Rest,
    },
}

#[derive(clap::Args)]
pub(crate) struct Rest {
    /// Replace only what this token covers; an earlier read or write returned it
    #[arg(long, value_name = "TOKEN")]
    context: Option<String>,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    target: Target,
}

impl Counter {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Increment { place, by, ttl, rest } => Self::increment(place, by, ttl, rest).await,
            Self::Reset {
                place,
                to,
                options,
                target,
            } => {
                let (client, options) = (target.client()?, options.options());
                let written = client.reset_counter(&place.bucket, place.key(), to, &options).await?;
                acknowledge(&format!("reset {} to {to}", place.shown()), &written, &target)
            }
        }
    }

    async fn increment(place: KeyArguments, by: i64, ttl: Option<Duration>, rest: Rest) -> Result<(), Failure> {
        let done = format!("added {by} to {}", place.shown());
        if ttl.is_none() {
            return rest.send(&place, &Change::Increment(by), &done).await;
        }
        let (client, options) = (rest.target.client()?, rest.options.options());
        let written = client.increment(&place.bucket, place.key(), by, ttl, &options).await?;
        rest.acknowledge(&done, &written)
    }
}

impl Set {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let bytes = |element: OsString| element.into_vec().into();
        match self {
            Self::Add { place, element, rest } => {
                let done = format!("added an element to {}", place.shown());
                rest.send(&place, &Change::Add(bytes(element)), &done).await
            }
            Self::Remove { place, element, rest } => {
                let done = format!("removed an element from {}", place.shown());
                rest.send(&place, &Change::Remove(bytes(element)), &done).await
            }
        }
    }
}

impl Map {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Set {
                place,
                field,
                value,
                rest,
            } => {
                let done = format!("set {field} in {}", place.shown());
                let change = Change::Set {
                    field,
                    value: value.into_vec().into(),
                    content_type: Some("text/plain; charset=utf-8".to_owned()),
                };
                rest.send(&place, &change, &done).await
            }
            Self::Unset { place, field, rest } => {
                let done = format!("removed {field} from {}", place.shown());
                rest.send(&place, &Change::Unset(field), &done).await
            }
        }
    }
}

impl Rest {
    async fn send(self, place: &KeyArguments, change: &Change, done: &str) -> Result<(), Failure> {
        let context = self.context.as_deref().map(Context::new);
        let client = self.target.client()?;
        let options = self.options.options();
        let written = client
            .change(&place.bucket, place.key(), change, context.as_ref(), &options)
            .await?;
        self.acknowledge(done, &written)
    }

    fn acknowledge(&self, done: &str, written: &Written) -> Result<(), Failure> {
        let count = written.count.map(|count| format!(", which is now {count}"));
        let expires = written.expires.as_ref().map(|expires| format!(" until {expires}"));
        let done = [done, &count.unwrap_or_default(), &expires.unwrap_or_default()].concat();
        acknowledge(&done, written, &self.target)
    }
}
