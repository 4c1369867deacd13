//! Finds out what the method and path of a request refer to.

use annulus_coordinator::{AccountName, ConsumerName, LinkName, Serial, SerialError};
use annulus_ring::{Bucket, Key};
use http::{HeaderValue, Method, header};

use crate::{
    parameters::invalid,
    percent::{BadEscape, decode_path},
    problem::{INVALID_BUCKET, INVALID_KEY, METHOD_NOT_ALLOWED, NO_SUCH_ROUTE, Problem, json_bytes},
};

/// A method. HEAD is handled like GET, and hyper omits the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    Put,
    Patch,
    Post,
    Delete,
    Other,
}

impl Verb {
    pub(crate) fn of(method: &Method) -> Verb {
        match *method {
            Method::GET | Method::HEAD => Verb::Get,
            Method::PUT => Verb::Put,
            Method::PATCH => Verb::Patch,
            Method::POST => Verb::Post,
            Method::DELETE => Verb::Delete,
            _ => Verb::Other,
        }
    }
}

/// What a path refers to.
pub(crate) enum Target {
    Key(Bucket, Key),
    List(Bucket),
    Changes(Bucket),
    Batch,
    Bucket(Bucket),
    Buckets,
    Consumer(ConsumerName),
    Consumers,
    Link(LinkName),
    Links,
    Follow(Bucket),
    Account(AccountName),
    Accounts,
    Revocation(Serial),
    Revocations,
    Security,
    Cluster,
    Ring,
    /// The rest of a path below `/v1/ring/`.
    RingPath(String),
    RingPlan,
    RingChanges,
    /// The ID of a change.
    RingChange(String),
    Regions,
    Traffic,
    Replication,
    Repair,
    Explain(Bucket, Key),
    Overview,
    Recording,
    Operation(Operation),
}

impl Target {
    /// Whether the request reads or writes keys. Operators need the others most while the node is overloaded.
    pub(crate) fn is_about_data(&self) -> bool {
        matches!(
            self,
            Target::Key(..) | Target::List(_) | Target::Changes(_) | Target::Follow(_) | Target::Batch
        )
    }

    /// Whether clients need no credentials for it.
    pub(crate) fn is_public(&self) -> bool {
        use Operation::{Console, Health, OpenApi, Ready};
        matches!(self, Target::Operation(Health | Ready | OpenApi | Console))
    }

    pub(crate) fn of(path: &str) -> Result<Target, Problem> {
        if let Some(rest) = path.strip_prefix("/v1/kv/") {
            return match rest.split_once('/') {
                Some((name, rest)) => Ok(Target::Key(bucket(name)?, key(rest)?)),
                None => Ok(Target::List(bucket(rest)?)),
            };
        }
        if let Some(name) = path.strip_prefix("/v1/changes/") {
            return Ok(Target::Changes(bucket(name)?));
        }
        if let Some(name) = path.strip_prefix("/v1/buckets/") {
            return Ok(Target::Bucket(bucket(name)?));
        }
        if let Some(name) = path.strip_prefix("/v1/consumers/") {
            return Ok(Target::Consumer(consumer_name(name)?));
        }
        if let Some(name) = path.strip_prefix("/v1/links/") {
            let name = LinkName::parse(name).map_err(|flaw| invalid("link", &flaw.to_string()));
            return name.map(Target::Link);
        }
        if let Some(name) = path.strip_prefix("/v1/follow/") {
            return Ok(Target::Follow(bucket(name)?));
        }
        if let Some(name) = path.strip_prefix("/v1/accounts/") {
            let name = AccountName::parse(name).map_err(|error| invalid("account", &error.to_string()));
            return name.map(Target::Account);
        }
        if let Some(serial) = path.strip_prefix("/v1/revocations/") {
            let serial = serial.replace("%3A", ":").replace("%3a", ":").parse();
            let serial = serial.map_err(|error: SerialError| invalid("serial", &error.to_string()));
            return serial.map(Target::Revocation);
        }
        if let Some(rest) = path.strip_prefix("/v1/explain/") {
            let (name, rest) = rest.split_once('/').ok_or_else(no_such_route)?;
            return Ok(Target::Explain(bucket(name)?, key(rest)?));
        }
        if let Some(rest) = path.strip_prefix("/v1/ring/") {
            return Ok(Target::RingPath(rest.to_owned()));
        }
        if let Some(id) = path.strip_prefix("/v1/cluster/changes/") {
            return Ok(Target::RingChange(id.to_owned()));
        }
        match path {
            "/v1/batch" => Ok(Target::Batch),
            "/v1/buckets" => Ok(Target::Buckets),
            "/v1/consumers" => Ok(Target::Consumers),
            "/v1/links" => Ok(Target::Links),
            "/v1/accounts" => Ok(Target::Accounts),
            "/v1/revocations" => Ok(Target::Revocations),
            "/v1/security" => Ok(Target::Security),
            "/v1/cluster" => Ok(Target::Cluster),
            "/v1/cluster/plan" => Ok(Target::RingPlan),
            "/v1/cluster/changes" => Ok(Target::RingChanges),
            "/v1/ring" => Ok(Target::Ring),
            "/v1/regions" => Ok(Target::Regions),
            "/v1/traffic" => Ok(Target::Traffic),
            "/v1/replication" => Ok(Target::Replication),
            "/v1/overview" => Ok(Target::Overview),
            "/v1/recording" => Ok(Target::Recording),
            "/v1/repair" => Ok(Target::Repair),
            _ => Operation::of(path).map(Target::Operation).ok_or_else(no_such_route),
        }
    }

