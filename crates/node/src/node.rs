//! Owns the parts of a node, passes each input to the one that handles it, and runs what is due.

mod client;
mod lanes;
mod messages;
pub(crate) mod metrics;
mod needs;
mod waiting;

use std::sync::Arc;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{Access, Recording};
use annulus_membership::{Action, Contact, Hello, HelloError, MemberRecord, Membership, WallClock};
use annulus_metadata::Metadata;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{NodeId, Topology};
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::lanes::Lanes;
use self::metrics::{MetricsSnapshot, Usage};
use crate::catalog::{Catalog, format_6};
use crate::cluster::Cluster;
use crate::control::ceiling::check_numbers_of;
use crate::control::log::Log;
use crate::control::metadata::{advertise, confirm_epoch, log_ignored_options, note_cluster};
use crate::control::views::recording_view;
use crate::control::{Behaviour, Control, ControlPlane};
use crate::data::store::{Commit, Store};
use crate::data::{Context, DataPath};
use crate::io::{Effect, Input};
use crate::outbox::Outbox;
use crate::settings::{Now, Settings};
use crate::stored::{OpenError, Records, Replica};
use crate::task::Tasks;

const SECOND: Duration = Duration::from_secs(1);

/// A node as a state machine.
#[derive(Debug)]
pub struct Node {
    cluster: Cluster,
    catalog: Catalog,
    store: Store,
    outbox: Outbox,
    rng: StdRng,
    data: DataPath,
    plane: ControlPlane,
    /// See [`Control::tasks`].
    tasks: Tasks<dyn Behaviour>,
    log: Log,
    lanes: Lanes,
    /// When [`Node::each_second`] is due.
    next_second: Instant,
}

impl Node {
    /// Starts a node on the data of `replica`. `seed` must be 32 random bytes from the operating system.
    ///
    /// # Errors
    /// Fails if the node's own records cannot be read. Nothing was changed then.
    pub fn open(settings: Settings, mut replica: Replica, now: Now, seed: [u8; 32]) -> Result<Self, OpenError> {
        let mut rng = StdRng::from_seed(seed);
        let mut outbox = Outbox::new(&settings, now.monotonic);
        let has_old_data = replica.log().last_batch() > 0;
        format_6::convert(&mut replica)?;
        let catalog = Catalog::load(&|name| replica.get(name))?;
        let (cluster, last_incarnation) =
            Cluster::open(settings, catalog.metadata(), &mut replica, &mut outbox, &mut rng, now)?;
        let mut store = Store::open(replica, &cluster, &catalog, last_incarnation)?;
        let mut node = Node {
            log: Log::open(&cluster, &mut store, &mut rng)?,
            store,
            data: DataPath::starting(now, &mut rng, has_old_data),
            cluster,
            catalog,
            outbox,
            rng,
            plane: ControlPlane::default(),
            tasks: Tasks::default(),
            lanes: Lanes::default(),
            next_second: now.monotonic + SECOND,
        };
        let (data, cx) = &mut node.data_path();
        data.requests.groups.open(cx)?;
        let control = &mut node.control();
        confirm_epoch(control.cluster, control.store);
        log_ignored_options(control.cluster, control.outbox);
        note_cluster(control);
        control.cluster.note_ring();
        advertise(control);
        control.cluster.try_end_startup();
        control.catalog.refresh_access(control.cluster);
        node.on_deadline(now);
        Ok(node)
    }

    /// The data path, and what it may use.
    fn data_path(&mut self) -> (&mut DataPath, Context<'_>) {
        let cx = Context {
            cluster: &self.cluster,
            catalog: &self.catalog,
            store: &mut self.store,
            outbox: &mut self.outbox,
            rng: &mut self.rng,
        };
        (&mut self.data, cx)
    }

    /// The control plane, and what it may use.
    fn control_plane(&mut self) -> (&mut ControlPlane, Control<'_>) {
        let control = Control {
            cluster: &mut self.cluster,
            catalog: &mut self.catalog,
            store: &mut self.store,
            outbox: &mut self.outbox,
            rng: &mut self.rng,
            data: &mut self.data,
            tasks: &mut self.tasks,
            log: &mut self.log,
        };
        (&mut self.plane, control)
    }

