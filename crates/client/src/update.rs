//! Changes a value without losing what others write at the same time.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::RngExt;

use crate::{
    call::named,
    client::Client,
    error::Error,
    options::{OnUnknown, Options},
    path,
    problem::Outcome,
    turns::compute,
    value::{Condition, Put, Read, Value},
};

/// The longest pause before another attempt. It is random, so that clients that met once do not meet again.
const PAUSE: Duration = Duration::from_millis(10);

/// An update spends this part of its time waiting for others. With less for itself, it would often not learn what became of its write.
const WAITING_SHARE: f64 = 0.9;

/// The next write must have so many times the time that the last one took. It may be slower.
const TIME_FACTOR: u32 = 4;

/// A write that failed because the key had changed.
struct Conflict {
    error: Error,
    took: Duration,
}

/// Fails if there is too little time for another write after this conflict.
fn check_time(conflict: Option<&Conflict>, end: Instant, outcome: Outcome) -> Result<(), Error> {
    match conflict {
        Some(last) if Instant::now() + last.took * TIME_FACTOR >= end => {
            Err(last.error.clone().with_outcome(Some(outcome)))
        }
        _ => Ok(()),
    }
}

impl Client {
    /// Stores what `change` makes of the key's values, and returns it. There is no value if the key is missing, and there are several if
    /// they were written concurrently: merge them.
    ///
    /// Updates of one key through one client and its clones run one after the other, in the order of their calls. If another client
    /// changes the key at the same time, this calls `change` again with the new values. So `change` should do nothing but compute. While a
    /// node fails, both changes may be stored. The next update gets both.
    ///
    /// In a strong bucket, there is at most one value, and each update takes effect exactly once.
    ///
    /// The value expires when it did before, unless the [`Put`] has a `ttl` or `expires`. Its context and condition are replaced.
    ///
    /// With [`Options::idempotent`], `change` is also called again if the write may have taken effect. Use this if two calls do no harm,
    /// for example to add an item to a list that has each item once.
    ///
    /// ```no_run
    /// use std::collections::BTreeSet;
    ///
    /// use annulus_client::{Client, Options, Put};
    ///
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// let options = Options::default().idempotent();
    /// let cart = client.update("carts", "alice", |carts| {
    ///     let mut items: BTreeSet<&[u8]> = carts.iter().flat_map(|cart| cart.bytes.split(|&byte| byte == b'\n')).collect();
    ///     items.insert(b"milk");
    ///     Put::new(items.into_iter().collect::<Vec<_>>().join(&b'\n'))
    /// }, &options).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`get`](Self::get) and [`put`](Self::put). The deadline is for all attempts together.
    pub async fn update(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(&[Value]) -> Put,
        options: &Options,
    ) -> Result<Bytes, Error> {
        let key = key.as_ref();
        let operation = named("update", bucket, key);
        let path = path::key("", bucket, key).map_err(|why| Error::invalid(&operation, why))?;
        let deadline = options.deadline.unwrap_or(self.transport.policy.deadline);
        let start = Instant::now();
        let end = start + deadline;
        let turns = &self.transport.update_turns;
        let Some(_turn) = turns.enter(path, start + deadline.mul_f64(WAITING_SHARE)).await else {
            return Err(Error::busy(operation));
        };
        let mut outcome = Outcome::None;
        let mut conflict: Option<Conflict> = None;
        loop {
            check_time(conflict.as_ref(), end, outcome)?;
            let mut options = options.clone();
            // Each attempt is another request, and needs the latest value.
            (options.idempotency_key, options.stale) = (None, false);
            options.deadline = Some(end.saturating_duration_since(Instant::now()));
            let seen = self.get(bucket, key, &options).await?;
            let put = replacing(&seen, compute(|| change(seen.values())));
            let stored = put.bytes.clone();
            check_time(conflict.as_ref(), end, outcome)?;
            let start = Instant::now();
            options.deadline = Some(end.saturating_duration_since(Instant::now()));
            let Err(error) = self.put(bucket, key, put, &options).await else {
                return Ok(stored);
            };
            let has_changed = error.status() == Some(412);
            let may_repeat = options.on_unknown == OnUnknown::Retry && error.outcome() == Some(Outcome::Unknown);
            let pause = PAUSE.mul_f64(rand::rng().random());
            if has_changed {
                let error = error.into_contended(operation.clone());
                let took = start.elapsed();
                conflict = Some(Conflict { error, took });
            } else if !may_repeat || Instant::now() + pause >= end {
                return Err(error);
            } else {
                outcome = Outcome::Unknown;
            }
            tokio::time::sleep(pause).await;
        }
    }
}

/// Writes only if the key still has the values that were read.
fn replacing(seen: &Read, put: Put) -> Put {
    let has_expiry = put.ttl.is_some() || put.expires.is_some();
    // The merged value lasts as long as the last of its siblings. All have the same context and entity tag.
    let last = seen
        .values()
        .iter()
        .max_by_key(|value| (value.expires.is_none(), &value.expires));
    let put = match last {
        Some(value) if !has_expiry => put.replacing(value),
        _ => put.context(seen.context()),
    };
    let unchanged = match last {
        Some(value) => value.etag.clone().map_or(Condition::Always, Condition::Matches),
        None => Condition::Absent,
    };
    put.only_if(unchanged)
}
