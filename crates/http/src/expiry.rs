//! When a new value or a counter expires: the parameters `ttl` and `expires`.

use std::time::{Duration, SystemTime};

use annulus_coordinator::{Condition, FOREVER, Options};

use crate::{
    parameters::{self, invalid},
    problem::Problem,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// So long after the write.
    After(Duration),
    /// At this time, in milliseconds since 1970.
    At(u64),
}

/// What becomes of a value that should expire at a time in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Past {
    /// It is refused, because it is probably a mistake.
    Refused,
    /// It expires at once. The client keeps the expiry of a value that it has read, and that has expired since.
    ExpiresAtOnce,
}

impl Past {
    /// A client that has read the key sends its token or its entity tag.
    pub(crate) fn of(token: Option<&str>, condition: Option<&Condition>) -> Past {
        if token.is_some() || matches!(condition, Some(Condition::Match(_))) {
            Past::ExpiresAtOnce
        } else {
            Past::Refused
        }
    }
}

impl Expiry {
    /// Parses `ttl` and `expires`. At most one of them may be given.
    pub(crate) fn parse(ttl: Option<&str>, expires: Option<&str>) -> Result<Option<Expiry>, Problem> {
        match (ttl, expires) {
            (None, None) => Ok(None),
            (Some("never"), None) => Ok(Some(Expiry::After(FOREVER))),
            (Some(ttl), None) => match parameters::ttl(ttl) {
                Ok(ttl) => Ok(Some(Expiry::After(ttl))),
                Err(problem) => Err(problem.advise("`never` is for values that do not expire")),
            },
            (None, Some(expires)) => time(expires).map(|time| Some(Expiry::At(time))),
            (Some(_), Some(_)) => Err(invalid("expires", "it cannot be combined with `ttl`")),
        }
    }

    /// The options of a request that writes such a value now.
    pub(crate) fn add_to(self, options: Options, past: Past) -> Result<Options, Problem> {
        self.refusal(past).map_or_else(|| Ok(self.add_anyway(options)), Err)
    }

    /// Why the value must not be written, if its time has passed.
    pub(crate) fn refusal(self, past: Past) -> Option<Problem> {
        let is_late = past == Past::Refused && matches!(self, Expiry::At(time) if time <= now());
        is_late.then(|| invalid("expires", "this time has passed; nothing was written"))
    }

    /// Like [`Expiry::add_to`], but a value whose time has passed expires at once.
    pub(crate) fn add_anyway(self, options: Options) -> Options {
        let (ttl, expires) = match self {
            Expiry::After(ttl) => (Some(ttl), None),
            Expiry::At(time) => (None, Some(time)),
        };
        Options {
            ttl,
            expires,
            ..options
        }
    }

    /// When a value expires that is written now, in milliseconds since 1970.
    pub(crate) fn time(self) -> u64 {
        match self {
            Expiry::After(ttl) => now().saturating_add(millis(ttl)),
            Expiry::At(time) => time,
        }
    }
}

/// Parses a time of RFC 3339, as milliseconds since 1970.
pub(crate) fn time(text: &str) -> Result<u64, Problem> {
    // In a query, a `+` that was not escaped has become a space.
    let with_plus = |error| match text.rsplit_once(' ') {
        Some((time, offset)) if time.contains(':') => {
            annulus_time::parse_millis(&format!("{time}+{offset}")).or(Err(error))
        }
        _ => Err(error),
    };
    let time = annulus_time::parse_millis(text).or_else(with_plus);
    time.map_err(|error| invalid("expires", &error.to_string()))
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    millis(since.unwrap_or_default())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
