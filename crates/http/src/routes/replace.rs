//! `POST /v1/kv/{bucket}/{key}?op=replace`: gives a counter, a set or a map new contents, if it has not changed since it was read.

use std::{collections::BTreeMap, rc::Rc};

use annulus_causality::{
    Change, ConflictPolicy, Contents, Element, Field, MAX_COLLECTION_BYTES, MAX_ELEMENT_BYTES, MAX_FIELD_BYTES,
    Provenance, Replacement,
};
use annulus_coordinator::{Condition, KeyRequest, Operation};
use annulus_gateway::WriteCondition;
use annulus_ring::{Bucket, Key};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderMap, request::Parts};
use serde::{Deserialize, de::DeserializeOwned};

use super::{change, kv};
use crate::{
    body::RequestBody,
    conditions, expiry, headers,
    idempotency::{Keyed, complete},
    parameters::{self, invalid},
    problem::{Handled, LIMIT_REACHED, Problem, WRONG_OPERATION, invalid_header},
    state::Connection,
    write_headers,
};

/// JSON needs up to six bytes for one, and some for each entry.
const MAX_BODY_BYTES: usize = 7 * MAX_COLLECTION_BYTES;

/// An element, or the value of a field, as a read shows it.
#[derive(Deserialize)]
#[serde(untagged, expecting = "a string, or an object with `base64`")]
enum Shown {
    Text(String),
    Binary { base64: String },
}

pub(super) async fn run(
    connection: &Rc<Connection>,
    bucket: Bucket,
    key: Key,
    head: Parts,
    body: RequestBody,
) -> Handled {
    let (options, provenance) = parameters::replace_options(head.uri.query())?;
    let etag = expected_etag(&head.headers)?;
    change::refuse_meta(&head.headers)?;
    write_headers::require_length(&head)?;
    let token = headers::context(&head.headers)?;
    let (session, keyed) = (headers::session(&head.headers)?, Keyed::of(&head));
    drop(head);
    let (document, _held) = body.read(MAX_BODY_BYTES, connection.gate()).await?;
    let idempotency = complete(keyed, connection, (&bucket, key.as_bytes()), &document).await?;
    let declared = connection.declared(&bucket).await?;
    let longest = connection.max_value_bytes();
    let contents = match declared.map(|config| config.conflicts) {
        Some(ConflictPolicy::Counter) => parts(&document, provenance)?,
        _ if provenance == Provenance::Copied => return Err(invalid("lineage", "only counters have one")),
        Some(ConflictPolicy::Set) => elements(&document, longest)?,
        Some(ConflictPolicy::Map) => fields(&document, longest)?,
        _ => {
            let detail = "op=replace is for counters, sets and maps; to replace a value, use PUT";
            return Err(WRONG_OPERATION.because(detail).fact("bucket", bucket.as_str()));
        }
    };
    contents
        .check_limits()
        .map_err(|error| LIMIT_REACHED.because(error.to_string()))?;
    let change = Change::Replace(Box::new(Replacement { etag, contents }));
    let request = KeyRequest {
        bucket,
        key,
        operation: Operation::Change { change, token },
        options,
        seen: None,
        idempotency,
    };
    kv::write(connection, request, session, None).await
}

/// `None` if the key must be missing.
fn expected_etag(headers: &HeaderMap) -> Result<Option<u128>, Problem> {
    match conditions::of_write(headers)? {
        WriteCondition::Node(Some(Condition::Absent)) => Ok(None),
        WriteCondition::Node(Some(Condition::Match(etags))) if etags.len() == 1 => Ok(Some(etags[0])),
        _ => {
            let why = "op=replace needs the one ETag that you have read, or If-None-Match: *; nothing was written";
            Err(invalid_header("if-match", why))
        }
    }
}

fn parts(document: &[u8], provenance: Provenance) -> Result<Contents, Problem> {
    let part = |(end, sum): (String, i128)| Ok(((end != "never").then(|| expiry::time(&end)).transpose()?, sum));
    let parts = parsed::<BTreeMap<String, i128>>(document)?.into_iter().map(part);
    let parts: Vec<(Option<u64>, i128)> = parts.collect::<Result<_, Problem>>()?;
    if BTreeMap::from_iter(parts.iter().copied()).len() < parts.len() {
        return Err(invalid("op", "two parts expire at the same time"));
    }
    Ok(Contents::Counter(parts, provenance))
}

fn elements(document: &[u8], longest: usize) -> Result<Contents, Problem> {
    let element = |shown: Shown| {
        Element::parse(shown.into_bytes(longest)?)
            .ok_or_else(|| invalid("op", &format!("an element must have 1 to {MAX_ELEMENT_BYTES} bytes")))
    };
    let elements = parsed::<Vec<Shown>>(document)?.into_iter().map(element);
    elements.collect::<Result<_, _>>().map(Contents::Set)
}

fn fields(document: &[u8], longest: usize) -> Result<Contents, Problem> {
    let field = |(name, shown): (String, Shown)| {
        let field = Field::parse(name).ok_or_else(|| {
            invalid(
                "op",
                &format!("the name of a field must have 1 to {MAX_FIELD_BYTES} bytes"),
            )
        })?;
        Ok((field, shown.into_bytes(longest)?))
    };
    let fields = parsed::<BTreeMap<String, Shown>>(document)?.into_iter().map(field);
    fields.collect::<Result<_, _>>().map(Contents::Map)
}

fn parsed<T: DeserializeOwned>(document: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(document).map_err(|error| {
        invalid(
            "op",
            &format!("the body must be the key's new contents, as JSON: {error}"),
        )
    })
}

impl Shown {
    fn into_bytes(self, longest: usize) -> Result<Bytes, Problem> {
        let bytes = match self {
            Shown::Text(text) => text.into_bytes(),
            Shown::Binary { base64 } => STANDARD
                .decode(base64)
                .map_err(|error| invalid("op", &format!("the body has invalid base64: {error}")))?,
        };
        if bytes.len() > longest {
            return Err(invalid("op", &format!("an entry has more than {longest} bytes")));
        }
        Ok(bytes.into())
    }
}
