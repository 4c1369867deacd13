//! When a new value or a counter expires.

use std::time::{Duration, SystemTime};

use annulus_coordinator::{Condition, Failure, Options};

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// So long after the write.
    After(Duration),
    /// At this time, in milliseconds since 1970.
    At(u64),
}

/// What becomes of a value that should expire at a time in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// It is refused, because it is probably a mistake.
    Refused,
    /// It expires at once. The client keeps the expiry of a value that it has read, and that has expired since.
    ExpiresAtOnce,
}

impl Past {
    /// A client that has read the key sends its token or its entity tag.
    pub fn of(token: Option<&str>, condition: Option<&Condition>) -> Past {
        if token.is_some() || matches!(condition, Some(Condition::Match(_))) {
            Past::ExpiresAtOnce
        } else {
            Past::Refused
        }
    }
}

impl Expiry {
    /// Why the value must not be written, if its time has passed.
    pub fn refusal(self, past: Past) -> Option<Failure> {
        let is_late = past == Past::Refused && matches!(self, Expiry::At(time) if time <= now());
        is_late.then(|| Failure::Invalid {
            parameter: "expires",
            detail: "this time has passed; nothing was written".to_owned(),
        })
    }

    /// The options of a request that writes such a value now. A value whose time has passed expires at once.
    pub fn add_to(self, options: Options) -> Options {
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

fn now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    millis(since.unwrap_or_default())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
