//! Follows the changes of a bucket. If a connection breaks, the feed continues on another node, and may repeat changes. The last state of a
//! key is never missed.

use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc, time::Duration};

use annulus_api::JsonKey;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{
    call::{Call, Kind},
    client::Client,
    encoding::{self},
    error::{Cause, Error},
    path,
    problem::Problem,
    transport::{MAX_ANSWER_BYTES, Transport, innermost},
    value::{Context, Served},
};

/// Selects the changes of a feed. Default: all changes from now on, without values.
#[derive(Clone, Debug, Default)]
pub struct FeedOptions {
    /// Where the feed begins.
    pub since: Since,
    /// Where the feed ends.
    pub until: Until,
    /// Return only changes of keys that start with these bytes.
    pub prefix: Vec<u8>,
    /// Return only changes of keys that belong to this part. Default: all keys.
    pub part: Option<Part>,
    /// Whether events contain the values of the keys.
    pub values: Values,
}

/// Where a feed begins. Parsed from `0`, `now` or a token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Since {
    /// With the present state of the bucket, as a snapshot. Changes follow.
    Beginning,
    /// With the next change.
    #[default]
    Now,
    /// After the changes that an earlier feed returned before this token. The options must be the same, but a part can be divided.
    Token(String),
}

impl FromStr for Since {
    type Err = !;

    fn from_str(text: &str) -> Result<Self, !> {
        Ok(match text {
            "0" => Self::Beginning,
            "now" => Self::Now,
            token => Self::Token(token.to_owned()),
        })
    }
}

impl fmt::Display for Since {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Beginning => "0",
            Self::Now => "now",
            Self::Token(token) => token,
        })
    }
}

/// Where a feed ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Until {
    /// It waits for further changes.
    #[default]
    Forever,
    /// It ends when it has returned all changes so far.
    CaughtUp,
}

/// Whether events contain values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Values {
    /// [`Version::bytes`] is `None`.
    #[default]
    LeftOut,
    /// They contain all values of the key.
    Included,
}

/// One of several equal parts of a feed, such as `1/4`. Each key belongs to one part, so several processes can share the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The number of this part, from 1.
    pub number: u32,
    /// The number of parts.
    pub of: u32,
}

impl FromStr for Part {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse().ok();
        text.split_once('/')
            .and_then(|(part, of)| Some((number(part)?, number(of)?)))
            .filter(|(part, of)| (1..=*of).contains(part))
            .map(|(number, of)| Self { number, of })
            .ok_or_else(|| format!("invalid part {text:?}: use one like 1/4, 2/4, 3/4 and 4/4"))
    }
}

impl Serialize for Part {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Part {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.of)
    }
}

/// A line of a feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The present state of the bucket follows. Keys that do not appear before [`Event::SnapshotEnd`] do not exist.
    SnapshotBegin,
    /// The present state is complete. Changes follow.
    SnapshotEnd,
    /// A key has a new state, or, in a snapshot, this state.
    Key(KeyEvent),
    /// All events before this one are complete. A later feed can begin with [`Since::Token`] and this text.
    Token(String),
}

/// The state of a key after a change. Several changes in short succession may be one event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// The key.
    pub key: Vec<u8>,
    /// Identifies the state. An event that is repeated has the same ID.
    pub id: String,
    /// The causal context of this state. A write with it replaces exactly these versions.
    pub context: Context,
    /// The state.
    pub state: KeyState,
}

impl KeyEvent {
    /// The revision of the change in a strong bucket, also that of a delete.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        self.context.revision()
    }

    /// The versions of the key. There is none if it was deleted or has expired.
    #[must_use]
    pub fn versions(&self) -> &[Version] {
        match &self.state {
            KeyState::Present { versions, .. } => versions,
            KeyState::Absent { .. } => &[],
        }
    }
}

/// The state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// It has at least one version.
    Present {
        /// The entity tag, as in an answer to a GET.
        etag: Option<String>,
        /// The versions. Several ones were written concurrently. The last one is the latest.
        versions: Vec<Version>,
    },
    /// It has none.
    Absent {
        /// Why it has none.
        reason: Removal,
    },
}

