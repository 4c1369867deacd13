//! Bucket declarations as JSON. The answer to a GET is also a valid PUT.

use std::{collections::BTreeMap, num::NonZeroU8, rc::Rc, time::Duration};

use annulus_api::{self as api, routes::Verb};
use annulus_causality::ConflictPolicy;
use annulus_coordinator::{
    BucketPatch, BucketSpec, BucketView, BucketsView, Consistency, Durability, Failure, Level, Mode, Patch, Request,
};
use annulus_ring::{Bucket, Regions};
use http::{HeaderMap, StatusCode, header, request::Parts};
use serde_json::{Map, Value};

use super::admin::respond;
use crate::{
    body::RequestBody,
    headers::unreadable_content_type,
    parameters::{self, invalid},
    problem::{Handled, INVALID_JSON, Problem, UNKNOWN_PARAMETER, UNSUPPORTED_CONTENT_TYPE},
    state::Connection,
};

/// The members of a declaration.
const MEMBERS: &str = "consistency, n, regions, home, r, w, sloppy, durability, conflicts, ttl, max_siblings";

/// `PUT`, `PATCH`, `GET` and `DELETE /v1/buckets/{bucket}`.
pub(crate) async fn one(
    connection: &Rc<Connection>,
    bucket: Bucket,
    verb: Verb,
    head: Parts,
    body: RequestBody,
) -> Handled {
    let declares = matches!(verb, Verb::Put | Verb::Patch);
    if !declares {
        parameters::none(head.uri.query())?;
    }
    let request = match verb {
        _ if declares => {
            let [confirm] = parameters::parse(head.uri.query(), ["confirm"])?;
            let keeps_copies = parameters::flag("confirm", confirm)? != Some(true);
            let members = members(&body.document(connection, &head).await?)?;
            check_merge_patch(&head.headers, &members)?;
            let patch = parse_patch(&bucket, &members)?;
            let patch = BucketPatch {
                keeps_copies,
                // Programs repeat their declarations.
                lacks_keys: patch.lacks_keys.filter(|_| verb == Verb::Patch),
                ..patch
            };
            Request::PatchBucket(bucket, Box::new(patch))
        }
        Verb::Delete => Request::DropBucket(bucket),
        _ => Request::GetBucket(bucket),
    };
    respond(StatusCode::OK, connection.ask(request).await.map_err(explain)?)
}

/// Adds what limits `n`. People first see this with `annulus dev`, where it can only be 1.
fn explain(failure: Failure) -> Problem {
    let is_about_copies = matches!(failure, Failure::Invalid { parameter: "n", .. });
    let problem = Problem::from(failure);
    if is_about_copies {
        problem.advise(
            "`n` is the number of copies of each key, on different nodes; a cluster allows as many as its option --replicas says, and \
             `annulus dev`, which has a single node, allows one",
        )
    } else {
        problem
    }
}

/// Accepts all JSON types, and the types that clients send by default. (curl sends the type of a form.)
pub(crate) fn accept_json(headers: &HeaderMap) -> Result<(), Problem> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else {
        return Ok(());
    };
    let text = value.to_str().map_err(|_| unreadable_content_type())?;
    let essence = essence(text);
    let generic = [
        "text/plain",
        "application/octet-stream",
        "application/x-www-form-urlencoded",
    ];
    let json = ["json", "json-seq", "jsonl", "jsonlines"];
    let is_json = essence.split_once('/').is_some_and(|(_, subtype)| {
        subtype
            .split(['+', '-'])
            .any(|part| part == "ndjson" || json.contains(&part))
    });
    let refusal = || UNSUPPORTED_CONTENT_TYPE.because(format!("the body must be JSON, but its Content-Type is {text}"));
    (is_json || generic.contains(&essence.as_str())).ok_or_else(refusal)
}

/// A content type without its parameters, in lower case.
fn essence(content_type: &str) -> String {
    let essence = content_type.split(';').next().unwrap_or_default();
    essence.trim().to_ascii_lowercase()
}

