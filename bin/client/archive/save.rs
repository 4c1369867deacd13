//! Writes an archive of one bucket, or of all of them.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use annulus_client::{Bucket, Buckets, Client, Error, JsonKey, Options, Page, Read};

use super::{Contents, Entry, Stored, writer::Writer};
use crate::client::{
    absent::Absent,
    bucket::declaration_of,
    each::each,
    failure::Failure,
    keys::Keys,
    output,
    patience::{Patience, until},
    report::{Outcome, Report},
    target::Target,
};

/// Pause before nodes are asked again for their buckets. Restarted nodes catch up within seconds.
const PAUSE: Duration = Duration::from_millis(500);

const ABSENT: &str =
    "Start the nodes that are down, or add --sloppy true. The archive may then lack the latest writes.";

pub(crate) struct Save<'t> {
    pub(crate) target: &'t Target,
    pub(crate) client: Client,
    /// `None` for all buckets.
    pub(crate) bucket: Option<String>,
    pub(crate) prefix: Vec<u8>,
    pub(crate) options: Options,
    pub(crate) deadline: Duration,
    pub(crate) concurrency: usize,
}

impl Save<'_> {
    /// Reads all keys into an archive. Returns a report of the keys. If a key fails, an earlier archive stays as it was, because a backup
    /// must be complete.
    pub(crate) async fn run(self, path: &Path) -> Result<Report, Failure> {
        let buckets = match &self.bucket {
            Some(bucket) => vec![(bucket.clone(), declaration_of(&self.client, bucket).await?)],
            None => self.all_buckets().await?,
        };
        let contents = match &self.bucket {
            Some(bucket) => Contents::One {
                bucket: Some(bucket.clone()),
                declaration: buckets.iter().find_map(|(_, declaration)| declaration.clone()),
            },
            None => Contents::All {
                declarations: buckets
                    .iter()
                    .filter_map(|(name, declaration)| Some((name.clone(), declaration.clone()?)))
                    .collect::<BTreeMap<_, _>>(),
            },
        };
        let failed = |error| Failure::new(format!("cannot write {}: {error}", path.display()));
        let mut writer = Writer::create(path, contents).map_err(failed)?;
        let mut report = Report::new("export", "written", None);
        let shared = Arc::new((Patience::new(self.deadline), self.options.clone()));
        for (bucket, declaration) in buckets {
            let before = writer.keys;
            let mut keys = Keys::new(
                self.target,
                &bucket,
                self.prefix.clone(),
                self.options.sloppy,
                self.deadline,
            )?;
            loop {
                let page = match keys.next_page().await {
                    Ok(Some(page)) => page,
                    Ok(None) => break,
                    Err(error) => return Err(self.explain(error.into()).await),
                };
                let read = |key: Vec<u8>| {
                    let (client, shared, bucket) = (self.client.clone(), Arc::clone(&shared), bucket.clone());
                    async move {
                        let (patience, options) = &*shared;
                        let read = client.get(&bucket, &key, &until(patience.end(), options)).await;
                        patience.learn(&read);
                        (key, read)
                    }
                };
                let mut written = Ok(());
                let done = |(key, read): (Vec<u8>, Result<Read, Error>)| {
                    let name = format!("key {bucket}/{}", output::key(&key));
                    match read {
                        Ok(Read::None { .. }) => report.add(name, 0, Outcome::Gone),
                        Ok(read) => {
                            let size = read.values().iter().map(|value| value.bytes.len() as u64).sum();
                            let values = read.values().iter().map(Stored::from).collect();
                            if written.is_ok() {
                                written = writer.add(Entry {
                                    bucket: self.bucket.is_none().then(|| bucket.clone()),
                                    key: JsonKey(key),
                                    values,
                                });
                            }
                            report.add(name, size, Outcome::Done);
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
            ..Page::default()
        };
        match self.client.list("annulus-export-of-all-buckets", &first).await {
            Err(error) if error.status() == Some(403) => Err(Failure::Failed {
                message: "this account may not read all buckets".to_owned(),
                advice: Some("Use --bucket, or an account with --read '*'."),
            }),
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
                return Err(Failure::Failed {
                    message: format!("too few nodes can name their buckets: {reason}"),
                    advice: Some(ABSENT),
                });
            }
            if std::time::Instant::now() + PAUSE >= end {
                return Err(Failure::Failed {
                    message: "too few nodes could name their buckets, so some may be missing".to_owned(),
                    advice: Some("Nodes of earlier versions cannot name them: use --bucket there."),
                });
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
