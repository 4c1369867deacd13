//! Decides which web pages may use the node through the browser of a visitor.
//!
//! Every page on the web can make its visitors' browsers send requests to a node that they can reach. Two rules protect the node. Programs are
//! not affected by them.
//!
//! - A request that may change something must come from a page of the node's own origin, or of an allowed one.
//! - A browser must not take the node for a server of a foreign name. The owner of a name can let it point to a node, and the browser then
//!   thinks that the node belongs to the owner's page (DNS rebinding).
//!
//! Browsers say where a request comes from: in `Origin`, unless it only reads from the page's own origin, and in `Sec-Fetch-Site`, but only over
//! TLS and to localhost. ADR 28 has the details.

use std::{collections::BTreeSet, net::IpAddr};

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts};

use crate::{
    lookup::Lookup as _,
    problem::{CROSS_SITE, FOREIGN_HOST, Problem},
    response::{self, Body, Response},
};

/// Domains that nobody can register (RFC 6761, RFC 6762, RFC 8375, and `internal`, which ICANN has reserved).
const PRIVATE_DOMAINS: [&str; 5] = [".localhost", ".local", ".internal", ".test", ".home.arpa"];

// Parsed here, so that requests do not have to.
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// How long a browser may remember that a page is allowed, in seconds.
const PREFLIGHT_LIFETIME: HeaderValue = HeaderValue::from_static("600");

/// The names of a node, and the pages that may use it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sites {
    /// In lower case, without a port.
    hosts: BTreeSet<String>,
    /// As in the `Origin` header.
    origins: BTreeSet<String>,
    allows_all: bool,
}

impl Sites {
    /// `hosts` are the names and addresses of the node. `origins` are those of further pages that may use it, such as
    /// `https://shop.example`, or `*` for all pages.
    ///
    /// # Errors
    /// The first text that is not an origin.
    pub fn new<'a>(
        hosts: impl IntoIterator<Item = &'a str>,
        origins: impl IntoIterator<Item = &'a str>,
    ) -> Result<Sites, &'a str> {
        let mut sites = Sites {
            hosts: hosts.into_iter().map(str::to_ascii_lowercase).collect(),
            ..Sites::default()
        };
        for text in origins {
            if text == "*" {
                sites.allows_all = true;
                continue;
            }
            let origin = normalised(text).ok_or(text)?;
            // A page of this origin can use the node anyway. So nothing is lost if its name points to the node.
            let (_, authority) = origin.split_once("://").ok_or(text)?;
            sites.hosts.insert(without_port(authority).to_owned());
            sites.origins.insert(origin);
        }
        Ok(sites)
    }

    /// Refuses what a browser sends for a page that may not do this.
    pub(crate) fn check(&self, head: &Parts) -> Result<(), Problem> {
        let headers = &head.headers;
        let origin = headers.first(header::ORIGIN);
        if origin.is_some_and(|origin| self.allows(origin)) {
            return Ok(());
        }
        if is_from_browser_without_tls(headers)
            && let Some(host) = headers.first(header::HOST).and_then(|host| host.to_str().ok())
            && self.is_foreign(host)
        {
            return Err(foreign_host(host));
        }
        let is_safe = matches!(head.method, Method::GET | Method::HEAD | Method::OPTIONS) && !is_preflight(head);
        if is_safe || is_from_own_page(headers, origin) {
            return Ok(());
        }
        Err(cross_site(origin))
    }

    /// The answer to a browser that asks whether an allowed page may send a request.
    pub(crate) fn answer_preflight(&self, head: &Parts) -> Option<Response> {
        is_preflight(head).then(|| {
            let mut response = response::new(StatusCode::NO_CONTENT, Body::empty());
            response.headers_mut().extend([
                (
                    header::ACCESS_CONTROL_ALLOW_METHODS,
                    HeaderValue::from_static("GET, HEAD, PUT, PATCH, POST, DELETE"),
                ),
                // `*` stands for all headers but this one.
                (
                    header::ACCESS_CONTROL_ALLOW_HEADERS,
                    HeaderValue::from_static("*, authorization"),
                ),
                (header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_LIFETIME),
            ]);
            response
        })
    }

    /// Which pages may read the response.
    pub(crate) fn sharing(&self, headers: &HeaderMap) -> Sharing {
        if !self.allows_all && self.origins.is_empty() {
            return Sharing::Never;
        }
        let origin = headers.first(header::ORIGIN).filter(|origin| self.allows(origin));
        if self.allows_all {
            Sharing::WithAll(origin.cloned())
        } else {
            Sharing::With(origin.cloned())
        }
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        self.allows_all || origin.to_str().is_ok_and(|origin| self.origins.contains(origin))
    }

    /// Whether somebody else may own this name. Addresses, names without a dot and private domains belong to nobody.
    fn is_foreign(&self, host: &str) -> bool {
        if self.allows_all || host.starts_with('[') {
            return false;
        }
        let name = without_port(host).trim_end_matches('.').to_ascii_lowercase();
        name.contains('.')
            && name.parse::<IpAddr>().is_err()
            && !PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
            && !self.hosts.contains(&name)
    }
}

/// Which pages may read a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sharing {
    /// Only those of the node's own origin.
    Never,
    /// Also those of the origin that has sent the request, if it is allowed.
    With(Option<HeaderValue>),
    /// All, also that of the origin that has sent the request.
    WithAll(Option<HeaderValue>),
}

impl Sharing {
    /// Prevents other pages from using the response to a read as a script, a style or an image, because they would learn what it contains.
    /// Allowed pages can ask with CORS, which this does not affect.
    pub(crate) fn restrict(&self, headers: &mut HeaderMap) {
        if !matches!(self, Sharing::WithAll(_)) {
            headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
        }
    }

