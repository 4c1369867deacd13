//! Keeps what a source says about itself.

use annulus_causality::Reach;
use annulus_coordinator::{Pairing, SourceFacts, SourceLink};
use annulus_protocol::{LinkPosition, SourceRole};

use crate::catalog::Catalog;
use crate::catalog::origins::origin;
use crate::cluster::Cluster;
use crate::control::links::pairing::{Encounter, hear_standby_link};
use crate::control::links::runner::Runner;
use crate::control::links::runner::asking::Question;

/// A link remembers the reach of so many origins.
const MAX_ORIGINS: usize = 128;

impl Runner {
    /// Takes an answer that may be applied, before any of its keys is.
    pub(super) fn hear(&mut self, facts: &SourceFacts) {
        // The link can hear of a loss after its copy has begun, or need no new copy.
        self.progress.source.lacks_bucket |= self.progress.is_part && facts.losses.certain > self.progress.source.loss;
        self.progress.source.lacks_bucket &= self.may_lack_bucket(facts);
        // A restart of the source may be a restore. Either the link's token shows that, or its consumer keeps the loss visible.
        let is_unguarded =
            self.progress.position == LinkPosition::Beginning || self.progress.checks.has_unguarded_writes;
        if is_unguarded && facts.losses.last != self.progress.source.loss {
            self.doubt();
        }
        let source = &mut self.progress.source;
        let standbys = || facts.links.iter().filter(|link| link.is_standby);
        source.role = match (standbys().next(), standbys().all(|link| link.leads_back)) {
            (None, _) => SourceRole::TakesWrites,
            (Some(_), true) => SourceRole::OwnStandby,
            (Some(_), false) => SourceRole::OtherStandby,
        };
        let is_running = |back: &SourceLink| {
            back.pairing
                .is_none_or(|pairing| pairing == Pairing::With(self.link.created))
        };
        source.follows_back = facts.links.iter().any(|back| back.leads_back && is_running(back));
        (source.origin, source.loss) = (Some(facts.origin), facts.losses.last);
        hear_standby_link(&mut source.standby_link, &self.link, &facts.links);
        let basis = &mut self.progress.checks.basis;
        if facts.losses.hidden > basis.source_loss {
            basis.source_loss = facts.losses.hidden;
            self.doubt();
        }
    }

    /// Whether the source lacks the bucket, unless it shows a key. A declaration outlives the loss of all keys. And an order for all buckets
    /// does not show that the operator has thought of this one.
    pub(super) fn may_lack_bucket(&self, facts: &SourceFacts) -> bool {
        let is_unknown = !facts.is_declared && facts.links.is_empty();
        is_unknown || (self.progress.is_part && facts.losses.certain > 0)
    }

    /// See [`Encounter::check`].
    pub(super) fn check_source_links(&mut self, question: &Question, facts: &SourceFacts) -> Result<(), String> {
        let encounter = Encounter {
            link: &self.link,
            is_new: self.progress.source_cluster.is_none(),
            theirs: &facts.links,
            needs_more_nodes: facts.may_lack_links && !question.is_bucket_empty,
        };
        encounter.check(&mut self.progress.source.standby_link)
    }

    /// The link has brought all that the source had at its time `wall_ms`, and so all that the source had of other origins.
    pub(super) fn extend_reach(&mut self, cluster: &Cluster, catalog: &Catalog, theirs: Reach, wall_ms: u64) {
        let own = origin(
            cluster,
            &self.link.bucket,
            catalog.bucket_config(cluster, &self.link.bucket).placement,
        );
        let direct = self.progress.source.origin.map(|origin| (origin, wall_ms));
        let relayed = theirs.0.into_iter().filter(|(origin, _)| own.as_ref() != Ok(origin));
        self.progress.source.reach = Reach(direct.into_iter().chain(relayed).take(MAX_ORIGINS).collect());
    }
}
