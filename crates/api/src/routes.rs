//! The table of routes. The server finds paths and methods in it, and the OpenAPI description is made from it.

pub mod parameters;
pub mod responses;
mod table;

use parameters::Parameter;
use responses::{Header, Refusal};
pub use table::Resource;

/// Whom a route is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It reads or writes keys. An overloaded node refuses these first.
    Data,
    /// It shows or changes the cluster.
    Admin,
    /// It counts towards no limit of the node, because operators need it most under overload.
    Monitoring,
    /// Like `Monitoring`, but it needs no credentials.
    Public,
}

/// A method. `HEAD` counts as `GET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Verb {
    Get,
    Put,
    Patch,
    Post,
    Delete,
}

impl Verb {
    /// Its name in a request.
    pub const fn as_str(self) -> &'static str {
        match self {
            Verb::Get => "GET",
            Verb::Put => "PUT",
            Verb::Patch => "PATCH",
            Verb::Post => "POST",
            Verb::Delete => "DELETE",
        }
    }
}

/// What one method does with a resource.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The method.
    pub verb: Verb,
    /// The name of its function in generated clients.
    pub id: &'static str,
    /// What it does, in a few words.
    pub summary: &'static str,
    /// What else a caller must know.
    pub details: Option<&'static str>,
    /// Its own parameters, without those in the path and those of [all routes](parameters::EVERYWHERE).
    pub parameters: &'static [Parameter],
    /// The body of the request.
    pub input: Option<Input>,
    /// How it succeeds.
    pub answers: &'static [Response],
    /// How it fails, besides the [usual ways](responses::USUAL).
    pub refusals: &'static [Refusal],
}

