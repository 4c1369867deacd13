//! Imports files of records or a Redis into a bucket, after it has checked that the cluster will take them, and that they replace no other values.

use std::{sync::Arc, time::Duration};

use annulus_client::{Client, Conflicts, Listing, Page, Problem, Put};
use indicatif::ProgressBar;

use super::{
    Address, Found, Input, Layout, Record, Skipped,
    check::{Demands, Files},
    load::{Job, Sink, Source},
    redis::Redis,
};
use crate::{
    archive::try_put,
    bucket::{declaration_of, is_strong},
    failure::Failure,
    report::Report,
    target::without_quorums,
    until_interrupted,
};

pub(crate) const NOTHING: &str = "nothing was written";
pub(crate) const REPEAT: &str = "After the cause is gone, run the same command again. If keys have changed since, it needs --replace, and overwrites them.";

pub(crate) struct Import {
    /// It gives up soon if no node answers.
    pub(crate) client: Client,
    pub(crate) bucket: String,
    pub(crate) options: annulus_client::Options,
    /// How long a batch is retried.
    pub(crate) deadline: Duration,
    /// The number of batches at a time.
    pub(crate) concurrency: usize,
    pub(crate) skipped: Skipped,
    pub(crate) may_replace: bool,
    pub(crate) is_dry: bool,
    pub(crate) json: bool,
}

impl Import {
    pub(crate) async fn files(mut self, inputs: Vec<Input>, mut layout: Layout) -> Result<(), Failure> {
        layout.skipped = self.skipped.clone();
        let mut files = Files { inputs, layout };
        // This command does not handle signals yet, so they end it while it checks.
        let checked = async {
            self.fit_to_bucket().await?;
            let demands = files.check().map_err(Failure::new)?;
            self.try_demands(&demands, &files).await.map(|()| demands.bytes)
        };
        let bytes = checked.await.map_err(|failure: Failure| failure.and(NOTHING))?;
        let source = move |sink: Sink<'_>| {
            let pass = files.pass(&ProgressBar::hidden(), &mut |_, record| sink(Found::Record(record)));
            pass.map(drop)
        };
        self.load(source, Some(bytes), None).await
    }

    /// Copies the keys that begin with `prefix`.
    pub(crate) async fn redis(mut self, address: &Address, prefix: Vec<u8>) -> Result<(), Failure> {
        let checked = async {
            self.fit_to_bucket().await?;
            // The keys are not known yet, and an account may have the right to only those.
            let problem = try_put(&self.client, &self.bucket, b"any", 0).await?;
            self.refuse(problem.filter(|problem| problem.status != 403))?;
            Redis::connect(address, prefix, self.skipped.clone(), self.deadline).map_err(Failure::new)
        };
        let mut redis = checked.await.map_err(|failure| failure.and(NOTHING))?;
        let keys = redis.expected;
        self.load(move |sink: Sink<'_>| redis.read(sink), None, keys).await
    }

    /// For an import that writes by itself: fails if one of these writes would replace another value.
    pub(crate) async fn compare(
        self,
        mut puts: impl Iterator<Item = (Vec<u8>, Put)> + Send + 'static,
    ) -> Result<(), Failure> {
        let source = move |sink: Sink<'_>| {
            let mut found = puts
                .by_ref()
                .map(|(key, put)| Found::Record(Record { key, put, ends: None }));
            let _ = found.try_for_each(sink);
            Ok(())
        };
        Arc::new(self).refuse_other_values(source).await.map(drop)
    }

    /// Returns the source, and the job that writes it.
    async fn refuse_other_values<S: Source>(self: &Arc<Self>, source: S) -> Result<(S, Job), Failure> {
        let first = Page {
            limit: Some(1),
            ..Page::default()
        };
        let is_empty = |listing: Listing| listing.keys.is_empty() && listing.next.is_none();
        if self.may_replace || self.client.list(&self.bucket, &first).await.is_ok_and(is_empty) {
            return Ok((source, Job::Replace));
        }
        let mut report = Report::new("import", "compared", None);
        let compared = until_interrupted(self.pass(Job::Compare, source, &mut report)).await;
        let compared = compared.and_then(|source| match report.failures() {
            0 => Ok((source, Job::Add)),
            _ => Err(Failure::new(
                "some keys cannot be read; only --replace writes them unread",
            )),
        });
        compared.map_err(|failure| failure.and(NOTHING))
    }

    async fn fit_to_bucket(&mut self) -> Result<(), Failure> {
        let declaration = declaration_of(&self.client, &self.bucket).await?;
        if is_strong(declaration.as_ref()) {
            self.options = without_quorums(&self.options);
        }
        let holds = match declaration.and_then(|bucket| bucket.conflicts) {
            None | Some(Conflicts::Siblings | Conflicts::Lww) => return Ok(()),
            Some(Conflicts::Counter) => "counters",
            Some(Conflicts::Set) => "sets",
            Some(Conflicts::Map) => "maps",
        };
        let why = format!("bucket {} holds {holds}, and records are ordinary values", self.bucket);
        Err(Failure::new(why).advise("Use another bucket. Only an archive restores counters, sets and maps."))
    }

    async fn try_demands(&self, demands: &Demands, files: &Files) -> Result<(), Failure> {
        if demands.least_key.is_empty() {
            return Ok(());
        }
        // Rights name prefixes, so one that covers the least and the greatest key covers all.
        for key in [&demands.least_key, &demands.greatest_key] {
            self.refuse(try_put(&self.client, &self.bucket, key, 0).await?)?;
        }
        // Each node has its own limit for values, and the client asks them in turn.
        let bytes = demands.largest_bytes;
        for _ in self.client.urls() {
            if let Some(problem) = try_put(&self.client, &self.bucket, &demands.least_key, bytes).await? {
                let place = files.name_of(demands.largest_at);
                let why = format!("{place}: the record is too large, with {bytes} bytes: {problem}");
                return Err(Failure::new(why).advise("Split the record, or raise --max-value-bytes on every node."));
            }
        }
        Ok(())
    }

    fn refuse(&self, problem: Option<Problem>) -> Result<(), Failure> {
        let refusal = |problem| Failure::new(format!("bucket {} refuses writes: {problem}", self.bucket));
        problem.map(refusal).map_or(Ok(()), Err)
    }

    /// The progress bar counts `bytes` or `keys`, whichever the source knows.
    async fn load(self, source: impl Source, bytes: Option<u64>, keys: Option<u64>) -> Result<(), Failure> {
        let import = Arc::new(self);
        let (source, mut job) = import.refuse_other_values(source).await?;
        let mut report = Report::new("import", "stored", bytes);
        if let Some(keys) = keys {
            report.expect_keys(keys);
        }
        report.advise(REPEAT);
        if import.is_dry {
            job = Job::Pretend;
            report.only_pretend("would store");
        }
        let loaded = until_interrupted(import.pass(job, source, &mut report)).await;
        let finished = report.finish(import.json);
        match loaded {
            Err(Failure::Failed { message, .. }) if !import.is_dry => Err(Failure::new(format!(
                "{message}; the import is incomplete, and what it has stored stays"
            ))
            .advise(REPEAT)),
            loaded => loaded.and(finished),
        }
    }
}
