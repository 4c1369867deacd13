//! Follows the changes of a bucket for as long as the program runs, and stores how far it has come.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use annulus_api::JsonKey;

use crate::{
    changes::{Event, Feed, FeedOptions, KeyEvent, Part, Since, Until, Values},
    client::Client,
    consumers::Consumer,
    error::Error,
    value::Served,
};

/// How often the position of a consumer is stored. Without changes, a new position only frees the nodes' logs.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_STORE_INTERVAL: Duration = Duration::from_secs(60);

/// The changes that a page can have.
const LARGEST_PAGE: usize = 1000;

impl Client {
    /// Follows the changes of a bucket. A change may come twice, but the last state of a key is never missed.
    ///
    /// With the name of a `consumer`, the cluster stores what was processed, and the next call with this name continues there. A new
    /// consumer begins with the present keys, and [`FeedOptions::since`] is ignored.
    ///
    /// Two readers with the same name each get every change. To share the work, give each its own name and [`FeedOptions::part`].
    ///
    /// ```no_run
    /// use annulus_client::{Client, FeedOptions, Values};
    ///
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// let options = FeedOptions { values: Values::Included, ..FeedOptions::default() };
    /// let mut changes = client.follow("orders", Some("invoices"), &options).await?;
    /// while let Some(change) = changes.next().await? {
    ///     println!("{} has {} values", change.key.escape_ascii(), change.versions().len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// [`changes`](Self::changes) returns the same feed with everything that the nodes send, such as the tokens and the limits of a snapshot.
    ///
    /// # Errors
    /// If no node answered in time, or the consumer follows other keys.
    pub async fn follow(&self, bucket: &str, consumer: Option<&str>, options: &FeedOptions) -> Result<Changes, Error> {
        let mut options = options.clone();
        let position = match consumer {
            Some(name) => Some(Position::find(self, name, bucket, &options).await?),
            None => None,
        };
        if let Some(position) = &position {
            options.since = position.consumer.since();
        }
        let mut changes = Changes {
            client: self.clone(),
            bucket: bucket.to_owned(),
            after_token: AfterToken::default(),
            feed: self.changes(bucket, &options)?,
            token: match &options.since {
                Since::Token(token) => Some(token.clone()),
                Since::Beginning | Since::Now => None,
            },
            position,
            options,
        };
        if changes.options.since == Since::Now
            && let Some(Event::Token(token)) = changes.feed.next().await?
        {
            // A feed from now on begins with a token. What changes from here on is not missed.
            changes.token = Some(token);
        }
        Ok(changes)
    }
}

/// The changes of a bucket. See [`Client::follow`].
#[derive(Debug)]
pub struct Changes {
    client: Client,
    bucket: String,
    options: FeedOptions,
    feed: Feed,
    token: Option<String>,
    after_token: AfterToken,
    position: Option<Position>,
}

impl Changes {
    /// The next change. The earlier ones count as processed.
    ///
    /// This waits while no node can be reached. `None` comes only with [`Until::CaughtUp`], after the last change.
    ///
    /// Dropping the returned future loses no change. So you can use it with `tokio::time::timeout` and in `tokio::select!`.
    ///
    /// # Errors
    /// With [`Cause::TokenTooOld`](crate::Cause::TokenTooOld), delete the consumer if there is one, and follow the bucket from
    /// [`Since::Beginning`]. This returns all present keys. Those that it does not return are deleted.
    pub async fn next(&mut self) -> Result<Option<KeyEvent>, Error> {
        loop {
            match self.advance().await {
                Err(error) if error.is_transient() && self.options.until == Until::Forever => {
                    tokio::time::sleep(self.client.transport.policy.pause.1).await;
                }
                result => return result,
            }
        }
    }

    async fn advance(&mut self) -> Result<Option<KeyEvent>, Error> {
        // Whoever asks for the next change has processed the others.
        self.after_token.processed = self.after_token.returned.len();
        if self.after_token.located_at.elapsed() >= STORE_INTERVAL {
            // The program is slower than the node, which sends a token once a second. Many changes can lie between two of them.
            self.locate().await;
            self.store_if_due().await?;
        }
        loop {
            match self.feed.next().await? {
                Some(Event::Key(change)) => {
                    if let Some(position) = &mut self.position {
                        position.has_news = true;
                    }
                    self.after_token.push(&change);
                    return Ok(Some(change));
                }
                Some(Event::Token(token)) => {
                    self.token = Some(token);
                    self.after_token = AfterToken::default();
                    self.store_if_due().await?;
                }
                Some(Event::SnapshotBegin | Event::SnapshotEnd) => {}
                None => {
                    self.store().await?;
                    return Ok(None);
                }
            }
        }
    }

    /// Stands for what was processed, except for the changes of about the last second. Pass it as [`Since::Token`] to continue there.
    /// `None` means [`Since::Beginning`].
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// As [`Feed::served`].
    #[must_use]
    pub fn served(&self) -> &Served {
        self.feed.served()
    }