/// The body of a request.
#[derive(Clone, Copy, Debug)]
pub enum Input {
    /// It must have this form.
    Required(Body),
    /// Any bytes. The string describes them.
    Value(&'static str),
}

/// A response that is no refusal.
#[derive(Clone, Copy, Debug)]
pub struct Response {
    /// Its status.
    pub status: u16,
    /// What it means.
    pub about: &'static str,
    /// The forms that its body may have.
    pub bodies: &'static [Body],
    /// Its own headers, without those of [all routes](responses::EVERYWHERE).
    pub headers: &'static [Header],
}

/// A form of a body.
#[derive(Clone, Copy, Debug)]
pub struct Body {
    /// Its `Content-Type`.
    pub media_type: &'static str,
    /// What describes it.
    pub shape: Shape,
}

/// What describes a body.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// A document of this crate.
    Document(#[cfg(feature = "openapi")] fn(&mut schemars::SchemaGenerator) -> schemars::Schema),
    /// The schema of this name in `openapi/described.json`. The type of such a body is private to the server.
    Described(&'static str),
    /// One JSON document per line, each [described](Shape::Described) by the schema of this name.
    Lines(&'static str),
    /// This JSON Schema.
    Schema(&'static str),
}

impl Resource {
    /// Finds the resource of a path, and the parts of the path that fill its placeholders. A path ends with up to two
    /// placeholders, and the last one takes all that is left.
    ///
    /// ```
    /// use annulus_api::routes::Resource;
    /// assert_eq!(Resource::find("/v1/kv/photos/2026/a"), Some((Resource::Key, ["photos", "2026/a"])));
    /// assert_eq!(Resource::find("/v1/kv/photos"), Some((Resource::Keys, ["photos", ""])));
    /// assert_eq!(Resource::find("/v1/ring/photos"), None);
    /// ```
    pub fn find(path: &str) -> Option<(Resource, [&str; 2])> {
        PATTERNS
            .iter()
            .zip(Resource::ALL)
            .find_map(|(&(start, placeholders), &resource)| {
                let rest = path.strip_prefix(start)?;
                let names = match placeholders {
                    0 => rest.is_empty().then_some(["", ""])?,
                    1 => [rest, ""],
                    _ => rest.split_once('/')?.into(),
                };
                Some((resource, names))
            })
    }

    /// Whether it supports this method.
    pub fn allows(self, verb: Verb) -> bool {
        self.operations().iter().any(|operation| operation.verb == verb)
    }
}

/// For each resource: its path before the first placeholder, and the number of its placeholders.
const PATTERNS: [(&str, u8); Resource::ALL.len()] = {
    let mut patterns = [("", 0); Resource::ALL.len()];
    let mut index = 0;
    while index < patterns.len() {
        let path = Resource::ALL[index].path();
        let (mut at, mut start, mut placeholders) = (path.len(), path, 0);
        while at > 0 {
            at -= 1;
            if path.as_bytes()[at] == b'{' {
                (start, placeholders) = (path.split_at(at).0, placeholders + 1);
            }
        }
        patterns[index] = (start, placeholders);
        index += 1;
    }
    patterns
};

// Constructors for the table.

const fn get(id: &'static str, summary: &'static str) -> Operation {
    Operation {
        verb: Verb::Get,
        id,
        summary,
        details: None,
        parameters: &[],
        input: None,
        answers: &[],
        refusals: &[],
    }
}

const fn put(id: &'static str, summary: &'static str) -> Operation {
    Operation {
        verb: Verb::Put,
        ..get(id, summary)
    }
}

const fn patch(id: &'static str, summary: &'static str) -> Operation {
    Operation {
        verb: Verb::Patch,
        ..get(id, summary)
    }
}

const fn post(id: &'static str, summary: &'static str) -> Operation {
    Operation {
        verb: Verb::Post,
        ..get(id, summary)
    }
}

const fn delete(id: &'static str, summary: &'static str) -> Operation {
    Operation {
        verb: Verb::Delete,
        ..get(id, summary)
    }
}

impl Operation {
    const fn details(mut self, details: &'static str) -> Operation {
        self.details = Some(details);
        self
    }

    const fn takes(mut self, parameters: &'static [Parameter]) -> Operation {
        self.parameters = parameters;
        self
    }

    const fn body(mut self, body: Body) -> Operation {
        self.input = Some(Input::Required(body));
        self
    }

    const fn value(mut self, about: &'static str) -> Operation {
        self.input = Some(Input::Value(about));
        self
    }

    const fn answers(mut self, answers: &'static [Response]) -> Operation {
        self.answers = answers;
        self
    }

    const fn refuses(mut self, refusals: &'static [Refusal]) -> Operation {
        self.refusals = refusals;
        self
    }
}

const fn status(status: u16, about: &'static str, bodies: &'static [Body]) -> Response {
    Response {
        status,
        about,
        bodies,
        headers: &[],
    }
}

impl Response {
    const fn with(self, headers: &'static [Header]) -> Response {
        Response { headers, ..self }
    }
}

const fn body(media_type: &'static str, shape: Shape) -> Body {
    Body { media_type, shape }
}

/// A body with a document of this crate.
macro_rules! json {
    ($document:ident) => {
        super::body(
            "application/json",
            super::Shape::Document(
                #[cfg(feature = "openapi")]
                schemars::SchemaGenerator::subschema_for::<crate::$document>,
            ),
        )
    };
}
use json;

const fn described(media_type: &'static str, name: &'static str) -> Body {
    body(media_type, Shape::Described(name))
}

const fn lines(name: &'static str) -> Body {
    body("application/x-ndjson", Shape::Lines(name))
}

const fn text(media_type: &'static str) -> Body {
    body(media_type, Shape::Schema(parameters::TEXT))
}

const BINARY: Shape = Shape::Schema(r#"{"type":"string","format":"binary"}"#);
/// A value in a request has any media type. Generators take the schema from the first entry, and the media type from the second.
///
/// The `allOf` changes no meaning. Without it, a generated Go client takes only files, and cannot leave out the body, as an increment must.
#[cfg(feature = "openapi")]
pub(crate) const SENT_VALUE: &[Body] = &[
    body(
        "*/*",
        Shape::Schema(r#"{"type":"string","format":"binary","allOf":[{}]}"#),
    ),
    body("application/octet-stream", BINARY),
];
/// A value in a response. Generators look only at the first entry, so their clients return the bytes without parsing them.
const READ_VALUE: &[Body] = &[body("*/*", BINARY), body("application/json", Shape::Schema("{}"))];
const ANY_OBJECT: Body = body("application/json", Shape::Schema(r#"{"type":"object"}"#));
const BACKUP_PAGE: Body = body("application/vnd.annulus.backup", BINARY);
const LINK_PAGE: Body = body("application/vnd.annulus.follow", BINARY);