/// RFC 7396 merges the members of `regions`, but a `PATCH` replaces them all. A client that means to add a region would drop the others.
fn check_merge_patch(headers: &HeaderMap, members: &Map<String, Value>) -> Result<(), Problem> {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_merge_patch = content_type.is_some_and(|text| essence(text) == "application/merge-patch+json");
    if is_merge_patch && members.get("regions").is_some_and(Value::is_object) {
        return Err(UNSUPPORTED_CONTENT_TYPE.because(
            "a merge patch cannot change `regions`, because they are replaced as a whole; nothing was changed; name all regions, and \
             send them as application/json",
        ));
    }
    Ok(())
}

/// `"regions":{}` gives up regions.
fn is_empty_object(value: &Value) -> bool {
    value.as_object().is_some_and(Map::is_empty)
}

/// A member that is `null` gets its default, and one that is absent stays as it is.
fn parse_patch(bucket: &Bucket, members: &Map<String, Value>) -> Result<BucketPatch, Problem> {
    fn patch<T>(members: &Map<String, Value>, name: &str, value: Option<T>) -> Patch<T> {
        match value {
            Some(value) => Patch::Set(value),
            None if members.contains_key(name) => Patch::Reset,
            None => Patch::Keep,
        }
    }
    let spec = settings(bucket, members)?;
    let given = |name| members.get(name).filter(|value| !value.is_null());
    let regions = given("regions").filter(|copies| !is_empty_object(copies));
    let regions = regions.map(copies_by_region).transpose()?;
    let home = given("home").map(|home| text("home", home)).transpose()?;
    Ok(BucketPatch {
        consistency: patch(members, "consistency", spec.consistency),
        n: patch(members, "n", spec.n),
        regions: patch(members, "regions", regions),
        home: patch(members, "home", home.map(str::to_owned)),
        r: patch(members, "r", spec.r),
        w: patch(members, "w", spec.w),
        mode: patch(members, "sloppy", spec.mode),
        durability: patch(members, "durability", spec.durability),
        conflicts: patch(members, "conflicts", spec.conflicts),
        ttl: patch(members, "ttl", spec.ttl),
        max_siblings: patch(members, "max_siblings", spec.max_siblings),
        lacks_keys: given("accept_loss").is_some_and(|value| value == true).then_some(false),
        keeps_copies: false,
    })
}

pub(super) fn object(body: &[u8]) -> Result<Map<String, Value>, Problem> {
    serde_json::from_slice(body)
        .map_err(|error| INVALID_JSON.because(format!("the body must be a JSON object: {error}")))
}

fn members(body: &[u8]) -> Result<Map<String, Value>, Problem> {
    let mut members = object(body)?;
    // The answer about a strong bucket has come back. It shows settings that such a bucket refuses.
    if members.contains_key("survives") && members.get("consistency").is_some_and(|kind| kind == "strong") {
        members.retain(|name, value| !is_shown_for_strong(name, value));
    }
    Ok(members)
}

fn is_shown_for_strong(name: &str, value: &Value) -> bool {
    match name {
        "r" | "w" => value == "quorum",
        "sloppy" => value.as_bool() == Some(false),
        "durability" => value == "disk",
        "max_siblings" => value.as_u64() == Some(1),
        _ => false,
    }
}

/// All settings except `regions` and `home`.
fn settings(bucket: &Bucket, members: &Map<String, Value>) -> Result<BucketSpec, Problem> {
    let mut spec = BucketSpec::default();
    for (name, value) in members {
        // A known member that is `null` counts as absent.
        if !value.is_null() || !is_member(name) {
            set(&mut spec, bucket, name, value)?;
        }
    }
    Ok(spec)
}

