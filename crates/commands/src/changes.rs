//! `annulus changes`: prints the changes of a bucket, for people or as the JSON lines of the API.

use std::{
    ffi::OsString,
    os::unix::ffi::OsStringExt as _,
    time::{Duration, Instant},
};

use annulus_client::{Client, Consumer, Event, FeedOptions, KeyState, Part, Removal, Since, Until, Values, Version};

use super::{failure::Failure, output, target::Target};

/// A longer value is shown as its size.
const SHOWN_BYTES: usize = 200;

/// How often the position of a consumer is stored while there are changes.
const STORE_INTERVAL: Duration = Duration::from_secs(5);
/// The same while there are none. Otherwise nodes would keep the changes of other buckets for it.
const IDLE_STORE_INTERVAL: Duration = Duration::from_secs(60);

/// Print the changes of a bucket
///
/// Without --follow, the command prints what there is, and ends with a token. Pass it to --since to see what has changed after that.
///
/// If a node fails, the command continues with another one. Then it may print some changes again. Several changes of a key in short
/// succession may be printed as one.
///
/// With --consumer, the command begins where the consumer has stopped, and stores the new position after printing.
///
/// With --json, the command prints the lines of the HTTP API, including tokens.
#[derive(clap::Args)]
pub(crate) struct Changes {
    /// The bucket
    bucket: String,
    /// Where to begin: `0` prints the present state of the bucket first, `now` prints only later changes, and a token continues an earlier output.
    /// Default: 0, or now with --follow
    #[arg(long, value_name = "0|now|TOKEN")]
    since: Option<Since>,
    /// Print only changes of keys that start with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Print the values too
    #[arg(long)]
    values: bool,
    /// Print only one of several equal parts, such as 1/4, so that several processes can share the work
    #[arg(long, value_name = "N/PARTS")]
    part: Option<Part>,
    /// Begin at the position of this consumer, and store the new one; create it with `annulus consumer set`
    #[arg(long, value_name = "NAME", conflicts_with_all = ["since", "prefix", "part"])]
    consumer: Option<String>,
    /// Wait for further changes, until you press Ctrl-C
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    target: Target,
}

impl Changes {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (since, until) = if self.follow {
            (Since::Now, Until::Forever)
        } else {
            (Since::Beginning, Until::CaughtUp)
        };
        let client = self.target.client()?;
        let mut options = FeedOptions {
            since: self.since.unwrap_or(since),
            until,
            prefix: self.prefix.into_vec(),
            part: self.part,
            values: if self.values { Values::Included } else { Values::LeftOut },
        };
        let mut position = None;
        if let Some(name) = &self.consumer {
            let consumer = client.consumer(name).await?;
            if consumer.bucket != self.bucket {
                let bucket = &consumer.bucket;
                return Err(Failure::new(format!(
                    "consumer {name} reads bucket {bucket}, not {}",
                    self.bucket
                )));
            }
            options.since = consumer.since();
            options.prefix = consumer.prefix.clone().map(|prefix| prefix.0).unwrap_or_default();
            options.part = consumer.part;
            position = Some(Position::of(consumer));
        }
        let mut feed = client.changes(&self.bucket, &options)?;
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
        let mut token = None;
        let mut is_waiting = false;
        loop {
            let event = tokio::select! {
                event = feed.next() => event,
                _ = &mut interrupted, if self.follow => break,
            };
            let event = match event {
                Err(error) if self.follow && error.is_transient() => {
                    if !is_waiting {
                        eprintln!("warning: {error}; still trying");
                    }
                    is_waiting = true;
                    continue;
                }
                event => event?,
            };
            is_waiting = false;
            output::warn_if_behind(feed.served());
            let Some(event) = event else { break };
            let is_token = matches!(event, Event::Token(_));
            if self.target.json {
                output::line(feed.json())?;
            } else if !is_token {
                output::line(shown(&event))?;
            }
            match (event, &mut position) {
                (Event::Token(new), Some(position)) => position.reach(&client, new).await?,
                (Event::Token(new), None) => token = Some(new),
                (_, Some(position)) => position.has_events = true,
                (_, None) => {}
            }
        }
        if let Some(position) = &mut position {
            position.store(&client).await?;
        }
        if let Some(token) = token.filter(|_| !self.target.json) {
            eprintln!("to see what changes after this, use --since {token}");
        }
        Ok(())
    }
}

