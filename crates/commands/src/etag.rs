//! Compares a value with an entity tag. The node computes the tag from the value, its content type and its metadata.

use std::collections::BTreeMap;

use annulus_causality::{Timestamp, Version, etag};
use annulus_client::Value;
use bytes::Bytes;

/// The content type that a node returns for a value without one. Its tag is that of a value without a type.
const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

/// Whether a key with this `ETag` header holds exactly this value, with this content type and metadata, and no siblings.
pub(crate) fn matches(
    header: Option<&str>,
    value: &Bytes,
    content_type: Option<&str>,
    meta: &BTreeMap<String, String>,
) -> bool {
    let tag = |content_type| tag(&[version(value, content_type, meta)]);
    header.is_some_and(|header| {
        header == tag(content_type) || content_type == Some(DEFAULT_CONTENT_TYPE) && header == tag(None)
    })
}

/// Removes the default content type from the values of a key, if their tag shows that all of those were stored without one.
pub(crate) fn remove_default_types(values: &mut [Value]) {
    let stored_type = |value: &Value| value.content_type.clone().filter(|given| given != DEFAULT_CONTENT_TYPE);
    let untyped = |value: &Value| version(&value.bytes, stored_type(value).as_deref(), &value.meta);
    let expected = Some(tag(&values.iter().map(untyped).collect::<Vec<_>>()));
    for value in values.iter_mut().filter(|value| value.etag == expected) {
        value.content_type = stored_type(value);
    }
}

fn version(value: &Bytes, content_type: Option<&str>, meta: &BTreeMap<String, String>) -> Version {
    let (content_type, meta) = (content_type.map(str::to_owned), meta.clone().into_iter().collect());
    Version::new(value.clone(), content_type, meta, Timestamp::default(), None)
}

fn tag(versions: &[Version]) -> String {
    format!("\"{:032x}\"", etag(&versions.iter().collect::<Vec<_>>()))
}
