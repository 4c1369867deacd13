//! Parses one line of a batch. Its members are checked like the matching headers and parameters.

use std::collections::BTreeMap;

use annulus_causality::Provenance;
use annulus_coordinator::{
    self as coordinator, Action, Condition, Failure, KeyRequest, Mode, NewValue, Operation, Options,
};
use annulus_gateway::{Expiry, Past};
use annulus_ring::{Bucket, Key, MAX_KEY_BYTES};
use base64::{
    Engine as _,
    alphabet::STANDARD,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, value::RawValue};

use crate::{
    conditions::{self, Tags},
    expiry, headers,
    parameters::{self, invalid},
    problem::{INVALID_JSON, INVALID_KEY, INVALID_PARAMETER, Problem, UNSUPPORTED_CONTENT_TYPE, VALUE_TOO_LARGE},
    routes::{buckets, change},
    target::{bucket_named, refuse_dots},
};

/// Accepts base64 with and without padding, because encoders differ.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'l> {
    op: Op,
    bucket: String,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    text: Option<String>,
    #[serde(borrow, default, deserialize_with = "present")]
    json: Option<&'l RawValue>,
    by: Option<i64>,
    field: Option<String>,
    content_type: Option<String>,
    meta: Option<BTreeMap<String, String>>,
    context: Option<String>,
    if_match: Option<String>,
    if_none_match: Option<String>,
    r: Option<Value>,
    w: Option<Value>,
    sloppy: Option<bool>,
    durability: Option<String>,
    timeout: Option<String>,
    ttl: Option<String>,
    expires: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "OpName")]
