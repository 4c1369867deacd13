//! Says whether all data can be read and written through this node, how many copies are missing, and which buckets are affected.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_coordinator::{BucketConfig, CopiesReport, Counted, ImpairedCopy, LinkRole, Mode, NodeReport};
use annulus_ring::{Bucket, NodeId, Placement, Topology};
use annulus_sorting::{Gather as _, Order as _};

use super::serving::{Rules, State, Tally, tally};
use crate::catalog::{Catalog, default_config};
use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::cluster::time::check_time;
use crate::control::Control;
use crate::wording::and;

/// A report names at most this many impaired copies.
const MAX_IMPAIRED: usize = 65_536;
/// So many buckets are named for each kind of trouble.
const MAX_BUCKETS: usize = 256;

/// The tallies for the last state. A ring can have 65,536 partitions, and the state seldom changes between two overviews.
#[derive(Debug, Default)]
pub(super) struct Tallies {
    topology: u64,
    state: State,
    known: Vec<(Rules, String, Tally)>,
}

impl Tallies {
    fn of(&mut self, topology: &Topology, rules: Rules, region: &str) -> Tally {
        let mut known = self.known.iter();
        if let Some((_, _, tally)) = known.find(|(other, there, _)| *other == rules && there == region) {
            return *tally;
        }
        let tally = tally(topology, &self.state, rules, region);
        self.known.push((rules, region.to_owned(), tally));
        tally
    }
}

/// Why a bucket refuses requests, whatever its owners could do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refusal {
    Standby,
    KeysLeftOut,
    Sealed,
}

/// Buckets whose requests fare alike.
struct Kind {
    rules: Rules,
    refusal: Option<Refusal>,
    buckets: Vec<String>,
    has_undeclared: bool,
}

/// The declared buckets, and the others that have a placement of their own.
fn named_buckets(cluster: &Cluster, catalog: &Catalog) -> BTreeMap<Bucket, BucketConfig> {
    let layout = cluster.topology().map(|topology| topology.ring().layout());
    let moved = layout.into_iter().flat_map(|layout| {
        let branches = layout.branches();
        let usual = branches.filter(move |branch| branch.declared() == cluster.ring.usual_placement());
        usual.flat_map(move |branch| layout.buckets_in(branch))
    });
    let declared = catalog.buckets().declared().map(|(bucket, _)| bucket);
    let with_config = |bucket: &Bucket| (bucket.clone(), catalog.bucket_config(cluster, bucket));
    declared.chain(moved).map(with_config).gather()
}

/// The placements that buckets have.
pub(super) fn used_placements(cluster: &Cluster, catalog: &Catalog) -> BTreeSet<Placement> {
    let named = named_buckets(cluster, catalog).into_values();
    let placements = named.map(|config| config.placement);
    placements.chain([cluster.ring.usual_placement()]).gather()
}

/// The buckets that keep fewer copies than they could, or than the cluster is meant to keep.
#[derive(Debug, Default)]
pub(super) struct FewCopies {
    /// Those with a single copy, in a ring of several nodes.
    pub(super) single: Vec<String>,
    /// Whether that also holds for buckets without a declaration.
    pub(super) has_undeclared: bool,
    /// The others with fewer copies than `--replicas`.
    pub(super) fewer: Vec<String>,
}

impl FewCopies {
    pub(super) fn of(cluster: &Cluster, catalog: &Catalog) -> FewCopies {
        let mut few = FewCopies::default();
        if cluster.ring.member_count() < 2 {
            return few;
        }
        few.has_undeclared = cluster.ring.replicas() == 1;
        for (bucket, config) in named_buckets(cluster, catalog) {
            match cluster.ring.copies_of(config.placement) {
                1 => few.single.push(bucket.to_string()),
                copies if (2..cluster.ring.replicas()).contains(&copies) => few.fewer.push(bucket.to_string()),
                _ => {}
            }
        }
        few
    }

