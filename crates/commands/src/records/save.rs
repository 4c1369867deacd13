//! Writes the keys of a bucket as JSON Lines, in key order. A file appears only when it is complete.

use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    os::fd::AsFd as _,
    path::Path,
};

use annulus_client::{Client, Options};
use futures_util::{StreamExt as _, stream};

use super::exported;
use crate::{
    archive::is_stream,
    bucket::{declaration_of, is_strong},
    failure::Failure,
    keys::Keys,
    output,
    partial::Replacement,
    patience::{Patience, TransferOptions, until},
    report::{Outcome, Report},
    target::{Target, without_quorums},
};

pub(crate) struct Save<'s> {
    pub(crate) target: &'s Target,
    pub(crate) client: Client,
    pub(crate) bucket: &'s str,
    pub(crate) prefix: Vec<u8>,
    pub(crate) options: Options,
    pub(crate) transfer: TransferOptions,
    /// Whether each of several concurrent values gets a line. Otherwise their key fails.
    pub(crate) keeps_siblings: bool,
}

impl Save<'_> {
    pub(crate) async fn run(self, path: &Path) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::new(format!("cannot write {}: {error}", path.display()));
        if is_stream(path) {
            let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
            let written = self.write(&stdout, &Failure::from).await;
            let mut report = written.map_err(|failure| failure.and("the output is incomplete"))?;
            report.print_on_stderr();
            return report.finish(self.target.json);
        }
        let saved = async {
            let (file, replacement) = Replacement::create(path).map_err(failed)?;
            let report = self.write(&file, &failed).await?;
            file.sync_all().and_then(|()| replacement.commit()).map_err(failed)?;
            Ok(report)
        };
        let unchanged = |failure: Failure| failure.and("no file was written, and an earlier one is unchanged");
        saved.await.map_err(unchanged)?.finish(self.target.json)
    }

    async fn write(&self, file: &File, failed: &dyn Fn(io::Error) -> Failure) -> Result<Report, Failure> {
        let declaration = declaration_of(&self.client, self.bucket).await?;
        let options = if is_strong(declaration.as_ref()) {
            without_quorums(&self.options)
        } else {
            self.options.clone()
        };
        let (deadline, prefix) = (self.transfer.deadline, self.prefix.clone());
        let mut keys = Keys::new(&self.client, self.bucket, prefix, options.sloppy);
        let (mut out, patience) = (BufWriter::new(file), Patience::new(deadline));
        let mut report = Report::new("export", "written", None);
        while let Some(page) = keys.next_page().await? {
            let reads = stream::iter(page).map(async |key| {
                let read = self
                    .client
                    .get(self.bucket, &key, &until(patience.end(), &options))
                    .await;
                patience.learn(&read);
                (key, read)
            });
            let mut reads = reads.buffered(self.transfer.concurrency.into());
            while let Some((key, read)) = reads.next().await {
                let (read, mut bytes) = (read?, 0);
                let outcome = match read.values() {
                    [] => Outcome::Gone,
                    values @ [_, _, ..] if !self.keeps_siblings => Outcome::Failed(format!(
                        "the key has {} concurrent values; merge them (`annulus get` shows how), or export with --siblings keep",
                        values.len()
                    )),
                    values => {
                        for value in values {
                            out.write_all(&exported::line(&key, value)).map_err(failed)?;
                            bytes += value.bytes.len() as u64;
                        }
                        Outcome::Done
                    }
                };
                report.add(format!("key {}", output::key(&key)), bytes, outcome);
            }
        }
        out.flush().map_err(failed)?;
        match report.failures() {
            0 if report.is_empty() && declaration.is_none() && self.prefix.is_empty() => Err(Failure::new(format!(
                "bucket {} has no keys and is not declared",
                self.bucket
            ))),
            0 => Ok(report),
            failures => Err(Failure::new(format!("export: {failures} failed"))),
        }
    }
}
