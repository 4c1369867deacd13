//! What both kinds of runners know about a source: how to try its addresses, and when it must not be followed.

use std::time::Duration;

use annulus_coordinator::{Link, LinkName, LinkRole, Pairing, SourceLink};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::StandbyLink;

use crate::catalog::wall_ms_of;
use crate::cluster::Cluster;
use crate::control::links::HEARTBEAT;

/// The pause after a failure. It doubles with each further one, up to [`HEARTBEAT`].
pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// A node that takes over first waits so long for the last report of its predecessor.
const TAKEOVER: Duration = Duration::from_millis(500);

const MAY_DIFFER: &str = "the source is a standby of this cluster and may differ from it, so nothing is merged; if `annulus link list` at the source \
    shows a difference, run `annulus link repair` there: `--keep source` drops its own writes and deletes, and `--keep both` brings them here; \
    if either cluster has two links from the other for one bucket, remove the older one first";
const SOURCE_UNSURE: &str = "the source follows this cluster, and too few of its nodes can be reached to know whether it is a standby that differs, \
    so nothing is merged; start its other nodes";
const SOURCE_UNKNOWN: &str = "the source is a standby that has not yet reached the cluster that it follows; that may be this one, and it may differ \
    from it, so nothing is merged; `annulus link list` at the source says why its link is failing";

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

pub(super) fn standby_link(link: &Link, pairing: Pairing) -> StandbyLink {
    let declared = link.declared;
    StandbyLink { pairing, declared }
}

/// Notes which of the source's links makes it a standby of this side. A link that is no standby remembers that when it is gone, until
/// an operator declares it again.
pub(super) fn hear_standby_link(known: &mut Option<StandbyLink>, link: &Link, theirs: &[SourceLink]) {
    // Of two such links, the later one usually replaces the other.
    let backs = theirs.iter().filter(|back| back.is_standby && back.leads_back);
    let back = backs.max_by_key(|back| back.created);
    let is_declared_again = known.is_some_and(|known| known.declared != link.declared);
    if back.is_some() || link.role == LinkRole::Standby || is_declared_again {
        *known = back.map(|back| standby_link(link, Pairing::With(back.created)));
    }
}

/// Protects a primary from the deletes of its emptied standby. `theirs` are the links of the source, if it names them.
///
/// - A link stops if the source was a standby of this side, and has removed that link. Its operator may empty it now.
/// - A new or restarted link waits while the source is such a standby and may differ, or is a standby that has never reached its own source.
///   It stops if that link is promoted or removed meanwhile, unless another one makes the source a standby of this side.
///
/// An uninterrupted link does not wait, because it must bring the last writes of an old primary.
pub(super) fn check_source_links(
    known: &mut Option<StandbyLink>,
    is_new: bool,
    (name, link): (&LinkName, &Link),
    theirs: Option<&[SourceLink]>,
) -> Result<(), String> {
    if link.role == LinkRole::Standby {
        return Ok(());
    }
    let pairing = known.map(|known| known.pairing);
    let is_gone = pairing.is_some_and(|pairing| match pairing {
        Pairing::With(created) => theirs.is_some_and(|theirs| theirs.iter().all(|back| back.created != created)),
        Pairing::Awaited(_) | Pairing::Removed => true,
    });
    let standbys = || theirs.into_iter().flatten().filter(|back| back.is_standby);
    let stop = |what| {
        Err(format!(
            "the source {what}; nothing is merged any more, so that emptying it deletes \
             nothing here; remove link {name} too, or add it again to take all that the source has written and deleted since"
        ))
    };
    let since_declaration = pairing.filter(|_| known.is_some_and(|known| known.declared == link.declared));
    match since_declaration {
        Some(Pairing::Awaited(created)) if !standbys().any(|back| back.created == created || back.leads_back) => {
            return stop("was a standby, and has been promoted or unlinked while it may have differed");
        }
        // An earlier standby link remains, so the source has taken no writes.
        Some(Pairing::With(created)) if standbys().any(|back| back.leads_back && back.created < created) => {}
        Some(Pairing::With(_) | Pairing::Removed) if is_gone && !planted(Mutant::UnlinkedStandbyFollowed) => {
            return stop("was a standby of this bucket, and has removed that link");
        }
        _ => {}
    }
    if !(is_new || is_gone) {
        return Ok(());
    }
    if theirs
        .into_iter()
        .flatten()
        .any(|back| back.leads_back && !back.is_standby && back.may_differ)
    {
        return Err(SOURCE_UNSURE.to_owned());
    }
    let own = standbys().find(|back| back.leads_back);
    let differs =
        |back: &SourceLink| back.leads_back && back.may_differ && pairing != Some(Pairing::With(back.created));
    let unknown = standbys().find(|back| !back.knows_source);
    let why = standbys().any(differs).then_some(MAY_DIFFER);
    match (why.or(unknown.map(|_| SOURCE_UNKNOWN)), own.or(unknown)) {
        (Some(why), Some(awaited)) if !planted(Mutant::DifferingStandbyFollowed) => {
            *known = Some(standby_link(link, Pairing::Awaited(awaited.created)));
            return Err(why.to_owned());
        }
        // The source has turned out to follow another cluster.
        (_, None) if matches!(pairing, Some(Pairing::Awaited(_))) => *known = None,
        _ => {}
    }
    Ok(())
}