enum Op {
    Put,
    Get,
    Delete,
    Check,
    Change(change::Op),
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum OpName {
    Put,
    Get,
    Delete,
    Check,
    Increment,
    Add,
    Remove,
    Set,
    Unset,
}

impl From<OpName> for Op {
    fn from(name: OpName) -> Self {
        match name {
            OpName::Put => Op::Put,
            OpName::Get => Op::Get,
            OpName::Delete => Op::Delete,
            OpName::Check => Op::Check,
            OpName::Increment => Op::Change(change::Op::Increment),
            OpName::Add => Op::Change(change::Op::Add),
            OpName::Remove => Op::Change(change::Op::Remove),
            OpName::Set => Op::Change(change::Op::Set),
            OpName::Unset => Op::Change(change::Op::Unset),
        }
    }
}

/// Keeps `null` as a value to store. By default serde would treat it as an absent member.
fn present<'de: 'l, 'l, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'l RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// Parses a line into a request to the node. Also returns its refusal, if its time of expiry has passed.
pub(super) fn parse(line: &[u8], max_value_bytes: usize) -> Result<(KeyRequest, Option<Failure>), Problem> {
    let line = Line::parse(line)?;
    let late = line.late()?;
    Ok((request(line, max_value_bytes)?, late))
}

/// Parses a line of an atomic batch. Also returns its refusal, if its time of expiry has passed.
pub(super) fn parse_atomic(
    line: &[u8],
    max_value_bytes: usize,
) -> Result<(Bucket, coordinator::Line, Option<Failure>), Problem> {
    let mut line = Line::parse(line)?;
    if line.timeout.is_some() {
        return Err(invalid(
            "timeout",
            "an atomic batch has one for all lines, in its query",
        ));
    }
    if line.context.is_some() {
        return Err(invalid(
            "context",
            "a strong bucket has none; send the `etag` that you have read as `if_match`",
        ));
    }
    let (late, condition) = (line.late()?, line.condition()?);
    (line.if_match, line.if_none_match) = (None, None);
    let is_check = line.op == Op::Check;
    if is_check {
        line.refuse_change("check")?;
        line.refuse_value("check")?;
        if condition.is_none() {
            return Err(invalid("op", "a check needs `if_match` or `if_none_match`"));
        }
        line.op = Op::Get;
    }
    let request = request(line, max_value_bytes)?;
    let bucket = request.bucket.clone();
    let mut line = coordinator::Line::of(request)?;
    line.condition = condition;
    if is_check {
        line.action = Action::Check;
    }
    Ok((bucket, line, late))
}

fn request(line: Line<'_>, max_value_bytes: usize) -> Result<KeyRequest, Problem> {
    let bucket = bucket_named(&line.bucket)?;
    if !matches!(line.op, Op::Get | Op::Delete) {
        refuse_dots(&bucket)?;
    }
    let key = line.key()?;
    let options = line.options()?;
    let operation = match line.op {
        Op::Change(op) => line.into_change(op, max_value_bytes)?,
        Op::Check => return Err(invalid("op", "only a batch with `?atomic=true` can have a check")),
        Op::Get => {
            line.refuse_change("get")?;
            line.refuse_value("get")?;
            line.refuse_condition("get")?;
            Operation::Get
        }
        Op::Delete => {
            line.refuse_change("delete")?;
            line.refuse_value("delete")?;
            let condition = line.condition()?;
            Operation::Write {
                value: None,
                token: line.context,
                condition,
            }
        }
        Op::Put => {
            line.refuse_change("put")?;
            let condition = line.condition()?;
            let token = line.context.clone();
            Operation::Write {
                value: Some(line.into_value(max_value_bytes)?),
                token,
                condition,
            }
        }
    };
    Ok(KeyRequest {
        bucket,
        key,
        operation,
        options,
        seen: None,
        idempotency: None,
    })
}

impl Line<'_> {
    fn parse(line: &[u8]) -> Result<Line<'_>, Problem> {
        serde_json::from_slice(line)
            .map_err(|error| INVALID_JSON.because(format!("the line is not a valid operation: {error}")))
    }

    fn key(&self) -> Result<Key, Problem> {
        let bytes = match (&self.key, &self.key_base64) {
            (Some(text), None) => text.clone().into_bytes(),
            (None, Some(base64)) => decode("key_base64", base64)?,
            _ => return Err(INVALID_KEY.because("give either `key` or `key_base64`")),
        };
        Key::parse(bytes).map_err(|error| INVALID_KEY.because(error.to_string()).fact("limit", MAX_KEY_BYTES))
    }

    fn options(&self) -> Result<Options, Problem> {
        let options = Options {
            r: self.r.as_ref().map(|value| buckets::level("r", value)).transpose()?,
            w: self.w.as_ref().map(|value| buckets::level("w", value)).transpose()?,
            mode: self
                .sloppy
                .map(|sloppy| if sloppy { Mode::Sloppy } else { Mode::Strict }),
            durability: self.durability.as_deref().map(parameters::durability).transpose()?,
            timeout: self.timeout.as_deref().map(parameters::timeout).transpose()?,
            ..Options::default()
        };
        Ok(self.expiry()?.map_or(options, |expiry| expiry.add_to(options)))
    }

    fn expiry(&self) -> Result<Option<Expiry>, Problem> {
        expiry::parse(self.ttl.as_deref(), self.expires.as_deref())
    }

    /// The refusal of a time of expiry that has passed.
    fn late(&self) -> Result<Option<Failure>, Problem> {
        let Some(expiry) = self.expiry()? else {
            return Ok(None);
        };
        let past = match self.op {
            Op::Change(op) => op.past()?,
            Op::Put | Op::Get | Op::Delete | Op::Check => Past::of(self.context.as_deref(), self.condition()?.as_ref()),
        };
        Ok(expiry.refusal(past))
    }

    fn condition(&self) -> Result<Option<Condition>, Problem> {
        let tags = |name, text: &Option<String>| match text {
            None => Ok(None),
            Some(text) => Tags::parse(text).map(Some).ok_or_else(|| {
                invalid(
                    name,
                    "it must be `*` or a comma-separated list of entity tags, each in double quotes",
                )
            }),
        };
        conditions::combine(
            tags("if_match", &self.if_match)?,
            tags("if_none_match", &self.if_none_match)?,
        )
    }

    fn refuse_condition(&self, op: &str) -> Result<(), Problem> {
        match (&self.if_match, &self.if_none_match) {
            (None, None) => Ok(()),
            _ => Err(INVALID_PARAMETER.because(format!("in a batch, {op} does not support conditions"))),
        }
    }

    fn refuse_change(&self, op: &str) -> Result<(), Problem> {
        let present = [("by", self.by.is_some()), ("field", self.field.is_some())];
        match present.into_iter().find(|(_, present)| *present) {
            Some((name, _)) => Err(invalid(name, &format!("{op} does not support it"))),
            None => Ok(()),
        }
    }

    fn into_change(self, op: change::Op, max_value_bytes: usize) -> Result<Operation, Problem> {
        self.refuse_condition("an operation on a counter, set or map")?;
        if self.meta.is_some() {
            return Err(invalid("meta", "only a put can have metadata"));
        }
        let (by, field, token) = (self.by, self.field.clone(), self.context.clone());
        let has_value = self.value.is_some() || self.text.is_some() || self.json.is_some();
        let value = has_value.then(|| self.into_value(max_value_bytes)).transpose()?;
        let (value, content_type) = value.map(|new| (new.value, new.content_type)).unzip();
        let asked = change::Asked {
            provenance: Provenance::Chosen,
            op,
            by: by.map(|by| by.to_string()),
            to: None,
            field,
            value,
            content_type: content_type.flatten(),
        };
        let change = asked.into_change()?;
        Ok(Operation::Change { change, token })
    }

    fn refuse_value(&self, op: &str) -> Result<(), Problem> {
        let present = [
            ("value", self.value.is_some()),
            ("text", self.text.is_some()),
            ("json", self.json.is_some()),
            ("content_type", self.content_type.is_some()),
            ("meta", self.meta.is_some()),
            ("ttl", self.ttl.is_some()),
            ("expires", self.expires.is_some()),
        ];
        match present.into_iter().find(|(_, present)| *present) {
            Some((name, _)) => Err(invalid(name, &format!("a {op} has no value"))),
            None => Ok(()),
        }
    }

    fn into_value(self, max_value_bytes: usize) -> Result<NewValue, Problem> {
        let meta = meta(self.meta.unwrap_or_default())?;
        let (value, default_type) = match (self.value, self.text, self.json) {
            (Some(base64), None, None) => (decode("value", &base64)?, None),
            (None, Some(text), None) => (text.into_bytes(), Some("text/plain; charset=utf-8")),
            (None, None, Some(json)) => (json.get().as_bytes().to_vec(), Some("application/json")),
            _ => return Err(INVALID_PARAMETER.because("give exactly one of `value`, `text` and `json`")),
        };
        if value.len() > max_value_bytes {
            let detail = format!("the value is longer than {max_value_bytes} bytes");
            return Err(VALUE_TOO_LARGE.because(detail).fact("limit", max_value_bytes));
        }
        if self
            .content_type
            .as_deref()
            .is_some_and(|text| !headers::is_content_type(text))
        {
            return Err(UNSUPPORTED_CONTENT_TYPE.because("content_type: it must be `type/subtype`"));
        }
        // Blanks around it would be lost in the header of a read, and the value would no longer match its ETag.
        let content_type = self.content_type.as_deref().map(str::trim).or(default_type);
        Ok(NewValue {
            value: value.into(),
            content_type: content_type.map(str::to_owned),
            meta,
        })
    }
}

/// Checks that the metadata can be sent as headers, because reads return it as headers.
fn meta(meta: BTreeMap<String, String>) -> Result<Vec<(String, String)>, Problem> {
    let mut lowered = BTreeMap::new();
    for (name, value) in meta {
        let name = name.to_ascii_lowercase();
        let value = value.trim_matches([' ', '\t']).to_owned();
        if !headers::is_token(&name) || value.chars().any(|char| char.is_ascii_control() && char != '\t') {
            return Err(headers::bad_meta(&name, "its name or value is not valid in a header"));
        }
        if lowered.insert(name.clone(), value).is_some() {
            return Err(headers::bad_meta(&name, "it is given more than once"));
        }
    }
    let meta = Vec::from_iter(lowered);
    headers::check_meta_size(&meta)?;
    Ok(meta)
}

fn decode(name: &'static str, text: &str) -> Result<Vec<u8>, Problem> {
    BASE64
        .decode(text)
        .map_err(|error| invalid(name, &format!("it is not valid base64: {error}")))
}
