//! Gives buckets their places: the regions in which their copies live.
//!
//! The ring defines what each regional placement means, and each bucket has a placement of its own as long as there are numbers left. So the
//! copies of one bucket can move to other regions like the data of any changing ring, and no key is stored anew.

use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_coordinator::{BucketSpec, Consistency, Failure};
use annulus_ring::{Bucket, Member, NodeId, Placement, Regions, Ring, Topology};

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::bucket::declare_bucket;
use crate::control::bucket_config::declared_config;
use crate::control::declaring::{Declaring, advance_declaration};
use crate::control::ring_change::founding::{is_unused, plan_founding, plan_reuse};
use crate::control::ring_change::plan::{describe_plan, moves, with_absent};
use crate::control::ring_change::{RingChanges, Wish, busy, check_voters};

/// What a declaration needs before it can be stored.
enum Needs {
    /// The word of all members that no bucket uses its groups.
    Catalogs,
    /// Nothing: the ring knows its placement.
    Nothing,
    /// This topology.
    Topology(Box<Topology>),
    /// The end of a change of the ring.
    EndOfChange,
    /// The end of another declaration of the bucket.
    Turn,
}

impl RingChanges {
    /// Takes the next step of a bucket's declaration.
    pub(crate) fn declare(&mut self, control: &mut Control<'_>, declaring: Declaring) {
        if let Some(declaring) = advance_declaration(control, declaring) {
            self.place(control, declaring);
        }
    }

    /// Stores a declaration. If its copies need other places, the ring changes first.
    pub(super) fn place(&mut self, control: &mut Control<'_>, mut declaring: Declaring) {
        let spec = match declaring.spec(control.cluster, control.catalog) {
            Ok(spec) => spec,
            Err(failure) => return control.reply(declaring.requester, Err(failure)),
        };
        let (regional, needs) = match needs_of(control, &declaring.bucket, &spec) {
            Ok(needs) => needs,
            Err(failure) => return control.reply(declaring.requester, Err(failure)),
        };
        // Without a trial, the ring would change for a declaration that is then refused.
        if matches!(needs, Needs::Nothing)
            || (!matches!(needs, Needs::Turn | Needs::Catalogs) && declaring.begin_trial())
        {
            return declare_bucket(control, declaring, &spec, regional);
        }
        let failure = match needs {
            Needs::Topology(topology) if self.is_free() => match check_voters(control.cluster) {
                Ok(()) => return self.propose(control, Wish::Place(Box::new(declaring)), &topology),
                Err(failure) => failure,
            },
            _ if control.cluster.now() < declaring.deadline => {
 declaring.is_held_up = matches!(needs, Needs::Turn);
 return self.placing.push(declaring); }
            Needs::Turn => control.catalog.why_held(control.cluster, &declaring.bucket),
Needs::Catalogs => Failure::NotReady { reason: "the groups that the bucket would get are closed; they open when all nodes are up, and none knows a bucket in them".to_owned() },
            _ => busy(
                "the bucket's copies get other places only after the change of the ring in progress; `annulus ring changes` shows what it waits for",
            ),
        };
        control.reply(declaring.requester, Err(failure));
    }

    /// Goes on with declarations that have waited for another one of their bucket.
    pub(super) fn place_released(&mut self, control: &mut Control<'_>) {
        let is_due = |declaring: &mut Declaring| declaring.is_held_up && !control.catalog.is_held(&declaring.bucket);
        for declaring in self.placing.extract_if(.., is_due).collect::<Vec<_>>() {
            self.place(control, declaring);
        }
    }

    /// Goes on with declarations that wait for the end of a change.
    pub(super) fn place_waiting(&mut self, control: &mut Control<'_>) {
        for placing in std::mem::take(&mut self.placing) {
            self.place(control, placing);
        }
    }
}

