//! One page of a bucket's keys, in key order.

use std::rc::Rc;

use annulus_coordinator::{Answer, ListRequest, MAX_PAGE, Page, Request};
use annulus_ring::Bucket;
use bytes::Bytes;
use http::{StatusCode, request::Parts};
use serde::Serialize;
use serde_json::Value;

use super::unexpected;
use crate::{
    headers, listing,
    parameters::{self, Given, invalid, text},
    problem::{Handled, Problem, json_bytes},
    response,
    state::Connection,
};

/// `GET /v1/kv/{bucket}`.
pub(crate) async fn page(connection: &Rc<Connection>, bucket: Bucket, head: Parts) -> Handled {
    let request = parse(bucket, head.uri.query())?;
    headers::refuse_session(&head.headers)?;
    drop(head);
    let Answer::Page(page) = connection.ask(Request::List(request)).await? else {
        return Err(unexpected());
    };
    let mut response = response::json(StatusCode::OK, &PageJson::from(&page));
    response::served(page.served.as_ref(), response.headers_mut());
    Ok(response)
}

fn parse(bucket: Bucket, query: Option<&str>) -> Result<ListRequest, Problem> {
    let names = ["prefix", "start", "limit", "r", "sloppy", "timeout"];
    let [prefix, start, limit, r, sloppy, timeout] = parameters::parse(query, names)?;
    let limit = limit_of(&limit, MAX_PAGE)?;
    let options = parameters::to_options([r, None, sloppy, None, timeout])?;
    let prefix = prefix.map_or_else(Bytes::new, |prefix| prefix.into_owned().into());
    let start = start.map_or_else(Bytes::new, |start| listing::start(&start));
    Ok(ListRequest {
        bucket,
        prefix,
        start,
        limit,
        options,
    })
}

/// Parses `?limit=`, a number from 1 to `most`, which is also the default.
pub(super) fn limit_of(given: &Given<'_>, most: usize) -> Result<usize, Problem> {
    let limit = text("limit", given)?.map_or(Some(most), |text| text.parse().ok());
    let limit = limit.filter(|limit| (1..=most).contains(limit));
    limit.ok_or_else(|| invalid("limit", &format!("it must be a number from 1 to {most}")))
}

#[derive(Serialize)]
struct PageJson {
    keys: Vec<Value>,
    next: Option<String>,
}

impl From<&Page> for PageJson {
    fn from(page: &Page) -> Self {
        Self {
            keys: page.keys.iter().map(|key| json_bytes(key.as_bytes())).collect(),
            next: page.next.as_deref().map(listing::token),
        }
    }
}
