//! The gRPC calls `Put`, `Range` and `Txn` of etcd. Their few fields are encoded by hand, so that no code has to be generated.

use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, Request};
use tokio::net::TcpStream;

use super::VALUE_BYTES;
use crate::error::{Error, Result};

/// The fields `key` and `value` have these numbers in `Put` and `Range`.
const KEY: u8 = 1;
const VALUE: u8 = 2;
/// The field of a `Range` that says where it ends, and the one of its answer that has a key.
const RANGE_END: u8 = 2;
const FOUND: u8 = 2;
const LENGTH_DELIMITED: u8 = 2;
/// The flag for compression and the length, which precede each gRPC message.
const PREFIX_BYTES: usize = 5;
const WINDOW_BYTES: u32 = 1 << 20;

pub(crate) struct Connection {
    requests: SendRequest<Bytes>,
    address: SocketAddr,
}

impl Connection {
    pub(super) async fn new(stream: TcpStream, address: SocketAddr) -> Result<Connection> {
        // With the default of 64 KiB, a scan would wait for this client.
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        let (requests, connection) = builder.handshake(stream).await?;
        // If the connection fails, so does the request that waits for it.
        tokio::spawn(connection);
        Ok(Connection { requests, address })
    }

    pub(crate) async fn write(&mut self, key: &str, value: &[u8]) -> Result<()> {
        let mut message = BytesMut::with_capacity(2 * VALUE_BYTES);
        put_field(&mut message, KEY, key.as_bytes());
        put_field(&mut message, VALUE, value);
        self.call("Put", &message).await?;
        Ok(())
    }

    /// The read is linearizable, which is the default. A missing key has an empty value.
    pub(crate) async fn read(&mut self, key: &str) -> Result<Bytes> {
        const FOUND_VALUE: u8 = 5;
        let mut message = BytesMut::new();
        put_field(&mut message, KEY, key.as_bytes());
        let found = field(self.call("Range", &message).await?, FOUND);
        Ok(found.and_then(|found| field(found, FOUND_VALUE)).unwrap_or_default())
    }

    /// Returns the number of values.
    ///
    /// With a limit, etcd would still count all keys up to the end of the range. So the range ends after `length` of the numbered keys.
    pub(super) async fn scan(&mut self, start: &str, length: usize) -> Result<usize> {
        let first = start
            .trim_start_matches(|character: char| !character.is_ascii_digit())
            .parse::<u64>();
        let end = annulus_workload::name(first.unwrap_or(0) + length as u64);
        let mut message = BytesMut::new();
        put_field(&mut message, KEY, start.as_bytes());
        put_field(&mut message, RANGE_END, end.as_bytes());
        Ok(fields(self.call("Range", &message).await?, FOUND).count())
    }

    /// Writes the key if it has the value `old`. Returns whether it did.
    pub(crate) async fn replace(&mut self, key: &str, old: &[u8], new: &[u8]) -> Result<bool> {
        const SUCCEEDED: u8 = 2;
        // `Compare` with the target `VALUE`.
        let mut compare = BytesMut::from(&[2 << 3, 3][..]);
        put_field(&mut compare, 3, key.as_bytes());
        put_field(&mut compare, 7, old);
        let (mut put, mut operation, mut message) = (BytesMut::new(), BytesMut::new(), BytesMut::new());
        put_field(&mut put, KEY, key.as_bytes());
        put_field(&mut put, VALUE, new);
        put_field(&mut operation, 2, &put);
        put_field(&mut message, 1, &compare);
        put_field(&mut message, 2, &operation);
        // A field that is false is left out.
        Ok(field(self.call("Txn", &message).await?, SUCCEEDED).is_some())
    }

    /// Calls a method of the service `KV`, and returns its answer.
    async fn call(&mut self, method: &str, message: &[u8]) -> Result<Bytes> {
        let mut body = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        body.put_u8(0);
        body.put_u32(u32::try_from(message.len()).expect("a message is not much longer than a value"));
        body.put_slice(message);

        let request = Request::post(format!("http://{}/etcdserverpb.KV/{method}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("the address and the method are valid in a URL");
        let mut requests = self.requests.clone().ready().await?;
        let (response, mut stream) = requests.send_request(request, false)?;
        stream.send_data(body.freeze(), true)?;

        let (head, mut body) = response.await?.into_parts();
        let mut answer = BytesMut::new();
        while let Some(part) = body.data().await {
            let part = part?;
            body.flow_control().release_capacity(part.len())?;
            answer.put(part);
        }
        let length = answer.len();
        // An answer without a body has the status in its headers.
        check(&body.trailers().await?.unwrap_or(head.headers))?;
        Ok(answer.freeze().split_off(PREFIX_BYTES.min(length)))
    }
}

fn check(headers: &HeaderMap) -> Result<()> {
    match headers.get("grpc-status") {
        Some(status) if status == "0" => Ok(()),
        _ => Err(Error::Answer(format!("{headers:?}"))),
    }
}

fn field(message: Bytes, number: u8) -> Option<Bytes> {
    fields(message, number).next()
}

/// The fields with this number, in a message that has only numbers and bytes. A number gives an empty one.
fn fields(mut message: Bytes, number: u8) -> impl Iterator<Item = Bytes> {
    let all = std::iter::from_fn(move || {
        let (tag, value) = (message.try_get_u8().ok()?, varint(&mut message)?);
        let length = if tag & 7 == LENGTH_DELIMITED { value } else { 0 };
        Some((tag >> 3, message.split_to(length.min(message.len()))))
    });
    all.filter(move |(found, _)| *found == number).map(|(_, bytes)| bytes)
}

fn varint(message: &mut Bytes) -> Option<usize> {
    let bytes = message.split_to(message.iter().position(|byte| *byte < 0x80)? + 1);
    Some(
        bytes
            .iter()
            .rev()
            .fold(0, |value, byte| value << 7 | usize::from(byte & 0x7f)),
    )
}

/// Appends a field of bytes to a protobuf message.
fn put_field(message: &mut BytesMut, number: u8, bytes: &[u8]) {
    message.put_u8(number << 3 | LENGTH_DELIMITED);
    let mut length = bytes.len();
    while length >= 0x80 {
        message.put_u8(length as u8 | 0x80);
        length >>= 7;
    }
    message.put_u8(length as u8);
    message.put_slice(bytes);
}
