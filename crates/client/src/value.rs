//! Values, the results of reads and writes, and the causal contexts that connect them.

use std::{collections::BTreeMap, fmt, str::FromStr, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A causal context: an opaque token that says which versions of a key a client has seen. A write with this context
/// replaces exactly those versions. The token is URL-safe.
///
/// Strong buckets have no causal contexts. There, the client makes one from the revision, and sends it as a [`Condition`]. So a write with it
/// gets the status 412 if the key has changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Context(String);

/// How the contexts of strong buckets begin, with and without a value. The tokens of nodes have no dot.
const PRESENT: &str = "revision.";
const ABSENT: &str = "absent.";

impl Context {
    /// The context of a value in a strong bucket. Revision 0 stands for no value.
    pub(crate) fn at(revision: u64) -> Self {
        let state = if revision == 0 { ABSENT } else { PRESENT };
        Self(format!("{state}{revision}"))
    }

    /// The context of the same write, given that it was a delete.
    pub(crate) fn of_delete(self) -> Self {
        match self.0.strip_prefix(PRESENT) {
            Some(revision) => Self(format!("{ABSENT}{revision}")),
            None => self,
        }
    }

    /// Whether it is from a strong bucket.
    #[must_use]
    pub fn is_strong(&self) -> bool {
        self.0.starts_with(PRESENT) || self.0.starts_with(ABSENT)
    }

    /// The revision of the value, write or delete in a strong bucket. `None` after a read that found no value.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        let revision = self.0.strip_prefix(PRESENT).or_else(|| self.0.strip_prefix(ABSENT))?;
        revision.parse().ok().filter(|revision| *revision > 0)
    }

    /// Wraps a token that a node returned earlier and that was kept, for example, in a file or a web form.
    #[must_use]
    pub fn new(token: impl Into<String>) -> Self {
        Self(token.into())
    }

    /// The token.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// How many of a key's replicas answered a request. Displayed as `2/3`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// The number of replicas that answered.
    pub answered: u32,
    /// The number of replicas of each key, which is the bucket's `n`.
    pub of: u32,
}

impl fmt::Display for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.answered, self.of)
    }
}

impl FromStr for Replicas {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |(answered, of): (&str, &str)| {
            Some(Self {
                answered: answered.parse().ok()?,
                of: of.parse().ok()?,
            })
        };
        text.split_once('/')
            .and_then(parse)
            .ok_or_else(|| format!("invalid replica count {text:?}: expected <answered>/<n>"))
    }
}

/// One value of a key, with its metadata.
#[derive(Clone, Debug, PartialEq)]
pub struct Value {
    /// The value itself.
    pub bytes: Bytes,
    /// The content type that it was written with.
    pub content_type: Option<String>,
    /// The `Annulus-Meta-*` headers that it was written with. Names are in lower case, without the prefix.
    pub meta: BTreeMap<String, String>,
    /// When it was written, as reported by the node.
    pub modified: Option<String>,
    /// When it expires, as RFC 3339.
    pub expires: Option<String>,
    /// The causal context of the read. It covers all values of the key, not only this one.
    pub context: Context,
    /// The strong entity tag of the key's set of values.
    pub etag: Option<String>,
    /// Its revision in a strong bucket. The revisions of a key only rise.
    pub revision: Option<u64>,
    /// How many replicas answered the read.
    pub replicas: Option<Replicas>,
    /// The region whose copies answered the read. `None` if the bucket has no [regions](crate::Bucket::regions).
    pub region: Option<String>,
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "most reads find one value")]
pub enum Read {
    /// One value.
    One(Value),
    /// Two or more values that were written concurrently. The oldest comes first. All have the same context.
    Siblings(Vec<Value>),
    /// The key was never written, or it was deleted.
    None {
        /// The causal context of the read. It covers deletes too.
        context: Context,
    },
}

impl Read {
    /// The causal context of the read.
    ///
    /// # Panics
    /// If `Siblings` is empty. The client never returns that.
    #[must_use]
    pub fn context(&self) -> &Context {
        match self {
            Self::One(value) => &value.context,
            Self::Siblings(values) => &values[0].context,
            Self::None { context } => context,
        }
    }

    /// All values of the key.
    #[must_use]
    pub fn values(&self) -> &[Value] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Siblings(values) => values,
            Self::None { .. } => &[],
        }
    }
}

/// The metadata of a key, without its values.
#[derive(Clone, Debug, PartialEq)]
pub struct Head {
    /// The number of values. 0 if the key is missing.
    pub siblings: usize,
    /// The length in bytes, if there is exactly one value.
    pub length: Option<u64>,
    /// The content type, if there is exactly one value.
    pub content_type: Option<String>,
    /// The `Annulus-Meta-*` headers, if there is exactly one value.
    pub meta: BTreeMap<String, String>,
    /// When it expires, as RFC 3339, if there is exactly one value.
    pub expires: Option<String>,
    /// The strong entity tag of the set of values.
    pub etag: Option<String>,
    /// The revision of the value in a strong bucket.
    pub revision: Option<u64>,
    /// The causal context of the read.
    pub context: Context,
}

