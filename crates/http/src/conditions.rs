//! Conditional requests (RFC 9110 §13).
//!
//! A malformed entity tag is refused: ignoring it would run the request unconditionally. A malformed date must be ignored (§13.1.4).
//! `If-Modified-Since` is always ignored. Two writes may have the same second, and a replica may get an earlier write later, so a date cannot
//! prove that a client has the present value.

use std::time::SystemTime;

use annulus_causality::{Version, revision_of};
use annulus_coordinator::Condition;
use annulus_gateway::{WriteCondition, modified};
use http::{HeaderMap, HeaderName, header};

use crate::{
    lookup::Lookup as _,
    problem::{Problem, condition_failed, invalid_header},
    siblings::Form,
};

/// The entity tags of `If-Match` or `If-None-Match`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Tags {
    /// `*`
    Any,
    /// The tags that have the format of this server. Others never match, so they are left out.
    List(Vec<Tag>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag {
    weak: bool,
    value: u128,
    form: Form,
}

impl Tags {
    /// Parses a header that may be repeated; `None` if it is absent.
    fn of(headers: &HeaderMap, name: HeaderName) -> Result<Option<Tags>, Problem> {
        let mut tags: Option<Tags> = None;
        for line in headers.all(&name) {
            // Tags of other servers may have bytes above 0x7F (RFC 9110 §8.8.3).
            let line = String::from_utf8_lossy(line.as_bytes());
            let parsed = Tags::parse(&line).ok_or_else(|| malformed(&name))?;
            tags = Some(match (tags, parsed) {
                (None, parsed) => parsed,
                (Some(Tags::List(mut tags)), Tags::List(more)) => {
                    tags.extend(more);
                    Tags::List(tags)
                }
                _ => return Err(malformed(&name)),
            });
        }
        Ok(tags)
    }

    /// Parses `*` or a comma-separated list of entity tags; `None` if the text is neither.
    pub(crate) fn parse(text: &str) -> Option<Tags> {
        let mut rest = text.trim_matches([' ', '\t']);
        if rest == "*" {
            return Some(Tags::Any);
        }
        let mut tags = Vec::new();
        let mut count = 0;
        loop {
            // A recipient must accept empty list elements (RFC 9110 §5.6.1).
            rest = rest.trim_start_matches([' ', '\t', ',']);
            if rest.is_empty() {
                return (count > 0).then_some(Tags::List(tags));
            }
            let (weak, quoted) = rest.strip_prefix("W/").map_or((false, rest), |quoted| (true, quoted));
            let (opaque, after) = quoted.strip_prefix('"')?.split_once('"')?;
            rest = after.trim_start_matches([' ', '\t']);
            if opaque.bytes().any(|byte| byte <= b' ' || byte == 0x7f) || !(rest.is_empty() || rest.starts_with(',')) {
                return None;
            }
            tags.extend(parse_own(opaque).map(|(value, form)| Tag { weak, value, form }));
            count += 1;
        }
    }

    /// Weak comparison, for `If-None-Match` (RFC 9110 §8.8.3.2). The form counts, because a browser that has siblings as JSON and wants them as
    /// multipart sends the tag of the JSON.
    fn matches_weakly(&self, etag: u128, form: Form) -> bool {
        match self {
            Tags::Any => true,
            Tags::List(tags) => tags.iter().any(|tag| (tag.value, tag.form) == (etag, form)),
        }
    }

    /// Strong comparison, for `If-Match`: a weak tag matches nothing. The form does not count, because each shows the same values.
    fn strong(&self) -> Condition {
        match self {
            Tags::Any => Condition::Exists,
            Tags::List(tags) => Condition::Match(tags.iter().filter(|tag| !tag.weak).map(|tag| tag.value).collect()),
        }
    }
}

/// Parses the opaque part of a tag in this server's format: a revision, or 32 hexadecimal digits and the form if it is not the usual one.
fn parse_own(opaque: &str) -> Option<(u128, Form)> {
    if opaque.len() < 32 {
        // Tags are compared as text, so `042` and `+42` are not `42`.
        let is_plain = opaque == "0" || opaque.starts_with(|first| matches!(first, '1'..='9'));
        let revision = opaque.parse().ok().filter(|_| is_plain).and_then(revision_of)?;
        return Some((revision.into(), Form::Json));
    }
    let (digits, form) = match opaque.strip_suffix(Form::MULTIPART_SUFFIX) {
        Some(digits) => (digits, Form::Multipart),
        None => (opaque, Form::Json),
    };
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    (digits.len() == 32 && digits.bytes().all(is_digit))
        .then(|| u128::from_str_radix(digits, 16).ok())
        .flatten()
        .map(|value| (value, form))
}

/// `412` with the key's current entity tag. Says why, if no key can meet the condition.
pub(crate) fn failed(condition: &Condition, etag: Option<u128>) -> Problem {
    let problem = condition_failed(etag);
    match condition {
        Condition::Match(etags) if etags.is_empty() => problem.advise(
            "none that was sent is a strong tag of this server, so none can match. Probably a proxy has made it weak (`W/`) when it compressed \
             the response: turn off compression for the responses of this node, or send their Annulus-Context instead",
        ),
        _ => problem,
    }
}

/// The condition of a PUT or DELETE. Entity tags take precedence over a date.
pub(crate) fn of_write(headers: &HeaderMap) -> Result<WriteCondition, Problem> {
    let if_match = Tags::of(headers, header::IF_MATCH)?;
    let if_none_match = Tags::of(headers, header::IF_NONE_MATCH)?;
    Ok(match (combine(if_match, if_none_match)?, unmodified_since(headers)) {
        (None, Some(date)) => WriteCondition::UnmodifiedSince(date),
        (condition, _) => WriteCondition::Node(condition),
    })
}

/// The date in `If-Unmodified-Since`, in seconds since 1970. `None` if there is no valid one.
fn unmodified_since(headers: &HeaderMap) -> Option<u64> {
    let mut dates = headers.all(header::IF_UNMODIFIED_SINCE);
    let (Some(date), None) = (dates.next(), dates.next()) else {
        return None;
    };
    let date = httpdate::parse_http_date(date.to_str().ok()?).ok()?;
    date.duration_since(SystemTime::UNIX_EPOCH)
        .ok()
        .map(|since| since.as_secs())
}

/// Combines the two conditional headers of a write into one condition.
pub(crate) fn combine(if_match: Option<Tags>, if_none_match: Option<Tags>) -> Result<Option<Condition>, Problem> {
    match (if_match, if_none_match) {
        (None, None) => Ok(None),
        (Some(tags), None) => Ok(Some(tags.strong())),
        (None, Some(Tags::Any)) => Ok(Some(Condition::Absent)),
        (None, Some(Tags::List(_))) => Err(invalid_header(
            header::IF_NONE_MATCH,
            "on a write, only `*` is supported",
        )),
        (Some(_), Some(_)) => Err(invalid_header(
            header::IF_MATCH,
            "it cannot be combined with If-None-Match",
        )),
    }
}

/// The conditions of a GET or HEAD.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadConditions {
    if_match: Option<Tags>,
    unmodified_since: Option<u64>,
    if_none_match: Option<Tags>,
}

