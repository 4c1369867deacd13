//! The real cluster and the real machine of `annulus backup run`. The undo of a span reads the same cluster.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use annulus_backup::{Kind, Machine, Salt, Source, SourceError, Survey};
use annulus_causality::ConflictPolicy;
use annulus_client::{
    BackupAccess, BackupPosition, BackupRequests, Cause, Client, Conflicts, Consistency, Declaration, Error,
};
use annulus_coordinator::BackedUp;
use bytes::Bytes;

use super::catalog;
use crate::when::now_ms;

pub(super) struct Cluster {
    client: Client,
    /// What the last survey had. Accounts can be large, so they are sent and encoded only when something has changed.
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    buckets: Vec<Declaration>,
    access_tag: Option<String>,
    access: BackupAccess,
    catalog: Bytes,
}

impl Cluster {
    pub(super) fn new(client: Client) -> Cluster {
        Cluster {
            client,
            known: Mutex::default(),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Source for Cluster {
    async fn survey(&self) -> Result<Survey, SourceError> {
        let access_tag = self.known().access_tag.clone();
        let survey = BackupRequests(&self.client)
            .survey(access_tag.as_deref())
            .await
            .map_err(classify)?;
        let known = &mut *self.known();
        if survey.access.is_some() || survey.buckets != known.buckets {
            let lacking = survey.buckets.iter().filter(|bucket| bucket.lacks_keys == Some(true));
            for bucket in lacking.filter(|bucket| !known.buckets.contains(bucket)) {
                crate::bucket::warn_of_lacking_keys(&bucket.bucket);
            }
            (known.buckets, known.access_tag) = (survey.buckets, Some(survey.access_tag));
            if let Some(access) = survey.access {
                known.access = access;
            }
            known.catalog = catalog::encode(&known.buckets, survey.replicas.into(), &known.access);
        }
        Ok(Survey {
            cluster: survey.cluster,
            wall_ms: survey.time_ms,
            complete_until_ms: survey.complete_until_ms,
            buckets: known
                .buckets
                .iter()
                .map(|bucket| (bucket.bucket.clone(), kind_of(bucket)))
                .collect(),
            catalog: known.catalog.clone(),
        })
    }

    async fn page(&self, bucket: &str, since: Option<&str>) -> Result<BackedUp, SourceError> {
        let body = BackupRequests(&self.client)
            .page(bucket, since)
            .await
            .map_err(classify)?;
        BackedUp::decode(body)
            .map_err(|error| SourceError::Away(format!("cannot read a page of bucket {bucket}: {error}")))
    }

    async fn keep_log(&self, id: &str, tokens: BTreeMap<String, String>) -> Result<(), SourceError> {
        let position = BackupPosition {
            id: id.to_owned(),
            tokens,
        };
        BackupRequests(&self.client)
            .put_position(&position)
            .await
            .map_err(classify)
    }
}

fn kind_of(bucket: &Declaration) -> Kind {
    let conflicts = match bucket.conflicts {
        Conflicts::Siblings => ConflictPolicy::Siblings,
        Conflicts::Lww => ConflictPolicy::LastWriteWins,
        Conflicts::Counter => ConflictPolicy::Counter,
        Conflicts::Set => ConflictPolicy::Set,
        Conflicts::Map => ConflictPolicy::Map,
    };
    Kind {
        conflicts,
        is_strong: bucket.consistency == Some(Consistency::Strong),
    }
}

#[allow(clippy::needless_pass_by_value, reason = "`map_err` passes it so")]
fn classify(error: Error) -> SourceError {
    match (error.cause(), error.status()) {
        (_, Some(401 | 403)) => SourceError::Refused(format!(
            "{error}; a backup needs an account with --read '*' and --monitor, and the undo of a span needs to read whole buckets"
        )),
        (Cause::Invalid(_), _) => SourceError::Refused(error.to_string()),
        _ => SourceError::Away(error.to_string()),
    }
}

pub(super) struct ThisMachine {
    pub(super) started: Instant,
}

impl Machine for ThisMachine {
    fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        now_ms()
    }

    fn random(&self) -> Salt {
        rand::random()
    }
}