    fn control(&mut self) -> Control<'_> {
        self.control_plane().1
    }

    fn with_control(&mut self, act: impl FnOnce(&mut ControlPlane, &mut Control<'_>)) {
        let (plane, control) = &mut self.control_plane();
        act(plane, control);
    }

    fn membership_event(&mut self, event: impl FnOnce(&mut Membership, Instant, &mut Vec<Action>)) {
        self.with_control(|plane, control| plane.membership_event(control, event));
    }

    fn set_time(&mut self, now: Now) {
        self.outbox.set_time(now.monotonic);
        self.cluster.time.set(&self.cluster.ring, &mut self.outbox, now);
        self.store.set_time(self.cluster.wall_millis());
    }

    /// Returns the effects since the last call, in order.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.take_effects_into(&mut effects);
        effects
    }

    /// [`Node::take_effects`] into an empty vector, whose memory the node uses for the next ones.
    pub fn take_effects_into(&mut self, effects: &mut Vec<Effect>) {
        if self.cluster.membership().may_be_quiet() {
            self.with_control(ControlPlane::wake_receivers);
        }
        self.outbox.take_effects(effects);
        if self.store.is_given_up {
            effects.retain(|effect| !matches!(effect, Effect::Send { .. }));
        }
    }

    /// Handles one input. Call [`Node::finish`] after each round of inputs.
    pub fn step(&mut self, now: Now, input: Input) {
        self.set_time(now);
        self.outbox.record_input(&input);
        if !self.may_have_to_wait(&input) {
            self.handle(input, self.cluster.now());
        } else if let Some(input) = self.queue_unless_ready(input) {
            self.handle(input, self.cluster.now());
        }
    }

    fn handle(&mut self, input: Input, arrived: Instant) {
        let (plane, control) = &mut self.control_plane();
        match input {
            Input::Client { id, request } => self.on_client(id, request, arrived),
            Input::ClientsLeft(left) => {
                let (data, cx) = &mut control.data_path();
                data.end_pages_of(cx, &left);
            }
            Input::Message { from, message } => self.on_message(from, message),
            Input::Heartbeat { from, heartbeat } => plane.on_heartbeat(control, from, heartbeat),
            Input::ConnectionUp { hello } => plane.on_connection_up(control, &hello),
            Input::ConnectionDown { peer } => plane.on_connection_down(control, peer),
            Input::ConnectionFull { peer, pause } => {
                self.cluster.full_connections.on_full(self.cluster.now(), peer, pause)
            }
            Input::Unreached {
                contact,
                reason,
                answer,
            } => self.membership_event(|membership, now, actions| {
                membership.on_unreached(now, &contact, &reason, answer.as_deref(), actions);
            }),
            Input::DuplicateName { address } => self.membership_event(|membership, now, actions| {
                membership.on_duplicate_name(now, &address, actions);
            }),
            Input::Accepted { hello } => plane.on_accepted(control, &hello),
            Input::Called { number, result } => plane.links.on_called(control, number, result),
            Input::Synced { batch } => self.on_synced(batch),
            Input::Fetched { ticket, fetched } => return self.on_fetched(ticket, fetched),
            Input::StorageFailed { .. } if planted(Mutant::FailedSyncIgnored) => self.on_synced(u64::MAX),
            Input::StorageFailed { reason } => self.store.on_storage_failed(&mut self.outbox, reason),
            Input::FreeSpace { bytes } => self.cluster.disks.on_free_space(&mut self.outbox, bytes),
            Input::Measured(measures) => plane.overviews.on_measured(control, *measures),
        }
        self.react();
    }

    fn on_synced(&mut self, batch: u64) {
        self.store.durable.on_synced(self.cluster.now(), batch);
        self.outbox.counters.syncs += 1;
        self.run_completions();
    }

    /// Lets each part react to what the parts below it have done, because these cannot call it.
    fn react(&mut self) {
        let (plane, control) = &mut self.control_plane();
        plane.leave_doubtful_incarnation(control);
        let (data, cx) = &mut control.data_path();
        data.react(cx);
        plane.react(control);
    }

    /// Ends a round of inputs. If the staged writes are due, applies them as one engine batch, and requests a sync unless one
    /// is running.
    pub fn finish(&mut self, now: Now) {
        self.set_time(now);
        if self.log.has_work {
            self.with_control(ControlPlane::run_log);
            debug_assert_eq!(
                self.cluster.edition(),
                self.catalog.metadata().edition(),
                "all parts use one metadata"
            );
            self.react();
        }
        self.catalog.refresh_access(&self.cluster);
        if self.data.requests.groups.has_work() {
            let (data, cx) = &mut self.data_path();
            data.requests.finish_groups(cx);
            self.react();
        }
        match self.store.commit(&mut self.outbox, now.monotonic) {
            Commit::NotDue => return,
            Commit::Applied { has_writes } => {
                if has_writes {
                    self.data.feeds.on_written(&self.cluster);
                }
                self.run_completions();
                self.store.durable.schedule_staged(now.monotonic);
            }
            Commit::Failed => {}
        }
        self.react();
    }

    /// When [`Node::on_deadline`] must be called next.
    pub fn next_deadline(&self) -> Option<Instant> {
        let data = &self.data;
        let deadlines = [
            self.cluster.membership().next_deadline(),
            self.cluster.startup_ends_at(),
            self.store.hint_timer.deadline(),
            self.store.durable.deadline(),
            data.requests.tasks.next_timer(),
            data.requests.groups.next_deadline(&self.cluster),
            data.catch_up.next_deadline(),
            data.leftovers.next_deadline(),
            data.splitting.next_deadline(&self.store),
            data.scrub.next_deadline(&self.store),
            data.index_check.next_deadline(&self.store),
            data.feeds.next_deadline(),
            data.forgetting.next_deadline(&self.store, &self.catalog),
            Some(data.expiry.next_deadline()),
            self.tasks.next_timer(),
            self.log.next_deadline(&self.cluster),
            self.lanes.next_deadline(),
            self.plane.links.next_deadline(),
            Some(self.next_second),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Does all work that is due. Each part knows when its own work is, and does nothing before.
    pub fn on_deadline(&mut self, now: Now) {
        self.set_time(now);
        let now = now.monotonic;
        if self.cluster.membership().next_deadline().is_none_or(|at| at <= now) {
            self.with_control(ControlPlane::wake_all_for_news);
            self.membership_event(|membership, now, actions| membership.on_deadline(now, actions));
        }
        confirm_epoch(&mut self.cluster, &mut self.store);
        self.cluster.try_end_startup();
        self.with_control(ControlPlane::leave_doubtful_incarnation);
        self.end_overdue();

        let (data, cx) = &mut self.data_path();
        data.handoff.handoff_round(cx);
        if self.next_second <= now {
            self.next_second = now + SECOND;
            self.each_second();
        }

        let (data, cx) = &mut self.data_path();
        data.catch_up.compare_slices(cx);
        data.catch_up.send_answers(cx);
        data.catch_up.send_requests(cx);
        data.leftovers.delete_some(cx);
        data.splitting.prepare_some(cx);
        data.scrub.scrub(cx);
        data.index_check.check_some(cx);
        data.expiry.drop_expired(cx);
        data.feeds.look(cx, &mut data.catch_up);
        data.forgetting.forget_some(cx);
        data.requests.groups.on_deadline(cx);
        while let Some(task) = data.requests.tasks.take_due(now) {
            task.on_timer(data, cx);
        }

        let (plane, control) = &mut self.control_plane();
        control.log.on_deadline(now);
        plane.links.on_deadline(control);
        while let Some(task) = control.tasks.take_due(now) {
            task.on_timer(plane, control);
        }
        self.react();
    }

    /// The regular work that is not a request's. `bin/runtime/driver.rs` also tells the node the free disk space.
    fn each_second(&mut self) {
        if self.store.failure().is_some() || self.cluster.topology().is_none() {
            return;
        }
        self.cluster.measure_round_trips(&mut self.outbox);

        let (data, cx) = &mut self.data_path();
        cx.store.losses_mut().announce(cx.cluster);
        data.requests.traffic.update_counting(cx.cluster);
        cx.store.update_gaps(cx.cluster);
        cx.store.track_writes_in_flight(cx.cluster);
        data.catch_up.compare_clocks(cx);
        cx.store.end_lone_recoveries(cx.cluster);
        cx.store.doubt.update_epoch(cx.cluster);
        data.catch_up.note_needed_logs(cx.cluster, cx.store);
        cx.store.review_consumers(cx.cluster, cx.catalog);
        data.catch_up.trim_log_if_idle(cx.store, cx.outbox);
        data.closing.closing_round(cx, &data.requests);
        data.requests.groups.each_second(cx);

        let (plane, control) = &mut self.control_plane();
        control.cluster.note_absent();
        control.log.each_second(control.cluster);
        plane.links.each_second(control);
        control.store.losses.note_followers(control.catalog);
    }

    /// Compares clocks with all co-owners and begins to check all stored data, without waiting for the next time.
    fn repair_now(&mut self) {
        let now = self.cluster.now();
        self.next_second = now;
        self.cluster.membership_mut().wake_all(now);
        self.data.scrub_now(now);
    }

    /// Begins no more requests for peers from now on, because this node is about to stop. Peers forward them to other owners instead, and take over
    /// its groups.
    pub fn leave(&mut self) {
        self.data.requests.is_leaving = true;
        self.data.requests.groups.leave(&self.cluster);
    }

    /// Whether any peer waits for the result of a request that it has forwarded to this node, or has yet to take over a group.
    pub fn works_for_peers(&self) -> bool {
        self.data.requests.tasks.any_for_peers() || self.data.requests.groups.is_needed(&self.cluster)
    }

    /// Whether writes that were acknowledged from memory still wait for their batch. A stop would lose them.
    pub fn has_acknowledged_staged(&self) -> bool {
        self.store.has_acknowledged_staged()
    }

    /// Whether messages of peers wait for the disk.
    pub fn has_waiting_messages(&self) -> bool {
        self.lanes.has_messages()
    }

    /// The hello for a call to this contact. `None` if the node no longer wants a connection to it.
    pub fn call(&self, now: Now, contact: &Contact) -> Option<Hello> {
        let call = self.cluster.membership().call(now.monotonic, contact)?;
        Some(self.with_wall_clock(now, call))
    }

    /// The hello that answers this call.
    pub fn answer(&self, now: Now, call: &Hello) -> Hello {
        let answer = Hello {
            witnessed: self.store.witness.of_peer(call.record.id()),
            ..self.cluster.membership().answer(now.monotonic, call)
        };
        self.with_wall_clock(now, answer)
    }

    fn with_wall_clock(&self, now: Now, hello: Hello) -> Hello {
        Hello {
            wall: WallClock {
                millis: now.wall_millis,
                last_stamp: self.store.stamps.last().unwrap_or_default(),
            },
            ..hello
        }
    }

    /// Checks whether this node listens to the sender of a call.
    ///
    /// # Errors
    /// See [`Membership::check_call`](annulus_membership::Membership::check_call).
    pub fn check_call(&self, call: &Hello) -> Result<(), HelloError> {
        check_numbers_of(&self.cluster, call)?;
        match self.cluster.membership().check_call(call) {
            Err(HelloError::ForAnother { .. }) if planted(Mutant::AddressTrusted) => Ok(()),
            checked => checked,
        }
    }

    /// Checks whether the node that answered a call is the wanted one, and may have a connection.
    ///
    /// # Errors
    /// The reason for closing the connection, as a sentence for an operator.
    pub fn check_answer(&self, contact: &Contact, answer: &Hello) -> Result<(), HelloError> {
        check_numbers_of(&self.cluster, answer)?;
        match self.cluster.membership().check_answer(contact, answer) {
            Err(HelloError::AnotherAnswers { .. }) if planted(Mutant::AddressTrusted) => Ok(()),
            checked => checked,
        }
    }

    /// Whether this node cannot do its work without this contact.
    pub fn needs(&self, contact: &Contact) -> bool {
        self.cluster.membership().needs(contact)
    }

    /// Identifies this run of the node.
    pub fn incarnation(&self) -> u64 {
        self.cluster.incarnation()
    }

    /// Why the disk failed. After a failure, the node serves nothing until it is opened again.
    pub fn failure(&self) -> Option<&str> {
        self.store.failure()
    }

    /// Whether the ring has gone on without this node's data. Its process must end, and its directory never serves again.
    pub fn is_given_up(&self) -> bool {
        self.store.is_given_up
    }

    /// Whether most owners of some keys have started on empty directories, so that an operator must accept the loss.
    pub fn knows_empty_majority(&self) -> bool {
        !crate::cluster::empty::empty_majorities(&self.cluster).is_empty()
    }

    /// The process that has taken this node's place in the cluster. The node serves nothing any more, and must stop.
    pub fn replaced_by(&self) -> Option<&MemberRecord> {
        self.cluster.membership().replaced_by()
    }

    /// Whether the node failed because the engine's files are damaged. Opening them again would not help.
    pub fn is_engine_damaged(&self) -> bool {
        self.store.is_engine_damaged()
    }

    /// The ring that this node uses. `None` if it knows no cluster yet.
    pub fn topology(&self) -> Option<&Topology> {
        self.cluster.topology()
    }

    /// What the cluster has decided, as far as this node knows.
    pub fn metadata(&self) -> &Metadata {
        self.catalog.metadata()
    }

    /// Whether this node hears a peer, and is connected to it.
    pub fn reaches(&self, peer: NodeId) -> bool {
        self.cluster.is_reachable(peer)
    }

    /// The node's data, for checks that look at its log.
    pub fn replica(&self) -> &Replica {
        self.store.replica()
    }

    /// Who may use this node, as of the last [`Node::finish`]. The `Arc` is a new one only after a change.
    pub fn access(&self) -> &Arc<Access> {
        self.catalog.shown_access()
    }

    /// Sizes that must stay bounded.
    pub fn usage(&self) -> Usage {
        metrics::usage(self)
    }

    /// A copy of the flight recorder's content.
    pub fn recording(&self) -> Recording {
        recording_view(&self.cluster, &self.outbox)
    }

    /// The node's counters and gauges.
    pub fn metrics_snapshot(&self) -> MetricsSnapshot {
        MetricsSnapshot::of(self)
    }

    /// The node's counters and gauges, as Prometheus text.
    pub fn metrics(&self) -> String {
        self.metrics_snapshot().render()
    }
}