/// How far a consumer has come.
struct Position {
    consumer: Consumer,
    /// Whether there was a change since the position was stored.
    has_events: bool,
    is_stored: bool,
    stored_at: Instant,
}

impl Position {
    fn of(consumer: Consumer) -> Position {
        Position {
            consumer,
            has_events: false,
            is_stored: true,
            stored_at: Instant::now(),
        }
    }

    /// Everything before this token is printed. Stores it if that is due.
    async fn reach(&mut self, client: &Client, token: String) -> Result<(), Failure> {
        self.consumer.token = Some(token);
        self.is_stored = false;
        let interval = if self.has_events {
            STORE_INTERVAL
        } else {
            IDLE_STORE_INTERVAL
        };
        if self.stored_at.elapsed() < interval {
            return Ok(());
        }
        match self.store(client).await {
            // The next token is as good.
            Err(error) if error.is_transient() => eprintln!("warning: {error}; still trying"),
            stored => stored?,
        }
        Ok(())
    }

    async fn store(&mut self, client: &Client) -> Result<(), annulus_client::Error> {
        if !self.is_stored {
            client.put_consumer(&self.consumer.name, &self.consumer).await?;
            (self.is_stored, self.has_events, self.stored_at) = (true, false, Instant::now());
        }
        Ok(())
    }
}

fn shown(event: &Event) -> String {
    match event {
        Event::SnapshotBegin => "present state:".to_owned(),
        Event::SnapshotEnd => "changes since then:".to_owned(),
        Event::Token(token) => format!("token {token}"),
        Event::Key(event) => {
            let key = output::key(&event.key);
            let revision = event.revision().map(|revision| format!(" (revision {revision})"));
            let key = format!("{key}{}", revision.unwrap_or_default());
            match &event.state {
                KeyState::Absent {
                    reason: Removal::Expired,
                } => format!("expired {key}"),
                KeyState::Absent { .. } => format!("deleted {key}"),
                KeyState::Present { versions, .. } => format!("put {key}{}", shown_values(versions)),
            }
        }
    }
}

fn shown_values(versions: &[Version]) -> String {
    let values: Vec<_> = versions.iter().filter_map(|version| version.bytes.as_ref()).collect();
    let values: Vec<_> = values.into_iter().map(|value| shown_value(value)).collect();
    match (versions.len(), values.len()) {
        (1, 0) => String::new(),
        (1, _) => format!(": {}", values[0]),
        (count, 0) => format!(" ({count} concurrent values)"),
        (count, _) => format!(" ({count} concurrent values): {}", values.join(" | ")),
    }
}

fn shown_value(value: &[u8]) -> String {
    match std::str::from_utf8(value) {
        Ok(text) if value.len() <= SHOWN_BYTES && !text.chars().any(char::is_control) => text.to_owned(),
        _ => format!("<{}>", output::bytes(value.len() as u64)),
    }
}

#[cfg(test)]
mod tests {
    use annulus_client::{Context, KeyEvent};

    use super::*;

    fn put(values: &[Option<&'static str>]) -> String {
        let versions = values.iter().map(|value| Version {
            bytes: value.map(Into::into),
            ..Version::default()
        });
        shown(&Event::Key(KeyEvent {
            key: b"k".to_vec(),
            id: String::new(),
            context: Context::new(""),
            state: KeyState::Present {
                etag: None,
                versions: versions.collect(),
            },
        }))
    }

    #[test]
    fn each_change_is_one_line() {
        assert_eq!(put(&[None]), "put k");
        assert_eq!(put(&[Some("buy milk")]), "put k: buy milk");
        assert_eq!(put(&[Some("two\nlines")]), "put k: <9 B>");
        assert_eq!(put(&[None, None]), "put k (2 concurrent values)");
        assert_eq!(put(&[Some("a"), Some("b")]), "put k (2 concurrent values): a | b");
    }
}
