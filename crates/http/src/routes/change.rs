//! `POST /v1/kv/{bucket}/{key}?op=`: one operation on a counter, a set or a map.

use std::num::NonZeroI64;
use std::rc::Rc;

use annulus_causality::{Change, Element, Field, MAX_ELEMENT_BYTES, MAX_FIELD_BYTES, Provenance};
use annulus_coordinator::{KeyRequest, Operation};
use annulus_gateway::Past;
use annulus_ring::{Bucket, Key};
use bytes::Bytes;
use http::{HeaderMap, request::Parts};

use super::{kv, replace, strong, touch};
use crate::{
    body::RequestBody,
    headers,
    idempotency::{Keyed, complete},
    parameters::{self, invalid},
    problem::{Handled, Problem},
    state::Connection,
    write_headers,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Increment,
    Reset,
    Add,
    Remove,
    Set,
    Unset,
}

/// An operation as the client sent it, not yet checked.
pub(crate) struct Asked {
    pub(crate) op: Op,
    pub(crate) by: Option<String>,
    pub(crate) to: Option<String>,
    pub(crate) provenance: Provenance,
    pub(crate) field: Option<String>,
    /// The element of a set, or the value of a field.
    pub(crate) value: Option<Bytes>,
    pub(crate) content_type: Option<String>,
}

impl Op {
    fn parse(text: &str) -> Option<Op> {
        match text {
            "increment" => Some(Op::Increment),
            "reset" => Some(Op::Reset),
            "add" => Some(Op::Add),
            "remove" => Some(Op::Remove),
            "set" => Some(Op::Set),
            "unset" => Some(Op::Unset),
            _ => None,
        }
    }

    /// What becomes of an expiry in the past. Fails if the operation takes no expiry.
    pub(crate) fn past(self) -> Result<Past, Problem> {
        match self {
            Op::Increment => Ok(Past::Refused),
            Op::Reset => Ok(Past::ExpiresAtOnce),
            _ => Err(invalid("ttl", "sets and maps do not expire")),
        }
    }

    /// Whether the operation needs an element or a value.
    pub(crate) fn takes_value(self) -> bool {
        matches!(self, Op::Add | Op::Remove | Op::Set)
    }
}

impl Asked {
    /// Checks the operation. It must have everything that it needs, and nothing that belongs to another one.
    pub(crate) fn into_change(self) -> Result<Change, Problem> {
        if self.by.is_some() && self.op != Op::Increment {
            return Err(invalid("by", "only op=increment supports it"));
        }
        if self.to.is_some() && self.op != Op::Reset {
            return Err(invalid("to", "only op=reset supports it"));
        }
        if self.provenance == Provenance::Copied && self.op != Op::Reset {
            return Err(invalid("lineage", "only op=reset and op=replace support it"));
        }
        if self.field.is_some() && !matches!(self.op, Op::Set | Op::Unset) {
            return Err(invalid("field", "only op=set and op=unset support it"));
        }
        let value = match (self.value, self.op.takes_value()) {
            (Some(value), true) => value,
            (None, false) => Bytes::new(),
            (Some(_), false) => {
                return Err(invalid(
                    "op",
                    "this operation takes no value; op=increment takes its amount from `by`",
                ));
            }
            (None, true) => return Err(invalid("op", "this operation needs an element or a value")),
        };
        let element = |value| {
            let limits = format!("an element must have 1 to {MAX_ELEMENT_BYTES} bytes");
            Element::parse(value).ok_or_else(|| invalid("op", &limits))
        };
        let field = |name: Option<String>| {
            let limits = format!("it must be the name of a field, with 1 to {MAX_FIELD_BYTES} bytes");
            name.and_then(Field::parse).ok_or_else(|| invalid("field", &limits))
        };
        Ok(match self.op {
            Op::Increment => Change::Increment(amount(self.by.as_deref().unwrap_or("1"))?),
            Op::Reset => {
                let to = self.to.and_then(|to| to.parse().ok());
                Change::Reset(
                    to.ok_or_else(|| invalid("to", "it must be the new value, an integer"))?,
                    self.provenance,
                )
            }
            Op::Add => Change::Add(element(value)?),
            Op::Remove => Change::Remove(element(value)?),
            Op::Set => Change::Set {
                field: field(self.field)?,
                value,
                content_type: self.content_type,
            },
            Op::Unset => Change::Unset(field(self.field)?),
        })
    }
}

