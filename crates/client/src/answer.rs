//! Converts HTTP answers into values. An answer that does not match the API is an error.

use std::{collections::BTreeMap, time::Duration};

use annulus_api::{Consistency, JsonKey};
use bytes::Bytes;
use http::{
    HeaderMap, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, LAST_MODIFIED},
};
use serde::{Deserialize, Serialize, Serializer};

use crate::{
    encoding::{self},
    error::{Cause, Error},
    problem::Problem,
    transport::Reply,
    value::{Context, Head, Listing, Read, Served, Value, Written},
};

pub(crate) const CONTEXT: &str = "annulus-context";
pub(crate) const META_PREFIX: &str = "annulus-meta-";
pub(crate) const SESSION: &str = "annulus-session";
pub(crate) const REVISION: &str = "annulus-revision";
const REPLICAS: &str = "annulus-replicas";
const REGION: &str = "annulus-region";
const BEHIND: &str = "annulus-behind";
const FALLBACKS: &str = "annulus-fallbacks";
const COUNT: &str = "annulus-count";
const SIBLINGS: &str = "annulus-siblings";
const EXPIRES: &str = "annulus-expires";

/// The JSON form of a value, used in `300` answers, in batches and in the output of the command line.
#[derive(Serialize, Deserialize)]
pub(crate) struct Sibling {
    content_type: Option<String>,
    #[serde(with = "encoding")]
    value: Bytes,
    #[serde(default)]
    meta: BTreeMap<String, String>,
    #[serde(default)]
    modified: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
}

impl Sibling {
    pub(crate) fn into_value(self, context: &Context, headers: &HeaderMap) -> Value {
        Value {
            bytes: self.value,
            content_type: self.content_type,
            meta: self.meta,
            modified: self.modified,
            expires: self.expires,
            context: context.clone(),
            etag: text(headers, ETAG.as_str()).or_else(|| Some(format!("\"{}\"", context.revision()?))),
            revision: context.revision(),
            replicas: number(headers, REPLICAS),
            region: text(headers, REGION),
        }
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let sibling = Sibling {
            content_type: self.content_type.clone(),
            value: self.bytes.clone(),
            meta: self.meta.clone(),
            modified: self.modified.clone(),
            expires: self.expires.clone(),
        };
        sibling.serialize(serializer)
    }
}

impl Reply {
    pub(crate) fn read(self) -> Result<Read, Error> {
        match self.status {
            StatusCode::OK => Ok(Read::One(Value {
                context: self.context()?,
                content_type: text(&self.headers, CONTENT_TYPE.as_str()),
                meta: meta(&self.headers),
                modified: text(&self.headers, LAST_MODIFIED.as_str()),
                expires: text(&self.headers, EXPIRES),
                etag: text(&self.headers, ETAG.as_str()),
                revision: number(&self.headers, REVISION),
                replicas: number(&self.headers, REPLICAS),
                region: text(&self.headers, REGION),
                bytes: self.body,
            })),
            StatusCode::MULTIPLE_CHOICES => self.siblings(),
            StatusCode::NOT_FOUND if self.is_about_a_key() => Ok(Read::None {
                context: self.context()?,
            }),
            _ => Err(self.refused()),
        }
    }

    fn siblings(self) -> Result<Read, Error> {
        #[derive(Deserialize)]
        struct Body {
            siblings: Vec<Sibling>,
        }
        let context = self.context()?;
        let body: Body = self.json()?;
        let values: Vec<_> = body
            .siblings
            .into_iter()
            .map(|sibling| sibling.into_value(&context, &self.headers))
            .collect();
        if values.is_empty() {
            return Err(self.unreadable("status 300 without siblings"));
        }
        Ok(Read::Siblings(values))
    }

    pub(crate) fn head(self) -> Result<Head, Error> {
        let siblings = match self.status {
            StatusCode::OK => 1,
            StatusCode::MULTIPLE_CHOICES => number(&self.headers, SIBLINGS).unwrap_or(2),
            StatusCode::NOT_FOUND if self.is_about_a_key() => 0,
            _ => return Err(self.refused()),
        };
        let one = siblings == 1;
        Ok(Head {
            siblings,
            length: number(&self.headers, CONTENT_LENGTH.as_str()).filter(|_| one),
            content_type: text(&self.headers, CONTENT_TYPE.as_str()).filter(|_| one),
            meta: if one { meta(&self.headers) } else { BTreeMap::new() },
            expires: text(&self.headers, EXPIRES).filter(|_| one),
            etag: text(&self.headers, ETAG.as_str()),
            revision: number(&self.headers, REVISION),
            context: self.context()?,
        })
    }

