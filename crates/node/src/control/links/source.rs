//! What both kinds of runners know about a source: how to try its addresses, and whether it is the right cluster.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{Link, SourceAnswer};

use crate::catalog::wall_ms_of;
use crate::cluster::Cluster;
use crate::control::links::HEARTBEAT;
use crate::io::Severity;
use crate::outbox::Outbox;

/// The pause after a failure. It doubles with each further one, up to [`HEARTBEAT`].
pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// A node that takes over first waits so long for the last report of its predecessor.
const TAKEOVER: Duration = Duration::from_millis(500);

/// A node leaves the link to the next one if all its calls have failed for this long. The source may be unreachable only from
/// this node.
const HANDOVER: Duration = Duration::from_secs(15);
/// Calls that must fail before a handover, in addition to one for each address. They ask for smaller pages. The next node begins
/// with full pages again, and those may be the reason for the failures.
const CALLS_WITH_SMALLER_PAGES: usize = 5;

/// Since when all calls of a link have failed, and how many these are.
#[derive(Debug, Default)]
pub(super) struct Silence(Option<(Instant, usize)>);

impl Silence {
    pub(super) fn note(&mut self, result: &Result<SourceAnswer, String>, now: Instant) {
        let (since, calls) = self.0.unwrap_or((now, 0));
        self.0 = result.is_err().then_some((since, calls + 1));
    }

    /// Whether another node should try. If so, it begins to count again.
    pub(super) fn take_if_long(&mut self, link: &Link, now: Instant) -> bool {
        let enough = link.from.len() + CALLS_WITH_SMALLER_PAGES;
        self.0
            .take_if(|(since, calls)| *calls >= enough && *since + HANDOVER <= now)
            .is_some()
    }
}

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

/// Notes why a link is failing, or that it works. Returns whether it has changed from one to the other, and logs that.
pub(super) fn set_error(outbox: &mut Outbox, link: &str, known: &mut Option<String>, error: Option<String>) -> bool {
    let was_failing = std::mem::replace(known, error).is_some();
    match (was_failing, known) {
        (false, Some(error)) => outbox.log(
            Severity::Warn,
            format!("Link {link} is failing, and keeps trying: {error}."),
        ),
        (true, None) => outbox.log(Severity::Info, format!("Link {link} works again.")),
        _ => return false,
    }
    true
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
