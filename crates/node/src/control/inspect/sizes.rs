//! Estimates the sizes of buckets. Each node samples the partitions of which it is the first owner that it reaches.
//!
//! A node reads one small sample at a time, so requests never wait for long. If the samples cover all partitions, the figures are exact.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use annulus_api as api;
use annulus_coordinator::Answer;
use annulus_protocol::{Message, Question, SizeSample};
use annulus_ring::{Bucket, NodeId, PartitionId, Placement, Position};
use annulus_sorting::{Gather as _, Order as _};
use annulus_storage::{Fetch, Sample, sampling};

use super::availability::used_placements;
use crate::cluster::Cluster;
use crate::control::{Behaviour, Control, ControlPlane};
use crate::data::store::Store;
use crate::data::store::fetches::{Readahead, Stage};
use crate::requester::{Requester, TaskId};
use crate::task::Task;

/// How much a node reads at once.
const SAMPLE_BYTES: usize = 32 << 10;
/// How many samples each node gives of each placement.
const SAMPLES: u8 = 32;
/// The pause between two samples of this node, in which it serves requests.
const PAUSE: Duration = Duration::from_millis(1);
/// After this time, the estimate uses the samples that it has.
const PATIENCE: Duration = Duration::from_secs(2);

/// A sample that a node has yet to give.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    placement: Placement,
    from: u64,
    /// Including this one.
    left: u8,
}

#[derive(Debug)]
struct SizesWork {
    /// The first sample of each node is in progress. The placements take turns, so each has some samples if the time runs out.
    wanted: BTreeMap<NodeId, VecDeque<Wanted>>,
    covered: BTreeMap<Placement, u64>,
    /// The keys and bytes in the samples.
    found: BTreeMap<(Bucket, Placement), (u64, u64)>,
    /// For this node's next sample.
    readahead: Readahead,
}

impl SizesWork {
    fn next_of(&self, node: NodeId) -> Option<Wanted> {
        self.wanted.get(&node)?.front().copied()
    }

    fn add(&mut self, node: NodeId, sample: SizeSample) {
        let Some(queue) = self.wanted.get_mut(&node) else {
            return;
        };
        let Some(Wanted { placement, left, .. }) = queue.pop_front() else {
            return;
        };
        let left = left - 1;
        queue.extend((sample.next.filter(|_| left > 0)).map(|from| Wanted { placement, from, left }));
        if queue.is_empty() {
            self.wanted.remove(&node);
        }
        let covered = self.covered.entry(placement).or_default();
        *covered = covered.saturating_add(sample.covered);
        for (bucket, (keys, bytes)) in sample.buckets {
            let found = self.found.entry((bucket, placement)).or_default();
            *found = (found.0.saturating_add(keys), found.1.saturating_add(bytes));
        }
    }
}

impl Behaviour for Task<SizesWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.wanted.contains_key(&peer)
    }

    fn on_peer_lost(mut self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>, peer: NodeId) {
        self.work.wanted.remove(&peer);
        advance(control, self);
    }

    fn on_timer(mut self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>) {
        let me = control.cluster.me();
        if control.cluster.now() >= self.deadline {
            self.work.wanted.clear();
        } else if let Some(Wanted { placement, from, .. }) = self.work.next_of(me) {
            let needed = |store: &Store, stage| match stage {
                Stage::Names => Vec::new(),
                Stage::Objects => fetch_own_sample(control.cluster, store, placement, from),
            };
            if self
                .work
                .readahead
                .is_done(control.cluster, control.store, control.outbox, needed)
            {
                self.work.add(me, own_sample(control, placement, from));
            }
        }
        advance(control, self);
    }

    fn only_reads(&self) -> bool {
        true
    }
}

pub(crate) fn estimate_sizes(control: &mut Control<'_>, requester: Requester) {
    if let Err(failure) = control.check_admission() {
        return control.reply(requester, Err(failure));
    }
    let id = control.begin_task(requester, "survey");
    let cluster = &*control.cluster;
    let first = used_placements(cluster, control.catalog)
        .into_iter()
        .map(|placement| Wanted {
            placement,
            from: 0,
            left: SAMPLES,
        });
    let first: VecDeque<Wanted> = first.collect();
    let nodes = cluster.reachable_peers();
    let all = nodes.iter().copied().chain([cluster.me()]);
    let work = SizesWork {
        wanted: all.map(|node| (node, first.clone())).gather(),
        covered: BTreeMap::new(),
        found: BTreeMap::new(),
        readahead: Readahead::default(),
    };
    let task = Task::new(cluster, id, requester, cluster.now() + PATIENCE, work);
    for peer in nodes {
        ask(control, &task, peer);
    }
    advance(control, task);
}

