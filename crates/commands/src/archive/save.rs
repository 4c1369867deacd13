//! Writes an archive of one bucket, or of all of them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use annulus_client::{Bucket, Buckets, Client, Error, Options, Page, Value};

use super::{
    Contents, Entry, Stored, conflicts_of, has_ordinary_value,
    writer::{Destination, Writer},
};
use crate::{
    absent::Absent,
    bucket::{declaration_of, is_strong, portable, warn_of_lacking_keys},
    each::each,
    failure::Failure,
    keys::{Keys, is_empty_at_standby},
    output,
    patience::{Patience, until},
    report::{Outcome, Report},
    target::without_quorums,
};

/// Pause before nodes are asked again for their buckets. Restarted nodes catch up within seconds.
const PAUSE: Duration = Duration::from_millis(500);

const ABSENT: &str = "Start the nodes that are down, or add --sloppy true, which may miss the latest writes.";

const NEEDS_MAJORITY: &str = "a strong bucket needs a majority, also with --sloppy true; export the others with --bucket, or read stopped nodes with --data-dir";

pub(crate) struct Save {
    pub(crate) client: Client,
    /// `None` for all buckets.
    pub(crate) bucket: Option<String>,
    pub(crate) prefix: Vec<u8>,
    pub(crate) options: Options,
    pub(crate) deadline: Duration,
    pub(crate) concurrency: usize,
}

impl Save {
    /// Reads all keys into an archive. Returns a report of the keys. If a key fails, an earlier archive stays as it was, because a backup
    /// must be complete.
    pub(crate) async fn run(self, destination: Destination<'_>) -> Result<Report, Failure> {
        let buckets = match &self.bucket {
            Some(bucket) => vec![(bucket.clone(), declaration_of(&self.client, bucket).await?)],
            None => self.all_buckets().await?,
        };
        let replicas = self.client.ring().await?.n;
        let portable = |declaration| portable(declaration, replicas);
        let contents = match &self.bucket {
            Some(bucket) => Contents::One {
                bucket: Some(bucket.clone()),
                declaration: buckets
                    .iter()
                    .find_map(|(_, declaration)| declaration.clone())
                    .map(portable),
            },
            None => Contents::All {
                declarations: buckets
                    .iter()
                    .filter_map(|(name, declaration)| Some((name.clone(), portable(declaration.clone()?))))
                    .collect::<BTreeMap<_, _>>(),
            },
        };
        let failed = |error| Failure::new(format!("cannot write {destination}: {error}"));
        let mut writer = Writer::create(destination, contents).map_err(failed)?;
        let mut report = Report::new("export", "written", None);
        let patience = Arc::new(Patience::new(self.deadline));
        for (bucket, declaration) in buckets {
            let lacks_keys = declaration.as_ref().is_some_and(|known| known.lacks_keys == Some(true));
            if lacks_keys {
                warn_of_lacking_keys(&bucket);
                report.lack("strong-buckets", "the keys of strong buckets");
            }
            let is_strong = is_strong(declaration.as_ref());
            let options = if is_strong {
                without_quorums(&self.options)
            } else {
                self.options.clone()
            };
            let shared = Arc::new((Arc::clone(&patience), options.clone()));
            let before = writer.keys;
            let conflicts = conflicts_of(declaration.as_ref());
            let mut keys = Keys::new(&self.client, &bucket, self.prefix.clone(), options.sloppy);
            loop {
                let page = match keys.next_page().await {
                    Ok(Some(page)) => page,
                    Ok(None) => break,
                    Err(error) if lacks_keys && is_empty_at_standby(&error) => break,
                    Err(error) => {
                        let failure = Failure::from(error);
                        let is_strong_among_all = is_strong && self.bucket.is_none();
                        let failure = if is_strong_among_all {
                            failure.and(NEEDS_MAJORITY)
                        } else {
                            failure
                        };
                        return Err(self.explain(failure).await);
                    }
                };
                let read = |key: Vec<u8>| {
                    let (client, shared, bucket) = (self.client.clone(), Arc::clone(&shared), bucket.clone());
                    async move {
                        let (patience, options) = &*shared;
                        let read = read_exact(&client, &bucket, &key, &until(patience.end(), options)).await;
                        patience.learn(&read);
                        (key, read)
                    }
                };
                let mut written = Ok(());
                let done = |(key, read): (Vec<u8>, Result<Entry, Error>)| {
                    let name = format!("key {bucket}/{}", output::key(&key));
                    match read {
                        Ok(entry) if entry.values.is_empty() => report.add(name, 0, Outcome::Gone),
                        Ok(entry) if has_ordinary_value(conflicts, &entry.values) => {
                            report.add(name, 0, Outcome::Misfit)
                        }
                        Ok(mut entry) => {
                            entry.bucket = self.bucket.is_none().then(|| bucket.clone());
                            report.add(name, entry.size(), Outcome::Done);
                            if written.is_ok() {
                                written = writer.add(entry);
                            }
                        }
                        Err(error) => report.add(name, 0, Outcome::Failed(error.to_string())),
                    }
                };
                each(page, self.concurrency, read, done).await?;
                written.map_err(failed)?;
            }
            if self.bucket.is_some() && writer.keys == before && declaration.is_none() && report.failures() == 0 {
                return Err(Failure::new(format!("bucket {bucket} has no keys and is not declared")));
            }
        }
        if report.failures() > 0 {
            let failure = Failure::new(format!("{} keys could not be read", report.failures()));
            return Err(self.explain(failure).await);
        }
        writer.finish().map_err(failed)?;
        Ok(report)
    }

