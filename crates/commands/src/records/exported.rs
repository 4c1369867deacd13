//! The lines that `annulus export --format jsonl` writes, and that an import reads back.

use std::collections::BTreeMap;

use annulus_client::{Put, Value};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use super::{JSON, Record, members::cause};

/// How every line begins.
pub(super) const START: &[u8] = br#"{"key"#;

/// It has one of `key` and `key_base64`, and one of `value`, `text` and `base64`.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
}

/// Keeps `null` as a value.
fn present<'d, D: Deserializer<'d>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(deserializer).map(Some)
}

/// One value of a key, with the line end.
pub(super) fn line(key: &[u8], value: &Value) -> Vec<u8> {
    let mut line = Line {
        content_type: value.content_type.clone(),
        meta: value.meta.clone(),
        expires: value.expires.clone(),
        ..Line::default()
    };
    match std::str::from_utf8(key) {
        Ok(key) => line.key = Some(key.to_owned()),
        Err(_) => line.key_base64 = Some(STANDARD.encode(key)),
    }
    match std::str::from_utf8(&value.bytes) {
        Ok(text) if let Some(json) = embedded(text, value.content_type.as_deref()) => line.value = Some(json),
        Ok(text) => line.text = Some(text.to_owned()),
        Err(_) => line.base64 = Some(STANDARD.encode(&value.bytes)),
    }
    let mut bytes = serde_json::to_vec(&line).expect("all its names are strings");
    bytes.push(b'\n');
    bytes
}

/// The value on one line, if it is JSON and says so.
fn embedded(text: &str, content_type: Option<&str>) -> Option<Box<RawValue>> {
    let essence = content_type?.split(';').next()?.trim().to_ascii_lowercase();
    if essence != JSON && !essence.ends_with("+json") {
        return None;
    }
    // Half of a surrogate pair would stop jq, and so would deep nesting. serde_json refuses both.
    if text.contains("\\u") || text.matches(['[', '{']).nth(100).is_some() {
        serde_json::from_str::<serde_json::Value>(text).ok()?;
    }
    // In valid JSON, line ends are only between tokens.
    let valid: &RawValue = serde_json::from_str(text).ok()?;
    RawValue::from_string(valid.get().replace(['\n', '\r'], "")).ok()
}

pub(super) fn record(line: &str) -> Result<Record, String> {
    let foreign =
        |why: &str| format!("this is no line of `annulus export` ({why}): name the field with the key with --key");
    let line: Line = serde_json::from_str(line).map_err(|error| {
        if error.is_data() {
            foreign(cause(&error).split(", expected").next().unwrap_or_default())
        } else {
            format!("the record is not valid JSON: {}", cause(&error))
        }
    })?;
    let decode = |text: String| {
        STANDARD
            .decode(text)
            .map_err(|error| format!("invalid base64: {error}"))
    };
    let key = match (line.key, line.key_base64) {
        (Some(key), None) => key.into_bytes(),
        (None, Some(key)) => decode(key)?,
        _ => return Err(foreign("it needs either `key` or `key_base64`")),
    };
    let (bytes, usual_type) = match (line.value, line.text, line.base64) {
        (Some(json), None, None) => (json.get().into(), Some(JSON)),
        (None, Some(text), None) => (text.into_bytes(), Some("text/plain; charset=utf-8")),
        (None, None, Some(bytes)) => (decode(bytes)?, None),
        _ => return Err(foreign("it needs one of `value`, `text` and `base64`")),
    };
    if let Some(Err(error)) = line.expires.as_deref().map(annulus_time::parse) {
        return Err(format!(
            "`expires` must be a time such as 2027-01-31T18:00:00Z: {error}"
        ));
    }
    let put = Put {
        content_type: line.content_type.or(usual_type.map(str::to_owned)),
        meta: line.meta,
        expires: line.expires,
        ..Put::new(bytes)
    };
    Ok(Record { key, put, ends: None })
}

#[cfg(test)]
mod tests {
    use annulus_client::Context;
    use proptest::prelude::*;

    use super::*;

    fn value(bytes: &[u8], content_type: &str) -> Value {
        Value {
            bytes: bytes.to_vec().into(),
            content_type: Some(content_type.to_owned()),
            meta: BTreeMap::new(),
            modified: None,
            expires: None,
            context: Context::new(""),
            etag: None,
            revision: None,
            replicas: None,
            region: None,
        }
    }

    #[test]
    fn only_valid_json_is_embedded_and_on_one_line() {
        for (bytes, expected) in [
            ("{\r\n \"n\": 1.10\n}\n", r#""value":{ "n": 1.10}"#),
            ("null", r#""value":null"#),
            (r#""\ud800""#, r#""text":"\"\\ud800\"""#),
            ("\"a\nb\"", r#""text":"\"a\nb\"""#),
            ("1\n2", r#""text":"1\n2""#),
        ] {
            let line = String::from_utf8(line(b"k", &value(bytes.as_bytes(), JSON))).expect("text");
            assert_eq!(
                line,
                format!("{{\"key\":\"k\",{expected},\"content_type\":\"{JSON}\"}}\n")
            );
            assert!(record(&line).is_ok());
        }
    }

    proptest! {
        #[test]
        fn any_key_and_value_come_back(key: Vec<u8>, bytes in prop_oneof![any::<Vec<u8>>(), any::<String>().prop_map(Vec::from)]) {
            let line = line(&key, &value(&bytes, "text/plain"));
            prop_assert!(line.starts_with(START));
            let record = record(std::str::from_utf8(&line).expect("text")).expect("valid");
            prop_assert_eq!((record.key, record.put.bytes.to_vec()), (key, bytes));
        }
    }
}
