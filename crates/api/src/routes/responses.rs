//! The headers of responses, and the statuses of refusals.

use super::parameters::{NUMBER, TEXT};

/// A header of a response.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    /// Its name.
    pub name: &'static str,
    /// What it means.
    pub about: &'static str,
    /// Its JSON Schema.
    pub schema: &'static str,
}

/// A status that comes with a problem document.
#[derive(Clone, Copy, Debug)]
pub struct Refusal {
    /// The status.
    pub status: u16,
    /// Its name in the description.
    pub id: &'static str,
    /// What it means.
    pub about: &'static str,
    /// Its own headers, without those of [all routes](EVERYWHERE).
    pub headers: &'static [Header],
}

impl Refusal {
    const fn with(self, headers: &'static [Header]) -> Refusal {
        Refusal { headers, ..self }
    }
}

const fn header(name: &'static str, about: &'static str, schema: &'static str) -> Header {
    Header { name, about, schema }
}

const fn refusal(status: u16, id: &'static str, about: &'static str) -> Refusal {
    Refusal {
        status,
        id,
        about,
        headers: &[],
    }
}

/// What every response may have.
pub const EVERYWHERE: &[Header] = &[
    header(
        "X-Request-Id",
        "The request's ID in logs and traces. It is the client's own, if that is valid",
        TEXT,
    ),
    header(
        "Server-Timing",
        "The steps of the request, with `explain=true`. The first is `total`. `dur` and `start` are milliseconds. A step is a part of the last one before it that has a smaller `depth`. `start` and `depth` are left out if they are 0",
        TEXT,
    ),
];

pub(super) const CONTEXT: Header = header(
    "Annulus-Context",
    "The token for the next write to this key. Strong buckets have none",
    TEXT,
);
pub(super) const SESSION: Header = header(
    "Annulus-Session",
    "The session's new token, if the request had one",
    TEXT,
);
pub(super) const REPLICAS: Header = header(
    "Annulus-Replicas",
    "How many replicas took part, and how many owners the key has, such as `2/3`",
    TEXT,
);
pub(super) const REGION: Header = header(
    "Annulus-Region",
    "The region whose copies have answered, or several, separated by commas. Only for buckets with `regions`",
    TEXT,
);
pub(super) const BEHIND: Header = header(
    "Annulus-Behind",
    "The answer may lack writes of other regions from the last so many seconds. Left out if the regions are nearly equal",
    NUMBER,
);
pub(super) const FALLBACKS: Header = header("Annulus-Fallbacks", "How many of the replicas were fallbacks", NUMBER);
pub(super) const COUNT: Header = header(
    "Annulus-Count",
    "After an increment or a reset: the counter's new value, as far as the node knows it. It may have more than 64 bits",
    NUMBER,
);
pub(super) const SIBLING_COUNT: Header = header("Annulus-Siblings", "How many concurrent values the key has", NUMBER);
pub(super) const UNCONFIRMED: Header = header(
    "Annulus-Unconfirmed",
    "How many of the answers came from restarted nodes that may lack some writes. For a delete without a token, or of a counter: how many owners did not say what they have; a value that only they know stays",
    NUMBER,
);
pub(super) const ETAG: Header = header(
    "ETag",
    "Identifies the value, or all siblings together. In a strong bucket, it is the revision, or `\"0\"` if a read finds no value",
    TEXT,
);
pub(super) const REVISION: Header = header(
    "Annulus-Revision",
    "Only in strong buckets: the revision of the value or of the write. It is below 2^53, and only rises",
    NUMBER,
);
pub(super) const IS_STALE: Header = header(
    "Annulus-Stale",
    "`true` if one copy of a strong bucket has answered alone, for `stale=true`",
    TEXT,
);
pub(super) const MODIFIED: Header = header("Last-Modified", "When the value was written", TEXT);
pub(super) const EXPIRES_AT: Header = header(
    "Annulus-Expires",
    "When the value expires, if it does",
    r#"{"type":"string","format":"date-time"}"#,
);
pub(super) const UNREACHED: Header = header(
    "Annulus-Unreached",
    "The members that have not confirmed the change, separated by commas. They go by the earlier state until they hear of it",
    TEXT,
);
pub(super) const CONTENT_RANGE: Header = header(
    "Content-Range",
    "Which bytes these are, and how long the value is",
    TEXT,
);
const RETRY_AFTER: Header = header(
    "Retry-After",
    "After how many seconds another attempt may succeed",
    NUMBER,
);
const CHALLENGE: Header = header("WWW-Authenticate", "Which credentials the node accepts", TEXT);