/// Why a key has no value any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Removal {
    /// A client deleted it.
    Deleted,
    /// It expired.
    Expired,
    /// A reason that this client does not know.
    #[serde(other)]
    Other,
}

/// One version of a key in a feed. Its JSON is that of a sibling in the HTTP API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The value. `None` without [`Values::Included`].
    #[serde(
        default,
        rename = "value",
        with = "encoding::optional",
        skip_serializing_if = "Option::is_none"
    )]
    pub bytes: Option<Bytes>,
    /// The content type that it was written with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The `Annulus-Meta-*` headers that it was written with.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    /// When it was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modified: Option<String>,
    /// When it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
}

impl Client {
    /// Returns the changes of a bucket, one after the other. Nothing is sent before the first call of [`Feed::next`].
    ///
    /// ```no_run
    /// use annulus_client::{Client, Event, FeedOptions};
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// let mut feed = client.changes("orders", &FeedOptions::default())?;
    /// while let Some(event) = feed.next().await? {
    ///     match event {
    ///         Event::Key(change) => println!("{} changed", change.key.escape_ascii()),
    ///         Event::Token(token) => println!("continue here after a restart: {token}"),
    ///         Event::SnapshotBegin | Event::SnapshotEnd => {}
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the bucket's name is invalid.
    pub fn changes(&self, bucket: &str, options: &FeedOptions) -> Result<Feed, Error> {
        let operation = format!("changes of {bucket}");
        let bucket = path::bucket(bucket).map_err(|why| Error::invalid(&operation, why))?;
        let mut path = format!("/v1/changes/{bucket}");
        if !options.prefix.is_empty() {
            path::parameter(&mut path, "prefix", &options.prefix);
        }
        if let Some(part) = options.part {
            path::parameter(&mut path, "part", part.to_string());
        }
        if options.values == Values::Included {
            path::parameter(&mut path, "include", "value");
        }
        Ok(Feed {
            transport: Arc::clone(&self.transport),
            operation,
            path,
            since: options.since.clone(),
            until: options.until,
            connection: None,
            line: Bytes::new(),
            served: Served::default(),
            failures: 0,
            is_over: false,
        })
    }
}

/// The changes of a bucket. Holds at most one line of the feed in memory, and what has already arrived of the next ones.
pub struct Feed {
    transport: Arc<Transport>,
    operation: String,
    /// Without the parameters that depend on the position.
    path: String,
    since: Since,
    until: Until,
    connection: Option<Connection>,
    line: Bytes,
    served: Served,
    /// Connections that broke since the last token.
    failures: u32,
    is_over: bool,
}

struct Connection {
    node: String,
    node_index: usize,
    mode: Mode,
    body: Incoming,
    /// What has arrived after the last line.
    buffer: BytesMut,
    /// The first bytes of `buffer`, which contain no end of a line.
    searched: usize,
    has_events: bool,
    ends_with_token: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The answer has an end.
    Page,
    /// The answer goes on until the connection breaks.
    Stream,
}

impl Feed {
    /// Pages have at most this number of changes. Not for feeds that wait.
    pub(crate) fn with_limit(mut self, limit: usize) -> Self {
        path::parameter(&mut self.path, "limit", limit.to_string());
        self
    }

    /// The next event. `None` if the feed has returned everything, which happens only with [`Until::CaughtUp`].
    ///
    /// If a connection breaks or a node is not ready, the feed connects to another node and continues after the last token. So it may
    /// repeat events, and with [`Since::Beginning`] also a snapshot. Then an older state of a key can come again before the latest one.
    ///
    /// Dropping the returned future loses no event.
    ///
    /// # Errors
    /// If no node could continue the feed with the client's number of attempts. If [`Error::is_transient`], call this method again to
    /// keep trying. With [`Cause::TokenTooOld`], begin a new feed with [`Since::Beginning`].
    pub async fn next(&mut self) -> Result<Option<Event>, Error> {
        while !self.is_over {
            let connection = match &mut self.connection {
                Some(connection) => connection,
                None => {
                    let connection = self.connect().await?;
                    self.connection.insert(connection)
                }
            };
            match connection.next_line(2 * heartbeat(&self.transport)).await {
                Ok(Some(line)) => match self.accept(line)? {
                    Parsed::Event(event) => return Ok(Some(event)),
                    // If the feed cannot go on, the next request is refused.
                    Parsed::Failure(problem) => self.on_broken(Cause::Answered(problem)).await?,
                },
                Ok(None) if connection.mode == Mode::Page && connection.ends_with_token => {
                    self.is_over = self.until == Until::CaughtUp && !connection.has_events;
                    self.connection = None;
                }
                Ok(None) => {
                    self.on_broken(Cause::Lost("the node ended the feed".to_owned()))
                        .await?
                }
                Err(cause) => self.on_broken(cause).await?,
            }
        }
        Ok(None)
    }

