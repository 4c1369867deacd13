//! Judges the versions that neither the bucket nor its source has written. A source may lack them without having lost or deleted them.

use super::{Caution, Demand, Sides};
use crate::birth::{Birth, Origin};
use crate::dot::Dot;
use crate::version::Version;

impl Sides<'_> {
    pub(super) fn is_third(&self, origin: Origin) -> bool {
        let mut both = self.caution.source.into_iter().chain([self.receiver.origin]);
        !both.any(|side| origin.stems_from(side))
    }

    /// Whether another link reads this origin, or may bring its writes from a cluster in between.
    pub(super) fn comes_by_other_link(&self, origin: Origin) -> bool {
        let Caution {
            other_sources,
            former_sources,
            ..
        } = self.caution;
        let mut explained = self.there.origins().chain(former_sources.iter().copied());
        let may_be_relayed = !other_sources.is_empty()
            && !explained.any(|known| origin.stems_from(known))
            && !self.there.replaced.has_ever_withdrawn_from(origin);
        self.is_third(origin) && (other_sources.contains(&origin) || may_be_relayed)
    }

    /// Whether the source has had a version that it lacks now, and may have forgotten its delete.
    pub(super) fn is_past_there(&self, birth: Birth, version: &Version) -> bool {
        self.caution.past_there.includes(birth, version) && !self.there.has_withdrawn(birth)
    }

    /// Whether a version that the source lacks is a third cluster's, and nothing says that it was deleted. A repair must not declare it dead,
    /// because that would spread to the clusters that need it.
    pub(super) fn lives_elsewhere(&self, birth: Birth, version: &Version) -> bool {
        self.is_third(birth.origin)
            && !self.is_past_there(birth, version)
            && !self.there.has_dead(self.receiver.origin, birth)
    }

    /// See [`Difference::Undroppable`](super::Difference::Undroppable).
    pub(super) fn is_undroppable(&self, dot: Dot, birth: Birth, version: &Version) -> bool {
        self.here.is_revived(dot) && self.lives_elsewhere(birth, version)
    }

    /// Whether a standby's source may only be repeating the delete of a drill, which it has heard of before a repair undid it here.
    pub(super) fn may_repeat_undone_delete(&self, dot: Dot, birth: Birth) -> bool {
        self.caution.demand >= Demand::BothIntact
            && self.here.is_revived(dot)
            && self.is_third(birth.origin)
            && self.there.replaced.is_abroad(birth)
    }

    /// Whether the source may have imported the data of this version's origin, or the other way round. The present sources of a hub count apart.
    pub(super) fn may_share_import(&self, birth: Birth) -> bool {
        let may_be_rebuilt = || self.caution.former_sources.contains(&birth.origin) && self.brings_reset();
        let may_be_new_source = self.caution.is_wary() && (self.caution.is_only_link || may_be_rebuilt());
        self.is_third(birth.origin) && (may_be_new_source || self.there.has_withdrawn(birth) || self.brings_withdrawn())
    }

    fn brings_reset(&self) -> bool {
        self.totals_there()
            .any(|total| total.includes_reset && !self.is_held(self.birth_of(&total)))
    }

    /// Whether the source has versions of an origin that a repair has withdrawn here, and that has not returned since.
    fn brings_withdrawn(&self) -> bool {
        let Some(replaced) = self.here.replaced().filter(|replaced| replaced.has_withdrawals()) else {
            return false;
        };
        let has_returned = |origin| {
            self.here
                .born(self.receiver.origin)
                .any(|(_, held, _)| held.origin == origin)
        };
        self.live_there()
            .any(|(birth, _)| replaced.has_ever_withdrawn_from(birth.origin) && !has_returned(birth.origin))
    }

    /// Whether a withdrawn version must not return from this source. The bucket hears of no delete of a version that it lacks. So it takes the
    /// version back only from its origin, from a cluster that has taken it back too, or from the source that it must equal.
    pub(super) fn may_have_missed_delete(&self, birth: Birth) -> bool {
        self.here
            .replaced()
            .is_some_and(|replaced| replaced.has_ever_withdrawn(birth))
            && self.is_third(birth.origin)
            && !self.there.replaced.has_ever_withdrawn(birth)
            && !self.caution.is_only_link_of_standby()
    }

    /// Whether the source has withdrawn a version, so that no link would bring its delete, and no operator has accepted that.
    pub(super) fn is_orphaned(&self, dot: Dot, birth: Birth) -> bool {
        let is_kept = || {
            !self.caution.is_only_link_of_standby()
                && self.here.replaced().is_some_and(|replaced| replaced.is_kept(dot))
        };
        self.there.has_withdrawn(birth)
            && self.is_third(birth.origin)
            && !self.caution.other_sources.contains(&birth.origin)
            && !is_kept()
    }
}