    /// The sentence about the keys with a single copy, if there are any.
    pub(super) fn of_single(&self) -> Option<String> {
        let is_any = self.has_undeclared || !self.single.is_empty();
        is_any.then(|| {
            format!(
                "{}: each key has only one copy.",
                subject(&self.single, self.has_undeclared)
            )
        })
    }
}

/// Names some buckets at the beginning of a sentence.
pub(super) fn subject(buckets: &[String], has_undeclared: bool) -> String {
    let names = and(buckets);
    match (buckets.len(), has_undeclared) {
        (0, _) => "Undeclared buckets".to_owned(),
        (_, true) => format!("Undeclared buckets, and {names}"),
        (1, false) => format!("Bucket {names}"),
        (_, false) => format!("Buckets {names}"),
    }
}

fn kinds(cluster: &Cluster, catalog: &Catalog) -> Vec<Kind> {
    let mut kinds: Vec<Kind> = Vec::new();
    let mut add = |bucket: Option<&Bucket>, config: &BucketConfig, refusal: Option<Refusal>| {
        let rules = Rules {
            placement: config.placement,
            r: config.r,
            w: config.w,
            mode: config.mode,
        };
        let place = (kinds.iter()).position(|kind| kind.rules == rules && kind.refusal == refusal);
        let place = place.unwrap_or_else(|| {
            kinds.push(Kind {
                rules,
                refusal,
                buckets: Vec::new(),
                has_undeclared: false,
            });
            kinds.len() - 1
        });
        match bucket {
            Some(bucket) => kinds[place].buckets.push(bucket.to_string()),
            None => kinds[place].has_undeclared = true,
        }
    };
    let links = catalog.links();
    let is_standby = (links.for_all().iter()).any(|link| link.role == LinkRole::Standby);
    let usual = default_config(cluster.ring.usual_placement());
    add(None, &usual, is_standby.then_some(Refusal::Standby));
    let mut buckets = named_buckets(cluster, catalog);
    for link in links.single() {
        buckets.insert(link.bucket.clone(), catalog.bucket_config(cluster, &link.bucket));
    }
    for (bucket, config) in &buckets {
        let refusal = if catalog.check_has_keys(bucket).is_err() {
            Some(Refusal::KeysLeftOut)
        } else if catalog.seal_of(bucket).is_some() {
            Some(Refusal::Sealed)
        } else {
            links.check_no_standby(bucket).is_err().then_some(Refusal::Standby)
        };
        add(Some(bucket), config, refusal);
    }
    kinds
}

/// What this node's copies can do.
pub(super) fn own_copies(control: &Control<'_>) -> CopiesReport {
    let (cluster, store) = (&*control.cluster, &*control.store);
    let mut report = CopiesReport {
        is_serving: store.readiness(cluster).is_ok(),
        ..CopiesReport::default()
    };
    let is_intact =
        store.confirmation.is_complete() && cluster.is_epoch_confirmed() && !store.replica().is_any_recovering();
    let Some(topology) = cluster.topology().filter(|_| !is_intact) else {
        return report;
    };
    let placements = used_placements(cluster, control.catalog).into_iter();
    let partitions = placements.flat_map(|placement| topology.ring().partitions().ids(placement));
    let mut impaired = partitions
        .filter(|partition| cluster.ring.owns(*partition))
        .filter_map(|partition| {
            let owners = u8::try_from(cluster.ring.owner_count(partition)).unwrap_or(u8::MAX);
            let up_to = |counted| {
                let counts = |r: &u8| store.confirmation.counts_in_read(cluster, partition, *r, counted);
                (1..=owners).take_while(counts).last().unwrap_or(0)
            };
            let copy = ImpairedCopy {
                partition,
                is_recovering: store.replica().is_recovering(partition),
                counts_up_to: up_to(Counted::All),
                counts_in_region_up_to: up_to(Counted::Region),
                coordinates_sloppy: store.may_coordinate(cluster, partition, Mode::Sloppy),
            };
            (copy.is_recovering || copy.counts_up_to.min(copy.counts_in_region_up_to) < owners).then_some(copy)
        });
    report.impaired = impaired.by_ref().take(MAX_IMPAIRED).collect();
    report.has_more = impaired.next().is_some();
    report
}

