//! Serves the console: `/` and the files below `/console/`. They are the same for everybody, and use only the public API.

use http::{HeaderValue, StatusCode, header, request::Parts};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    problem::Handled,
    response::{self, Body},
    target::no_such_route,
};

/// The files in `console/page`, with their paths there.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/console.rs"));

/// The page may use only its own node, and no other page may frame it. With Trusted Types, no text can become markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob: data:; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// Ignores unknown parameters, because chat programs and mail filters add their own parameters to links.
pub(super) fn file(head: &Parts) -> Handled {
    let name = match head.uri.path().strip_prefix("/console/") {
        None => "index.html",
        // The page finds its files and the API relative to `/`.
        Some("index.html") => return Err(no_such_route()),
        Some(name) => name,
    };
    let (_, content) = FILES.iter().find(|(path, _)| *path == name).ok_or_else(no_such_route)?;
    let etag = response::etag(xxh3_128(content));
    // Proxies that compress make the tag weak.
    let names_it = |tags: &HeaderValue| memchr::memmem::find(tags.as_bytes(), etag.as_bytes()).is_some();
    let mut response = if head.headers.get_all(header::IF_NONE_MATCH).iter().any(names_it) {
        response::new(StatusCode::NOT_MODIFIED, Body::empty())
    } else {
        response::new(StatusCode::OK, Body::full(*content))
    };
    let headers = [
        (header::CONTENT_TYPE, content_type(name)),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, browsers would send `Origin: null` with the page's own writes.
        (header::REFERRER_POLICY, "same-origin"),
    ];
    let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
    response.headers_mut().extend(headers);
    response.headers_mut().insert(header::ETAG, etag);
    Ok(response)
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_console_has_at_most_150_kilobytes() {
        let bytes: usize = super::FILES.iter().map(|(_, content)| content.len()).sum();
        assert!((1..=150_000).contains(&bytes), "{bytes}");
    }
}
