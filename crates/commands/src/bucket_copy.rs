//! `annulus bucket copy`: exports a bucket and imports it under another name.
//!
//! The archive is a temporary file. So the copy takes little memory, and writes nothing unless all keys were read and can be restored.

use annulus_client::{Client, Options};

use super::{
    archive::{self, Destination, Load, Save, Source},
    bucket::declaration_of,
    failure::Failure,
    patience::{self, Patience, TransferOptions},
    report::Report,
    target::{AllOptions, Target},
    until_interrupted,
};

const NOTHING: &str = "nothing was copied";
const INCOMPLETE: &str = "The copy is incomplete. Delete its keys and copy again, or complete it with `annulus export --archive` and `annulus import`.";

/// Copy the declaration and all keys of a bucket to a new one, with siblings, types, metadata and expiry
///
/// Writes during the copy may be missed, so stop the writers first if you want to rename a bucket. TO must have no keys. If it is declared, it keeps
/// its declaration: so a copy can have other regions, or another number of copies.
///
/// The keys pass through a temporary file in TMPDIR, or else /tmp.
#[derive(clap::Args)]
pub(crate) struct BucketCopy {
    /// The bucket to read; it is not changed
    from: String,
    /// The bucket to write
    to: String,
    #[command(flatten)]
    transfer: TransferOptions,
    #[command(flatten)]
    options: AllOptions,
    #[command(flatten)]
    target: Target,
}

impl BucketCopy {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        for bucket in [&self.from, &self.to] {
            patience::check(&self.target.client()?, Some(bucket)).await?;
        }
        let client = self.target.patient_client(self.transfer.deadline)?;
        let exported = until_interrupted(self.export(&client)).await;
        let source = exported.map_err(|failure| failure.and(NOTHING))?;
        let load = Load {
            dating: None,
            // The bucket was empty a moment ago.
            may_replace: true,
            client,
            selection: archive::Selection::of(self.to.clone()),
            concurrency: self.transfer.concurrency.into(),
            now_ms: super::when::now_ms(),
            options: self.options.options(),
            patience: Patience::new(self.transfer.deadline),
        };
        let mut report = Report::new("copy", "copied", None).allowing(&self.transfer.skip);
        report.advise(INCOMPLETE);
        // A second run would refuse the keys of this one, so an interruption needs other advice than usual.
        let import = until_interrupted(async { Ok(load.run(source, &mut report).await) });
        import
            .await
            .map_err(|_| Failure::new("interrupted").advise(INCOMPLETE))??;
        report.finish(self.target.json)
    }

    async fn export(&self, client: &Client) -> Result<Source, Failure> {
        self.check_is_empty(client).await?;
        let file = tempfile::tempfile().map_err(|error| {
            Failure::new(format!(
                "cannot create a file in {} (TMPDIR): {error}",
                std::env::temp_dir().display()
            ))
        })?;
        let options = self.options.options();
        let save = Save {
            client: client.clone(),
            bucket: Some(self.from.clone()),
            prefix: Vec::new(),
            // A node that has just returned may have old values.
            options: Options {
                sloppy: options.sloppy.or(Some(false)),
                ..options
            },
            deadline: self.transfer.deadline,
            concurrency: self.transfer.concurrency.into(),
        };
        let saved = save.run(Destination::Temporary(&file)).await?;
        saved.allowing(&self.transfer.skip).check_whole()?;
        // The export may have taken long.
        self.check_is_empty(client).await?;
        if declaration_of(client, &self.to).await?.is_some() {
            eprintln!("note: bucket {} is declared, and keeps its declaration", self.to);
        }
        Ok(Source::temporary(file))
    }

    async fn check_is_empty(&self, client: &Client) -> Result<(), Failure> {
        if archive::has_keys(client, &self.to).await? {
            return Err(Failure::new(format!("bucket {} has keys", self.to)).advise("Use another name. `annulus export --archive` and `annulus import --bucket` copy into a bucket that has keys; --replace overwrites their values."));
        }
        Ok(())
    }
}