/// How to answer a conditional read that found a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Send,
    NotModified,
    Failed,
}

impl ReadConditions {
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        Ok(Self {
            if_match: Tags::of(headers, header::IF_MATCH)?,
            unmodified_since: unmodified_since(headers),
            if_none_match: Tags::of(headers, header::IF_NONE_MATCH)?,
        })
    }

    /// Evaluates the conditions in the order of RFC 9110 §13.2.2, for a key that holds a value.
    pub(crate) fn judge(&self, etag: u128, form: Form, versions: &[Version]) -> Verdict {
        let has_failed = match &self.if_match {
            Some(tags) => match tags.strong() {
                Condition::Match(etags) => !etags.contains(&etag),
                _ => false,
            },
            None => self.unmodified_since.is_some_and(|date| modified(versions) > date),
        };
        match &self.if_none_match {
            _ if has_failed => Verdict::Failed,
            Some(tags) if tags.matches_weakly(etag, form) => Verdict::NotModified,
            _ => Verdict::Send,
        }
    }

    /// Says why they have failed for a key that has this entity tag.
    pub(crate) fn explain(&self, etag: u128) -> Problem {
        let if_match = self.if_match.as_ref().map_or(Condition::Exists, Tags::strong);
        failed(&if_match, Some(etag))
    }

    /// Whether `If-None-Match` has an entity tag of this state, in any form.
    pub(crate) fn know(&self, etag: u128) -> bool {
        let forms = [Form::Json, Form::Multipart];
        let tags = self.if_none_match.as_ref();
        tags.is_some_and(|tags| forms.into_iter().any(|form| tags.matches_weakly(etag, form)))
    }

    /// Whether `If-None-Match` has the entity tag of a key without a value. In a strong bucket, that is 0.
    pub(crate) fn know_absence(&self) -> bool {
        let tags = self.if_none_match.as_ref().map(Tags::strong);
        matches!(tags, Some(Condition::Match(etags)) if etags.contains(&0) || etags.contains(&annulus_causality::etag(&[])))
    }

    /// Whether the client sent `If-None-Match`.
    pub(crate) fn has_known_values(&self) -> bool {
        self.if_none_match.is_some()
    }
}

