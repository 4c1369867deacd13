//! Links to other clusters as JSON. The answer to a GET is also a valid PUT.

use std::rc::Rc;

use annulus_api::{self as api, routes::Verb};
use annulus_coordinator::Keep;
use annulus_coordinator::{
    Answer, Covers, Failure, LinkName, LinkRequest, LinkSpec, LinkState, LinkTask, LinkView, MAX_SOURCE_ADDRESSES,
    Request, SourceCredentials, Verified,
};
use annulus_ring::Bucket;
use http::{StatusCode, Uri, request::Parts};
use serde_json::{Map, Value};

use super::admin::respond;
use crate::{
    body::RequestBody,
    parameters::{self, invalid},
    problem::{Handled, INVALID_JSON, Problem},
    response::{self, Body, seconds},
    state::Connection,
    target::{bucket_named, refuse_dots},
};

/// The members of a link that only a GET has. A PUT ignores them.
const SHOWN_ONLY: [&str; 17] = [
    "source_takes_writes",
    "buckets",
    "left_out",
    "state",
    "differs",
    "checking",
    "waits_for",
    "verified",
    "behind_seconds",
    "error",
    "warning",
    "node",
    "source_cluster",
    "current_at",
    "received",
    "applied",
    "concurrent",
];

/// `PUT`, `POST`, `GET` and `DELETE /v1/links/{name}`.
pub(crate) async fn one(
    connection: &Rc<Connection>,
    name: LinkName,
    verb: Verb,
    head: Parts,
    body: RequestBody,
) -> Handled {
    if verb != Verb::Post {
        parameters::none(head.uri.query())?;
    }
    let request = match verb {
        Verb::Put => {
            let spec = parse(&name, &body.document(connection, &head).await?)?;
            LinkRequest::Put(name, spec)
        }
        Verb::Post => {
            let [op, keep] = parameters::parse(head.uri.query(), ["op", "keep"])?;
            let request = operation(name, op.as_deref(), keep.as_deref())?;
            let [op, keep] = [&op, &keep].map(|word| word.as_deref().map(String::from_utf8_lossy));
            connection.note_document(serde_json::json!({ "op": op, "keep": keep }).to_string().into());
            request
        }
        Verb::Delete => return remove(connection, name).await,
        _ => LinkRequest::Get(name),
    };
    let status = match request {
        LinkRequest::Order(..) => StatusCode::ACCEPTED,
        _ => StatusCode::OK,
    };
    respond(status, connection.ask(Request::Links(Box::new(request))).await?)
}

/// Both the `204` and the `404` of a repeated request name the nodes that may still run the link.
async fn remove(connection: &Rc<Connection>, name: LinkName) -> Handled {
    let request = Request::Links(Box::new(LinkRequest::Remove(name.clone())));
    let (was_gone, unreached) = match connection.ask(request).await? {
        Answer::Unlinked { was_gone, unreached } => (was_gone, unreached),
        other => return respond(StatusCode::OK, other),
    };
    let header = response::unreached(&unreached);
    if !was_gone {
        let mut response = response::new(StatusCode::NO_CONTENT, Body::empty());
        response.headers_mut().extend(header);
        return Ok(response);
    }
    let problem = Problem::from(Failure::NoSuchLink { name: name.to_string() });
    let Some((header, names)) = header else {
        return Err(problem);
    };
    let advice = format!(
        "but {} did not confirm that and may still run it, so do not empty its source yet",
        unreached.join(", ")
    );
    Err(problem.advise(&advice).header(header, names))
}

