//! Protects a primary from the deletes of its own standby, which an operator may have emptied or used for a drill (ADR 37).
//!
//! - A link stops if its source was a standby of this side, and has removed that link. Its operator may empty it now.
//! - A new or restarted link waits while its source is such a standby and may differ, or cannot say whether it is one.
//! - It stops if that standby is promoted or unlinked meanwhile, unless another link makes the source a standby of this side.
//!
//! An uninterrupted link does not wait, because it must bring the last writes of an old primary.

use annulus_coordinator::{Link, LinkRole, Pairing, SourceLink};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::StandbyLink;

use crate::catalog::DeclaredLink;

const MAY_DIFFER: &str = "the source is a standby of this cluster and may differ from it, so nothing is merged; if its link shows a difference, run \
    `annulus link repair NAME` there: `--keep source` drops its own writes and deletes, and `--keep both` brings them here; of two links \
    for one bucket, remove the older one first; if the source has other sources, see \"A link from your own standby\" in docs/link-repair.md";
const SOURCE_UNSURE: &str = "the source may be a standby of this cluster that differs from it, and too few of its nodes can be reached to know, \
    so nothing is merged; it needs a majority of its voters; `annulus status` at the source names the nodes to start";
const SOURCE_UNKNOWN: &str = "the source is a standby that has not yet reached the cluster that it follows; that may be this one, and it may differ \
    from it, so nothing is merged; `annulus link list` at the source says why its link is failing";

/// A link, and what its source has just said about its own links.
pub(super) struct Encounter<'a> {
    pub(super) link: &'a DeclaredLink,
    /// Whether the link has never accepted an answer.
    pub(super) is_new: bool,
    pub(super) theirs: &'a [SourceLink],
    /// Whether the node that has answered may have missed a link, and this side may have keys to lose.
    pub(super) needs_more_nodes: bool,
}

impl Encounter<'_> {
    /// Says why nothing of the source may be applied. `known` remembers the standby link that this one waits for.
    pub(super) fn check(&self, known: &mut Option<StandbyLink>) -> Result<(), String> {
        if self.link.role == LinkRole::Standby {
            return Ok(());
        }
        let since_declaration = known.filter(|known| known.declared == self.link.declared);
        if let Some(why) = since_declaration.and_then(|known| self.reason_to_stop(known.pairing)) {
            return Err(format!(
                "the source {why}; nothing is merged any more, so that emptying it deletes nothing here; remove link {} too, \
                 or add it again to take all that the source has written and deleted since",
                self.link.name
            ));
        }
        let pairing = known.map(|known| known.pairing);
        if !(self.is_new || pairing.is_some_and(|pairing| self.is_interrupted(pairing))) {
            return Ok(());
        }
        if let Some((awaited, why)) = self.reason_to_wait(pairing) {
            *known = Some(standby_link(self.link, Pairing::Awaited(awaited.created)));
            return Err(why.to_owned());
        }
        if self.needs_more_nodes && !planted(Mutant::LoneSourceBelieved) {
            return Err(SOURCE_UNSURE.to_owned());
        }
        if matches!(pairing, Some(Pairing::Awaited(_))) && self.own_standbys().next().is_none() {
            // The source has turned out to follow another cluster.
            *known = None;
        }
        Ok(())
    }

    fn reason_to_stop(&self, pairing: Pairing) -> Option<&'static str> {
        match pairing {
            Pairing::Awaited(created) => {
                let remains = self.standbys().any(|back| back.created == created || back.leads_back);
                (!remains).then_some("was a standby, and has been promoted or unlinked while it may have differed")
            }
            // An earlier standby link remains, so the source has taken no writes.
            Pairing::With(created) if self.own_standbys().any(|back| back.created < created) => None,
            Pairing::With(_) => {
                let stops = self.is_interrupted(pairing) && !planted(Mutant::UnlinkedStandbyFollowed);
                stops.then_some("was a standby of this bucket, and has removed that link")
            }
        }
    }

    fn reason_to_wait(&self, pairing: Option<Pairing>) -> Option<(&SourceLink, &'static str)> {
        let may_differ = |back: &SourceLink| back.may_differ && pairing != Some(Pairing::With(back.created));
        let unknown = self.standbys().find(|back| !back.knows_source);
        let why = if self.own_standbys().any(may_differ) {
            MAY_DIFFER
        } else {
            unknown.map(|_| SOURCE_UNKNOWN)?
        };
        let awaited = self.own_standbys().next().or(unknown)?;
        (!planted(Mutant::DifferingStandbyFollowed)).then_some((awaited, why))
    }

    fn is_interrupted(&self, pairing: Pairing) -> bool {
        match pairing {
            Pairing::With(created) => self.theirs.iter().all(|back| back.created != created),
            Pairing::Awaited(_) => true,
        }
    }

    fn standbys(&self) -> impl Iterator<Item = &SourceLink> {
        self.theirs.iter().filter(|link| link.is_standby)
    }

    /// The links that make the source a standby of this side.
    fn own_standbys(&self) -> impl Iterator<Item = &SourceLink> {
        self.standbys().filter(|link| link.leads_back)
    }
}

fn standby_link(link: &Link, pairing: Pairing) -> StandbyLink {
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