/// Parses the amount of an increment.
fn amount(text: &str) -> Result<NonZeroI64, Problem> {
    text.parse()
        .map_err(|_| invalid("by", "it must be a signed 64-bit integer other than zero"))
}

/// `POST /v1/kv/{bucket}/{key}`.
pub(crate) async fn post(
    connection: &Rc<Connection>,
    bucket: Bucket,
    key: Key,
    head: Parts,
    body: RequestBody,
) -> Handled {
    let query = head.uri.query();
    if parameters::asks_for(query, "touch") {
        return touch::run(connection, bucket, key, head, body).await;
    }
    if parameters::asks_for(query, "forget") {
        return strong::forget(connection, bucket, key, &head).await;
    }
    if parameters::asks_for(query, "replace") {
        return replace::run(connection, bucket, key, head, body).await;
    }
    let (options, expiry, [op, by, to, lineage, field]) = parameters::change_options(query)?;
    let Some(op) = op else {
        // `curl --data` sends a POST.
        let detail = "it is missing; to store a value, use PUT: `curl -X PUT --data VALUE URL`; nothing was written";
        return Err(invalid("op", detail));
    };
    let op = std::str::from_utf8(&op).ok().and_then(Op::parse).ok_or_else(|| {
        let ops = "it must be `increment` or `reset` (a counter), `add` or `remove` (a set), `set` or `unset` (a map), `replace` (any of these), or `touch` (the \
                   expiry of a value)";
        invalid("op", ops)
    })?;
    let text = |name, value| parameters::given(name, value, |text| Ok(text.to_owned()));
    let (by, field) = (text("by", &by)?, text("field", &field)?);
    let (to, provenance) = (text("to", &to)?, parameters::provenance(&lineage)?);
    let (options, refusal) = match expiry {
        Some(expiry) => (expiry.add_to(options), expiry.refusal(op.past()?)),
        None => (options, None),
    };
    refuse_meta(&head.headers)?;
    if op.takes_value() {
        write_headers::require_length(&head)?;
    }
    let token = headers::context(&head.headers)?;
    let session = headers::session(&head.headers)?;
    let content_type = headers::content_type(&head.headers)?;
    let keyed = Keyed::of(&head);
    drop(head);
    let limit = match op {
        Op::Set => connection.max_value_bytes(),
        _ => MAX_ELEMENT_BYTES.min(connection.max_value_bytes()),
    };
    let (value, _held) = body.read(limit, connection.gate()).await?;
    let idempotency = complete(keyed, connection, (&bucket, key.as_bytes()), &value).await?;
    let asked = Asked {
        op,
        by,
        to,
        provenance,
        field,
        value: (op.takes_value() || !value.is_empty()).then_some(value),
        content_type,
    };
    let change = asked.into_change()?;
    let request = KeyRequest {
        bucket,
        key,
        operation: Operation::Change { change, token },
        options,
        seen: None,
        idempotency,
    };
    kv::write(connection, request, session, refusal.map(Box::new)).await
}

/// Refuses metadata, which an operation cannot store. Ignoring it would mislead the client.
pub(super) fn refuse_meta(headers: &HeaderMap) -> Result<(), Problem> {
    match headers::meta(headers)?.first() {
        Some((name, _)) => Err(headers::bad_meta(
            name,
            "only a value that is written with PUT can have metadata",
        )),
        None => Ok(()),
    }
}