    /// The JSON of the last event, as the node sent it. Empty before the first one.
    #[must_use]
    pub fn json(&self) -> &str {
        // `accept` has parsed it as JSON, which is UTF-8.
        std::str::from_utf8(self.line.trim_ascii()).unwrap_or_default()
    }

    /// Which region has sent the latest page or token, and how far it was behind then. Empty before the first one.
    #[must_use]
    pub fn served(&self) -> &Served {
        &self.served
    }

    async fn connect(&mut self) -> Result<Connection, Error> {
        // A stream from now on that broke before its first token could not be continued without a gap. A page has a token at once.
        let mode = match (self.until, &self.since) {
            (Until::CaughtUp, _) | (_, Since::Now) => Mode::Page,
            _ => Mode::Stream,
        };
        let mut path = self.path.clone();
        path::parameter(&mut path, "since", self.since.to_string());
        if mode == Mode::Stream {
            path::parameter(&mut path, "mode", "stream");
            path::parameter(
                &mut path,
                "heartbeat",
                format!("{}ms", heartbeat(&self.transport).as_millis()),
            );
        }
        let call = Call::get(&self.operation, path).kind(Kind::Stream);
        let mut reply = self.transport.call(call).await?;
        let Some(body) = reply.stream.take() else {
            return Err(reply.refused());
        };
        self.served = reply.served();
        Ok(Connection {
            node: reply.node,
            node_index: reply.node_index,
            mode,
            body,
            buffer: BytesMut::new(),
            searched: 0,
            has_events: false,
            ends_with_token: false,
        })
    }

    fn accept(&mut self, line: Bytes) -> Result<Parsed, Error> {
        let parsed = serde_json::from_slice(&line)
            .map_err(|error| error.to_string())
            .and_then(|mut line: Line| Ok((line.region.take(), line.behind, line.parse()?)));
        let (region, behind, parsed) = parsed.map_err(|why| {
            let node = self.connection.take().map(|connection| connection.node);
            let cause = Cause::Unreadable(format!("in a line of the feed: {why}"));
            Error::at(&self.operation, node.as_deref().unwrap_or_default(), cause)
        })?;
        let Parsed::Event(event) = &parsed else {
            return Ok(parsed);
        };
        self.line = line;
        if let Event::Token(token) = event {
            self.since = Since::Token(token.clone());
            self.failures = 0;
            // A stream sends its headers only once. Its tokens have these members only while the region is behind.
            self.served.region = region.or(self.served.region.take());
            self.served.behind = behind.map(Duration::from_secs);
        }
        if let Some(connection) = &mut self.connection {
            connection.ends_with_token = matches!(event, Event::Token(_));
            connection.has_events |= !connection.ends_with_token;
        }
        Ok(parsed)
    }

    /// Pauses, except after the first failure since the last token.
    async fn on_broken(&mut self, cause: Cause) -> Result<(), Error> {
        let Some(connection) = self.connection.take() else {
            return Ok(());
        };
        self.transport.nodes.failed(connection.node_index);
        self.failures += 1;
        if self.failures >= self.transport.policy.attempts {
            let attempts = std::mem::take(&mut self.failures);
            return Err(Error::at(&self.operation, &connection.node, cause).with_attempts(attempts));
        }
        if let Some(round) = self.failures.checked_sub(2) {
            tokio::time::sleep(self.transport.pause(round)).await;
        }
        Ok(())
    }
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed")
            .field("path", &self.path)
            .field("since", &self.since)
            .finish_non_exhaustive()
    }
}