    /// Its path in the OpenAPI description.
    pub(crate) fn template(&self) -> &'static str {
        match self {
            Target::Key(..) => "/v1/kv/{bucket}/{key}",
            Target::List(_) => "/v1/kv/{bucket}",
            Target::Changes(_) => "/v1/changes/{bucket}",
            Target::Batch => "/v1/batch",
            Target::Bucket(_) => "/v1/buckets/{bucket}",
            Target::Buckets => "/v1/buckets",
            Target::Consumer(_) => "/v1/consumers/{consumer}",
            Target::Consumers => "/v1/consumers",
            Target::Link(_) => "/v1/links/{link}",
            Target::Links => "/v1/links",
            Target::Follow(_) => "/v1/follow/{bucket}",
            Target::Account(_) => "/v1/accounts/{account}",
            Target::Accounts => "/v1/accounts",
            Target::Revocation(_) => "/v1/revocations/{serial}",
            Target::Revocations => "/v1/revocations",
            Target::Security => "/v1/security",
            Target::Cluster => "/v1/cluster",
            Target::Ring => "/v1/ring",
            Target::RingPath(_) => "/v1/ring/{bucket}/{key}",
            Target::RingPlan => "/v1/cluster/plan",
            Target::RingChanges => "/v1/cluster/changes",
            Target::RingChange(_) => "/v1/cluster/changes/{id}",
            Target::Regions => "/v1/regions",
            Target::Traffic => "/v1/traffic",
            Target::Replication => "/v1/replication",
            Target::Repair => "/v1/repair",
            Target::Explain(..) => "/v1/explain/{bucket}/{key}",
            Target::Overview => "/v1/overview",
            Target::Recording => "/v1/recording",
            Target::Operation(Operation::Health) => "/health",
            Target::Operation(Operation::Ready) => "/ready",
            Target::Operation(Operation::Metrics) => "/metrics",
            Target::Operation(Operation::OpenApi) => "/openapi.json",
            Target::Operation(Operation::Console) => "/",
        }
    }

    pub(crate) fn bucket(&self) -> Option<&Bucket> {
        match self {
            Target::Key(bucket, _)
            | Target::Explain(bucket, _)
            | Target::List(bucket)
            | Target::Changes(bucket)
            | Target::Follow(bucket)
            | Target::Bucket(bucket) => Some(bucket),
            _ => None,
        }
    }

    pub(crate) fn allowed(&self) -> &'static str {
        match self {
            Target::Key(..) | Target::Account(_) | Target::Link(_) => "GET, HEAD, PUT, POST, DELETE",
            Target::Revocation(_) => "PUT",
            Target::Bucket(_) => "GET, HEAD, PUT, PATCH, DELETE",
            Target::Consumer(_) => "GET, HEAD, PUT, DELETE",
            Target::Batch | Target::Follow(_) | Target::Repair | Target::RingPlan => "POST",
            Target::RingChanges => "GET, HEAD, POST",
            Target::RingChange(_) => "GET, HEAD, DELETE",
            Target::List(_)
            | Target::Changes(_)
            | Target::RingPath(_)
            | Target::Buckets
            | Target::Consumers
            | Target::Links
            | Target::Accounts
            | Target::Revocations
            | Target::Security
            | Target::Cluster
            | Target::Ring
            | Target::Regions
            | Target::Traffic
            | Target::Replication
            | Target::Explain(..)
            | Target::Overview
            | Target::Recording
            | Target::Operation(_) => "GET, HEAD",
        }
    }
}

