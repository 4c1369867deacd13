//! Locks in strong buckets. A holder counts the `ttl` from when it sent its request, so it gives up before the cluster ends the lock.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{StatusCode, header::IF_NONE_MATCH};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::{sleep, sleep_until},
};

use crate::{
    Consistency,
    call::{Call, KEYS, named},
    client::Client,
    error::{Cause, Error},
    once::random_id,
    options::Options,
    path,
    problem::Outcome,
    touch::lifetime,
    value::{Condition, Context, Put, Read, Value},
};

/// How long one request waits for the holder to change. After that, a node that hangs is noticed.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// The pause after a failed request.
const PAUSE: Duration = Duration::from_millis(50);
/// The least time for a request of a renewal.
const SHORTEST_RENEWAL: Duration = Duration::from_millis(500);
/// A longer `ttl` is a mistake: nobody would wait so long for a holder that has died.
const LONGEST_TTL: Duration = Duration::from_secs(365 * 24 * 3600);

/// A lock that was acquired. A task renews it until it is released or dropped.
///
/// Dropping it releases it in the background, if the runtime lives long enough. Otherwise it ends with its `ttl`.
#[derive(Debug)]
pub struct Lock {
    token: u64,
    /// Until when it is held for certain. `None` once it is lost.
    until: watch::Receiver<Option<Instant>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
    operation: String,
}

impl Lock {
    /// The fencing token. Each later holder has a greater one. Send it with what you do under the lock, so that the receiver can refuse a
    /// holder that was delayed beyond its `ttl`.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Until when the lock is held, even if no further renewal succeeds. `None` if it is lost.
    #[must_use]
    pub fn held_until(&self) -> Option<Instant> {
        self.until.borrow().filter(|until| Instant::now() < *until)
    }

    /// Waits for the next renewal, and returns [`held_until`](Self::held_until). Returns `None` as soon as the lock is lost.
    pub async fn renewed(&mut self) -> Option<Instant> {
        self.held_until()?;
        self.until.changed().await.ok()?;
        self.held_until()
    }

