//! A script for the fake node: the strong bucket `s`, with one key. Values never expire.

use std::{collections::HashMap, sync::Mutex};

use bytes::Bytes;
use http::{Method, Response};
use http_body_util::Full;

use super::{Act, Seen, lock, response};

#[derive(Default)]
pub(crate) struct Strong(Mutex<State>);

#[derive(Default)]
struct State {
    revision: u64,
    value: Option<Bytes>,
    /// By idempotency key.
    answers: HashMap<String, Response<Full<Bytes>>>,
}

impl Seen {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().expect("ASCII"))
    }
}

impl Strong {
    pub(crate) fn value(&self) -> Option<Bytes> {
        lock(&self.0).value.clone()
    }

    pub(crate) fn revision(&self) -> u64 {
        lock(&self.0).revision
    }

    /// Another client writes, or the value expires.
    pub(crate) fn set(&self, value: Option<&'static str>) {
        let mut state = lock(&self.0);
        state.revision += 1;
        state.value = value.map(Into::into);
    }

    pub(crate) fn serve(&self, seen: &Seen) -> Act {
        assert_eq!(seen.header("annulus-context"), None);
        let mut state = lock(&self.0);
        Act::Answer(match seen.method {
            Method::GET if seen.uri.path() == "/v1/buckets/s" => {
                let declaration =
                    r#"{"bucket":"s","consistency":"strong","survives":"node","n":3,"r":"quorum","sloppy":false}"#;
                response(200, &[], declaration.into())
            }
            Method::GET if seen.header("if-none-match") == Some(&state.etag()) => state.answer(304, Bytes::new()),
            Method::GET => match state.value.clone() {
                Some(value) => state.answer(200, value),
                None => state.answer(404, Bytes::new()),
            },
            _ => {
                let key = seen.header("idempotency-key").expect("a key").to_owned();
                let answer = state.answers.remove(&key).unwrap_or_else(|| state.write(seen));
                state.answers.entry(key).or_insert(answer).clone()
            }
        })
    }

    /// Does the request, and closes the connection without an answer.
    pub(crate) fn serve_and_cut(&self, seen: &Seen) -> Act {
        self.serve(seen);
        Act::Cut
    }
}

impl State {
    fn etag(&self) -> String {
        format!("\"{}\"", self.value.as_ref().map_or(0, |_| self.revision))
    }

    fn answer(&self, status: u16, body: Bytes) -> Response<Full<Bytes>> {
        let (etag, revision) = (self.etag(), self.revision.to_string());
        let headers = [("etag", &*etag), ("annulus-revision", &revision)];
        response(status, &headers[..if status < 400 { 2 } else { 1 }], body)
    }

    fn write(&mut self, seen: &Seen) -> Response<Full<Bytes>> {
        let has_changed = seen.header("if-match").is_some_and(|etag| etag != self.etag());
        if has_changed || seen.header("if-none-match").is_some() && self.value.is_some() {
            return self.answer(412, Bytes::new());
        }
        self.revision += 1;
        self.value = (seen.method != Method::DELETE).then(|| seen.body.clone());
        self.answer(204, Bytes::new())
    }
}
