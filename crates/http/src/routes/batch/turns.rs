//! Makes each line of a batch that has an `Idempotency-Key` take effect at most once, even if a retry has moved, added or removed lines.
//!
//! A strong bucket remembers answers for each tag. So a line's key is that of the batch with its number among the lines that write to its tag.
//! A line begins only when the answer of the previous one is remembered. The remembered lines of a tag are thus always its first ones. In a
//! changed batch, the first line that differs gets `422`, and stops those after it.

use std::{collections::HashMap, rc::Rc};

use annulus_coordinator::{Idempotency, KeyRequest, Outcome};
use annulus_ring::Bucket;
use bytes::Bytes;
use http::StatusCode;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::{
    idempotency::{Keyed, complete},
    limits::MAX_KEYED_TAGS,
    problem::{EARLIER_LINE_FAILED, LIMIT_REACHED, Problem},
    state::Connection,
};

/// The lines of one batch that write.
pub(super) struct Turns {
    keyed: Box<Keyed>,
    /// By a hash of the bucket and the tag.
    latest: HashMap<u128, Latest>,
}

/// The latest line of a tag.
struct Latest {
    /// Its number among the lines of the tag, from 1.
    nth: u64,
    remembered: oneshot::Receiver<()>,
}

/// One line that writes. If this is dropped before [`Turn::end`], the later lines of its tag are refused.
pub(super) struct Turn {
    keyed: Keyed,
    line: Bytes,
    after: After,
    remembered: oneshot::Sender<()>,
}

enum After {
    Nothing,
    Line(oneshot::Receiver<()>),
    TooManyTags,
}

impl Turns {
    pub(super) fn new(keyed: Box<Keyed>) -> Turns {
        Turns {
            keyed,
            latest: HashMap::new(),
        }
    }

    /// Puts a line behind the earlier ones of its tag. `place` is its number in the whole batch.
    pub(super) fn add(&mut self, place: u64, line: Bytes, request: &KeyRequest) -> Box<Turn> {
        let tag = xxh3_128_with_seed(request.key.tag(), xxh3_64(request.bucket.as_str().as_bytes()));
        let (nth, after) = match self.latest.remove(&tag) {
            Some(latest) => (latest.nth + 1, After::Line(latest.remembered)),
            None if self.latest.len() < MAX_KEYED_TAGS => (1, After::Nothing),
            None => (place, After::TooManyTags),
        };
        let (sender, remembered) = oneshot::channel();
        if !matches!(after, After::TooManyTags) {
            self.latest.insert(tag, Latest { nth, remembered });
        }
        Box::new(Turn {
            keyed: self.keyed.of_line(nth, place),
            line,
            after,
            remembered: sender,
        })
    }
}

impl Turn {
    /// Waits until the line may begin. Returns what lets the node recognise its retries. Only a strong bucket refuses a line.
    pub(super) async fn begin(
        &mut self,
        connection: &Rc<Connection>,
        bucket: &Bucket,
    ) -> Result<Option<Box<Idempotency>>, Problem> {
        let refusal = match &mut self.after {
            After::Nothing => None,
            After::Line(remembered) => remembered.await.err().map(|_| {
                EARLIER_LINE_FAILED.because("an earlier line with the same tag has failed, so this one was not begun")
            }),
            After::TooManyTags => {
                let detail = format!("a batch with an Idempotency-Key may write to {MAX_KEYED_TAGS} tags; split it");
                Some(LIMIT_REACHED.because(detail).fact("limit", MAX_KEYED_TAGS))
            }
        };
        if let Some(refusal) = refusal
            && connection.is_strong(bucket).await?
        {
            return Err(refusal.outcome(Outcome::None));
        }
        let line = std::mem::take(&mut self.line);
        complete(Some(Box::new(self.keyed.clone())), connection, (bucket, b""), &line).await
    }

    /// Lets the next line of the tag begin, if a strong bucket remembers this result.
    pub(super) fn end(self, failure: Option<&Problem>) {
        if failure.is_none_or(|problem| problem.status() == StatusCode::PRECONDITION_FAILED) {
            // The batch may have ended.
            let _ = self.remembered.send(());
        }
    }
}
