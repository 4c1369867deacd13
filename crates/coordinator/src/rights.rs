//! Decides what a client may ask. A refusal depends only on the request and the rights, never on which keys exist.

use annulus_ring::Bucket;
use bytes::Bytes;

use crate::consumer::Consumer;
use crate::failure::Failure;
use crate::table::{Needs, Request};

/// What a right allows. Writing includes reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum May {
    /// Read keys, list them, and follow their changes.
    Read,
    /// Also write and delete them.
    Write,
}

impl May {
    /// `read` or `write`.
    pub fn as_str(self) -> &'static str {
        match self {
            May::Read => "read",
            May::Write => "write",
        }
    }
}

/// The right to use some keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Right {
    /// Their bucket. `None` for all buckets.
    pub bucket: Option<Bucket>,
    /// They begin with these bytes. May be empty.
    pub prefix: Bytes,
    /// What is allowed.
    pub may: May,
}

/// All that a client may do.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rights {
    /// Which keys it may use.
    pub keys: Vec<Right>,
    /// Whether it may see metrics and the state of the cluster.
    pub is_monitor: bool,
    /// Whether it may do everything.
    pub is_admin: bool,
}

impl Rights {
    /// The request to give to the node, if these rights allow it.
    ///
    /// # Errors
    /// [`Failure::Forbidden`] names the right that is missing.
    pub fn permit(&self, request: Request) -> Result<Request, Failure> {
        match request.policy().needs {
            Needs::Nothing => Ok(()),
            Needs::Key(may, bucket, key) => self.need_key(may, bucket, key.as_bytes()),
            Needs::Lines(transaction) => transaction.lines.iter().try_for_each(|line| {
                let may = if line.action.writes() { May::Write } else { May::Read };
                self.need_key(may, &transaction.bucket, line.key.as_bytes())
            }),
            Needs::Prefix(bucket, prefix) => self.need_prefix(bucket, prefix),
            Needs::Bucket(bucket) => need(self.sees(bucket), || format!("a right in bucket {bucket}")),
            Needs::Consumer if !self.is_admin => return Ok(Request::WithRights(Box::new((self.clone(), request)))),
            Needs::Everything => self.need_everything(),
            Needs::Monitor => self.need_monitor(),
            Needs::Consumer | Needs::Admin => self.need_admin(),
        }?;
        Ok(request)
    }

    /// A consumer belongs to all who may read its keys. The refusal does not say which these are.
    ///
    /// # Errors
    /// [`Failure::Forbidden`].
    pub fn need_consumer(&self, consumer: &Consumer) -> Result<(), Failure> {
        need(self.allows(May::Read, &consumer.bucket, &consumer.prefix), || {
            "the right to read all keys of the consumer".to_owned()
        })
    }

    /// A monitor sees all consumers, but not their tokens: these can contain a key.
    pub(crate) fn filter_consumer(&self, consumer: &mut Consumer) -> Result<(), Failure> {
        let may_read = self.need_consumer(consumer);
        if may_read.is_err() && self.is_monitor {
            consumer.token = None;
            return Ok(());
        }
        may_read
    }

    /// For metrics and the state of the cluster.
    ///
    /// # Errors
    /// [`Failure::Forbidden`].
    pub fn need_monitor(&self) -> Result<(), Failure> {
        need(self.is_monitor || self.is_admin, || {
            "the right to monitor the cluster".to_owned()
        })
    }

    /// For changes of the cluster, its buckets and its accounts.
    ///
    /// # Errors
    /// [`Failure::Forbidden`].
    pub fn need_admin(&self) -> Result<(), Failure> {
        need(self.is_admin, || "the rights of an administrator".to_owned())
    }

    fn need_everything(&self) -> Result<(), Failure> {
        let reads_all = |right: &Right| right.bucket.is_none() && right.prefix.is_empty();
        need(
            self.is_admin || (self.is_monitor && self.keys.iter().any(reads_all)),
            || "the rights to read all buckets and to monitor the cluster".to_owned(),
        )
    }

    fn need_key(&self, may: May, bucket: &Bucket, key: &[u8]) -> Result<(), Failure> {
        need(self.allows(may, bucket, key), || {
            format!("the right to {} this key of bucket {bucket}", may.as_str())
        })
    }

    fn need_prefix(&self, bucket: &Bucket, prefix: &[u8]) -> Result<(), Failure> {
        need(self.allows(May::Read, bucket, prefix), || match prefix {
            [] => format!("the right to read all keys of bucket {bucket}, or a `prefix` that a right covers"),
            _ => format!("the right to read all keys with this prefix in bucket {bucket}"),
        })
    }

    /// Whether one right covers all keys that begin with `start`.
    fn allows(&self, may: May, bucket: &Bucket, start: &[u8]) -> bool {
        let covers = |right: &Right| right.may >= may && start.starts_with(&right.prefix);
        self.is_admin || self.in_bucket(bucket).any(covers)
    }

    /// Whether the client may know of the bucket and its declaration.
    pub(crate) fn sees(&self, bucket: &Bucket) -> bool {
        self.is_admin || self.is_monitor || self.in_bucket(bucket).next().is_some()
    }

    fn in_bucket(&self, bucket: &Bucket) -> impl Iterator<Item = &Right> {
        let applies = move |right: &&Right| right.bucket.as_ref().is_none_or(|own| own == bucket);
        self.keys.iter().filter(applies)
    }
}

fn need(is_allowed: bool, needed: impl FnOnce() -> String) -> Result<(), Failure> {
    if is_allowed {
        Ok(())
    } else {
        Err(Failure::Forbidden { needed: needed() })
    }
}