    /// Waits until the lock is lost: its `ttl` has passed without a renewal, or somebody else has changed the key.
    pub async fn lost(&self) {
        // An error means that the task has ended, and renews nothing.
        let _ = self.until.clone().wait_for(Option::is_none).await;
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// [`Cause::LockLost`] if it was lost before. After other errors, it ends with its `ttl`.
    pub async fn release(self) -> Result<(), Error> {
        drop(self.stop);
        let ended = self.task.await;
        ended.unwrap_or_else(|_| Err(Error::of(self.operation, Cause::LockLost)))
    }
}

impl Client {
    /// Acquires a lock, which is a key in a strong bucket. Waits while another holder has it, for at most `wait`, or without a limit.
    ///
    /// If this process dies or cannot reach the cluster, the lock ends after `ttl`. Choose one that is well above the few seconds of an
    /// election.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn send_invoices(token: u64) {}
    /// # async fn example(client: annulus_client::Client) -> Result<(), annulus_client::Error> {
    /// let lock = client.lock("locks", "invoices", Duration::from_secs(30), None).await?;
    /// tokio::select! {
    ///     () = send_invoices(lock.token()) => {}
    ///     () = lock.lost() => {}
    /// }
    /// lock.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Cause::Invalid`] if the bucket is not strong, and [`Cause::Locked`] if another holder still has the lock after `wait`. Once the
    /// cluster has answered, [transient](Error::is_transient) errors are returned only after `wait`.
    pub async fn lock(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Result<Lock, Error> {
        let end = wait.and_then(|wait| Instant::now().checked_add(wait));
        let operation = named("lock", bucket, key.as_ref());
        if ttl.is_zero() || ttl > LONGEST_TTL {
            return Err(Error::invalid(operation, "the ttl must be above 0 and at most a year"));
        }
        let declared = match self.bucket(bucket).await {
            Err(error) if error.status() == Some(404) => None,
            declaration => declaration?.consistency,
        };
        if declared != Some(Consistency::Strong) {
            let why =
                "the bucket is not strong, so two clients could hold the lock; declare one with consistency strong";
            return Err(Error::invalid(operation, why));
        }
        let mut client = self.clone();
        // A session sends one request at a time, so renewals would wait for others.
        client.scope.session = None;
        let place = LockKey {
            client,
            path: path::key(KEYS, bucket, key.as_ref()).map_err(|why| Error::invalid(&operation, why))?,
            bucket: bucket.to_owned(),
            key: key.as_ref().to_vec(),
            operation,
            ttl,
        };
        let claim = place.acquire(end).await?;
        let (sender, until) = watch::channel(Some(claim.sent + ttl));
        let (stop, stopped) = oneshot::channel();
        Ok(Lock {
            token: claim.token,
            operation: place.operation.clone(),
            task: tokio::spawn(place.hold(claim, sender, stopped)),
            until,
            stop,
        })
    }
}

/// The key of a lock.
struct LockKey {
    client: Client,
    operation: String,
    bucket: String,
    key: Vec<u8>,
    path: String,
    ttl: Duration,
}

/// A value that this client has written to the key.
struct Claim {
    /// Random. It shows whether a write with an unknown outcome has taken effect.
    value: Bytes,
    token: u64,
    /// That of the last write that is known to have taken effect.
    context: Context,
    /// When that write, or an earlier one, was first sent.
    sent: Instant,
}

impl LockKey {
    async fn acquire(&self, end: Option<Instant>) -> Result<Claim, Error> {
        let is_over = || end.is_some_and(|end| Instant::now() >= end);
        let mut unknown = Vec::new();
        loop {
            let error = match self.try_acquire(&mut unknown, end).await {
                Ok(Some(claim)) => return Ok(claim),
                Ok(None) if is_over() => Error::of(self.operation.clone(), Cause::Locked),
                Ok(None) => continue,
                Err(error) => error,
            };
            if is_over() || !error.is_transient() {
                return Err(error);
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns `None` when another holder has left, or at `end`. `unknown` has the earlier attempts that may have taken effect.
    async fn try_acquire(
        &self,
        unknown: &mut Vec<(Bytes, Instant)>,
        end: Option<Instant>,
    ) -> Result<Option<Claim>, Error> {
        let (value, sent) = (Bytes::from(random_id()), Instant::now());
        let put = self.put(&value).only_if(Condition::Absent);
        let (value, context, sent) = match self.client.put(&self.bucket, &self.key, put, &Options::default()).await {
            Ok(written) => (value, written.context, sent),
            Err(error) if error.status() == Some(412) => match self.await_turn(unknown, end).await? {
                Some((own, sent)) => (own.bytes, own.context, sent),
                None => return Ok(None),
            },
            Err(error) => {
                unknown.extend((error.outcome() == Some(Outcome::Unknown)).then_some((value, sent)));
                return Err(error);
            }
        };
        let token = context.revision().ok_or_else(|| self.no_longer_strong())?;
        let mut claim = Claim {
            value,
            token,
            context,
            sent,
        };
        // After a late answer, the lock may be nearly over, or belong to somebody else.
        if sent.elapsed() > self.ttl / 3 {
            unknown.push((claim.value.clone(), sent));
            if !self.renew(&mut claim, &Options::default()).await? {
                return Ok(None);
            }
            if claim.sent.elapsed() >= self.ttl {
                return Err(Error::of(self.operation.clone(), Cause::TimedOut(self.ttl)));
            }
        }
        Ok(Some(claim))
    }

    /// Waits until the key has no value, or until `end`. Returns the value, and when it was sent, if it is one of `own`.
    async fn await_turn(
        &self,
        own: &[(Bytes, Instant)],
        end: Option<Instant>,
    ) -> Result<Option<(Value, Instant)>, Error> {
        let mut read = self.client.get(&self.bucket, &self.key, &Options::default()).await?;
        while let Some(holder) = read.values().first() {
            holder.revision.ok_or_else(|| self.no_longer_strong())?;
            if let Some((_, sent)) = own.iter().find(|(value, _)| *value == holder.bytes) {
                return Ok(Some((holder.clone(), *sent)));
            }
            let left = end.map_or(LONGEST_WAIT, |end| end.saturating_duration_since(Instant::now()));
            if left.is_zero() {
                break;
            }
            if let Some(changed) = self.await_change(holder, left.min(LONGEST_WAIT)).await? {
                read = changed;
            }
        }
        Ok(None)
    }

    /// `None` if the key is unchanged after this time.
    async fn await_change(&self, holder: &Value, wait: Duration) -> Result<Option<Read>, Error> {
        let transport = &self.client.transport;
        let limit = wait + transport.policy.attempt;
        let call = Call {
            timeout: Some(limit),
            deadline: Some(limit),
            // Another attempt would wait for the whole time again.
            attempts: Some(1),
            ..Call::get(&self.operation, &self.path)
        };
        let etag = holder.etag.as_deref().unwrap_or_default();
        let call = call
            .parameter("wait", lifetime(wait))
            .header(IF_NONE_MATCH, "entity tag", Some(etag))?;
        let reply = transport.call(call).await?;
        if reply.status == StatusCode::NOT_MODIFIED {
            return Ok(None);
        }
        reply.read().map(Some)
    }

    async fn hold(
        self,
        mut claim: Claim,
        until: watch::Sender<Option<Instant>>,
        stop: oneshot::Receiver<()>,
    ) -> Result<(), Error> {
        tokio::select! {
            () = self.keep(&mut claim, &until) => {}
            _ = stop => {}
        }
        if until.send_replace(None).is_none_or(|until| until <= Instant::now()) {
            return Err(self.lost());
        }
        let options = within(self.ttl.min(self.client.transport.policy.deadline));
        loop {
            match self
                .client
                .delete(&self.bucket, &self.key, Some(&claim.context), &options)
                .await
            {
                Err(error) if error.status() == Some(412) => {}
                deleted => return deleted.map(drop),
            }
            if !self.catch_up(&mut claim, &options).await? {
                return Err(self.lost());
            }
        }
    }

    /// Renews the lock until it is lost. No error ends this early, because an election or a restart may be over in time.
    async fn keep(&self, claim: &mut Claim, until: &watch::Sender<Option<Instant>>) {
        // A node that hangs must not use up all the time.
        let options = within((self.ttl / 5).max(SHORTEST_RENEWAL));
        loop {
            let end = claim.sent + self.ttl;
            sleep_until((claim.sent + self.ttl / 3).into()).await;
            let renewal = async {
                while Instant::now() < end {
                    match self.renew(claim, &options).await {
                        Ok(is_held) => return is_held,
                        Err(_) => sleep(PAUSE).await,
                    }
                }
                false
            };
            // The holder may have seen that the time is over, so a late answer does not bring the lock back.
            if tokio::time::timeout_at(end.into(), renewal).await != Ok(true) || Instant::now() >= end {
                until.send_replace(None);
                return;
            }
            until.send_replace(Some(claim.sent + self.ttl));
        }
    }

    /// Returns whether the key still had this claim.
    async fn renew(&self, claim: &mut Claim, options: &Options) -> Result<bool, Error> {
        loop {
            let (put, sent) = (self.put(&claim.value).context(&claim.context), Instant::now());
            match self.client.put(&self.bucket, &self.key, put, options).await {
                Ok(written) => {
                    (claim.context, claim.sent) = (written.context, sent);
                    return Ok(true);
                }
                Err(error) if error.status() != Some(412) => return Err(error),
                Err(_) if self.catch_up(claim, options).await? => {}
                Err(_) => return Ok(false),
            }
        }
    }

    /// Finds the revision of a renewal whose answer was lost. Returns whether the key still has this claim.
    async fn catch_up(&self, claim: &mut Claim, options: &Options) -> Result<bool, Error> {
        match self.client.get(&self.bucket, &self.key, options).await? {
            Read::One(value) if value.bytes == claim.value && value.revision > claim.context.revision() => {
                claim.context = value.context;
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    fn put(&self, value: &Bytes) -> Put {
        Put {
            ttl: Some(self.ttl),
            ..Put::new(value.clone()).content_type("text/plain")
        }
    }

    fn lost(&self) -> Error {
        Error::of(self.operation.clone(), Cause::LockLost)
    }

    fn no_longer_strong(&self) -> Error {
        Error::invalid(&self.operation, "the bucket is no longer strong")
    }
}

fn within(deadline: Duration) -> Options {
    Options {
        deadline: Some(deadline),
        ..Options::default()
    }
}