fn copies_by_region(copies: &Value) -> Result<BTreeMap<String, u8>, Problem> {
    let wrong = || {
        invalid(
            "regions",
            "it must be an object with the number of copies in each region, such as {\"eu\":3,\"us\":3}",
        )
    };
    let copies = copies.as_object().ok_or_else(wrong)?;
    let number = |(region, copies): (&'_ String, &Value)| {
        let copies = copies.as_u64().and_then(|copies| u8::try_from(copies).ok());
        Some((region.clone(), copies?))
    };
    copies.iter().map(number).collect::<Option<_>>().ok_or_else(wrong)
}

fn is_member(name: &str) -> bool {
    matches!(name, "bucket" | "survives" | "change" | "accept_loss" | "lacks_keys")
        || MEMBERS.split(", ").any(|member| member == name)
}

fn set(spec: &mut BucketSpec, bucket: &Bucket, name: &str, value: &Value) -> Result<(), Problem> {
    match name {
        "consistency" => spec.consistency = Some(consistency(text("consistency", value)?)?),
        "n" => {
            let n = number("n", value, 1..=u8::MAX.into());
            spec.n = Some(
                n.map_err(|_| invalid("n", "it must be a number from 1 to the cluster's replication factor"))? as u8,
            )
        }
        // [`parse_patch`] reads them.
        "regions" | "home" => {}
        "r" => spec.r = Some(level("r", value)?),
        "w" => spec.w = Some(level("w", value)?),
        "sloppy" => spec.mode = Some(sloppy(value)?),
        "durability" => spec.durability = Some(parameters::durability(text("durability", value)?)?),
        "conflicts" => spec.conflicts = Some(conflicts(text("conflicts", value)?)?),
        "ttl" => spec.ttl = Some(parameters::ttl(text("ttl", value)?)?),
        "max_siblings" => spec.max_siblings = Some(number("max_siblings", value, 1..=1024)? as u16),
        "accept_loss" if value.is_boolean() => {}
        "accept_loss" => return Err(invalid("accept_loss", "it must be true or false")),
        // GET returns this member, `declared`, `lacks_keys`, `survives` and `change`, so PUT must accept them.
        "bucket" if value == bucket.as_str() => {}
        "bucket" => return Err(invalid("bucket", "it must be the bucket in the path")),
        "declared" | "lacks_keys" if value.is_boolean() => {}
        "survives" | "change" if value.is_string() => {}
        _ => {
            let detail = format!("a declaration has no member {name:?}; its members are {MEMBERS}");
            return Err(UNKNOWN_PARAMETER.because(detail).fact("parameter", name));
        }
    }
    Ok(())
}

fn number(name: &'static str, value: &Value, range: std::ops::RangeInclusive<u64>) -> Result<u64, Problem> {
    let number = value.as_u64().filter(|number| range.contains(number));
    number.ok_or_else(|| {
        invalid(
            name,
            &format!("it must be a number from {} to {}", range.start(), range.end()),
        )
    })
}

fn text<'v>(name: &'static str, value: &'v Value) -> Result<&'v str, Problem> {
    value.as_str().ok_or_else(|| invalid(name, "it must be a string"))
}

/// Parses a level: a number, or a string such as `"quorum"`.
pub(crate) fn level(name: &'static str, value: &Value) -> Result<Level, Problem> {
    match value {
        Value::Number(number) => parameters::level(name, &number.to_string()),
        Value::String(text) => parameters::level(name, text),
        _ => parameters::level(name, ""),
    }
}

fn sloppy(value: &Value) -> Result<Mode, Problem> {
    match value {
        Value::Bool(true) => Ok(Mode::Sloppy),
        Value::Bool(false) => Ok(Mode::Strict),
        _ => Err(invalid("sloppy", "it must be true or false")),
    }
}

fn consistency(text: &str) -> Result<Consistency, Problem> {
    match text {
        "eventual" => Ok(Consistency::Eventual),
        "strong" => Ok(Consistency::Strong),
        _ => Err(invalid("consistency", "it must be `eventual` or `strong`")),
    }
}

