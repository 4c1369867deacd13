//! Imports files of records or a Redis into a bucket, after it has checked that the cluster will take them.

use annulus_client::{Client, Conflicts, Problem};
use indicatif::ProgressBar;

use super::{
    Address, Found, Input, Layout,
    check::{Demands, Files},
    load::{Load, Sink},
    redis::Redis,
};
use crate::{
    archive::try_put,
    bucket::{declaration_of, is_strong},
    failure::Failure,
    patience::TransferOptions,
    report::Report,
    target::without_quorums,
    until_interrupted,
};

pub(crate) const NOTHING: &str = "nothing was written";
const REPEAT: &str = "After the cause is gone, run the same command again. It writes all records again.";

pub(crate) struct Import {
    /// It gives up soon if no node answers.
    pub(crate) client: Client,
    pub(crate) bucket: String,
    pub(crate) options: annulus_client::Options,
    pub(crate) transfer: TransferOptions,
    pub(crate) is_dry: bool,
    pub(crate) json: bool,
}

impl Import {
    pub(crate) async fn files(mut self, inputs: Vec<Input>, layout: Layout) -> Result<(), Failure> {
        let mut files = Files { inputs, layout };
        // This command does not handle signals yet, so they end it while it checks.
        let checked = async {
            self.fit_to_bucket().await?;
            let Some(demands) = files.check().map_err(Failure::new)? else {
                return Ok(0);
            };
            self.try_demands(&demands, &files).await.map(|()| demands.bytes)
        };
        let bytes = checked.await.map_err(|failure: Failure| failure.and(NOTHING))?;
        let source = move |sink: Sink<'_>| {
            let pass = files.pass(&ProgressBar::hidden(), &mut |_, record| sink(Found::Record(record)));
            pass.map(drop)
        };
        self.load(source, Report::new("import", "stored", Some(bytes))).await
    }

    /// Copies the keys that begin with `prefix`.
    pub(crate) async fn redis(mut self, address: &Address, prefix: Vec<u8>) -> Result<(), Failure> {
        let checked = async {
            self.fit_to_bucket().await?;
            // The keys are not known yet, and an account may have the right to only those.
            let problem = try_put(&self.client, &self.bucket, b"any", 0).await?;
            self.refuse(problem.filter(|problem| problem.status != 403))?;
            Redis::connect(address, prefix, self.transfer.deadline).map_err(Failure::new)
        };
        let redis = checked.await.map_err(|failure| failure.and(NOTHING))?;
        let mut report = Report::new("import", "stored", None);
        if let Some(keys) = redis.expected {
            report.expect_keys(keys);
        }
        self.load(move |sink: Sink<'_>| redis.read(sink), report).await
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
        Err(Failure::Failed {
            message: format!("bucket {} holds {holds}, and records are ordinary values", self.bucket),
            advice: Some("Use another bucket. Only an archive restores counters, sets and maps."),
        })
    }

    async fn try_demands(&self, demands: &Demands, files: &Files) -> Result<(), Failure> {
        // Rights name prefixes, so one that covers the least and the greatest key covers all.
        for key in [&demands.least_key, &demands.greatest_key] {
            self.refuse(try_put(&self.client, &self.bucket, key, 0).await?)?;
        }
        // Each node has its own limit for values, and the client asks them in turn.
        let bytes = demands.largest_bytes;
        for _ in self.client.urls() {
            if let Some(problem) = try_put(&self.client, &self.bucket, &demands.least_key, bytes).await? {
                let place = files.name_of(demands.largest_at);
                return Err(Failure::Failed {
                    message: format!("{place}: the record is too large, with {bytes} bytes: {problem}"),
                    advice: Some("Split the record, or raise --max-value-bytes on every node."),
                });
            }
        }
        Ok(())
    }

    fn refuse(&self, problem: Option<Problem>) -> Result<(), Failure> {
        problem.map_or(Ok(()), |problem| {
            Err(Failure::new(format!(
                "bucket {} refuses writes: {problem}",
                self.bucket
            )))
        })
    }

    async fn load(
        self,
        source: impl FnOnce(Sink<'_>) -> Result<(), String> + Send + 'static,
        mut report: Report,
    ) -> Result<(), Failure> {
        report.advise(REPEAT);
        if self.is_dry {
            report.only_pretend("would store");
        }
        let load = Load {
            client: self.client,
            bucket: self.bucket,
            options: self.options,
            deadline: self.transfer.deadline,
            concurrency: self.transfer.concurrency.into(),
            is_dry: self.is_dry,
        };
        let loaded = until_interrupted(load.run(source, &mut report)).await;
        let finished = report.finish(self.json);
        match loaded {
            Err(Failure::Failed { message, .. }) if !self.is_dry => Err(Failure::Failed {
                message: format!("{message}; the import is incomplete, and what it has stored stays"),
                advice: Some(REPEAT),
            }),
            loaded => loaded.and(finished),
        }
    }
}