fn malformed(name: &HeaderName) -> Problem {
    invalid_header(
        name,
        "it must be `*` or a comma-separated list of entity tags in double quotes, as in the ETag header",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "\"00000000000000000000000000000001\"";
    const ONE_AS_MULTIPART: &str = "\"00000000000000000000000000000001-multipart\"";
    const TWO: &str = "W/\"00000000000000000000000000000002\"";

    #[test]
    fn list_of_tags_is_parsed_as_in_the_rfc() {
        let tag = |weak, value, form| Tag { weak, value, form };
        let tags = [
            tag(false, 1, Form::Json),
            tag(true, 2, Form::Json),
            tag(false, 1, Form::Multipart),
        ];
        assert_eq!(Tags::parse(" * "), Some(Tags::Any));
        assert_eq!(
            Tags::parse(&format!("{ONE}, ,{TWO} ,{ONE_AS_MULTIPART}")),
            Some(Tags::List(tags.to_vec()))
        );
        assert_eq!(Tags::parse("\"another's, with a comma\""), None);
        assert_eq!(Tags::parse("\"another's\",\"\""), Some(Tags::List(vec![])));
    }

    #[test]
    fn malformed_tag_is_refused() {
        for text in [
            "",
            ",",
            "abc",
            "\"abc",
            "abc\"",
            "W/abc",
            "w/\"abc\"",
            "\"a\" \"b\"",
            "*,\"a\"",
            "\"a\"x",
            "\"a b\"",
        ] {
            assert_eq!(Tags::parse(text), None, "{text}");
        }
    }

    #[test]
    fn reads_compare_weakly_and_writes_strongly() {
        let judge = |conditions: &ReadConditions, etag| conditions.judge(etag, Form::Json, &[]);
        let weak = ReadConditions {
            if_none_match: Tags::parse(TWO),
            ..ReadConditions::default()
        };
        assert_eq!(
            (judge(&weak, 2), judge(&weak, 1)),
            (Verdict::NotModified, Verdict::Send)
        );
        let guard = ReadConditions {
            if_match: Tags::parse(TWO),
            ..ReadConditions::default()
        };
        assert_eq!(judge(&guard, 2), Verdict::Failed);
        assert_eq!(combine(Tags::parse(TWO), None), Ok(Some(Condition::Match(vec![]))));
        assert_eq!(combine(Tags::parse(ONE), None), Ok(Some(Condition::Match(vec![1]))));
        assert_eq!(combine(None, Some(Tags::Any)), Ok(Some(Condition::Absent)));
        assert!(combine(None, Tags::parse(ONE)).is_err());
        assert!(combine(Some(Tags::Any), Some(Tags::Any)).is_err());
    }
}
