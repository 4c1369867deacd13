//! Compares a value with an entity tag. The node computes the tag from the value, its content type and its metadata.

use std::collections::BTreeMap;

use annulus_causality::{Timestamp, Version, etag};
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
    let tag = |content_type: Option<&str>| {
        let (content_type, meta) = (content_type.map(str::to_owned), meta.clone().into_iter().collect());
        let version = Version::new(value.clone(), content_type, meta, Timestamp::default(), None);
        format!("\"{:032x}\"", etag(&[&version]))
    };
    header.is_some_and(|header| {
        header == tag(content_type) || content_type == Some(DEFAULT_CONTENT_TYPE) && header == tag(None)
    })
}
