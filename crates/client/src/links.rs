//! Links, by which a bucket follows a bucket of another cluster.

use std::time::Duration;

use annulus_api::{ALL_BUCKETS, Link, LinkSettings, Links};
use bytes::{Bytes, BytesMut};
use http::{Method, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use tokio::time::Instant;

use crate::{
    call::{Call, Kind},
    client::Client,
    error::{Cause, Error},
    path,
    transport::{MAX_ANSWER_BYTES, Transport, innermost, retry_after},
};

/// What [`Client::repair_link`] does with a key that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// It becomes what the source has. What only this bucket has is dropped.
    Source,
    /// It keeps what only this bucket has. A link in the other direction then brings that to the source.
    Both,
}

impl Client {
    /// Adds or changes a link. It is accepted even if its source does not answer, and is failing until then.
    ///
    /// # Errors
    /// The status is 400 if a link of this name has other buckets.
    pub async fn put_link(&self, name: &str, settings: &LinkSettings) -> Result<Link, Error> {
        let call = Call::named(format!("put link {name}"), Method::PUT, "link", name)?;
        self.transport.change(call.json(settings)?).await?.expect_json()
    }

    /// Returns a link.
    ///
    /// # Errors
    /// The status is 404 if there is none with this name.
    pub async fn link(&self, name: &str) -> Result<Link, Error> {
        let call = Call::named(format!("link {name}"), Method::GET, "link", name)?;
        self.transport.json(call).await
    }

    /// Returns all links, sorted by name.
    ///
    /// # Errors
    /// If no node answered in time.
    pub async fn links(&self) -> Result<Vec<Link>, Error> {
        let all: Links = self.transport.fetch("list links", "/v1/links").await?;
        Ok(all.links)
    }

    /// Lets clients write to the bucket of a standby. The link goes on following.
    ///
    /// # Errors
    /// The status is 404 if there is no link with this name.
    pub async fn promote_link(&self, name: &str) -> Result<Link, Error> {
        post(&self.transport, "promote", name, None).await
    }

    /// Lets a link compare all keys with its source, and fetch missing ones. Returns at once. The result is in [`Link::verified`] once
    /// [`Link::checking`] is `None`.
    ///
    /// # Errors
    /// The status is 404 if there is no link with this name.
    pub async fn verify_link(&self, name: &str) -> Result<Link, Error> {
        post(&self.transport, "verify", name, None).await
    }

    /// Like [`verify_link`](Self::verify_link), but first resolves the differences.
    ///
    /// # Errors
    /// The status is 404 if there is no link with this name.
    pub async fn repair_link(&self, name: &str, keep: Keep) -> Result<Link, Error> {
        let keep = match keep {
            Keep::Source => "source",
            Keep::Both => "both",
        };
        post(&self.transport, "repair", name, Some(keep)).await
    }

    /// Lets a link bring all writes that any node of its source has now. Returns at once. It has them once [`Link::checking`] is `None`.
    ///
    /// # Errors
    /// The status is 404 if there is no link with this name.
    pub async fn drain_link(&self, name: &str) -> Result<Link, Error> {
        post(&self.transport, "drain", name, None).await
    }

    /// Ends a link. The bucket keeps its keys.
    ///
    /// Returns the nodes that have not confirmed it. They may still run the link. Before you empty its source, repeat the call until its error names no node.
    ///
    /// # Errors
    /// The status is 404 if there is no link with this name.
    pub async fn delete_link(&self, name: &str) -> Result<Vec<String>, Error> {
        let call = Call::named(format!("remove link {name}"), Method::DELETE, "link", name)?;
        Ok(self.transport.succeed(call).await?.unreached())
    }

    /// The same as [`Client::delete_link`], without the nodes that may still run the link.
    ///
    /// # Errors
    /// The status is 404 if there is no link with this name.
    pub async fn remove_link(&self, name: &str) -> Result<(), Error> {
        self.delete_link(name).await.map(drop)
    }

    /// Sends the request of a link to its source, and returns the body of the answer. `None` stands for all buckets. Only nodes need this.
    ///
    /// The answer may take any time, as long as 1 KiB of it arrives within each `silence`. `on_pause` gets the `Retry-After` of a refusal.
    ///
    /// # Errors
    /// Also if the answer has another media type than the request.
    #[doc(hidden)]
    pub async fn follow_as_link(
        &self,
        bucket: Option<&str>,
        media_type: &'static str,
        body: Bytes,
        silence: Duration,
        on_pause: impl FnOnce(Duration),
    ) -> Result<Bytes, Error> {
        let operation = format!("follow {}", bucket.unwrap_or(ALL_BUCKETS));
        let bucket = bucket.map(path::bucket).transpose();
        let bucket = bucket.map_err(|why| Error::invalid(&operation, why))?;
        let path = bucket.map_or("/v1/follow".to_owned(), |bucket| format!("/v1/follow/{bucket}"));
        let call = Call::new(operation, Method::POST, path);
        let call = call.kind(Kind::Stream).body(media_type, body);
        let reply = self.transport.call(call).await?;
        if !reply.status.is_success() {
            on_pause(retry_after(&reply.headers));
            return Err(reply.refused());
        }
        let failed = |cause| Error::at(&reply.operation, &reply.node, cause);
        let is_expected = reply.headers.get(CONTENT_TYPE).is_some_and(|sent| sent == media_type);
        let Some(mut stream) = reply.stream.filter(|_| is_expected) else {
            return Err(failed(Cause::Unreadable("it has another media type".to_owned())));
        };
        let mut body = BytesMut::new();
        let mut deadline = Instant::now() + silence;
        while let Some(frame) = tokio::time::timeout_at(deadline, stream.frame())
            .await
            .map_err(|_| failed(Cause::TimedOut(silence)))?
        {
            let frame = frame.map_err(|error| failed(Cause::Lost(innermost(&error))))?;
            let before = body.len();
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
            if body.len() / 1024 > before / 1024 {
                deadline = Instant::now() + silence;
            }
            if body.len() > MAX_ANSWER_BYTES {
                return Err(failed(Cause::Unreadable(format!(
                    "it has more than {MAX_ANSWER_BYTES} bytes"
                ))));
            }
        }
        Ok(body.freeze())
    }
}

async fn post(transport: &Transport, op: &str, name: &str, keep: Option<&str>) -> Result<Link, Error> {
    let call = Call::named(format!("{op} link {name}"), Method::POST, "link", name)?;
    let call = call.kind(Kind::Write).parameter("op", op).optional("keep", keep);
    transport.change(call).await?.expect_json()
}
