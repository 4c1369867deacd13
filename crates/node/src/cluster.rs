//! What this node knows of its cluster: its own identity, the members, the ring, and the time.
//!
//! The data path only reads a [`Cluster`]. The cluster never sees the data. It stores its own [`Records`], and returns what the data
//! must learn.
//!
//! Each part owns its state, and answers what it can from that alone. [`Cluster`] and the functions of the modules answer what needs several parts.

pub(crate) mod disk_space;
pub(crate) mod distance;
pub(crate) mod empty;
pub(crate) mod epoch;
mod full_connections;
pub(crate) mod generations;
pub(crate) mod groups;
pub(crate) mod machines;
pub(crate) mod members;
pub(crate) mod records;
pub(crate) mod regions;
pub(crate) mod ring;
pub(crate) mod silence;
mod startup;
pub(crate) mod time;
pub(crate) mod token;
mod voters;
pub(crate) mod vouching;

use annulus_causality::Instant;
use annulus_membership::{MemberRecord, Membership, Secret, next_incarnation};
use annulus_metadata::Metadata;
use annulus_ring::{Member, NodeId};
use rand::RngExt;
use rand::rngs::StdRng;

use self::disk_space::DiskSpace;
use self::epoch::EpochConfirmation;
use self::full_connections::FullConnections;
use self::generations::Generations;
use self::records::Memory;
use self::regions::RoundTrips;
use self::ring::{Formed, OwnRing};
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
    /// See [`Secret::directory`].
    directory: u64,
    membership: Membership,

    pub(crate) ring: OwnRing,
    pub(crate) time: ClusterTime,
    pub(crate) generations: Generations,
    pub(crate) epoch_confirmation: EpochConfirmation,
    pub(crate) vouches: Vouches,
    pub(crate) silence: Silence,
    pub(crate) disks: DiskSpace,
    pub(crate) round_trips: RoundTrips,
    pub(crate) full_connections: FullConnections,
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
        let incarnation = next_incarnation(memory.incarnation, now.wall_millis, rng.random());
        let secret = memory.secret.unwrap_or_else(|| Secret::new(rng.random()));
        records::put_incarnation(records, incarnation);
        records::put_secret(records, &secret);
        let known = memory.known.as_ref().zip(metadata.ring().cloned());
        let formed = known.map(|(known, topology)| Formed::new(me, known.cluster, &known.key, topology));
        let in_ring = formed.as_ref().and_then(|formed| formed.topology.member(me));
        let own = membership_settings(&settings, in_ring, incarnation);
        let mut cluster = Cluster {
            me,
            incarnation,
            started: now.monotonic,
            startup_ends_at: formed.is_some().then(|| now.monotonic + STARTUP_WAIT),
            directory: secret.directory(),
            membership: Membership::new(own, memory.known, secret, memory.vote),
            ring: OwnRing::new(me, &settings, formed),
            time: ClusterTime::starting(now),
            generations: Generations::new(metadata.lineage().clone(), memory.is_kept_out),
            epoch_confirmation: EpochConfirmation::default(),
            vouches: Vouches::default(),
            silence: Silence::default(),
            disks: DiskSpace::new(me, settings.min_free_bytes),
            round_trips: RoundTrips::default(),
            full_connections: FullConnections::default(),
            settings,
        };
        if memory.is_restored || cluster.settings.is_restored {
            cluster.note_restore(records, outbox);
        }
        Ok((cluster, memory.incarnation))
    }

    #[inline]
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    #[inline]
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
    #[inline]
    pub(crate) fn now(&self) -> Instant {
        self.time.clocks().monotonic
    }

    /// The cluster's time at the current input, in milliseconds since the Unix epoch.
    #[inline]
    pub(crate) fn wall_millis(&self) -> u64 {
        self.time.clocks().wall_millis
    }

    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    pub(crate) fn membership_mut(&mut self) -> &mut Membership {
        &mut self.membership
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
