//! The protocol of Redis (RESP), as far as the measurements need it.

use std::io::Write as _;

use tokio::net::TcpStream;

use super::text::Text;
use crate::error::{Error, Result};

/// A sorted set of all keys, because Redis has no order of its own.
const INDEX: &[u8] = b"index";

pub(crate) struct Connection(Text);

impl Connection {
    pub(super) fn new(stream: TcpStream) -> Connection {
        Connection(Text::new(stream))
    }

    /// Writes a value, and waits until a replica has confirmed it.
    pub(super) async fn write(&mut self, key: &str, value: &[u8]) -> Result<()> {
        self.command(&[b"SET", key.as_bytes(), value])?;
        // One replica, and no time limit.
        self.command(&[b"WAIT", b"1", b"0"])?;
        self.0.send().await?;
        self.answer('+').await?;
        self.answer(':').await?;
        Ok(())
    }

    /// Returns the size of the value, or 0 if the key is missing.
    pub(super) async fn read(&mut self, key: &str) -> Result<usize> {
        self.command(&[b"GET", key.as_bytes()])?;
        self.0.send().await?;
        Ok(self.string().await?.len())
    }

    pub(super) async fn index(&mut self, key: &str) -> Result<()> {
        self.command(&[b"ZADD", INDEX, b"0", key.as_bytes()])?;
        self.0.send().await?;
        self.answer(':').await.map(drop)
    }

    /// Returns the number of values.
    pub(super) async fn scan(&mut self, start: &str, length: usize) -> Result<usize> {
        let (start, length) = (format!("[{start}"), length.to_string());
        self.command(&[
            b"ZRANGEBYLEX",
            INDEX,
            start.as_bytes(),
            b"+",
            b"LIMIT",
            b"0",
            length.as_bytes(),
        ])?;
        let mut words = vec![b"MGET".to_vec()];
        self.strings(|key| words.push(key.to_vec())).await?;
        self.command(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        let mut values = 0;
        self.strings(|value| values += usize::from(!value.is_empty())).await?;
        Ok(values)
    }

    /// Sends the command, and reads its array of strings.
    async fn strings(&mut self, mut each: impl FnMut(&[u8])) -> Result<()> {
        self.0.send().await?;
        for _ in 0..self.answer('*').await?.parse().unwrap_or(0) {
            each(self.string().await?);
        }
        Ok(())
    }

    /// Empty if it is missing.
    async fn string(&mut self) -> Result<&[u8]> {
        // A missing one has the length -1.
        let Ok(length) = self.answer('$').await?.parse::<usize>() else {
            return Ok(&[]);
        };
        Ok(&self.0.body(length + "\r\n".len()).await?[..length])
    }

    fn command(&mut self, words: &[&[u8]]) -> Result<()> {
        let request = &mut self.0.request;
        write!(request, "*{}\r\n", words.len())?;
        for word in words {
            write!(request, "${}\r\n", word.len())?;
            request.extend_from_slice(word);
            request.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// The next line of the answer, without its type. Fails if it has another type, such as an error.
    async fn answer(&mut self, expected: char) -> Result<&str> {
        let line = self.0.line().await?;
        line.strip_prefix(expected)
            .ok_or_else(|| Error::Answer(line.to_owned()))
    }
}