/// The placement that a declaration gets if it has regions, and what it needs.
fn needs_of(control: &Control<'_>, bucket: &Bucket, spec: &BucketSpec) -> Result<(Option<Placement>, Needs), Failure> {
    let cluster = &*control.cluster;
    // This declaration could replace the one that is to come, after writes were acknowledged under that.
    if control.catalog.is_held(bucket) {
        return Ok((None, Needs::Turn));
    }
    let is_strong = spec.consistency == Some(Consistency::Strong);
    if is_strong && control.catalog.links().of_bucket(bucket).next().is_some() {
        return Err(Failure::StrongFollower {
            bucket: bucket.as_str().to_owned(),
        });
    }
    let regional = spec
        .regions
        .as_ref()
        .map(|regions| needs_of_regions(control, bucket, spec, regions));
    let (regional, needs) = regional.transpose()?.unzip();
    let needs = needs.unwrap_or(Needs::Nothing);
    if !is_strong || !matches!(needs, Needs::Nothing) {
        return Ok((regional, needs));
    }
    let placement = declared_config(cluster, spec, regional)?.placement;
    if cluster.formed()?.topology.is_founded(placement) {
        let needs = match plan_reuse(control, placement) {
            None => Needs::Nothing,
            Some(next) if is_unused(control, placement) => Needs::Topology(Box::new(next)),
            Some(_) => Needs::Catalogs,
        };
        return Ok((regional, needs));
    }
    let founding = plan_founding(cluster, placement)?;
    Ok((
        regional,
        founding.map_or(Needs::EndOfChange, |next| Needs::Topology(Box::new(next))),
    ))
}

/// The placement that a declaration with these regions gets, and what that needs.
fn needs_of_regions(
    control: &Control<'_>,
    bucket: &Bucket,
    spec: &BucketSpec,
    regions: &Regions,
) -> Result<(Placement, Needs), Failure> {
    let cluster = &*control.cluster;
    let topology = &cluster.formed()?.topology;
    if spec.n.is_some_and(|n| n != regions.copies()) {
        let (n, copies) = (spec.n.unwrap_or_default(), regions.copies());
        return Err(invalid(format!(
            "they have {copies} copies together, and `n` is {n}; leave `n` out"
        )));
    }
    if cluster.has_older_peers() {
        let reason =
            "copies can have regions only once all nodes run this version; upgrade the others first".to_owned();
        return Err(Failure::NotReady { reason });
    }
    let placement = placement_for(cluster, control.catalog, topology, bucket, regions)?;
    let defined = topology
        .regions_of(placement)
        .filter(|_| topology.ring().regions_of(placement).is_some());
    let is_in_use = control
        .catalog
        .buckets()
        .declared()
        .any(|(_, config)| config.placement.eventual() == placement);
    if defined.is_some_and(|defined| {
        defined.has_same_places(regions) && (is_in_use || defined.reserved_for() == Some(bucket))
    }) {
        // Nodes may leave a region, or be leaving it, as long as no bucket uses the placement.
        if !is_in_use {
            check_regions(
                topology.change().map_or(topology.ring(), |change| &change.next),
                regions,
            )?;
        }
        return Ok((placement, Needs::Nothing));
    }
    check_regions(topology.ring(), regions)?;
    declared_config(cluster, spec, Some(placement))?;
    check_can_place(cluster, control.catalog, bucket, placement)?;
    let reserved = regions.clone().reserve(bucket.clone());
    let next = topology.ring().with_regions(BTreeMap::from([(placement, reserved)]));
    let next = next.map_err(|error| invalid(error.to_string()))?;
    let next = match topology.define(next.clone()) {
        Some(defined) => Some(defined),
        None => {
            let moves = moves(&describe_plan(cluster, control.store, topology, &next, Vec::new()));
            topology.begin(next, BTreeSet::new(), moves)
        }
    };
    let needs = next.map_or(Needs::EndOfChange, |next| Needs::Topology(Box::new(next)));
    Ok((placement, needs))
}