/// The state of the members, and what is not known about it.
fn state(control: &Control<'_>, topology: &Topology, reports: &BTreeMap<NodeId, &NodeReport>) -> (State, Vec<String>) {
    let cluster = &*control.cluster;
    let (me, members) = (cluster.name_of(cluster.me()), topology.members());
    let regions: BTreeSet<&str> = members.iter().map(|node| cluster.region_of(*node)).gather();
    let round_trips: Vec<_> = regions.iter().map(|region| cluster.round_trip_to(region)).collect();
    let ranks = round_trips
        .iter()
        .map(|own| round_trips.iter().filter(|other| *other < own).count());
    let mut state = State {
        without_leader: control.data.requests.groups.without_leader(cluster, control.store),
        me: Some(cluster.me()),
        ranks: regions.into_iter().map(str::to_owned).zip(ranks).gather(),
        ..State::default()
    };
    let members: Vec<NodeId> = members.into_iter().filter(|node| !topology.is_lost(*node)).collect();
    let reached = members.iter().copied().filter(|node| cluster.is_reachable(*node));
    let reached: BTreeMap<String, NodeId> = reached.map(|node| (cluster.name_of(node), node)).gather();
    let (mut unknown, mut apart) = (Vec::new(), Vec::new());
    for (name, &node) in &reached {
        let report = reports.get(&node);
        let copies = report.map(|report| &report.copies);
        let impaired = copies.map_or(&[][..], |copies| &copies.impaired[..]);
        let has_same_partitions = (impaired.iter()).all(|copy| copy.partition.is_one_of(topology.ring().partitions()));
        if copies.is_none_or(|copies| copies.has_more) || !has_same_partitions {
            unknown.push(name);
            let is_recovering = report.is_some_and(|report| report.partitions_recovering > 0);
            state.recovering.extend(is_recovering.then_some(node));
        }
        if copies.is_none_or(|copies| copies.is_serving) {
            state.serving.insert(node);
        }
        if !cluster.disks.has_room(node, Stores::Values) {
            state.full.insert(node);
        }
        if report.is_some_and(|report| report.unreached.iter().any(|other| reached.contains_key(other))) {
            apart.push(name);
        }
        (state.impaired).extend(impaired.iter().map(|copy| ((copy.partition, node), *copy)));
    }
    let mut caveats = Vec::new();
    if reached.len() * 2 <= members.len() {
        caveats.push(format!(
            "{me} reaches only {} of the {} nodes of the ring, so it may itself be cut off. Ask another node too.",
            reached.len(),
            members.len()
        ));
    }
    if !unknown.is_empty() {
        let nodes = and(unknown);
        caveats.push(format!(
            "The state of the copies on {nodes} is not fully known, so the figures may be wrong."
        ));
    }
    if !apart.is_empty() {
        let nodes = and(apart);
        caveats.push(format!(
            "Some nodes that {me} reaches cannot be reached from {nodes}, so more requests may fail."
        ));
    }
    if !state.full.is_empty() && topology.other_ring().is_some() && cluster.ring.has_groups() {
        caveats.push(
            "While the ring changes and disks are full, strong buckets may take more writes than shown.".to_owned(),
        );
    }
    (state, caveats)
}

