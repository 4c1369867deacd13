//! Helpers for requests about keys that take several steps: conditions on dates, and refusals that do not apply to retries.

use std::rc::Rc;

use annulus_causality::{Version, revision_of};
use annulus_coordinator::{
    Answer, BucketConfig, Condition, Failure, Found, KeyRequest, Operation, Options, Request, Transacted, Transaction,
};
use annulus_ring::{Bucket, Key};

use crate::{Client, Refusal, Transport};

/// The session that a request belongs to.
#[derive(Clone, Debug)]
pub enum Session {
    /// None.
    No,
    /// One that begins with this request.
    New,
    /// The one with this token.
    Token(String),
}

impl Session {
    /// The request in this session.
    #[inline]
    pub fn with(self, request: KeyRequest) -> Request {
        let token = match self {
            Session::No => return Request::Key(request),
            Session::New => None,
            Session::Token(token) => Some(token),
        };
        Request::InSession { token, request }
    }
}

/// When to do a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteCondition {
    /// As the node decides.
    Node(Option<Condition>),
    /// If the key was not written after this second since 1970.
    UnmodifiedSince(u64),
}

/// When the latest of these was written, in seconds since 1970.
#[inline]
pub fn modified(versions: &[Version]) -> u64 {
    let times = versions.iter().map(|version| version.modified.millis / 1000);
    times.max().unwrap_or_default()
}

pub(crate) fn condition_failed(etag: Option<u128>) -> Failure {
    Failure::ConditionFailed { etag, region: None }
}

/// A request without an idempotency key.
#[inline]
pub fn key_request((bucket, key): (&Bucket, &Key), operation: Operation, options: Options) -> KeyRequest {
    KeyRequest {
        bucket: bucket.clone(),
        key: key.clone(),
        operation,
        options,
        seen: None,
        idempotency: None,
    }
}

impl<T: Transport> Client<T> {
    /// How a bucket is declared. `None` if it is not, or if the client has no right in it, which its next request finds out.
    pub async fn declared(self: &Rc<Self>, bucket: &Bucket) -> Result<Option<BucketConfig>, Refusal> {
        match self.ask(Request::GetBucket(bucket.clone())).await {
            Ok(Answer::Bucket(view)) => Ok(Some(view.config)),
            Ok(_) => Err(Refusal::Unexpected),
            Err(Failure::NoSuchBucket { .. } | Failure::Forbidden { .. }) => Ok(None),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Whether a bucket is [declared](Client::declared) strong.
    pub async fn is_strong(self: &Rc<Self>, bucket: &Bucket) -> Result<bool, Refusal> {
        let config = self.declared(bucket).await?;
        Ok(config.is_some_and(|config| config.placement.is_strong()))
    }

    /// What the key holds now.
    pub(crate) async fn find(
        self: &Rc<Self>,
        address: (&Bucket, &Key),
        options: Options,
        session: Session,
    ) -> Result<Found, Refusal> {
        let mut answer = self
            .ask(session.with(key_request(address, Operation::Get, options)))
            .await?;
        if let Answer::InSession { answer: inner, .. } = answer {
            answer = *inner;
        }
        match answer {
            Answer::Found(found) => Ok(found),
            _ => Err(Refusal::Unexpected),
        }
    }

    /// Compares a date with what the key holds now, and returns the condition that then guards the write. The node compares no dates.
    ///
    /// In a strong bucket, a date that does not hold gives a refusal for [`Client::first_answer`] instead.
    pub async fn unmodified_since(
        self: &Rc<Self>,
        date: u64,
        address: (&Bucket, &Key),
        options: Options,
    ) -> Result<(Option<Condition>, Option<Failure>), Refusal> {
        let found = self.find(address, options, Session::No).await?;
        if found.versions.is_empty() {
            Ok((Some(Condition::Absent), None))
        } else if modified(&found.versions) <= date {
            Ok((Some(Condition::Match(vec![found.etag])), None))
        } else if revision_of(found.etag).is_some() {
            Ok((None, Some(condition_failed(Some(found.etag)))))
        } else {
            Err(condition_failed(Some(found.etag)).into())
        }
    }

    /// Runs a transaction with one line.
    pub async fn transact_line(self: &Rc<Self>, transaction: Transaction) -> Result<Transacted, Refusal> {
        match self.ask(Request::Transaction(Box::new(transaction))).await {
            Ok(Answer::Transacted(transacted)) => Ok(*transacted),
            Ok(_) => Err(Refusal::Unexpected),
            Err(Failure::LineFailed { revision, .. }) => Err(condition_failed(revision.map(u128::from)).into()),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Returns the remembered answer if this transaction of one line is the retry of one that was done. Otherwise fails with `refusal`,
    /// which is about the time or about what the key holds now. To find out, it sends the line with a condition that never holds, so
    /// nothing is written.
    pub async fn first_answer(
        self: &Rc<Self>,
        mut transaction: Transaction,
        refusal: Failure,
    ) -> Result<Transacted, Refusal> {
        use Failure::{ConditionFailed, Invalid, NoSuchBucket, WrongOperation};
        let (Some(_), [line]) = (transaction.idempotency, &mut transaction.lines[..]) else {
            return Err(refusal.into());
        };
        line.condition = Some(Condition::Match(Vec::new()));
        match self.transact_line(transaction).await {
            // The node's failure has a later revision than `refusal`.
            failed @ Err(Refusal::Failed(ConditionFailed { .. })) if matches!(refusal, ConditionFailed { .. }) => {
                failed
            }
            // An eventual bucket takes no transactions.
            Err(Refusal::Failed(
                ConditionFailed { .. } | Invalid { .. } | NoSuchBucket { .. } | WrongOperation { .. },
            )) => Err(refusal.into()),
            answer => answer,
        }
    }
}