    /// Lets an allowed page read the response.
    pub(crate) fn describe(self, headers: &mut HeaderMap) {
        let (Sharing::With(origin) | Sharing::WithAll(origin)) = self else {
            return;
        };
        headers.append(header::VARY, HeaderValue::from_static("origin"));
        if let Some(origin) = origin {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
        }
    }
}

/// Whether a browser asks for permission to send another request.
fn is_preflight(head: &Parts) -> bool {
    head.method == Method::OPTIONS && head.headers.has(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Whether the request may come from a browser that has not checked the name of the server. TLS proves the name.
///
/// Browsers always send `Accept-Language`, and a page can change it but not remove it. Over TLS and to localhost, they also send
/// `Sec-Fetch-Mode` and accept Brotli. The few programs that send `Accept-Language` do one of these, too.
fn is_from_browser_without_tls(headers: &HeaderMap) -> bool {
    let accepts_brotli = |encodings: &HeaderValue| encodings.as_bytes().windows(2).any(|pair| pair == b"br");
    headers.has(header::ACCEPT_LANGUAGE)
        && !headers.has(SEC_FETCH_MODE)
        && !headers.first(header::ACCEPT_ENCODING).is_some_and(accepts_brotli)
}

/// Whether a program has sent the request, or a browser for a page of the node's own origin.
fn is_from_own_page(headers: &HeaderMap, origin: Option<&HeaderValue>) -> bool {
    if let Some(site) = headers.first(SEC_FETCH_SITE) {
        // `none` is the user, for example with a bookmark.
        return site == "same-origin" || site == "none";
    }
    let Some(origin) = origin else { return true };
    // Some proxies replace `Host`, and say what it was. Further proxies add their own names after it. A page cannot send this header to another
    // origin.
    let host = headers.first(header::HOST).and_then(|host| host.to_str().ok());
    let forwarded = headers.get("x-forwarded-host").and_then(|hosts| hosts.to_str().ok());
    let first = forwarded.and_then(|hosts| hosts.split(',').next()).map(str::trim);
    [host, first]
        .into_iter()
        .flatten()
        .any(|host| is_origin_of(origin, host))
}

/// Whether the host and port are those of the origin. The scheme is not known, because a proxy may have removed TLS.
fn is_origin_of(origin: &HeaderValue, host: &str) -> bool {
    let Ok(origin) = origin.to_str() else { return false };
    origin.split_once("://").is_some_and(|(scheme, authority)| {
        let host = host.strip_suffix(default_port(scheme)).unwrap_or(host);
        host.eq_ignore_ascii_case(authority)
    })
}

/// The port that browsers leave out.
fn default_port(scheme: &str) -> &'static str {
    if scheme == "https" { ":443" } else { ":80" }
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}

/// An origin as browsers write it, or `None` if the text is none.
fn normalised(text: &str) -> Option<String> {
    let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
    let (scheme, authority) = text.split_once("://")?;
    let is_scheme = !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let is_authority = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let authority = authority.strip_suffix(default_port(scheme)).unwrap_or(authority);
    (is_scheme && !authority.is_empty() && authority.bytes().all(is_authority))
        .then(|| format!("{scheme}://{authority}"))
}

fn cross_site(origin: Option<&HeaderValue>) -> Problem {
    let origin = origin
        .and_then(|origin| origin.to_str().ok())
        .filter(|origin| *origin != "null");
    let Some(origin) = origin else {
        return CROSS_SITE.because("a browser sent this for a page of another site; nothing was done");
    };
    let detail = format!(
        "a browser sent this for a page of {origin}, which is not the origin of this node; nothing was done. To allow it, start the node with \
         --allow-origins {origin}. A page behind the same proxy as the node does not need this over TLS. Nor does it under an IP address or a name \
         without a dot, if the proxy keeps the Host header"
    );
    CROSS_SITE.because(detail).fact("origin", origin)
}

fn foreign_host(host: &str) -> Problem {
    let detail = format!(
        "a browser took this node for {host}, but the node does not know this name, so it may belong to somebody else's page; nothing was done. \
         To use the name in browsers, start the node with --allow-origins http://{host}"
    );
    FOREIGN_HOST.because(detail).fact("host", host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_others_can_own_are_foreign() {
        let sites = Sites::new(["Node1.Example.com"], ["https://shop.example:8443/"]).expect("an origin");
        for own in [
            "",
            "127.0.0.1:8101",
            "10.0.0.1",
            "[::1]:8101",
            "localhost:8101",
            "n1.localhost",
            "annulus:8101",
            "annulus",
            "n1.local.",
            "node1.example.com:8101",
            "NODE1.example.com",
            "shop.example",
        ] {
            assert!(!sites.is_foreign(own), "{own}");
        }
        for foreign in [
            "shop.example.com",
            "example.com:8101",
            "1.2.3.4.example.com",
            "local.example",
        ] {
            assert!(sites.is_foreign(foreign), "{foreign}");
        }
    }

    #[test]
    fn origins_are_read_as_people_write_them() {
        for (text, origin) in [
            ("https://Shop.example/", Some("https://shop.example")),
            ("https://shop.example:443", Some("https://shop.example")),
            ("http://[::1]:3000", Some("http://[::1]:3000")),
            ("shop.example", None),
            ("https://shop.example/path", None),
            ("https://", None),
            ("://shop.example", None),
        ] {
            assert_eq!(normalised(text).as_deref(), origin, "{text}");
        }
    }
}