/// How often a node must send a token if there are no changes. It is dead if it sends nothing for twice as long.
fn heartbeat(transport: &Transport) -> Duration {
    // The limits are those of the HTTP API.
    transport
        .policy
        .attempt
        .clamp(Duration::from_secs(1), Duration::from_secs(60))
}

impl Connection {
    /// `None` at the end of the answer.
    async fn next_line(&mut self, limit: Duration) -> Result<Option<Bytes>, Cause> {
        loop {
            if let Some(end) = self.buffer[self.searched..].iter().position(|&byte| byte == b'\n') {
                let line = self.buffer.split_to(self.searched + end + 1).freeze();
                self.searched = 0;
                if line.trim_ascii().is_empty() {
                    continue;
                }
                return Ok(Some(line));
            }
            self.searched = self.buffer.len();
            if self.searched > MAX_ANSWER_BYTES {
                return Err(Cause::Unreadable(format!("a line exceeds {MAX_ANSWER_BYTES} bytes")));
            }
            match tokio::time::timeout(limit, self.body.frame()).await {
                Ok(Some(Ok(frame))) => self.buffer.extend_from_slice(frame.data_ref().unwrap_or(&Bytes::new())),
                Ok(Some(Err(error))) => return Err(Cause::Lost(innermost(&error))),
                Ok(None) if self.buffer.is_empty() => return Ok(None),
                Ok(None) => return Err(Cause::Lost("in the middle of a line".to_owned())),
                Err(_) => return Err(Cause::TimedOut(limit)),
            }
        }
    }
}

enum Parsed {
    Event(Event),
    /// Why the node ends the feed.
    Failure(Box<Problem>),
}

/// All members of all kinds of lines.
#[derive(Deserialize)]
struct Line {
    error: Option<Box<Problem>>,
    op: Option<String>,
    token: Option<String>,
    region: Option<String>,
    behind: Option<u64>,
    state: Option<String>,
    key: Option<JsonKey>,
    id: Option<String>,
    context: Option<Context>,
    revision: Option<u64>,
    etag: Option<String>,
    reason: Option<Removal>,
    /// All versions, if there are several.
    #[serde(default)]
    versions: Vec<Version>,
    // The latest version. Listed here because `serde(flatten)` would copy the value.
    #[serde(default, with = "encoding::optional")]
    value: Option<Bytes>,
    content_type: Option<String>,
    #[serde(default)]
    meta: BTreeMap<String, String>,
    modified: Option<String>,
    expires: Option<String>,
}

impl Line {
    fn parse(self) -> Result<Parsed, String> {
        match self.error {
            Some(problem) => Ok(Parsed::Failure(problem)),
            None => self.event().map(Parsed::Event),
        }
    }

    fn event(self) -> Result<Event, String> {
        match (self.op.as_deref(), self.token, self.state.as_deref()) {
            (None, Some(token), _) => return Ok(Event::Token(token)),
            (Some("snapshot"), _, Some("begin")) => return Ok(Event::SnapshotBegin),
            (Some("snapshot"), _, Some("end")) => return Ok(Event::SnapshotEnd),
            (Some("put" | "delete"), ..) => {}
            // A client that skipped it might lose a change.
            (op, ..) => return Err(format!("unknown operation {op:?}")),
        }
        let missing = |what| move || format!("it has no {what}");
        let mut context = self.context.or(self.revision.map(Context::at));
        let state = if self.op.as_deref() == Some("delete") {
            context = context.map(Context::of_delete);
            let reason = self.reason.unwrap_or(Removal::Other);
            KeyState::Absent { reason }
        } else {
            let mut versions = self.versions;
            if versions.is_empty() {
                versions.push(Version {
                    bytes: self.value,
                    content_type: self.content_type,
                    meta: self.meta,
                    modified: self.modified,
                    expires: self.expires,
                });
            }
            let etag = self.etag;
            KeyState::Present { etag, versions }
        };
        Ok(Event::Key(KeyEvent {
            key: self.key.ok_or_else(missing("key"))?.0,
            id: self.id.ok_or_else(missing("id"))?,
            context: context.ok_or_else(missing("context"))?,
            state,
        }))
    }
}