/// A condition for a write. In a strong bucket, it is a compare-and-set. In an eventual one, two concurrent writes may both pass the check.
/// Both values are then kept as siblings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// No condition.
    #[default]
    Always,
    /// Write only if the key's values have this entity tag.
    Matches(String),
    /// Write only if the key has no value.
    Absent,
}

impl Condition {
    /// Write only if the key's value in a strong bucket has this revision.
    #[must_use]
    pub fn revision(revision: u64) -> Self {
        Self::Matches(format!("\"{revision}\""))
    }

    /// This condition, or else the one that the context of a strong bucket stands for.
    pub(crate) fn or_unchanged(&self, context: Option<&Context>) -> Self {
        match context.filter(|context| context.is_strong() && *self == Self::Always) {
            Some(context) => match context.0.strip_prefix(PRESENT) {
                Some(revision) => Self::Matches(format!("\"{revision}\"")),
                None => Self::Absent,
            },
            None => self.clone(),
        }
    }

    /// The members `if_match` and `if_none_match` of a line in a batch.
    pub(crate) fn into_members(self) -> (Option<String>, Option<&'static str>) {
        match self {
            Self::Always => (None, None),
            Self::Matches(etag) => (Some(etag), None),
            Self::Absent => (None, Some("*")),
        }
    }
}

/// A write: the value, its metadata, its context and its condition.
///
/// ```
/// use annulus_client::{Context, Put};
/// let put = Put::new("{}").content_type("application/json").meta("owner", "mia").context(&Context::new("token"));
/// assert_eq!(put.bytes, "{}");
/// ```
#[derive(Clone, Debug, Default)]
pub struct Put {
    /// The value.
    pub bytes: Bytes,
    /// Its content type. The node has a default.
    pub content_type: Option<String>,
    /// Metadata, stored as `Annulus-Meta-*`.
    pub meta: BTreeMap<String, String>,
    /// The versions that the write replaces. Without a context, the write replaces every write that was acknowledged before it began.
    pub context: Option<Context>,
    /// The condition for the write.
    pub condition: Condition,
    /// The value expires after this time. `Duration::MAX` means never. Default: that of the bucket.
    pub ttl: Option<Duration>,
    /// The value expires at this time, in the format of [`Value::expires`]. Only without `ttl`.
    pub expires: Option<String>,
}

impl Put {
    /// Writes these bytes, without a context or condition.
    #[must_use]
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self {
            bytes: bytes.into(),
            ..Self::default()
        }
    }

    /// Sets the content type.
    #[must_use]
    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.content_type = Some(content_type.into());
        self
    }

    /// Adds an `Annulus-Meta-*` header.
    #[must_use]
    pub fn meta(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.meta.insert(name.into(), value.into());
        self
    }

    /// Replaces exactly the versions that this context covers.
    #[must_use]
    pub fn context(mut self, context: &Context) -> Self {
        self.context = Some(context.clone());
        self
    }

    /// Replaces a value that was read, with all its siblings, and keeps its expiry. If it has expired since, the new value expires at
    /// once.
    ///
    /// ```no_run
    /// # use annulus_client::{Client, Error, Options, Put, Read};
    /// # async fn example(client: Client, options: Options) -> Result<(), Error> {
    /// if let Read::One(value) = client.get("logins", "7", &options).await? {
    ///     let longer = [&value.bytes[..], b"!"].concat();
    ///     client.put("logins", "7", Put::new(longer).replacing(&value), &options).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn replacing(mut self, value: &Value) -> Self {
        self.ttl = value.expires.is_none().then_some(Duration::MAX);
        self.expires.clone_from(&value.expires);
        self.context(&value.context)
    }

    /// Sets the condition.
    #[must_use]
    pub fn only_if(mut self, condition: Condition) -> Self {
        self.condition = condition;
        self
    }
}

/// An acknowledged write.
#[derive(Clone, Debug, PartialEq)]
pub struct Written {
    /// The context for the next write. It covers this write and the context that it was sent with.
    pub context: Context,
    /// The revision of the write in a strong bucket.
    pub revision: Option<u64>,
    /// How many replicas had acknowledged the write when the node answered.
    pub replicas: Option<Replicas>,
    /// The region whose copies acknowledged the write. `None` if the bucket has no [regions](crate::Bucket::regions).
    pub region: Option<String>,
    /// How many of these replicas were fallbacks.
    pub fallbacks: u32,
    /// After an increment: the counter's new value, as far as the node knows it.
    pub count: Option<i128>,
    /// After [`touch`](crate::Client::touch) or an increment: when the value expires, as RFC 3339. `None` if it does not.
    pub expires: Option<String>,
}

/// One page of a bucket's keys, in key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The keys.
    pub keys: Vec<Vec<u8>>,
    /// Where the next page starts. `None` after the last page.
    pub next: Option<String>,
}

/// Which region has answered, and how far it is behind the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Served {
    /// The region whose copies answered, or several, such as `eu, us`. `None` if the bucket has no [regions](crate::Bucket::regions).
    pub region: Option<String>,
    /// The answer may lack what other regions wrote during this time. `None` if the region is nearly equal to them.
    pub behind: Option<Duration>,
}