/// `None` if this node knows no ring.
pub(super) fn availability(
    control: &Control<'_>,
    tallies: &mut Tallies,
    reports: &BTreeMap<NodeId, &NodeReport>,
) -> Option<api::Availability> {
    let cluster = &*control.cluster;
    let topology = cluster.topology()?;
    let (state, mut caveats) = state(control, topology, reports);
    let regions: BTreeSet<&str> = state.serving.iter().map(|node| cluster.region_of(*node)).gather();
    if tallies.topology != cluster.epoch() || tallies.state != state {
        *tallies = Tallies {
            topology: cluster.epoch(),
            state,
            known: Vec::new(),
        };
    }
    let (me, here) = (cluster.name_of(cluster.me()), cluster.region_of(cluster.me()));
    let readiness = control.store.readiness(cluster);
    let (reads, own_failure) = (readiness.is_ok(), readiness.and_then(|()| check_time(cluster)).err());
    if let Some(failure) = &own_failure {
        let which = if reads { "writes" } else { "requests" };
        caveats.insert(
            0,
            format!("{me} refuses all {which}, but other nodes may not: {failure}."),
        );
    }
    let (mut placements, mut affected, mut writes_fail) = (BTreeMap::new(), Vec::new(), false);
    for kind in kinds(cluster, control.catalog) {
        let mut tally = tallies.of(topology, kind.rules, here);
        placements.insert(kind.rules.placement, tally);
        let placement = kind.rules.placement;
        let is_standby = kind.refusal == Some(Refusal::Standby);
        let fails = |tally: Tally| tally.unreadable > 0 || (tally.unwritable > 0 && !is_standby);
        let mut failing_regions = Vec::new();
        if !fails(tally) && (cluster.ring.is_regional(placement) || cluster.ring.is_regional_in_other_ring(placement)) {
            let failing = regions
                .iter()
                .filter(|region| fails(tallies.of(topology, kind.rules, region)));
            failing_regions.extend(failing.map(|region| (*region).to_owned()));
        }
        if !reads || [Some(Refusal::KeysLeftOut), Some(Refusal::Sealed)].contains(&kind.refusal) {
            (tally.unreadable, tally.below_quorum) = (tally.partitions, 0);
        }
        if own_failure.is_some() || kind.refusal.is_some() {
            tally.unwritable = tally.partitions;
        }
        writes_fail |= tally.unwritable > 0 && !is_standby;
        let troubles = tally.unreadable + tally.below_quorum + tally.unwritable + tally.copies_missing;
        if troubles > 0 || !failing_regions.is_empty() {
            affected.push(describe(kind, tally, failing_regions));
        }
    }
    affected.order_by_key(|one| {
        let fails = [one.unreadable, one.unwritable, one.failing_regions.len() as u64].map(|count| count > 0);
        (Reverse(fails), one.fewest_copies)
    });
    let mut answer = api::Availability {
        severity: String::new(),
        summary: String::new(),
        is_readable: affected.iter().all(|one| one.unreadable + one.below_quorum == 0),
        is_writable: affected.iter().all(|one| one.unwritable == 0),
        copies: placements.values().map(|tally| tally.copies).sum(),
        copies_missing: placements.values().map(|tally| tally.copies_missing).sum(),
        affected,
        caveats,
    };
    let single = FewCopies::of(cluster, control.catalog).of_single();
    summarise(&mut answer, &me, writes_fail, single.as_deref());
    Some(answer)
}

