//! What both kinds of runners know about a source: how to try its addresses, and when it must not be followed.

use std::time::Duration;

use annulus_coordinator::{Link, LinkName, LinkRole, SourceLink};
use annulus_mutants::{Mutant, planted};

use crate::catalog::wall_ms_of;
use crate::cluster::Cluster;
use crate::control::links::HEARTBEAT;

/// The pause after a failure. It doubles with each further one, up to [`HEARTBEAT`].
pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// A node that takes over first waits so long for the last report of its predecessor.
const TAKEOVER: Duration = Duration::from_millis(500);

/// See [`KnownSource::standby_link`](annulus_protocol::KnownSource::standby_link).
pub(super) type StandbyLink = Option<(u64, u64)>;

pub(super) fn url_of(link: &Link, address: usize) -> &str {
    link.from.get(address).map_or("", String::as_str)
}

/// The pause after a failure that follows so many others. All addresses are tried before the pauses grow.
pub(super) fn pause_after(link: &Link, failures: u32) -> Duration {
    let rounds = failures / link.from.len().max(1) as u32;
    FIRST_PAUSE.saturating_mul(1 << rounds.min(16)).min(HEARTBEAT)
}

/// How long a node waits before it runs a link that another one may have run. `version` is that of the link's record.
pub(super) fn takeover_pause(cluster: &Cluster, version: u64) -> Duration {
    let is_new = wall_ms_of(version) >= cluster.wall_millis().saturating_sub(1000);
    if is_new { Duration::ZERO } else { TAKEOVER }
}

/// Refuses a source with another ID than the `known` one, or with that of this cluster.
pub(super) fn check_identity(cluster: &Cluster, known: Option<&str>, source: &str) -> Result<(), String> {
    if cluster.formed().is_ok_and(|own| own.id.to_string() == source) {
        return Err(
            "it belongs to this cluster, or to a copy of its data directories; a link follows another cluster"
                .to_owned(),
        );
    }
    match known.filter(|known| *known != source) {
        Some(known) => Err(format!(
            "it belongs to cluster {source}, but the link has followed cluster {known}; correct the address, or remove the link and add it again"
        )),
        None => Ok(()),
    }
}

/// Notes which of the source's links makes it a standby of this side. A link that is no standby remembers that when it is gone, until
/// an operator declares it again.
pub(super) fn hear_standby_link(known: &mut StandbyLink, link: &Link, theirs: &[SourceLink]) {
    let back = theirs.iter().find(|back| back.is_standby && back.leads_back);
    let is_declared_again = known.is_some_and(|(_, declared)| declared != link.declared);
    if back.is_some() || link.role == LinkRole::Standby || is_declared_again {
        *known = back.map(|back| (back.created, link.declared));
    }
}

/// Refuses a source that was a standby of this side, and has removed that link. Its operator may empty it now. `is_there` says whether it has
/// the link that was created at some version.
pub(super) fn check_still_linked(
    known: StandbyLink,
    (name, link): (&LinkName, &Link),
    is_there: impl Fn(u64) -> bool,
) -> Result<(), String> {
    let has_left = known.is_some_and(|(created, declared)| declared == link.declared && !is_there(created));
    if !has_left || link.role == LinkRole::Standby || planted(Mutant::UnlinkedStandbyFollowed) {
        return Ok(());
    }
    Err(format!(
        "the source was a standby of this bucket, and has removed that link; nothing is merged any more, so that emptying it deletes \
         nothing here; remove link {name} too, or add it again to take all that the source has written and deleted since"
    ))
}

/// Refuses to begin following a standby of this side that may differ from it, for example because it was emptied. A link also begins anew once the
/// standby link that it knew is gone. A link that has gone on all the time brings the last writes of an old primary.
pub(super) fn check_standby_is_equal(
    known: StandbyLink,
    has_begun: bool,
    link: &Link,
    theirs: &[SourceLink],
) -> Result<(), String> {
    let is_gone = |(created, _)| theirs.iter().all(|back| back.created != created);
    let goes_on = has_begun && !known.is_some_and(is_gone);
    let may_differ = theirs.iter().any(|back| back.leads_back && back.may_differ);
    if goes_on || !may_differ || link.role == LinkRole::Standby || planted(Mutant::DifferingStandbyFollowed) {
        return Ok(());
    }
    Err("the source is a standby of this side, and is not known to equal it; nothing is merged, because its deletes would delete keys here; \
         see `annulus link list` there; if it differs, `annulus link repair` there resolves that"
        .to_owned())
}
