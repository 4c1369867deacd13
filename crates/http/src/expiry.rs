//! Parses when a new value or a counter expires: the parameters `ttl` and `expires`.

use annulus_coordinator::FOREVER;
use annulus_gateway::Expiry;

use crate::{
    parameters::{self, invalid},
    problem::Problem,
};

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
