//! Answers another cluster's link for all buckets: which buckets there are, and which of them have changed.
//!
//! **The rule.** If a bucket's feed may have a new event since the link's [`Mark`], the answer names the bucket, or says that any may have
//! changed. So each member is asked about its own log, and a member that comes, goes or restarts counts as a change of all buckets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_coordinator::{
    Agreed, Answer, BucketView, Confirmed, Consumer, Failure, Inventory, InventoryRequest, InventoryWish, LinkName,
    LinkState, ListedBucket, Listing, LogEnd, Mark, Part, SharedSettings,
};
use annulus_metadata::Record;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{ConsumerRecord, Message};
use annulus_ring::{Bucket, NodeId};
use annulus_sorting::Gather as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::origins::part_consumer_name;
use crate::catalog::{Catalog, MAX_PARTS};
use crate::cluster::token::open_feed_token;
use crate::control::gossiped::spread;
use crate::control::list_buckets::{Purpose, list_buckets};
use crate::control::{Behaviour, Control, ControlPlane};
use crate::requester::{Requester, TaskId};
use crate::task::Task;

/// A member that has not answered after this time counts as away.
const PATIENCE: Duration = Duration::from_secs(1);
/// The most consumers of all links for all buckets together.
const MAX_PART_CONSUMERS: usize = 2 * MAX_PARTS;

/// Where a node's log ends, and which buckets have changed in it. `None` if any may have.
type Changes = (LogEnd, Option<Vec<Bucket>>);

#[derive(Debug)]
struct InventoryWork {
    /// The ID of the link's cluster.
    receiver: String,
    since: Mark,
    wants_accounts: bool,
    lacks_consumers: bool,
    waiting: BTreeSet<NodeId>,
    answers: BTreeMap<NodeId, Changes>,
}

impl Behaviour for Task<InventoryWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.waiting.contains(&peer)
    }

    fn on_peer_lost(mut self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>, peer: NodeId) {
        self.work.waiting.remove(&peer);
        advance(control, self);
    }

    fn on_timer(self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>) {
        answer(control, *self);
    }

    fn only_reads(&self) -> bool {
        true
    }
}

pub(crate) fn on_inventory_request(control: &mut Control<'_>, requester: Requester, request: InventoryRequest) {
    // A node that is cut off would say that nothing changes.
    if let Err(failure) = control.store.check_contact(control.cluster) {
        return control.reply(requester, Err(failure));
    }
    let InventoryRequest { receiver, link, wish } = request;
    let InventoryWish::News {
        since,
        accounts,
        confirmed,
    } = wish
    else {
        remove_consumers(control, &receiver, &link);
        return control.reply(requester, Ok(Answer::Dropped));
    };
    let lacks_consumers = !store_consumers(control, &receiver, &link, confirmed);
    let (id, me) = (control.begin_task(requester, "list"), control.cluster.me());
    let waiting = control.cluster.reachable_peers();
    for peer in &waiting {
        let after = since.logs.get(peer).copied();
        control.outbox.send(*peer, Message::ListChanged { request: id, after });
    }
    let is_member = control.cluster.ring.count_members(|member| member == me) > 0;
    let own = is_member.then(|| {
        (
            me,
            control
                .store
                .changed_buckets(control.cluster, since.logs.get(&me).copied()),
        )
    });
    let work = InventoryWork {
        receiver,
        since,
        wants_accounts: accounts,
        lacks_consumers,
        waiting,
        answers: own.into_iter().gather(),
    };
    let task = Task::new(control.cluster, id, requester, control.cluster.now() + PATIENCE, work);
    advance(control, task);
}

pub(crate) fn on_list_changed(control: &mut Control<'_>, from: NodeId, request: u64, after: Option<LogEnd>) {
    let (end, buckets) = control.store.changed_buckets(control.cluster, after);
    control
        .outbox
        .send(from, Message::ChangedListed { request, end, buckets });
}

pub(crate) fn on_changed_listed(control: &mut Control<'_>, request: TaskId, from: NodeId, changes: Changes) {
    if let Some(mut task) = control.tasks.take::<InventoryWork>(request) {
        task.work
            .answers
            .extend(task.work.waiting.take(&from).map(|from| (from, changes)));
        advance(control, task);
    }
}

fn advance(control: &mut Control<'_>, task: Box<Task<InventoryWork>>) {
    debug_assert!(
        task.work
            .waiting
            .iter()
            .all(|node| !task.work.answers.contains_key(node)),
        "each node answers once"
    );
    if task.work.waiting.is_empty() {
        answer(control, *task);
    } else {
        control.tasks.keep(task);
    }
}

/// The buckets are listed after the logs were looked at. So one that the listing misses counts as changed in the next answer.
fn answer(control: &mut Control<'_>, task: Task<InventoryWork>) {
    let declarations = Some(control.catalog.buckets().fingerprint());
    match without_listing(control, task.work) {
        Ok(inventory) if inventory.changed.is_none() || inventory.mark.declarations != declarations => {
            list_buckets(control, task.requester, Purpose::Inventory(inventory));
        }
        inventory => control.reply(task.requester, inventory.map(Answer::Inventory)),
    }
}