fn conflicts(text: &str) -> Result<ConflictPolicy, Problem> {
    match text {
        "siblings" => Ok(ConflictPolicy::Siblings),
        "lww" => Ok(ConflictPolicy::LastWriteWins),
        "counter" => Ok(ConflictPolicy::Counter),
        "set" => Ok(ConflictPolicy::Set),
        "map" => Ok(ConflictPolicy::Map),
        _ => Err(invalid(
            "conflicts",
            "it must be `siblings`, `lww`, `counter`, `set` or `map`",
        )),
    }
}

pub(super) fn list(view: &BucketsView) -> api::Declarations {
    let listed = |view: &BucketView| api::Declaration {
        declared: (!view.is_declared).then_some(false),
        ..document(view)
    };
    api::Declarations {
        buckets: view.buckets.iter().map(listed).collect(),
        complete: view.is_complete,
    }
}

pub(super) fn document(view: &BucketView) -> api::Declaration {
    let (config, regions) = (&view.config, view.regions.as_ref());
    let copies = |regions: &Regions| {
        regions
            .iter()
            .map(|(region, copies)| (region.to_owned(), copies))
            .collect()
    };
    let declaration = api::Declaration {
        bucket: view.bucket.as_str().to_owned(),
        consistency: None,
        survives: view.survives,
        n: view.n,
        regions: regions.map(copies),
        home: regions.and_then(Regions::home).map(str::to_owned),
        change: view.change.map(|id| id.to_string()),
        r: quorum(config.r),
        w: quorum(config.w),
        sloppy: config.mode == Mode::Sloppy,
        durability: match config.durability {
            Durability::Disk => api::Durability::Disk,
            Durability::Memory => api::Durability::Memory,
        },
        conflicts: shown_conflicts(config.conflicts),
        ttl: config.ttl.map(duration_text),
        max_siblings: config.max_siblings,
        lacks_keys: view.lacks_keys.then_some(true),
        declared: None,
    };
    if !config.placement.is_strong() {
        return declaration;
    }
    // Every declaration shows the settings of eventual buckets. These come closest.
    api::Declaration {
        consistency: Some(api::Consistency::Strong),
        r: api::Quorum::Majority,
        w: api::Quorum::Majority,
        sloppy: false,
        durability: api::Durability::Disk,
        max_siblings: 1,
        ..declaration
    }
}

pub(super) fn shown_conflicts(policy: ConflictPolicy) -> api::Conflicts {
    match policy {
        ConflictPolicy::Siblings => api::Conflicts::Siblings,
        ConflictPolicy::LastWriteWins => api::Conflicts::Lww,
        ConflictPolicy::Counter => api::Conflicts::Counter,
        ConflictPolicy::Set => api::Conflicts::Set,
        ConflictPolicy::Map => api::Conflicts::Map,
    }
}

fn quorum(level: Level) -> api::Quorum {
    match level {
        Level::One => api::Quorum::One,
        Level::Quorum => api::Quorum::Majority,
        Level::All => api::Quorum::All,
        Level::LocalQuorum => api::Quorum::LocalQuorum,
        Level::EachQuorum => api::Quorum::EachQuorum,
        Level::Count(count) => api::Quorum::Count(NonZeroU8::new(count).unwrap_or(NonZeroU8::MIN)),
    }
}

/// Formats a duration in the largest unit, up to hours, that divides it exactly. So `24h` stays `24h`.
fn duration_text(duration: Duration) -> String {
    let millis = duration.as_millis();
    let (unit, name) = [(3_600_000, "h"), (60_000, "m"), (1000, "s")]
        .into_iter()
        .find(|(unit, _)| millis.is_multiple_of(*unit))
        .unwrap_or((1, "ms"));
    format!("{}{name}", millis / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_uses_the_largest_exact_unit() {
        for text in ["24h", "90s", "1500ms", "1m", "1h", "100m"] {
            assert_eq!(
                duration_text(humantime::parse_duration(text).expect("a duration")),
                text
            );
        }
    }
}