/// A bucket gets another placement only while it is empty, and any member may have its only key.
fn check_can_place(cluster: &Cluster, catalog: &Catalog, bucket: &Bucket, placement: Placement) -> Result<(), Failure> {
    if catalog.bucket_config(cluster, bucket).placement.eventual() == placement {
        return Ok(());
    }
    let members = cluster.topology().map(Topology::members).unwrap_or_default();
    let away = members.iter().filter(|member| !cluster.is_reachable(**member));
    let names: Vec<String> = away.map(|member| cluster.name_of(*member)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let reason = format!(
        "all nodes must say that the bucket has no keys, and {} cannot be reached",
        names.join(", ")
    );
    Err(Failure::NotReady { reason })
}

/// Plans a change that only moves the copies of buckets to other regions.
pub(super) fn plan_regions(
    control: &Control<'_>,
    topology: &Topology,
    spec: &api::RingChange,
) -> Result<(Topology, api::RingPlan), Failure> {
    let cluster = &*control.cluster;
    let only_regions = api::RingChange {
        regions: spec.regions.clone(),
        if_epoch: spec.if_epoch,
        ..api::RingChange::default()
    };
    if *spec != only_regions {
        return Err(invalid(
            "change the regions of buckets and the nodes of the ring one after the other".to_owned(),
        ));
    }
    let mut changed = BTreeMap::new();
    for (name, copies) in &spec.regions {
        let bucket = Bucket::parse(name).map_err(|error| invalid(error.to_string()))?;
        let placement = control.catalog.bucket_config(cluster, &bucket).placement.eventual();
        let Some(present) = topology.regions_of(placement) else {
            return Err(invalid(format!(
                "bucket {name} has no regions yet; declare it with `regions`"
            )));
        };
        let copies = copies.iter().map(|(region, copies)| (region.as_str(), *copies));
        let home = present.home().filter(|home| spec.regions[name].contains_key(*home));
        let regions = Regions::new(copies, home).map_err(|error| invalid(error.to_string()))?;
        check_regions(topology.ring(), &regions)?;
        let mut sharing = control
            .catalog
            .buckets()
            .declared()
            .filter(|(_, config)| config.placement.eventual() == placement);
        if let Some((other, _)) = sharing.find(|(other, _)| spec.regions.get(other.as_str()) != spec.regions.get(name))
        {
            return Err(invalid(format!(
                "bucket {name} shares its placement with {other}; give both the same regions in one change"
            )));
        }
        changed.insert(placement, regions.reserve(bucket));
    }
    let next = topology
        .ring()
        .with_regions(changed)
        .map_err(|error| invalid(error.to_string()))?;
    let view = describe_plan(cluster, control.store, topology, &next, Vec::new());
    let begun = topology.begin(next, BTreeSet::new(), moves(&view));
    let begun = begun.ok_or_else(|| busy("a change is in progress"))?;
    Ok(with_absent(cluster, control.catalog, begun, view))
}

/// Refuses a change that leaves fewer nodes in a region than a bucket needs there, unless these nodes are lost anyway. Returns warnings.
pub(super) fn check_regions_left(
    cluster: &Cluster,
    catalog: &Catalog,
    before: &BTreeMap<String, Member>,
    next: &BTreeMap<String, Member>,
    lost: &BTreeSet<NodeId>,
) -> Result<Vec<String>, Failure> {
    let count = |members: &BTreeMap<String, Member>, region: &str| {
        let here = members.values().filter(|member| member.region == region);
        here.count()
    };
    let mut warnings = Vec::new();
    for (bucket, config) in catalog.buckets().declared() {
        let regions = cluster
            .topology()
            .and_then(|topology| topology.regions_of(config.placement));
        for (region, copies) in regions.into_iter().flat_map(Regions::iter) {
            let (nodes_before, nodes) = (count(before, region), count(next, region));
            if nodes >= usize::from(copies) || nodes >= nodes_before {
                continue;
            }
            let detail = format!(
                "bucket {bucket} has {copies} copies of each key in region {region}, and only {nodes} nodes would remain there"
            );
            let is_left = |member: &&Member| member.region == region && !lost.contains(&member.id());
            if nodes < before.values().filter(is_left).count() {
                let detail = format!("{detail}; add other nodes there first, or change the regions of the bucket");
                return Err(Failure::Invalid {
                    parameter: "remove",
                    detail,
                });
            }
            warnings.push(detail);
        }
    }
    let regions = |members: &BTreeMap<String, Member>| -> BTreeSet<String> {
        members.values().map(|member| member.region.clone()).collect()
    };
    let known = regions(before);
    let are_several = regions(next).len() > 1;
    for region in regions(next).difference(&known).filter(|_| are_several) {
        let nodes = next.values().filter(|member| member.region == *region);
        let nodes: Vec<&str> = nodes.map(|member| member.name.as_str()).collect();
        let known: Vec<&str> = known.iter().map(String::as_str).collect();
        warnings.push(format!(
            "{} will be alone in region {region:?}; the regions until now are {known:?}; if this is a mistake, correct --region",
            nodes.join(" and ")
        ));
    }
    Ok(warnings)
}

/// The placement that a bucket gets: its own one, or one that no other bucket uses. If all are in use, it shares one.
fn placement_for(
    cluster: &Cluster,
    catalog: &Catalog,
    topology: &Topology,
    bucket: &Bucket,
    regions: &Regions,
) -> Result<Placement, Failure> {
    let others = catalog.buckets().declared().filter(|(other, _)| *other != bucket);
    let used: BTreeSet<Placement> = others.map(|(_, config)| config.placement.eventual()).collect();
    let present = catalog
        .buckets()
        .config(bucket)
        .map(|config| config.placement.eventual());
    let present = present.filter(|placement| placement.is_regional());
    let means_this = |placement: &Placement| {
        topology
            .regions_of(*placement)
            .is_some_and(|defined| defined.has_same_places(regions))
    };
    if let Some(present) = present.filter(|present| !used.contains(present) || means_this(present)) {
        return Ok(present);
    }
    let free = || Placement::all_regional().filter(|placement| !used.contains(placement));
    let undefined = |placement: &Placement| topology.regions_of(*placement).is_none();
    let reserved_for = |placement: &Placement| topology.regions_of(*placement)?.reserved_for();
    let given_up = free().filter(|placement| !catalog.is_reserved(cluster, *placement));
    let best = free()
        .find(|placement| reserved_for(placement) == Some(bucket))
        .or_else(|| free().find(undefined))
        .or_else(|| given_up.min_by_key(|placement| !means_this(placement)));
    let shared = || used.iter().copied().find(means_this);
    best.or_else(shared).ok_or_else(|| Failure::LimitReached {
        detail: format!(
            "{} buckets have regions of their own, and that is the limit; use the same regions as one of them",
            Placement::all_regional().count()
        ),
    })
}

/// Refuses regions that do not have enough nodes.
fn check_regions(ring: &Ring, regions: &Regions) -> Result<(), Failure> {
    let mut nodes: BTreeMap<&str, u8> = BTreeMap::new();
    for Member { region, .. } in ring.members() {
        let count = nodes.entry(region).or_default();
        *count = count.saturating_add(1);
    }
    for (region, copies) in regions.iter() {
        let detail = match nodes.get(region) {
            Some(nodes) if *nodes >= copies => continue,
            Some(1) => format!("region {region} has 1 node in the ring, and so cannot have {copies} copies"),
            Some(nodes) => format!("region {region} has {nodes} nodes in the ring, and so cannot have {copies} copies"),
            None => {
                let known: Vec<&str> = nodes.keys().copied().collect();
                if known == ["default"] {
                    format!(
                        "no node of the ring is in region {region}; put nodes there with `annulus ring set NODE… --region {region}`"
                    )
                } else {
                    format!(
                        "no node of the ring is in region {region}; the regions are {}",
                        known.join(", ")
                    )
                }
            }
        };
        return Err(invalid(detail));
    }
    Ok(())
}

fn invalid(detail: String) -> Failure {
    Failure::Invalid {
        parameter: "regions",
        detail,
    }
}