/// What a POST asks for.
fn operation(name: LinkName, op: Option<&[u8]>, keep: Option<&[u8]>) -> Result<LinkRequest, Problem> {
    let task = match (op, keep) {
        (Some(b"promote"), None) => return Ok(LinkRequest::Promote(name)),
        (Some(b"verify"), None) => LinkTask::Verify,
        (Some(b"drain"), None) => LinkTask::Drain,
        (Some(b"repair"), Some(b"source")) => LinkTask::Repair(Keep::Source),
        (Some(b"repair"), Some(b"both")) => LinkTask::Repair(Keep::Both),
        (Some(b"repair"), _) => {
            let detail =
                "a repair needs `keep=source`, which drops what only this bucket has, or `keep=both`, which keeps it";
            return Err(invalid("keep", detail));
        }
        (Some(b"promote" | b"verify" | b"drain"), Some(_)) => return Err(invalid("keep", "only `op=repair` takes it")),
        _ => {
            return Err(invalid(
                "op",
                "POST to a link needs `op=promote`, `op=verify`, `op=repair` or `op=drain`",
            ));
        }
    };
    Ok(LinkRequest::Order(name, task))
}

fn parse(name: &LinkName, body: &[u8]) -> Result<LinkSpec, Problem> {
    let not_a_link = |error| {
        INVALID_JSON.because(format!(
            "the body must describe a link, with `from` (a list of URLs) and `bucket`: {error}"
        ))
    };
    let mut members: Map<String, Value> = serde_json::from_slice(body).map_err(not_a_link)?;
    members.retain(|member, _| !SHOWN_ONLY.contains(&member.as_str()));
    let named: Option<String> = serde_json::from_value(members.remove("link").into()).map_err(not_a_link)?;
    let given: api::LinkSettings = serde_json::from_value(members.into()).map_err(not_a_link)?;
    if named.is_some_and(|given| given != name.as_str()) {
        return Err(invalid("link", "it must be the link in the path"));
    }
    if matches!(name.as_str(), "." | "..") {
        return Err(invalid(
            "link",
            "HTTP clients resolve this name as a part of the path; choose another one",
        ));
    }
    if !(1..=MAX_SOURCE_ADDRESSES).contains(&given.from.len()) {
        return Err(invalid(
            "from",
            &format!("it must have 1 to {MAX_SOURCE_ADDRESSES} addresses of nodes of the other cluster"),
        ));
    }
    let covers = covers(&given)?;
    let token = given.token.map(|token| token.trim().to_owned());
    if token
        .as_ref()
        .is_some_and(|token| token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()))
    {
        return Err(invalid(
            "token",
            "it must be the token of an account at the source: one word, which begins with annulus_",
        ));
    }
    match &given.authority {
        Some(pem) if pem.contains("PRIVATE KEY") => {
            return Err(invalid(
                "authority",
                "it has a private key; send only the certificate, which is in the source's ca.pem",
            ));
        }
        Some(pem) if !pem.contains("-----BEGIN CERTIFICATE-----") => {
            return Err(invalid(
                "authority",
                "it must be the text of the source's ca.pem, which has -----BEGIN CERTIFICATE-----",
            ));
        }
        _ => {}
    }
    let needs_tls = (token.as_ref()).is_some_and(|token| !token.starts_with(api::BACKUP_TOKEN_PREFIX));
    let usual_scheme = if given.authority.is_some() || needs_tls {
        "https"
    } else {
        "http"
    };
    let from = given.from.iter().map(|text| url(text, usual_scheme));
    let from: Vec<String> = from.collect::<Result<_, _>>()?;
    if needs_tls && from.iter().any(|url| url.starts_with("http:")) {
        return Err(invalid("from", "a link sends its token only over TLS; use https://"));
    }
    Ok(LinkSpec {
        from,
        covers,
        accounts: given.accounts,
        trusts_imports: given.trust_imports,
        is_standby: given.standby,
        credentials: SourceCredentials {
            token,
            authority: given.authority,
        },
    })
}

fn covers(given: &api::LinkSettings) -> Result<Covers, Problem> {
    let source = given.source_bucket.as_ref().unwrap_or(&given.bucket);
    match [&given.bucket, source].map(|name| name == api::ALL_BUCKETS) {
        [true, true] => Ok(Covers::Cluster),
        [false, false] if given.accounts == Some(true) => Err(invalid(
            "accounts",
            "only a link for all buckets copies accounts; use \"bucket\":\"*\", or `annulus link add --all`",
        )),
        [false, false] => Ok(Covers::Bucket {
            source_bucket: bucket(source)?,
            bucket: bucket(&given.bucket)?,
        }),
        _ => Err(invalid(
            "source_bucket",
            "a link for all buckets keeps their names; send \"bucket\":\"*\" alone",
        )),
    }
}