    /// Adds the nodes that are to blame to the failure of a read.
    async fn explain(&self, failure: Failure) -> Failure {
        match Absent::find(&self.client).await.reason() {
            Some(reason) => failure.and(&reason),
            None => failure,
        }
    }

    /// An account sees only its own buckets, so its archive would look complete. This asks about a bucket that no right names.
    async fn check_right_to_all_buckets(&self) -> Result<(), Failure> {
        let first = Page {
            prefix: self.prefix.clone(),
            limit: Some(1),
            sloppy: Some(true),
            ..Page::default()
        };
        match self.client.list("annulus-export-of-all-buckets", &first).await {
            Err(error) if error.status() == Some(403) => Err(Failure::new("this account may not read all buckets")
                .advise("Use --bucket, or an account with --read '*'.")),
            _ => Ok(()),
        }
    }

    /// All buckets, and how they are declared. Waits until enough nodes have named theirs, unless the user has chosen `--sloppy true`.
    /// Does not wait for nodes that are down.
    async fn all_buckets(&self) -> Result<Vec<(String, Option<Bucket>)>, Failure> {
        self.check_right_to_all_buckets().await?;
        let patience = Patience::new(self.deadline);
        let end = patience.end();
        loop {
            let Buckets { buckets, complete } = self.client.all_buckets().await?;
            if complete || self.options.sloppy == Some(true) {
                let with_declaration = |bucket: Bucket| (bucket.name.clone(), bucket.declared.then_some(bucket));
                return Ok(buckets.into_iter().map(with_declaration).collect());
            }
            let absent = Absent::find(&self.client).await;
            if let Some(reason) = absent.reason().filter(|_| !absent.down.is_empty()) {
                return Err(Failure::new(format!("too few nodes can name their buckets: {reason}")).advise(ABSENT));
            }
            if std::time::Instant::now() + PAUSE >= end {
                return Err(
                    Failure::new("too few nodes could name their buckets, so some may be missing").advise(
                        "`annulus status` shows which nodes are not ready. Try again when they are, or use --bucket.",
                    ),
                );
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// The entry of a key, without its bucket.
async fn read_exact(client: &Client, bucket: &str, key: &[u8], options: &Options) -> Result<Entry, Error> {
    let stored = |values: &[Value]| values.iter().map(Stored::from).collect();
    let exact = client.get_exact(bucket, key, options).await?;
    let (values, parts) = (stored(&exact.values), stored(&exact.parts));
    Ok(Entry::new(None, key.to_vec(), values, parts))
}