/// A path for operators and orchestrators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Health,
    Ready,
    Metrics,
    OpenApi,
    Console,
}

impl Operation {
    pub(crate) fn of(path: &str) -> Option<Operation> {
        match path {
            "/health" => Some(Operation::Health),
            "/ready" => Some(Operation::Ready),
            "/metrics" => Some(Operation::Metrics),
            "/openapi.json" => Some(Operation::OpenApi),
            _ if path == "/" || path.starts_with("/console/") => Some(Operation::Console),
            _ => None,
        }
    }
}

/// `405` with the methods that the path supports.
pub(crate) fn not_allowed(allowed: &'static str) -> Problem {
    let detail = format!("this path supports {allowed}");
    METHOD_NOT_ALLOWED
        .because(detail)
        .header(header::ALLOW, HeaderValue::from_static(allowed))
}

pub(crate) fn no_such_route() -> Problem {
    NO_SUCH_ROUTE.because("the API has no such path; see its documentation")
}

/// Parses the name of a bucket in a path.
pub(crate) fn bucket(text: &str) -> Result<Bucket, Problem> {
    let problem = |detail: String, name: &[u8]| INVALID_BUCKET.because(detail).fact("bucket", json_bytes(name));
    let name = decode_path(text).map_err(|bad| problem(escape(bad), text.as_bytes()))?;
    let name = std::str::from_utf8(&name).map_err(|_| problem("the name is not UTF-8".to_owned(), &name))?;
    Bucket::parse(name).map_err(|error| problem(error.to_string(), name.as_bytes()))
}

/// Refuses new data in the buckets `.` and `..`. HTTP clients resolve such parts of a path, so they reach something else.
///
/// Earlier versions accepted these names, so what is stored there can still be read and deleted.
pub(crate) fn refuse_dots(bucket: &Bucket) -> Result<(), Problem> {
    match bucket.as_str() {
        name @ ("." | "..") => Err(INVALID_BUCKET
            .because(format!(
                "a bucket cannot have the name {name:?}, because HTTP clients resolve it as a part of the path; nothing was written"
            ))
            .fact("bucket", name)),
        _ => Ok(()),
    }
}

/// Parses the name of a consumer. No character that a name may have needs an escape.
pub(crate) fn consumer_name(text: &str) -> Result<ConsumerName, Problem> {
    ConsumerName::parse(text).map_err(|error| invalid("consumer", &error.0.to_string()))
}

/// Parses a key in a path. Every byte counts: `a//b` and `a/b` are different keys.
pub(crate) fn key(text: &str) -> Result<Key, Problem> {
    let bytes = decode_path(text).map_err(|bad| INVALID_KEY.because(escape(bad)))?;
    Key::parse(bytes.into_owned()).map_err(|error| {
        INVALID_KEY
            .because(error.to_string())
            .fact("limit", annulus_ring::MAX_KEY_BYTES)
    })
}

fn escape(BadEscape(at): BadEscape) -> String {
    format!("the `%` at byte {at} does not begin an escape such as %2F; write a literal `%` as %25")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;
    use crate::routes::operations::OPENAPI;

    #[test]
    fn the_openapi_description_has_every_path_and_method() {
        let description: Value = serde_json::from_str(OPENAPI).expect("valid JSON");
        let paths = description["paths"].as_object().expect("paths");
        for (template, entry) in paths {
            let example = template
                .replace("{bucket}", "b")
                .replace("{key}", "k")
                .replace("{consumer}", "c")
                .replace("{link}", "l")
                .replace("{account}", "a")
                .replace("{serial}", "1")
                .replace("{id}", "1");
            let Ok(target) = Target::of(&example) else {
                panic!("{template} is described, but does not exist");
            };
            assert_eq!(target.template(), template);
            let described = entry.as_object().expect("an entry").keys();
            let described = described
                .filter(|key| *key != "parameters")
                .map(|verb| verb.to_ascii_uppercase());
            let allowed = target.allowed().split(", ").filter(|verb| *verb != "HEAD");
            assert_eq!(
                described.collect::<BTreeSet<_>>(),
                allowed.map(str::to_owned).collect(),
                "{template}"
            );
        }
        // One for each kind of target.
        assert_eq!(paths.len(), 34);
    }

    #[test]
    fn references_in_the_openapi_description_are_valid() {
        let description: Value = serde_json::from_str(OPENAPI).expect("valid JSON");
        for reference in OPENAPI.split("\"$ref\": \"#").skip(1) {
            let pointer = reference.split('"').next().expect("a pointer");
            assert!(description.pointer(pointer).is_some(), "{pointer} does not exist");
        }
    }
}
