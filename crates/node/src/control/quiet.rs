//! Tells membership when this node must not be quiet with its peers. See [`Membership::is_quiet`](annulus_membership::Membership::is_quiet).
//!
//! **The rule.** A node repeats nothing to a quiet peer, and the peer goes on believing what it has heard last. So whatever a node repeats must be
//! part of [`News`]. Any other message wakes its receiver.

use annulus_coordinator::Losses;
use annulus_membership::Witnessed;
use annulus_protocol::{Message, RegionReport};
use annulus_ring::NodeId;

use crate::control::{Control, ControlPlane};

/// What a node repeats to its peers, apart from what membership knows itself.
#[derive(Debug, PartialEq)]
pub(super) struct News {
    wall_clock_offset: i64,
    silent: Vec<NodeId>,
    /// Those of the consumers and the revocations.
    fingerprints: [u64; 2],
    is_full: bool,
    regions: Option<RegionReport>,
    losses: Losses,
    disk: Witnessed,
    clocks: u64,
    claims: u64,
}

impl News {
    /// `None` while the node starts, catches up, keeps hints or changes the ring. It needs heartbeats then.
    fn of(control: &mut Control<'_>) -> Option<News> {
        let (cluster, catalog, store) = (&*control.cluster, &*control.catalog, &mut *control.store);
        let is_settled = store.readiness(cluster).is_ok()
            && cluster.is_epoch_confirmed()
            && cluster.vouches.is_incarnation_safe()
            && !cluster.ring.is_changing()
            && store.confirmation.is_complete()
            && !store.replica().is_any_recovering()
            && store.replica().hints().is_empty();
        is_settled.then(|| News {
            wall_clock_offset: cluster.time.wall_clock_offset(),
            silent: cluster.silence.own(),
            fingerprints: [catalog.consumers().fingerprint(), catalog.revocations().fingerprint()],
            is_full: cluster.disks.is_full(),
            regions: store.region_report_for(cluster, control.outbox, cluster.me()),
            losses: store.losses(),
            disk: store.report_of_disk(cluster),
            clocks: control.data.catch_up.hash_of_all(store),
            claims: control.data.requests.groups.changes_of_claims(),
        })
    }
}

fn is_repeated(message: &Message) -> bool {
    matches!(
        message,
        Message::Gossip { .. }
            | Message::ClockHashes { .. }
            | Message::Leads(_)
            | Message::Echo { .. }
            | Message::Echoed { .. }
    )
}

impl ControlPlane {
    /// Call this before each heartbeat.
    pub(crate) fn wake_all_for_news(&mut self, control: &mut Control<'_>) {
        if !control.cluster.membership().may_be_quiet() {
            return;
        }
        let (news, now) = (News::of(control), control.cluster.now());
        if news.is_none() || news != self.news {
            self.news = news;
            control.cluster.membership_mut().wake_all(now);
        }
        // Distant peers stay awake, because they could not answer an alarm in time.
        let limit = control.cluster.settings().heartbeat / 2;
        let distant: Vec<NodeId> = control.cluster.round_trips.longer_than(limit).collect();
        self.wake(control, distant);
    }

    /// Call this before the effects of a round are taken.
    pub(crate) fn wake_receivers(&mut self, control: &mut Control<'_>) {
        let messages = control.outbox.messages().filter(|(_, message)| !is_repeated(message));
        let receivers = messages.map(|(to, _)| to).collect();
        self.wake(control, receivers);
    }

    fn wake(&mut self, control: &mut Control<'_>, peers: Vec<NodeId>) {
        if !peers.is_empty() {
            self.membership_event(control, |membership, now, actions| membership.wake(now, peers, actions));
        }
    }
}