    /// Stores the position of the consumer. The next reader begins with the latest change. Without this call, the changes of about the last
    /// second come again.
    ///
    /// # Errors
    /// As [`Client::put_consumer`].
    pub async fn close(mut self) -> Result<(), Error> {
        if self.position.is_some() {
            self.locate().await;
        }
        self.store().await
    }

    /// Moves the token to the end of the processed changes, if the node has sent none there. If that fails, some changes are repeated.
    async fn locate(&mut self) {
        self.after_token.located_at = Instant::now();
        let processed = &self.after_token.returned[..self.after_token.processed];
        if processed.is_empty() {
            return;
        }
        if let Ok(Some(token)) = self.token_after(processed).await {
            self.token = Some(token);
            self.after_token.returned.drain(..self.after_token.processed);
            self.after_token.processed = 0;
        }
    }

    /// Reads as many changes again. If a key has changed since then, they end elsewhere, and there is no such token.
    async fn token_after(&self, processed: &[Identity]) -> Result<Option<String>, Error> {
        let options = FeedOptions {
            since: self.token.clone().map_or(Since::Beginning, Since::Token),
            until: Until::CaughtUp,
            values: Values::LeftOut,
            ..self.options.clone()
        };
        let mut page = self.client.changes(&self.bucket, &options)?.with_limit(processed.len());
        let mut found = BTreeSet::new();
        while let Some(event) = page.next().await? {
            match event {
                Event::Key(change) => _ = found.insert((change.key, change.id)),
                Event::Token(token) => {
                    let is_exact =
                        found.len() == processed.len() && processed.iter().all(|change| found.contains(change));
                    return Ok(is_exact.then_some(token));
                }
                Event::SnapshotBegin | Event::SnapshotEnd => {}
            }
        }
        Ok(None)
    }

    async fn store_if_due(&mut self) -> Result<(), Error> {
        match &self.position {
            Some(position) if position.is_due() => self.store().await,
            _ => Ok(()),
        }
    }

    async fn store(&mut self) -> Result<(), Error> {
        match (&mut self.position, &self.token) {
            (Some(position), Some(token)) => position.store(&self.client, token).await,
            _ => Ok(()),
        }
    }
}

/// The key and the ID of a change.
type Identity = (Vec<u8>, String);

/// What the program got after the present token.
#[derive(Debug)]
struct AfterToken {
    /// The first changes, at most [`LARGEST_PAGE`].
    returned: Vec<Identity>,
    /// How many of them were processed.
    processed: usize,
    /// Whether there were more changes, which are not in `returned`.
    is_cut: bool,
    /// When there was a token, or [`Changes::locate`] looked for one.
    located_at: Instant,
}

impl Default for AfterToken {
    fn default() -> Self {
        Self {
            returned: Vec::new(),
            processed: 0,
            is_cut: false,
            located_at: Instant::now(),
        }
    }
}

impl AfterToken {
    fn push(&mut self, change: &KeyEvent) {
        self.is_cut |= self.returned.len() == LARGEST_PAGE;
        if !self.is_cut {
            self.returned.push((change.key.clone(), change.id.clone()));
        }
    }
}

/// What the cluster knows about a consumer.
#[derive(Debug)]
struct Position {
    consumer: Consumer,
    stored_at: Instant,
    /// Whether there were changes since then.
    has_news: bool,
}

impl Position {
    /// Creates the consumer if it does not exist.
    async fn find(client: &Client, name: &str, bucket: &str, options: &FeedOptions) -> Result<Self, Error> {
        let wanted = Consumer {
            prefix: Some(JsonKey(options.prefix.clone())),
            part: Some(options.part.unwrap_or(Part { number: 1, of: 1 })),
            ..Consumer::new(bucket)
        };
        let found = match client.consumer(name).await {
            Err(error) if error.status() == Some(404) => client.put_consumer(name, &wanted).await?,
            found => found?,
        };
        if (&found.bucket, &found.prefix, found.part) != (&wanted.bucket, &wanted.prefix, wanted.part) {
            let why = format!(
                "the consumer exists, and follows other keys, of bucket {}",
                found.bucket
            );
            return Err(Error::invalid(format!("follow {bucket} as {name}"), why));
        }
        Ok(Self {
            consumer: Consumer {
                name: name.to_owned(),
                ..found
            },
            stored_at: Instant::now(),
            has_news: false,
        })
    }

    fn is_due(&self) -> bool {
        let interval = if self.has_news {
            STORE_INTERVAL
        } else {
            IDLE_STORE_INTERVAL
        };
        self.stored_at.elapsed() >= interval
    }

    async fn store(&mut self, client: &Client, token: &str) -> Result<(), Error> {
        if self.consumer.token.as_deref() == Some(token) {
            return Ok(());
        }
        let consumer = Consumer {
            token: Some(token.to_owned()),
            ..self.consumer.clone()
        };
        client.put_consumer(&consumer.name, &consumer).await?;
        *self = Self {
            consumer,
            stored_at: Instant::now(),
            has_news: false,
        };
        Ok(())
    }
}