fn bucket(name: &str) -> Result<Bucket, Problem> {
    let bucket = bucket_named(name)?;
    refuse_dots(&bucket).map(|()| bucket)
}

/// The address of a node as a URL without a final slash. It may have a path, if a proxy serves the node below one.
fn url(text: &str, usual_scheme: &str) -> Result<String, Problem> {
    if text.contains(['@', '?', '#']) {
        // The problem must not repeat a secret.
        return Err(invalid(
            "from",
            "a URL must have no user, password, query or fragment; send a token as `token`",
        ));
    }
    let bad = |why: &str| invalid("from", &format!("{text:?} {why}; use a URL like http://10.1.0.1:8101"));
    let (scheme, rest) = text.trim().split_once("://").unwrap_or((usual_scheme, text.trim()));
    let scheme = scheme.to_ascii_lowercase();
    if scheme != "http" && scheme != "https" {
        return Err(bad("has another scheme than http or https"));
    }
    if rest.contains(',') {
        return Err(bad("has several addresses, but each must be an element of the list"));
    }
    let url = format!("{scheme}://{}", rest.trim_end_matches('/'));
    let uri: Uri = url.parse().map_err(|_| bad("is no URL"))?;
    match uri.authority().filter(|authority| !authority.host().is_empty()) {
        None => Err(bad("has no host")),
        Some(authority)
            if authority.as_str() != authority.host() && authority.port_u16().is_none_or(|port| port == 0) =>
        {
            Err(bad("has no port from 1 to 65535"))
        }
        Some(_) => Ok(url),
    }
}

pub(super) fn document(view: LinkView) -> api::Link {
    let (state, error) = match view.state {
        LinkState::Copying => (api::LinkState::Copying, None),
        LinkState::Following => (api::LinkState::Following, None),
        LinkState::Failing(error) => (api::LinkState::Failing, Some(error)),
    };
    api::Link {
        name: view.name.as_str().to_owned(),
        bucket: view.covers.bucket().to_owned(),
        source_bucket: view.covers.source_bucket().to_owned(),
        accounts: view.accounts,
        trust_imports: view.trusts_imports,
        buckets: view.buckets,
        left_out: view.left_out.iter().map(Bucket::to_string).collect(),
        from: view.from,
        standby: view.is_standby,
        source_takes_writes: view.source_takes_writes,
        state,
        differs: view.differs,
        checking: view.task.map(|task| task.as_str().to_owned()),
        waits_for: view.waits_for,
        verified: view.verified.map(verified),
        behind_seconds: seconds(view.behind),
        error,
        warning: view.warning,
        node: view.node,
        source_cluster: view.source_cluster,
        current_at: view.current_at_ms.map(response::time),
        received: view.counts.received,
        applied: view.counts.applied,
        concurrent: view.counts.concurrent,
    }
}

fn verified(verified: Verified) -> api::Verified {
    api::Verified {
        at: response::time(verified.at_ms),
        compared: verified.compared,
        repaired: verified.repaired,
        different: verified.different,
        keys: verified
            .keys
            .iter()
            .map(|key| api::JsonKey(key.as_bytes().to_vec()))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_become_urls() {
        for (given, expected) in [
            ("10.1.0.1:8101", "http://10.1.0.1:8101"),
            (" HTTPS://db.example/annulus/ ", "https://db.example/annulus"),
            ("http://[::1]:8101/", "http://[::1]:8101"),
        ] {
            assert_eq!(url(given, "http").ok().as_deref(), Some(expected));
        }
        for given in [
            "",
            "http://",
            "ftp://a",
            "a:99999",
            "a:",
            "a:1,b:2",
            "http://a b",
            "http://user:secret@a",
            "a:1?token=secret",
        ] {
            let problem = url(given, "http").expect_err(given);
            assert!(!problem.detail().contains("secret"), "{given}");
        }
    }
}
