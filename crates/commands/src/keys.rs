//! Lists all keys of a bucket for an export, page by page.

use std::time::Duration;

use annulus_client::{Client, Error, Page};

use super::target::Target;

/// Keys per page.
const PAGE: usize = 1000;
/// How long to wait for enough owners before listing the keys that the others know. Restarted nodes catch up within seconds.
const FOR_OWNERS: Duration = Duration::from_secs(5);

pub(crate) struct Keys {
    bucket: String,
    client: Client,
    /// Gives up sooner if too few owners answer.
    impatient: Client,
    page: Page,
    is_over: bool,
}

impl Keys {
    pub(crate) fn new(
        target: &Target,
        bucket: &str,
        prefix: Vec<u8>,
        sloppy: Option<bool>,
        deadline: Duration,
    ) -> Result<Self, Error> {
        let builder = || Client::builder().attempts(u32::MAX);
        Ok(Self {
            bucket: bucket.to_owned(),
            client: target.client_with(builder().deadline(deadline))?,
            impatient: target.client_with(builder().deadline(deadline.min(FOR_OWNERS)))?,
            page: Page {
                prefix,
                start: None,
                limit: Some(PAGE),
                sloppy,
            },
            is_over: false,
        })
    }

    /// `None` after the last page.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<Vec<u8>>>, Error> {
        if self.is_over {
            return Ok(None);
        }
        let listing = self.list().await?;
        self.page.start = listing.next;
        self.is_over = self.page.start.is_none();
        Ok(Some(listing.keys))
    }

    /// Unless the user has set `--sloppy`, this first asks for a complete listing. If too few owners answer, it warns once, and from then
    /// on lists the keys that the answering nodes know.
    async fn list(&mut self) -> Result<annulus_client::Listing, Error> {
        if self.page.sloppy.is_none() {
            let complete = Page {
                sloppy: Some(false),
                ..self.page.clone()
            };
            match self.impatient.list(&self.bucket, &complete).await {
                Err(error) if error.status() == Some(503) => {
                    eprintln!(
                        "warning: the copy may lack keys, or contain deleted ones: {error}. `annulus status` shows which nodes \
                        are down; export again when they are back."
                    );
                    self.page.sloppy = Some(true);
                }
                Ok(listing) => return Ok(listing),
                Err(_) => {}
            }
        }
        self.client.list(&self.bucket, &self.page).await
    }
}

/// Whether a standby has refused a listing because it has found no key. After a promotion, the refusal has an outcome, and may hide keys.
pub(crate) fn is_empty_at_standby(error: &Error) -> bool {
    error.status() == Some(409) && error.problem().is_some_and(|problem| problem.outcome.is_none())
}
