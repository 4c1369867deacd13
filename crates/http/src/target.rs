//! Finds out what the method and path of a request refer to.

use annulus_api::routes::{Kind, Resource, Verb};
use annulus_coordinator::{AccountName, ConsumerName, LinkName, Serial, SerialError};
use annulus_ring::{Bucket, Key};
use bytes::Bytes;
use http::{HeaderValue, Method, header};
use smallvec::SmallVec;

use crate::{
    parameters::invalid,
    percent::{BadEscape, decode_path},
    problem::{INVALID_BUCKET, INVALID_KEY, METHOD_NOT_ALLOWED, NO_SUCH_ROUTE, Problem, json_bytes},
};

/// What a path refers to.
pub(crate) struct Target {
    pub(crate) resource: Resource,
    pub(crate) named: Named,
}

/// What fills the placeholders of a path.
pub(crate) enum Named {
    Nothing,
    Key(Bucket, Key),
    Bucket(Bucket),
    Consumer(ConsumerName),
    Link(LinkName),
    Account(AccountName),
    Serial(Serial),
    /// The ID of a change of the ring.
    Id(String),
}

impl Target {
    pub(crate) fn of(path: &str) -> Result<Target, Problem> {
        let console = || path.starts_with("/console/").then_some((Resource::Console, ["", ""]));
        let (resource, [name, rest]) = Resource::find(path).or_else(console).ok_or_else(no_such_route)?;
        let named = match resource {
            Resource::Key | Resource::Location | Resource::Explanation => Named::Key(bucket(name)?, key(rest)?),
            Resource::Keys | Resource::Changes | Resource::Follow | Resource::BackupPage | Resource::Bucket => {
                Named::Bucket(bucket(name)?)
            }
            Resource::Consumer => Named::Consumer(consumer_name(name)?),
            Resource::Link => Named::Link(LinkName::parse(name).map_err(|flaw| invalid("link", &flaw.to_string()))?),
            Resource::Account => {
                Named::Account(AccountName::parse(name).map_err(|error| invalid("account", &error.to_string()))?)
            }
            Resource::Revocation => Named::Serial(serial(name)?),
            Resource::RingChange => Named::Id(name.to_owned()),
            _ => Named::Nothing,
        };
        Ok(Target { resource, named })
    }

    /// Whether the request reads or writes keys. Operators need the others most while the node is overloaded.
    pub(crate) fn is_about_data(&self) -> bool {
        self.resource.kind() == Kind::Data
    }

    /// Whether clients need no credentials for it.
    pub(crate) fn is_public(&self) -> bool {
        self.resource.kind() == Kind::Public
    }

    pub(crate) fn bucket(&self) -> Option<&Bucket> {
        match &self.named {
            Named::Key(bucket, _) | Named::Bucket(bucket) => Some(bucket),
            _ => None,
        }
    }

    /// Refuses a method that the resource does not support.
    pub(crate) fn verb(&self, method: &Method) -> Result<Verb, Problem> {
        let verb = verb_of(method).filter(|verb| self.resource.allows(*verb));
        verb.ok_or_else(|| not_allowed(self.resource))
    }
}

/// HEAD is handled like GET, and hyper omits the body.
pub(crate) fn verb_of(method: &Method) -> Option<Verb> {
    match *method {
        Method::GET | Method::HEAD => Some(Verb::Get),
        Method::PUT => Some(Verb::Put),
        Method::PATCH => Some(Verb::Patch),
        Method::POST => Some(Verb::Post),
        Method::DELETE => Some(Verb::Delete),
        _ => None,
    }
}

/// `405` with the methods that the path supports.
fn not_allowed(resource: Resource) -> Problem {
    let names = resource.operations().iter().map(|operation| match operation.verb {
        Verb::Get => "GET, HEAD",
        verb => verb.as_str(),
    });
    let allowed = names.collect::<Vec<_>>().join(", ");
    let problem = METHOD_NOT_ALLOWED.because(format!("this path supports {allowed}"));
    problem.header(
        header::ALLOW,
        HeaderValue::try_from(allowed).expect("methods are ASCII"),
    )
}

pub(crate) fn no_such_route() -> Problem {
    NO_SUCH_ROUTE.because("the API has no such path; see its documentation")
}

fn serial(text: &str) -> Result<Serial, Problem> {
    let serial = text.replace("%3A", ":").replace("%3a", ":").parse();
    serial.map_err(|error: SerialError| invalid("serial", &error.to_string()))
}

/// Parses the name of a bucket in a path.
fn bucket(text: &str) -> Result<Bucket, Problem> {
    let problem = |detail: String, name: &[u8]| INVALID_BUCKET.because(detail).fact("bucket", json_bytes(name));
    let name = decode_path(text).map_err(|bad| problem(escape(bad), text.as_bytes()))?;
    let name = std::str::from_utf8(&name).map_err(|_| problem("the name is not UTF-8".to_owned(), &name))?;
    Bucket::parse(name).map_err(|error| problem(error.to_string(), name.as_bytes()))
}

/// Parses the name of a bucket in a body.
pub(crate) fn bucket_named(name: &str) -> Result<Bucket, Problem> {
    Bucket::parse(name).map_err(|error| INVALID_BUCKET.because(error.to_string()).fact("bucket", name))
}

/// Refuses new data in the buckets `.` and `..`. HTTP clients resolve such parts of a path, so they reach something else.
///
/// Stored data may have such buckets, so their keys can be read and deleted.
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
fn key(text: &str) -> Result<Key, Problem> {
    let bytes = decode_path(text).map_err(|bad| INVALID_KEY.because(escape(bad)))?;
    // With a `Vec`, the first clone of the key would need a second allocation.
    let bytes = Bytes::from_owner(SmallVec::<u8, 64>::from(&bytes[..]));
    Key::parse(bytes).map_err(|error| {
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
    use super::*;

    #[test]
    fn each_path_of_the_table_is_found_with_its_names() {
        for resource in Resource::ALL {
            let parts = resource.path().split('/');
            let example: Vec<&str> = parts
                .map(|part| if part.starts_with('{') { "1" } else { part })
                .collect();
            let Ok(target) = Target::of(&example.join("/")) else {
                panic!("{resource:?} is not found");
            };
            assert_eq!(target.resource, *resource);
            assert_eq!(
                matches!(target.named, Named::Nothing),
                !resource.path().contains('{'),
                "{resource:?}"
            );
        }
    }
}