    pub(crate) fn written(self) -> Result<Written, Error> {
        if !self.status.is_success() {
            return Err(self.refused());
        }
        Ok(Written {
            revision: number(&self.headers, REVISION),
            context: self.context()?,
            replicas: number(&self.headers, REPLICAS),
            region: text(&self.headers, REGION),
            fallbacks: number(&self.headers, FALLBACKS).unwrap_or(0),
            count: number(&self.headers, COUNT),
            expires: text(&self.headers, EXPIRES),
        })
    }

    pub(crate) fn listing(self) -> Result<Listing, Error> {
        #[derive(Deserialize)]
        struct Body {
            keys: Vec<JsonKey>,
            next: Option<String>,
        }
        let body: Body = self.expect_json()?;
        Ok(Listing {
            keys: body.keys.into_iter().map(|JsonKey(key)| key).collect(),
            next: body.next,
        })
    }

    pub(crate) fn served(&self) -> Served {
        Served {
            region: text(&self.headers, REGION),
            behind: number(&self.headers, BEHIND).map(Duration::from_secs),
        }
    }

    /// The nodes that have not confirmed a change.
    pub(crate) fn unreached(&self) -> Vec<String> {
        let names = text(&self.headers, "annulus-unreached");
        let names = names.iter().flat_map(|names| names.split(','));
        names.map(|name| name.trim().to_owned()).collect()
    }

    pub(crate) fn expect_json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Error> {
        if self.status.is_success() {
            self.json()
        } else {
            Err(self.refused())
        }
    }

    pub(crate) fn expect_success(self) -> Result<Self, Error> {
        if self.status.is_success() {
            Ok(self)
        } else {
            Err(self.refused())
        }
    }

    fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(|error| self.unreadable(&format!("invalid JSON: {error}")))
    }

    /// Converts an answer without success into an error, with the outcome of all attempts.
    pub(crate) fn refused(&self) -> Error {
        let problem = Box::new(Problem::decode(self.status, &self.body));
        let error = if self.status.is_success() || self.status.is_redirection() || self.status.is_informational() {
            self.unreadable(&format!("unexpected status {}", self.status))
        } else if self.status == StatusCode::GONE {
            Error::at(&self.operation, &self.node, Cause::TokenTooOld(problem))
        } else {
            Error::at(&self.operation, &self.node, Cause::Answered(problem))
        };
        error.with_attempts(self.attempts).with_outcome(self.outcome)
    }

    pub(crate) fn unreadable(&self, why: &str) -> Error {
        Error::at(&self.operation, &self.node, Cause::Unreadable(why.to_owned()))
            .with_attempts(self.attempts)
            .with_outcome(self.outcome)
    }

    /// Whether a `404` means that the key is missing. A `404` for an unknown path has neither a context nor an entity tag.
    pub(crate) fn is_about_a_key(&self) -> bool {
        self.consistency().is_some()
    }

    /// The kind of the bucket, if this answer is about a key and shows it.
    pub(crate) fn consistency(&self) -> Option<Consistency> {
        if self.headers.contains_key(CONTEXT) {
            return Some(Consistency::Eventual);
        }
        self.revision().map(|_| Consistency::Strong)
    }

    /// The revision in an answer of a strong bucket. 0 stands for no value.
    fn revision(&self) -> Option<u64> {
        number(&self.headers, REVISION).or_else(|| revision_of(self.headers.get(ETAG)?.to_str().ok()?))
    }

    pub(crate) fn context(&self) -> Result<Context, Error> {
        text(&self.headers, CONTEXT)
            .map(Context::new)
            .or_else(|| self.revision().map(Context::at))
            .ok_or_else(|| self.unreadable("no Annulus-Context header; is this an annulus node?"))
    }
}

/// The revision that the entity tag of a strong bucket is. Those of eventual buckets have 32 digits.
pub(crate) fn revision_of(etag: &str) -> Option<u64> {
    let digits = etag.strip_prefix('"')?.strip_suffix('"')?;
    digits.parse().ok().filter(|_| digits.len() < 32)
}

fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    headers
        .get(name)
        .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

pub(crate) fn number<T: std::str::FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

fn meta(headers: &HeaderMap) -> BTreeMap<String, String> {
    let pair = |(name, value): (&http::HeaderName, &http::HeaderValue)| {
        let name = name.as_str().strip_prefix(META_PREFIX)?;
        Some((name.to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned()))
    };
    headers.iter().filter_map(pair).collect()
}
