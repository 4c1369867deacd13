//! Lists all keys of a bucket for an export or a restore, page by page.

use annulus_client::{Client, Error, Page};

/// Keys per page.
const PAGE: usize = 1000;

pub(crate) struct Keys {
    bucket: String,
    client: Client,
    page: Page,
    is_over: bool,
}

impl Keys {
    pub(crate) fn new(client: &Client, bucket: &str, prefix: Vec<u8>, sloppy: Option<bool>) -> Self {
        Self {
            bucket: bucket.to_owned(),
            client: client.clone(),
            page: Page {
                prefix,
                start: None,
                limit: Some(PAGE),
                sloppy,
            },
            is_over: false,
        }
    }

    /// `None` after the last page.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<Vec<u8>>>, Error> {
        if self.is_over {
            return Ok(None);
        }
        // A copy must be complete, also of a bucket that is sloppy. A strong bucket refuses the parameter.
        let strict = Page {
            sloppy: self.page.sloppy.or(Some(false)),
            ..self.page.clone()
        };
        let listing = match self.client.list(&self.bucket, &strict).await {
            Err(error) if error.status() == Some(400) => self.client.list(&self.bucket, &self.page).await?,
            listing => listing?,
        };
        self.page.start = listing.next;
        self.is_over = self.page.start.is_none();
        Ok(Some(listing.keys))
    }
}

/// Whether a standby has refused a listing because it has found no key. After a promotion, the refusal has an outcome, and may hide keys.
pub(crate) fn is_empty_at_standby(error: &Error) -> bool {
    error.status() == Some(409) && error.problem().is_some_and(|problem| problem.outcome.is_none())
}