/// What every route may answer, unless it is public.
pub const USUAL: &[Refusal] = &[
    BAD_REQUEST,
    UNAUTHENTICATED,
    FORBIDDEN,
    OVERLOADED,
    TARGET_TOO_LONG,
    UNSUPPORTED_EXPECTATION,
    HEADERS_TOO_LARGE,
    UNAVAILABLE,
];
/// What a public route may answer.
pub const PUBLIC: &[Refusal] = &[
    BAD_REQUEST,
    CROSS_SITE,
    TARGET_TOO_LONG,
    UNSUPPORTED_EXPECTATION,
    HEADERS_TOO_LARGE,
];
/// What a route may answer if it takes a body.
pub const OF_BODIES: &[Refusal] = &[LENGTH_REQUIRED, TOO_LARGE, UNSUPPORTED_TYPE];
/// What a `POST` may answer even if it takes none.
pub const OF_POSTS: &[Refusal] = &[UNSUPPORTED_TYPE];

pub(super) const BAD_REQUEST: Refusal = refusal(
    400,
    "BadRequest",
    "Something in the request is not valid. Nothing was done",
);
pub(super) const CROSS_SITE: Refusal = refusal(
    403,
    "CrossSite",
    "A browser sent this for a page of another origin, or took the node for a server of a name that it does not know",
);
pub(super) const NOT_FOUND: Refusal = refusal(
    404,
    "NotFound",
    "There is no such thing. `Annulus-Unreached` comes only for the removal of a link, and the other headers only for a key",
)
.with(&[CONTEXT, ETAG, SESSION, REPLICAS, SIBLING_COUNT, IS_STALE, UNREACHED]);
pub(super) const CONFLICT: Refusal = refusal(
    409,
    "Conflict",
    "The present state does not allow this. `detail` says what to do",
);
pub(super) const CONDITION_FAILED: Refusal = refusal(
    412,
    "ConditionFailed",
    "The condition does not hold, or a counter has changed since the context of a delete. For an atomic batch, `line` says where",
)
.with(&[CONTEXT, ETAG]);
pub(super) const KEY_REUSED: Refusal = refusal(
    422,
    "KeyReused",
    "The `Idempotency-Key` was used for another request. Nothing was done",
);
pub(super) const TOO_LARGE: Refusal = refusal(413, "TooLarge", "The body is too large");
pub(super) const UNSUPPORTED_TYPE: Refusal = refusal(
    415,
    "UnsupportedType",
    "The `Content-Type` or `Content-Encoding` is not supported",
);
const TARGET_TOO_LONG: Refusal = refusal(414, "TargetTooLong", "The path and the query are too long");
const UNSUPPORTED_EXPECTATION: Refusal = refusal(417, "UnsupportedExpectation", "`Expect` is not `100-continue`");
pub(super) const HEADERS_TOO_LARGE: Refusal = refusal(431, "HeadersTooLarge", "The headers are too large");
pub(super) const OVERLOADED: Refusal = refusal(
    429,
    "Overloaded",
    "The node has too much work, or the account has reached a limit. Nothing was done; retry after `Retry-After`",
)
.with(&[RETRY_AFTER]);
pub(super) const DAMAGED: Refusal = refusal(
    500,
    "Damaged",
    "Records of the key are damaged on too many replicas, which are recovering",
);
pub(super) const UNAVAILABLE: Refusal = refusal(
    503,
    "Unavailable",
    "Too few replicas can answer, or the node is not ready. `outcome` says what became of a write",
)
.with(&[RETRY_AFTER]);
pub(super) const DEADLINE_PASSED: Refusal = refusal(
    504,
    "DeadlinePassed",
    "The deadline passed. The write may still take effect",
);
pub(super) const NOT_IN_RANGE: Refusal =
    refusal(416, "NotInRange", "The value has none of the bytes in `Range`").with(&[CONTENT_RANGE]);
pub(super) const TOKEN_TOO_OLD: Refusal = refusal(
    410,
    "TokenTooOld",
    "The changes after this token are no longer known. Start again with `since=0`",
);
pub(super) const LENGTH_REQUIRED: Refusal =
    refusal(411, "LengthRequired", "An HTTP/1.0 request has no `Content-Length`");
pub(super) const UNAUTHENTICATED: Refusal = refusal(
    401,
    "Unauthenticated",
    "The request has no valid credentials. Nothing was done",
)
.with(&[CHALLENGE]);
pub(super) const FORBIDDEN: Refusal = refusal(
    403,
    "Forbidden",
    "The client lacks a right. Or a browser sent this for a page of another origin, or took the node for a server of a name that it does not know",
);