fn ask(control: &mut Control<'_>, task: &Task<SizesWork>, peer: NodeId) {
    if let Some(Wanted { placement, from, .. }) = task.work.next_of(peer) {
        let (request, question) = (task.id, Question::Sample { placement, from });
        control.outbox.send(peer, Message::Inspect { request, question });
    }
}

pub(super) fn on_sample(control: &mut Control<'_>, id: TaskId, from: NodeId, sample: SizeSample) {
    if let Some(mut task) = control.tasks.take::<SizesWork>(id) {
        task.work.add(from, sample);
        ask(control, &task, from);
        advance(control, task);
    }
}

fn advance(control: &mut Control<'_>, task: Box<Task<SizesWork>>) {
    if task.work.wanted.is_empty() {
        let sizes = estimate(control, &task.work);
        control.reply(task.requester, Ok(Answer::Sizes(sizes)));
    } else if task.awaits(control.cluster.me()) {
        control.tasks.keep_until(control.cluster.now() + PAUSE, task);
    } else {
        control.tasks.keep(task);
    }
}

/// The partitions that this node samples, from this position on.
fn own_partitions(
    cluster: &Cluster,
    store: &Store,
    placement: Placement,
    from: u64,
) -> impl Iterator<Item = PartitionId> {
    let topology = cluster.topology().filter(|_| store.readiness(cluster).is_ok());
    let samples = |node: &&NodeId| cluster.is_reachable(**node);
    let is_mine = move |partition: &PartitionId| {
        let first = topology.and_then(|topology| topology.preference_list(*partition).owners.iter().find(samples));
        first == Some(&cluster.me()) && !store.replica().is_recovering(*partition)
    };
    let partitions = store.replica().layout().partitions();
    let first = partitions.at(placement, Position(from)).index;
    let later = (first..partitions.count()).map(move |index| partitions.id(placement, index));
    later.filter(is_mine)
}

/// What [`own_sample`] will read that is not in memory.
pub(crate) fn fetch_own_sample(cluster: &Cluster, store: &Store, placement: Placement, from: u64) -> Vec<Fetch> {
    let partitions = own_partitions(cluster, store, placement, from);
    sampling::fetch(store.replica(), partitions, from, SAMPLE_BYTES)
}

/// Empty if the records cannot be read.
pub(super) fn own_sample(control: &Control<'_>, placement: Placement, from: u64) -> SizeSample {
    let partitions = own_partitions(control.cluster, control.store, placement, from);
    let sample = sampling::read(control.store.replica(), partitions, from, SAMPLE_BYTES);
    let Sample { covered, buckets, next } = sample.unwrap_or_default();
    SizeSample {
        covered,
        buckets: buckets.into_iter().collect(),
        next,
    }
}

fn estimate(control: &Control<'_>, work: &SizesWork) -> api::BucketSizes {
    let (cluster, catalog) = (&*control.cluster, &*control.catalog);
    let declared = catalog.buckets().declared().map(|(bucket, _)| bucket);
    let mut names: Vec<&Bucket> = work.found.keys().map(|(bucket, _)| bucket).chain(declared).collect();
    names.order_by_key(|bucket| bucket.as_str());
    names.dedup();
    let size = |bucket: &Bucket| {
        let placement = catalog.bucket_config(cluster, bucket).placement;
        let covered = work.covered.get(&placement).filter(|covered| **covered > 0)?;
        let share = *covered as f64 / Sample::WHOLE as f64;
        let (keys, bytes) = (work.found.get(&(bucket.clone(), placement)).copied()).unwrap_or_default();
        Some(api::BucketSize {
            bucket: bucket.to_string(),
            keys: (keys as f64 / share).round() as u64,
            bytes: (bytes as f64 / share).round() as u64,
            sampled_keys: keys,
            sampled_share: share.min(1.0),
        })
    };
    api::BucketSizes {
        buckets: names.into_iter().filter_map(size).collect(),
    }
}