/// `writes_fail` leaves out the buckets of a standby, which refuse writes on purpose.
fn summarise(answer: &mut api::Availability, me: &str, writes_fail: bool, single_copies: Option<&str>) {
    let fails_elsewhere = answer.affected.iter().any(|one| !one.failing_regions.is_empty());
    // The owners that still answer may lack a value, so nobody can tell whether all data can be read.
    let is_only_below_quorum = answer.affected.iter().all(|one| one.unreadable == 0);
    let verdict = match (answer.is_readable, writes_fail) {
        (false, true) if is_only_below_quorum => {
            format!("Some data cannot be written through {me}, and some reads may fail.")
        }
        (false, false) if is_only_below_quorum => format!("Some reads lack their quorum, and may fail through {me}."),
        (false, true) => format!("Some data cannot be read or written through {me}."),
        (false, false) => format!("Some data cannot be read through {me}."),
        (true, true) => format!("All data can be read, but some cannot be written through {me}."),
        _ if fails_elsewhere => format!("Requests succeed through {me}, but some fail in other regions."),
        _ if !answer.is_writable => "All data can be read, and standby buckets take no writes.".to_owned(),
        _ => "All data can be read and written.".to_owned(),
    };
    // Where all buckets are declared with regions, the others may not exist at all.
    let mut failing = (answer.affected.iter())
        .filter(|one| one.unreadable + one.below_quorum + one.unwritable > 0 || !one.failing_regions.is_empty())
        .peekable();
    let are_others_fine = failing.peek().is_some() && failing.all(|one| one.buckets.is_empty());
    let verdict = if are_others_fine && answer.affected.len() > 1 {
        format!("{verdict} This concerns only undeclared buckets.")
    } else {
        verdict
    };
    answer.summary = match answer.copies_missing {
        0 => format!("{verdict} {}", single_copies.unwrap_or("No copies are missing.")),
        1 => format!("{verdict} 1 of {} copies is missing.", answer.copies),
        missing => format!("{verdict} {missing} of {} copies are missing.", answer.copies),
    };
    let severity = if !answer.is_readable || writes_fail || fails_elsewhere {
        "critical"
    } else if answer.copies_missing > 0 || single_copies.is_some() || !answer.caveats.is_empty() {
        "warning"
    } else {
        "good"
    };
    severity.clone_into(&mut answer.severity);
}

fn describe(mut kind: Kind, tally: Tally, failing_regions: Vec<String>) -> api::Affected {
    let subject = subject(&kind.buckets, kind.has_undeclared);
    let keys = |partitions: u64| match (100 * partitions).div_ceil(tally.partitions.max(1)) {
        _ if partitions == tally.partitions => "all keys".to_owned(),
        percent => format!("about {} % of the keys", percent.min(99)),
    };
    let mut facts = Vec::new();
    if tally.unreadable > 0 {
        facts.push(format!("reads fail for {}", keys(tally.unreadable)));
    }
    match kind.refusal {
        Some(Refusal::Standby) => facts.push("a standby takes no writes".to_owned()),
        Some(Refusal::KeysLeftOut) => facts.push("writes fail, because a promotion has left out the keys".to_owned()),
        Some(Refusal::Sealed) => facts.push("requests fail until a declaration has finished".to_owned()),
        None if tally.unwritable > 0 => facts.push(format!("writes fail for {}", keys(tally.unwritable))),
        None => {}
    }
    if tally.below_quorum > 0 {
        facts.push(format!(
            "reads of {} lack their quorum, so they may return an old value, and fail if they find none",
            keys(tally.below_quorum)
        ));
    }
    if !failing_regions.is_empty() {
        facts.push(format!(
            "some requests fail through the nodes in {}",
            and(&failing_regions)
        ));
    }
    if tally.copies_missing > 0 {
        facts.push(match tally.fewest_copies {
            0 => "some keys have no copy that answers".to_owned(),
            1 => "some keys have only 1 copy left".to_owned(),
            left => format!("each key has at least {left} copies left"),
        });
    }
    let buckets_omitted = kind.buckets.len().saturating_sub(MAX_BUCKETS);
    kind.buckets.truncate(MAX_BUCKETS);
    api::Affected {
        buckets: kind.buckets,
        buckets_omitted,
        undeclared: kind.has_undeclared,
        partitions: tally.partitions,
        unreadable: tally.unreadable,
        below_quorum: tally.below_quorum,
        unwritable: tally.unwritable,
        copies_missing: tally.copies_missing,
        fewest_copies: tally.fewest_copies,
        failing_regions,
        what: format!("{subject}: {}.", facts.join("; ")),
    }
}