fn without_listing(control: &Control<'_>, work: InventoryWork) -> Result<Box<Inventory>, Failure> {
    let (accounts, since) = (control.catalog.accounts(), work.since);
    let mark = Mark {
        logs: work.answers.iter().map(|(node, (end, _))| (*node, *end)).gather(),
        circumstances: circumstances(control),
        declarations: since.declarations,
        accounts: work.wants_accounts.then(|| accounts.fingerprint()),
    };
    let is_comparable = mark.circumstances == since.circumstances && mark.logs.keys().eq(since.logs.keys());
    let changed: Option<Vec<Vec<Bucket>>> = work.answers.into_values().map(|(_, buckets)| buckets).collect();
    let changed = changed.filter(|_| is_comparable).map(|of_nodes| {
        let all: BTreeSet<Bucket> = of_nodes.into_iter().flatten().gather();
        all.into_iter()
            .filter(|_| !planted(Mutant::ChangedBucketUnnamed))
            .collect()
    });
    let lacks_accounts = work.wants_accounts && mark.accounts != since.accounts;
    Ok(Box::new(Inventory {
        cluster: control.cluster.formed()?.id.to_string(),
        mark,
        changed,
        listing: None,
        accounts: lacks_accounts.then(|| accounts.encoded().clone()),
        links: control
            .catalog
            .shown_cluster_links(control.cluster, |source| source == work.receiver)
            .collect(),
        may_lack_links: !control.cluster.is_current(),
        lacks_consumers: work.lacks_consumers,
    }))
}

/// Completes an answer.
pub(crate) fn with_listing(
    catalog: &Catalog,
    mut inventory: Box<Inventory>,
    existing: Vec<BucketView>,
    agreed: Agreed,
) -> Box<Inventory> {
    let listed = |bucket: &Bucket, exists| ListedBucket {
        bucket: bucket.clone(),
        authored: catalog.authored(bucket),
        settings: catalog.buckets().config(bucket).map(SharedSettings::from),
        exists,
    };
    let existing: BTreeSet<&Bucket> = existing.iter().map(|view| &view.bucket).gather();
    let declared_once = catalog.buckets().iter().map(|record| &record.bucket);
    let deleted = declared_once
        .filter(|bucket| !existing.contains(bucket))
        .map(|bucket| listed(bucket, false));
    let buckets = existing
        .iter()
        .map(|bucket| listed(bucket, true))
        .chain(deleted)
        .collect();
    inventory.listing = Some(Listing { buckets, agreed });
    inventory
}

/// See [`Mark::circumstances`]. It changes whenever the [facts](annulus_coordinator::SourceFacts) of many pages would.
fn circumstances(control: &Control<'_>) -> u64 {
    let (cluster, catalog) = (&*control.cluster, &*control.catalog);
    let (links, losses) = (catalog.links(), control.store.losses());
    let states = links.all().map(|link| catalog.state_of_whole(cluster, link));
    let following = states.filter(|state| *state == LinkState::Following).count();
    let answered = catalog
        .shown_cluster_links(cluster, |_| true)
        .filter(|link| link.leads_back)
        .count();
    let numbers = [
        cluster.epoch(),
        losses.last,
        losses.hidden,
        catalog.metadata().links().fingerprint(),
        following as u64,
        answered as u64,
    ];
    xxh3_64(numbers.map(u64::to_be_bytes).as_flattened())
}

/// Stores how far a link has come in these buckets. Returns whether there was room for all.
fn store_consumers(
    control: &mut Control<'_>,
    receiver: &str,
    link: &LinkName,
    confirmed: Vec<(Bucket, Confirmed)>,
) -> bool {
    if confirmed.is_empty() {
        return true;
    }
    let mut room = MAX_PART_CONSUMERS.saturating_sub(control.catalog.count_part_consumers());
    let (mut records, mut has_room) = (Vec::new(), true);
    for (bucket, confirmed) in confirmed {
        let name = part_consumer_name(receiver, &bucket, link);
        let known = control.catalog.consumers().get(&name);
        let is_new = known.is_none_or(Record::is_removed);
        let token = match confirmed {
            Confirmed::Nothing if is_new => Some(None),
            Confirmed::Before(token) if open_feed_token(control.cluster, &bucket, &token).is_ok() => Some(Some(token)),
            Confirmed::Left if !is_new => None,
            _ => continue,
        };
        if is_new && room == 0 {
            has_room = false;
            continue;
        }
        room -= usize::from(is_new);
        records.push(ConsumerRecord {
            version: control.store.next_version(control.cluster, known),
            by: control.cluster.me(),
            name,
            consumer: token.map(|token| Consumer {
                bucket,
                prefix: Default::default(),
                part: Part::WHOLE,
                token,
            }),
        });
    }
    spread(control, records);
    has_room
}

fn remove_consumers(control: &mut Control<'_>, receiver: &str, link: &LinkName) {
    let is_of_link = |record: &&ConsumerRecord| {
        let consumer = record.consumer.as_ref();
        consumer.is_some_and(|consumer| record.name == part_consumer_name(receiver, &consumer.bucket, link))
    };
    let removals = control
        .catalog
        .consumers()
        .iter()
        .filter(is_of_link)
        .map(|record| ConsumerRecord {
            name: record.name.clone(),
            version: control.store.next_version(control.cluster, Some(record)),
            by: control.cluster.me(),
            consumer: None,
        });
    let removals = removals.collect();
    spread(control, removals);
}
