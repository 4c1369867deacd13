//! `annulus delete`: deletes a key. Deleting a missing key succeeds.

use super::{
    failure::Failure,
    put::{Guard, acknowledge},
    target::{KeyArguments, Target, WriteOptions},
    waterfall::Waterfall,
};

#[derive(clap::Args)]
pub(crate) struct Delete {
    #[command(flatten)]
    place: KeyArguments,
    #[command(flatten)]
    guard: Guard,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    waterfall: Waterfall,
    #[command(flatten)]
    target: Target,
}

impl Delete {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.waterfall.apply(self.target.client()?);
        let context = self.guard.context();
        let written = client
            .delete_if(
                &self.place.bucket,
                self.place.key(),
                context.as_ref(),
                &self.guard.condition(),
                &self.options.options(),
            )
            .await?;
        acknowledge(&format!("deleted {}", self.place.shown()), &written, &self.target)
    }
}
