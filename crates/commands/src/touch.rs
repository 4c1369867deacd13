//! `annulus touch`: changes when a value expires.

use std::time::Duration;

use super::{
    failure::Failure,
    put::{acknowledge, if_match, lifetime},
    target::{KeyArguments, Target, WriteOptions},
};

#[derive(clap::Args)]
pub(crate) struct Touch {
    #[command(flatten)]
    place: KeyArguments,
    /// Delete the value after this time, such as 90s or 24h, or `never`
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    ttl: Duration,
    /// Do it only if the key still has this entity tag, or in a strong bucket this revision
    #[arg(long, value_name = "ETAG")]
    if_match: Option<String>,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    target: Target,
}

impl Touch {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let condition = if_match(self.if_match.as_deref());
        let options = self.options.options();
        let written = client
            .touch(&self.place.bucket, self.place.key(), self.ttl, &condition, &options)
            .await?;
        let done = match &written.expires {
            Some(expires) => format!("{} expires at {expires}", self.place.shown()),
            None => format!("{} does not expire", self.place.shown()),
        };
        acknowledge(&done, &written, &self.target)
    }
}
