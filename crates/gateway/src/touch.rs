//! Changes when a value expires, without the client sending the value.
//!
//! It reads the value, and writes the same one on the condition that the key still has it. If another write has come in between, it begins again.
//! A strong bucket does it in one step.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use annulus_coordinator::{
    Action, Answer, Condition, Failure, Found, Idempotency, Level, Line, NewValue, Operation, Options, Outcome,
    Transacted, Transaction, refuse_quorums,
};
use annulus_ring::{Bucket, Key};

use crate::{
    Client, Expiry, Past, Refusal, Session, Transport, WriteCondition,
    keys::{condition_failed, key_request, modified},
};

/// Without a `timeout`, no attempt begins after this time.
const LONGEST: Duration = Duration::from_secs(5);

/// A request to change when a value expires.
#[derive(Debug)]
pub struct Touch<'a> {
    /// The key.
    pub address: (&'a Bucket, &'a Key),
    /// When its value should expire.
    pub expiry: Expiry,
    /// What the client expects of the value.
    pub condition: &'a WriteCondition,
    /// The options of its reads and writes. `timeout` is for all of them together.
    pub options: Options,
    /// Only an eventual bucket uses it.
    pub session: &'a Session,
    /// Only a strong bucket uses it.
    pub idempotency: Option<Idempotency>,
}

/// What has become of a [`Touch`].
#[derive(Debug)]
pub enum Touched {
    /// The answer of an eventual bucket to the write, and when the value now expires, in milliseconds since 1970.
    Written(Answer, u64),
    /// A key of an eventual bucket has no value, or several. Nothing was written.
    NoSingleValue(Found),
    /// The answer of a strong bucket.
    Transacted(Transacted),
}

impl<T: Transport> Client<T> {
    /// Changes when a value expires.
    pub async fn touch(self: &Rc<Self>, mut touch: Touch<'_>) -> Result<Touched, Refusal> {
        let end = Instant::now() + touch.options.timeout.unwrap_or(LONGEST);
        match self.declared(touch.address.0).await? {
            // Counters, sets and maps have no single value to write again. Without this check, the answer would depend on whether the key exists.
            Some(config) if config.conflicts.is_typed() => {
                let bucket = touch.address.0.to_string();
                let detail = "its keys are counters, sets or maps, and op=touch is only for values".to_owned();
                return Err(Failure::WrongOperation { bucket, detail }.into());
            }
            Some(config) if config.placement.is_strong() => {
                return self.touch_strong(touch).await.map(Touched::Transacted);
            }
            // Only this level sees what another region has acknowledged alone.
            Some(config) if config.w == Level::LocalQuorum => {
                (touch.options.r, touch.options.w) = (Some(Level::EachQuorum), Some(Level::EachQuorum));
            }
            _ => {}
        }
        let mut outcome = Outcome::None;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(Refusal::KeptWriting(outcome));
            }
            let options = Options {
                timeout: touch.options.timeout.map(|_| left),
                ..touch.options
            };
            let found = self.find(touch.address, options, touch.session.clone()).await?;
            let [version] = &found.versions[..] else {
                return Ok(Touched::NoSingleValue(found));
            };
            check(touch.condition, &found)?;
            let expires = touch.expiry.time();
            if let Some(refusal) = touch.expiry.refusal(Past::Refused) {
                return Err(refusal.into());
            }
            let operation = Operation::Write {
                value: Some(NewValue {
                    value: version.value.clone(),
                    content_type: version.content_type.clone(),
                    meta: version.meta.clone(),
                }),
                token: None,
                condition: Some(Condition::Touched(found.etag)),
            };
            let write = key_request(touch.address, operation, touch.expiry.add_to(options));
            match self.ask(touch.session.clone().with(write)).await {
                Err(Failure::ConditionFailed { .. }) => {}
                Err(Failure::Contended { .. }) => outcome = Outcome::Unknown,
                reply => return Ok(Touched::Written(reply?, expires)),
            }
        }
    }

    async fn touch_strong(self: &Rc<Self>, touch: Touch<'_>) -> Result<Transacted, Refusal> {
        refuse_quorums(&touch.options)?;
        let (condition, refusal) = match touch.condition {
            WriteCondition::Node(condition) => (condition.clone(), None),
            WriteCondition::UnmodifiedSince(date) => self.unmodified_since(*date, touch.address, touch.options).await?,
        };
        let Options { ttl, expires, .. } = touch.expiry.add_to(touch.options);
        let transaction = Transaction {
            bucket: touch.address.0.clone(),
            lines: vec![Line {
                key: touch.address.1.clone(),
                condition,
                action: Action::Touch,
                ttl,
                expires,
            }],
            timeout: touch.options.timeout,
            idempotency: touch.idempotency,
        };
        match refusal.or_else(|| touch.expiry.refusal(Past::Refused)) {
            Some(refusal) => self.first_answer(transaction, refusal).await,
            None => self.transact_line(transaction).await,
        }
    }
}

/// Checks the client's condition. The node only checks that the value is still the one that this has seen.
fn check(condition: &WriteCondition, found: &Found) -> Result<(), Failure> {
    let holds = match condition {
        WriteCondition::Node(Some(Condition::Match(etags))) => etags.contains(&found.etag),
        WriteCondition::Node(_) => true,
        WriteCondition::UnmodifiedSince(date) => modified(&found.versions) <= *date,
    };
    holds.ok_or_else(|| condition_failed(Some(found.etag)))
}
