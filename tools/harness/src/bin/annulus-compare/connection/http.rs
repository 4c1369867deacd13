//! HTTP/1.1, as far as annulus and the lower bounds need it.

use std::io::Write as _;
use std::net::SocketAddr;

use annulus_client::{Answer, Client, Operation, Options, Page};
use tokio::net::TcpStream;

use super::text::Text;
use crate::error::{Error, Result};

pub(crate) const BUCKET: &str = "compare";

pub(crate) struct Connection {
    text: Text,
    address: SocketAddr,
    /// Only for scans, whose answers are harder to read.
    client: Option<Client>,
}

impl Connection {
    pub(super) fn new(stream: TcpStream, address: SocketAddr) -> Connection {
        Connection {
            text: Text::new(stream),
            address,
            client: None,
        }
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

    /// Returns the number of values. A listing has none, so a batch reads them.
    pub(super) async fn scan(&mut self, start: &str, length: usize) -> Result<usize> {
        let failed = |error: annulus_client::Error| Error::Answer(error.to_string());
        let client = match &mut self.client {
            Some(client) => client,
            none => none.insert(Client::new([format!("http://{}", self.address)]).map_err(failed)?),
        };
        let page = Page {
            start: Some(start.to_owned()),
            limit: Some(length),
            ..Page::default()
        };
        let keys = client.list(BUCKET, &page).await.map_err(failed)?.keys;
        let get = |key| Operation::Get {
            bucket: BUCKET.to_owned(),
            key,
        };
        let gets: Vec<Operation> = keys.into_iter().map(get).collect();
        for answer in client.batch(&gets, &Options::default()).await.map_err(failed)? {
            if !matches!(&answer, Answer::Read(read) if !read.values().is_empty()) {
                return Err(Error::Answer(format!("{answer:?} for a key that it has listed")));
            }
        }
        Ok(gets.len())
    }

    /// Sends a request, and returns the size of the response's body. Fails if the status is none of success.
    async fn exchange(&mut self, method: &str, path: &str, body: &[u8]) -> Result<usize> {
        let text = &mut self.text;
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
