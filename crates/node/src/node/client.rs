//! Passes each request of a client to the part that handles it.

use annulus_causality::Instant;
use annulus_coordinator::{Answer, Failure, Request};

use crate::control::access::on_access;
use crate::control::backup::on_backup_request;
use crate::control::bucket::read_bucket;
use crate::control::changes;
use crate::control::consumer::{check_consumer_rights, consumer_views, delete_consumer, put_consumer, read_consumer};
use crate::control::declaring::{Asked, Declaring};
use crate::control::inspect::sizes::estimate_sizes;
use crate::control::links::inventory::on_inventory_request;
use crate::control::links::operator::on_link_request;
use crate::control::list_buckets::{Purpose, list_buckets};
use crate::control::ring_change::plan::plan_change;
use crate::control::ring_change::view::{change_view, change_views};
use crate::control::ring_change::{Begin, Cancel};
use crate::control::views::{cluster_view, locate, recording_view, ring_view};
use crate::io::ClientId;
use crate::node::Node;
use crate::requester::Requester;

impl Node {
    pub(super) fn on_client(&mut self, id: ClientId, request: Request, arrived: Instant) {
        // An open console must not slow down the background work that it shows. Nor must a standby, which asks all the time.
        if !matches!(
            request,
            Request::Overview | Request::History(_) | Request::Events | Request::Inventory(_)
        ) {
            self.store.clients.note_request(&self.cluster);
        }
        match &request {
            Request::Key(request) | Request::InSession { request, .. } => {
                self.data.requests.traffic.on_request(id, request)
            }
            Request::Repair => self.repair_now(),
            _ => {}
        }
        let requester = Requester::Client(id, arrived);
        let (plane, control) = &mut self.control_plane();
        let admission = match request {
            Request::ChangeRing(_) | Request::CancelRingChange(_) => control.check_ring_admission(),
            Request::List(_)
            | Request::PatchBucket(..)
            | Request::DropBucket(_)
            | Request::PutConsumer(..)
            | Request::DeleteConsumer(_) => control.check_admission(),
            _ => Ok(()),
        };
        if let Err(failure) = admission {
            return control.reply(requester, Err(failure));
        }
        let reply = match request {
            Request::Key(request) => return control.start_key(requester, request),
            Request::InSession { token, request } => {
                let (data, cx) = &mut control.data_path();
                return data.requests.start_in_session(cx, id, token, request);
            }
            Request::Transaction(transaction) => {
                let (data, cx) = &mut control.data_path();
                return data.requests.start_transaction(cx, requester, *transaction);
            }
            Request::List(request) => return control.start_list(requester, request),
            Request::Changes(request) => return control.start_changes(requester, request),
            Request::Follow(request) => {
                let (data, cx) = &mut control.data_path();
                return data.start_follow(cx, requester, *request);
            }
            Request::Inventory(request) => return on_inventory_request(control, requester, *request),
            Request::Backup(request) => return on_backup_request(control, requester, *request),
            Request::PatchBucket(bucket, patch) => {
                return changes::begin(
                    control,
                    requester,
                    Declaring::new(control.cluster, bucket, Asked::Patch(*patch)),
                );
            }
            Request::DropBucket(bucket) => {
                return changes::begin(
                    control,
                    requester,
                    Declaring::new(control.cluster, bucket, Asked::Removal),
                );
            }
            Request::GetBucket(bucket) => control
                .store
                .readiness(control.cluster)
                .and_then(|()| read_bucket(control.cluster, control.catalog, bucket)),
            Request::ListBuckets => return list_buckets(control, requester, Purpose::Listing),
            Request::PutConsumer(name, spec) => return put_consumer(control, requester, name, spec),
            Request::DeleteConsumer(name) => return delete_consumer(control, requester, name),
            Request::GetConsumer(name) => control
                .store
                .readiness(control.cluster)
                .and_then(|()| read_consumer(control, &name)),
            Request::ListConsumers => control
                .store
                .readiness(control.cluster)
                .map(|()| Answer::Consumers(consumer_views(control.cluster, control.catalog, control.store))),
            Request::Access(request) => return on_access(control, requester, *request),
            Request::Links(request) => return on_link_request(control, requester, *request),
            Request::Init(nodes) => plane
                .init(control, nodes)
                .map(|()| Answer::Cluster(cluster_view(control.cluster))),
            Request::ChangeRing(spec) => return changes::begin(control, requester, Begin::new(spec)),
            Request::CancelRingChange(id) => {
                return changes::begin(control, requester, Cancel { id, is_decided: false });
            }
            Request::PlanRing(spec) => plan_change(control, &spec).map(|(_, view)| Answer::RingPlan(view)),
            Request::RingChanges => control
                .cluster
                .formed()
                .map(|_| Answer::RingChanges(change_views(control.cluster, control.store))),
            Request::RingChange(id) => change_view(control.cluster, control.store, &id)
                .map(Answer::RingChange)
                .ok_or(Failure::NoSuchRingChange { id }),
            Request::Cluster => Ok(Answer::Cluster(cluster_view(control.cluster))),
            Request::Ring => control
                .cluster
                .formed()
                .map(|formed| Answer::Ring(ring_view(&formed.topology, control.cluster.ring.usual_placement()))),
            Request::RingOf(bucket) => {
                let placement = control.catalog.bucket_config(control.cluster, &bucket).placement;
                control
                    .cluster
                    .formed()
                    .map(|formed| Answer::Ring(ring_view(&formed.topology, placement)))
            }
            Request::Locate(bucket, key) => locate(
                control.cluster,
                control.catalog,
                &control.data.requests.groups,
                &bucket,
                &key,
            ),
            Request::Replication | Request::Repair => {
                let mut view = control.data.catch_up.replication_view(control.cluster, control.store);
                view.groups = control.data.requests.groups.view(control.cluster, control.store);
                control.cluster.formed().map(|_| Answer::Replication(view))
            }
            Request::Regions => {
                control.store.compare_regions(control.cluster, control.outbox);
                control
                    .cluster
                    .formed()
                    .map(|_| Answer::Regions(control.store.region_lags.views(control.cluster)))
            }
            Request::Traffic => control
                .cluster
                .formed()
                .map(|_| Answer::Traffic(control.data.requests.traffic.view(control.cluster))),
            Request::Ready => control
                .data
                .check_ready(control.cluster, control.store)
                .map(|()| Answer::Ready {
                    warning: control.cluster.disks.warning(),
                }),
            Request::ExplainKey(bucket, key) => return plane.overviews.explain_key(control, requester, &bucket, &key),
            Request::Overview => return plane.overviews.start_overview(control, requester),
            Request::History(node) => return plane.overviews.start_history(control, requester, node.as_deref()),
            Request::Events => Ok(Answer::Events(
                plane.overviews.events.view(control.cluster, control.catalog),
            )),
            Request::Sizes => return estimate_sizes(control, requester),
            Request::Recording => Ok(Answer::Recording(Box::new(recording_view(
                control.cluster,
                control.outbox,
            )))),
            Request::WithRights(both) => {
                match check_consumer_rights(control.cluster, control.catalog, control.store, &both.0, &both.1) {
                    Ok(()) => return self.on_client(id, both.1, arrived),
                    Err(failure) => Err(failure),
                }
            }
            Request::Explained(request) => {
                control.outbox.recorder.trace(requester);
                return self.on_client(id, *request, arrived);
            }
        };
        control.reply(requester, reply);
    }
}
