//! What this node knows of its cluster: its own identity, the members, the ring, and the time.
//!
//! The data path only reads a [`Cluster`]. The cluster never sees the data. It stores its own [`Records`], and returns what the data
//! must learn.

pub(crate) mod disk_space;
pub(crate) mod distance;
pub(crate) mod epoch;
mod full_connections;
pub(crate) mod generations;
mod groups;
pub(crate) mod machines;
pub(crate) mod members;
pub(crate) mod records;
pub(crate) mod regions;
pub(crate) mod ring;
mod silence;
mod startup;
mod time;
mod token;
mod voters;
pub(crate) mod vouching;

use std::collections::BTreeSet;

use annulus_causality::Instant;
use annulus_membership::{MemberRecord, Membership, Secret, next_incarnation};
use annulus_metadata::{Lineage, Metadata};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Member, NodeId};
use rand::RngExt;
use rand::rngs::StdRng;

use self::disk_space::DiskSpace;
use self::epoch::EpochConfirmation;
use self::full_connections::FullConnections;
use self::generations::Generations;
use self::records::Memory;
use self::regions::RoundTrips;
use self::ring::Formed;
use self::silence::Silence;
use self::startup::STARTUP_WAIT;
use self::time::ClusterTime;
use self::vouching::Vouches;
use crate::outbox::Outbox;
use crate::settings::{Now, Settings};
use crate::stored::{OpenError, Records};

#[derive(Debug)]
pub(crate) struct Cluster {
    settings: Settings,
    me: NodeId,
    incarnation: u64,
    started: Instant,
    /// A restarted node waits for its peers until then; `None` once it serves.
    startup_ends_at: Option<Instant>,
    vouches: Vouches,

    /// The time of the current input. Its wall clock is corrected by [`ClusterTime`].
    now: Now,
    time: ClusterTime,

    membership: Membership,
    silence: Silence,
    round_trips: RoundTrips,
    full_connections: FullConnections,
    disk_space: DiskSpace,

    formed: Option<Formed>,
    /// That of the [metadata](crate::catalog::Catalog::metadata).
    lineage: Lineage,
    /// See [`Secret::directory`].
    directory: u64,
    epoch_confirmation: EpochConfirmation,
    generations: Generations,
    absent: BTreeSet<NodeId>,
}

impl Cluster {
    /// Begins a new incarnation. Also returns the last one that the records know, or 0.
    pub(crate) fn open(
        settings: Settings,
        metadata: &Metadata,
        records: &mut impl Records,
        outbox: &mut Outbox,
        rng: &mut StdRng,
        now: Now,
    ) -> Result<(Cluster, u64), OpenError> {
        let memory = Memory::load(records)?;
        let me = NodeId::of(&settings.name);
        let incarnation = match memory.incarnation {
            used if used > 0 && planted(Mutant::IncarnationReused) => used,
            used => next_incarnation(used, now.wall_millis, rng.random()),
        };
        let secret = memory.secret.unwrap_or_else(|| Secret::new(rng.random()));
        records::put_incarnation(records, incarnation);
        records::put_secret(records, &secret);
        let known = memory.known.as_ref().zip(metadata.ring().cloned());
        let formed = known.map(|(known, topology)| Formed::new(me, known.cluster, &known.key, topology));
        let in_ring = formed.as_ref().and_then(|formed| formed.topology.member(me));
        let own = membership_settings(&settings, in_ring, incarnation);
        let mut cluster = Cluster {
            settings,
            me,
            incarnation,
            started: now.monotonic,
            startup_ends_at: formed.is_some().then(|| now.monotonic + STARTUP_WAIT),
            vouches: Vouches::default(),
            now,
            time: ClusterTime::starting(now),
            membership: Membership::new(own, memory.known, secret, memory.vote),
            silence: Silence::default(),
            round_trips: RoundTrips::default(),
            full_connections: FullConnections::default(),
            disk_space: DiskSpace::default(),
            formed,
            lineage: metadata.lineage().clone(),
            directory: secret.directory(),
            epoch_confirmation: EpochConfirmation::default(),
            generations: Generations::new(memory.is_kept_out),
            absent: BTreeSet::new(),
        };
        if memory.is_restored || cluster.settings.is_restored {
            cluster.note_restore(records, outbox);
        }
        Ok((cluster, memory.incarnation))
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    pub(crate) fn directory(&self) -> u64 {
        self.directory
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The monotonic time of the current input.
    pub(crate) fn now(&self) -> Instant {
        self.now.monotonic
    }

    /// The cluster's time at the current input, in milliseconds since the Unix epoch.
    pub(crate) fn wall_millis(&self) -> u64 {
        self.now.wall_millis
    }

    /// The cluster's time so long ago, or a little before.
    pub(crate) fn wall_millis_before(&self, ago: std::time::Duration) -> u64 {
        let millis = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        self.wall_millis().saturating_sub(millis.saturating_add(1))
    }

    /// The monotonic time and the cluster's time together.
    pub(crate) fn clocks(&self) -> Now {
        self.now
    }

    pub(crate) fn time(&self) -> &ClusterTime {
        &self.time
    }

    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    pub(crate) fn membership_mut(&mut self) -> &mut Membership {
        &mut self.membership
    }

    pub(crate) fn round_trips(&self) -> &RoundTrips {
        &self.round_trips
    }

    /// Members that are down, and that the change of the ring in progress does not wait for.
    pub(crate) fn absent(&self) -> &BTreeSet<NodeId> {
        &self.absent
    }
}

fn membership_settings(
    settings: &Settings,
    in_ring: Option<&Member>,
    incarnation: u64,
) -> annulus_membership::Settings {
    let member = Member {
        name: settings.name.clone(),
        // Nodes treat a peer by the region that it announces, so that must be the one in the ring.
        region: in_ring.map_or(&settings.region, |member| &member.region).clone(),
        zone: settings.zone.clone(),
        machine: None,
        capacity: settings.capacity,
    };
    annulus_membership::Settings {
        me: MemberRecord {
            member,
            http: settings.http.clone(),
            peer: settings.peer.clone(),
            version: settings.version.clone(),
            incarnation,
        },
        machine: settings.machine.clone(),
        join: settings.join.clone(),
        bootstrap_expect: settings.bootstrap_expect,
        cluster: settings.cluster,
        heartbeat: settings.heartbeat,
        watches: settings.watches,
        replicas: settings.replicas,
        partitions: settings.partitions,
    }
}
