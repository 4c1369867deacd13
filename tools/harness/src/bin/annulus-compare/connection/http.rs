//! HTTP/1.1, as far as annulus and the lower bounds need it.

use std::io::Write as _;

use tokio::net::TcpStream;

use super::text::Text;
use crate::error::{Error, Result};

pub(crate) const BUCKET: &str = "compare";

pub(crate) struct Connection(Text);

impl Connection {
    pub(super) fn new(stream: TcpStream) -> Connection {
        Connection(Text::new(stream))
    }

    pub(super) async fn declare(&mut self, bucket: &str) -> Result<()> {
        let path = format!("/v1/buckets/{BUCKET}");
        self.exchange("PUT", &path, bucket.as_bytes()).await?;
        Ok(())
    }

    pub(super) async fn write(&mut self, key: &str, value: &[u8]) -> Result<()> {
        self.exchange("PUT", &format!("/v1/kv/{BUCKET}/{key}"), value).await?;
        Ok(())
    }

    /// Returns the size of the value.
    pub(super) async fn read(&mut self, key: &str) -> Result<usize> {
        self.exchange("GET", &format!("/v1/kv/{BUCKET}/{key}"), &[]).await
    }

    /// Sends a request, and returns the size of the response's body. Fails if the status is none of success.
    async fn exchange(&mut self, method: &str, path: &str, body: &[u8]) -> Result<usize> {
        let Connection(text) = self;
        write!(
            text.request,
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n",
            body.len()
        )?;
        text.request.extend_from_slice(body);
        text.send().await?;

        let status = text.line().await?;
        let failure = match status.split(' ').nth(1) {
            Some(code) if code.starts_with('2') => None,
            _ => Some(status.to_owned()),
        };
        let mut length = 0;
        while let Some((name, value)) = text.line().await?.split_once(':') {
            if name.eq_ignore_ascii_case("content-length") {
                let invalid = |_| Error::Answer(format!("{name}:{value}"));
                length = value.trim().parse().map_err(invalid)?;
            }
        }
        let body = text.body(length).await?;
        match failure {
            None => Ok(length),
            Some(status) => Err(Error::Answer(format!("{status}: {}", String::from_utf8_lossy(body)))),
        }
    }
}
