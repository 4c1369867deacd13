//! Plans a change: turns a client's request into the next ring, and describes what would move.

use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_coordinator::Failure;
use annulus_membership::Liveness;
use annulus_ring::{
    Capacity, MAX_HALVINGS, MAX_NAME_BYTES, MAX_PARTITIONS, MachineName, Member, Moves, NodeId, NodeName, Partitions,
    Pin, Placement, PlanError, Ring, Topology, check_machines, plan_with_pin,
};
use annulus_sorting::Gather as _;

use super::founding::plan_accepting_loss;
use super::losses::{closing_buckets, lost_partitions, unfilled_beside_lost};
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::ring_change::moving::plan_buckets;
use crate::control::ring_change::placing::check_regions_left;
use crate::control::ring_change::rename::plan_rename;
use crate::control::ring_change::{busy, machines, pin};
use crate::data::store::Store;

/// How fast a cluster copies, in bytes per second. A cautious estimate.
const COPIED_PER_SECOND: u64 = 20 << 20;
/// The stages of a change take about this long even if nothing has to be copied.
const STAGES_SECONDS: u64 = 5;

/// The members of the next ring, and the lost ones among the present members.
struct NextMembers {
    members: BTreeMap<String, Member>,
    lost: BTreeSet<NodeId>,
    pin: Pin,
    warnings: Vec<String>,
}

/// Plans a change. Returns its first topology, and a description of what would move.
pub(crate) fn plan_change(control: &Control<'_>, spec: &api::RingChange) -> Result<(Topology, api::RingPlan), Failure> {
    let (next, mut view) = plan_with_any_members(control, spec)?;
    debug_assert!(next.epoch() > view.epoch, "`if_epoch` names the ring before the change");
    let mut absent = next.members();
    absent.retain(|member| !control.cluster.is_reachable(*member));
    if (spec.recover || spec.accept_loss) && !absent.is_empty() && !control.cluster.may_decide() {
        return Err(busy(&format!(
            "all nodes that remain must take part in a recovery, because they may know later decisions; start {}, or name them as lost too",
            control.cluster.names_of(&absent)
        )));
    }
    view.warnings.extend(unfilled_beside_lost(control.cluster, &next));
    if !spec.accept_loss {
        view.warnings.extend(closing_buckets(control, &next));
    }
    Ok((next, view))
}

pub(super) fn plan_with_any_members(
    control: &Control<'_>,
    spec: &api::RingChange,
) -> Result<(Topology, api::RingPlan), Failure> {
    let topology = &control.cluster.formed()?.topology;
    if let Some(asked) = spec.if_epoch.filter(|epoch| *epoch != topology.epoch()) {
        let detail = format!(
            "the epoch is {}, not {asked}: the ring has changed in the meantime; make a new plan",
            topology.epoch()
        );
        return Err(busy(&detail));
    }
    let spec = &machines::with_node_names(control.cluster, topology, spec)?;
    if spec.accept_loss {
        return plan_accepting_loss(control, spec);
    }
    let Some(change) = topology.change() else {
        return plan_from(control, topology, spec);
    };
    let only_lost = api::RingChange {
        lost: spec.lost.clone(),
        recover: spec.recover,
        if_epoch: spec.if_epoch,
        ..api::RingChange::default()
    };
    if spec.lost.is_empty() || *spec != only_lost {
        let detail = if change.is_cancelled {
            format!(
                "change {} is still being cancelled; `annulus ring changes` shows what it waits for",
                change.id
            )
        } else {
            format!(
                "change {} is in progress; wait until it has settled, or cancel it; if it waits for a node that will never return, use \
                 `annulus ring remove --lost`",
                change.id
            )
        };
        return Err(busy(&detail));
    }
    declare_lost(control, topology, spec)
}

fn member_called(cluster: &Cluster, topology: &Topology, name: &str) -> Option<NodeId> {
    topology
        .members()
        .into_iter()
        .find(|member| cluster.name_of(*member) == name)
}

/// Plans a change of a ring that is not changing.
fn plan_from(
    control: &Control<'_>,
    topology: &Topology,
    spec: &api::RingChange,
) -> Result<(Topology, api::RingPlan), Failure> {
    let cluster = &*control.cluster;
    let ring = topology.ring();
    if !spec.regions.is_empty() || !spec.n.is_empty() {
        return plan_buckets(control, topology, spec);
    }
    if let Some(planned) = plan_rename(control, topology, spec)? {
        return Ok(planned);
    }
    let partitions = next_partitions(ring.partitions(), spec.partitions)?;
    let NextMembers {
        members,
        lost,
        pin,
        mut warnings,
    } = next_members(cluster, control.catalog, ring, spec)?;
    let members: Vec<Member> = members.into_values().collect();
    // If only the partitions change, no data needs to move.
    let halved = ring
        .halved(partitions)
        .filter(|_| members == ring.members() && pin == *ring.pin());
    let next = match halved {
        Some(_) if partitions == ring.partitions() => {
            return Err(invalid(
                "change",
                "this changes nothing: the ring is already as requested".to_owned(),
            ));
        }
        Some(halved) => halved,
        None => next_ring(ring, members, partitions, &pin, &spec.replace)
            .map_err(|error| invalid("add", error.to_string()))?,
    };
    warnings.extend(pin::warnings(ring, &next, spec.pin.as_deref()));
    warnings.extend(machines::warnings(cluster, &next));
    let mut view = describe_plan(cluster, control.store, topology, &next, warnings);
    if partitions != ring.partitions() {
        view.warnings.push(format!(
            "the ring will have {} partitions instead of {}; this cannot be undone",
            partitions.count(),
            ring.partitions().count()
        ));
    }
    let begun = topology.begin(next, lost, moves(&view));
    let begun = begun.ok_or_else(|| busy("a change is in progress"))?;
    Ok(with_absent(cluster, control.catalog, begun, view))
}

fn next_members(
    cluster: &Cluster,
    catalog: &Catalog,
    ring: &Ring,
    spec: &api::RingChange,
) -> Result<NextMembers, Failure> {
    let mut next = NextMembers {
        members: ring
            .members()
            .iter()
            .map(|member| (member.name.as_str().to_owned(), member.clone()))
            .gather(),
        lost: BTreeSet::new(),
        pin: Pin::default(),
        warnings: Vec::new(),
    };
    let before = next.members.clone();
    for (old, new) in &spec.replace {
        be_replaced(cluster, &mut next, old)?;
        enter(cluster, &mut next, "replace", new)?;
    }
    for name in &spec.remove {
        if !spec.lost.contains(name) {
            leave(cluster, &mut next, name)?;
        }
    }
    for name in &spec.lost {
        let id = leave_ring(&mut next, "lost", name)?;
        check_down(cluster, name, id)?;
        next.lost.insert(id);
        next.warnings.push(format!(
            "writes that only {name} has are lost; make sure that the process of {name} has ended"
        ));
    }
    for name in &spec.add {
        enter(cluster, &mut next, "add", name)?;
    }
    let named = machines::adopt_machines(cluster, &before, &mut next.members);
    next.warnings.extend(named);
    for (name, settings) in &spec.set {
        let member = next.members.get_mut(name);
        let member = member.ok_or_else(|| invalid("set", format!("{name} is not in the ring")))?;
        apply(settings, member)?;
    }
    if spec.recover {
        if spec.lost.is_empty() {
            return Err(invalid(
                "recover",
                "`recover` needs the names of the nodes that will not return, in `lost`".to_owned(),
            ));
        }
        next.warnings.push(
            "the remaining nodes decide alone; if the lost ones still run, there will be two clusters with different data".to_owned(),
        );
    }

    let members: Vec<Member> = next.members.values().cloned().collect();
    let parameter = if spec.set.is_empty() { "add" } else { "set" };
    check_machines(&members).map_err(|split| invalid(parameter, split.to_string()))?;
    next.pin = pin::next_pin(ring, spec.pin.as_deref(), &members, &next.lost)?;
    let warnings = check_regions_left(cluster, catalog, &before, &next.members, &next.lost)?;
    next.warnings.extend(warnings);
    Ok(next)
}

/// Removes a node from the next ring. If the node is down, the change waits for it.
fn leave(cluster: &Cluster, next: &mut NextMembers, name: &str) -> Result<(), Failure> {
    let id = leave_ring(next, "remove", name)?;
    if cluster.membership().liveness(id) != Liveness::Alive {
        next.warnings.push(format!(
            "{name} does not answer, and the change waits until it does; only if it will never return, use `annulus ring remove --lost \
             {name}`"
        ));
    }
    Ok(())
}

/// Removes a node from the next ring, because another one takes its place. If the node is down, it counts as lost.
fn be_replaced(cluster: &Cluster, next: &mut NextMembers, name: &str) -> Result<(), Failure> {
    let id = leave_ring(next, "replace", name)?;
    match cluster.membership().liveness(id) {
        Liveness::Alive => {}
        Liveness::Suspect => {
            return Err(busy(&format!(
                "{name} has been silent for a moment; try again when it is either alive or down"
            )));
        }
        Liveness::Down => {
            check_silent(cluster, name, id, "replace")?;
            next.lost.insert(id);
            next.warnings.push(format!(
                "{name} is down: its copies are restored from the other owners; writes that only {name} has are lost; make sure that the \
                 process of {name} has ended"
            ));
        }
    }
    Ok(())
}

/// Declares members lost, so that the change in progress no longer waits for them. If its new ring includes one of them, the change is
/// cancelled, and another one removes the lost nodes.
fn declare_lost(
    control: &Control<'_>,
    topology: &Topology,
    spec: &api::RingChange,
) -> Result<(Topology, api::RingPlan), Failure> {
    let cluster = &*control.cluster;
    let mut lost = BTreeSet::new();
    for name in &spec.lost {
        if NodeName::parse(name.as_str()).is_ok_and(|name| topology.is_lost(NodeId::of(&name))) {
            continue;
        }
        let id = member_called(cluster, topology, name);
        let id = id.ok_or_else(|| {
            let detail = format!(
                "the change in progress does not wait for {name}; if the ring still includes {name} when the change has ended, try again"
            );
            busy(&detail)
        })?;
        check_down(cluster, name, id)?;
        lost.insert(id);
    }
    if lost.is_empty() {
        return Err(busy(
            "these nodes have already been declared lost; the change goes on without them",
        ));
    }
    if let Some(change) = topology.change().filter(|_| topology.gives_back()) {
        // The cancellation takes back the other nodes that were declared lost before. A recovery cannot wait for them.
        let stays_lost = |node: &&NodeId| {
            spec.lost.contains(&cluster.name_of(**node)) || (spec.recover && !cluster.is_reachable(**node))
        };
        lost.extend(change.lost.iter().filter(stays_lost));
    }
    let must_cancel = lost.iter().any(|node| topology.needs(*node));
    let next = if must_cancel {
        topology.cancel_without(&lost)
    } else {
        topology.declare_lost(&lost)
    };
    let next = next.ok_or_else(|| busy("the change has just ended; make a new plan"))?;
    debug_assert!(next.epoch() > topology.epoch(), "a loss is a decision of its own");
    let remaining = next
        .members()
        .into_iter()
        .filter(|member| next.will_remain(*member))
        .count();
    // If the whole old ring is lost, the nodes that were being added go on.
    let remaining = if remaining == 0 {
        next.members().len()
    } else {
        remaining
    };
    if remaining == 0 || next.members().is_subset(&lost) {
        return Err(invalid("lost", "no node of the ring would remain".to_owned()));
    }
    let names = spec.lost.join(", ");
    let begins_removal =
        must_cancel || next.change().map(|change| change.id) != topology.change().map(|change| change.id);
    let effect = if must_cancel {
        format!(
            "this cancels the change in progress, because its new ring includes {names}; a new change then removes the lost nodes; writes that \
             no other node has are lost; make sure that the processes of {names} have ended"
        )
    } else if begins_removal {
        format!(
            "a lost node cannot take back what the new owners have copied, so a new change removes {names}, and cannot be cancelled; writes \
             that no other node has are lost; make sure that the processes of {names} have ended"
        )
    } else {
        format!(
            "the change in progress will no longer wait for {names}; writes that no other node has are lost; make sure that the processes of \
             {names} have ended"
        )
    };
    let mut warnings = vec![effect];
    warnings.extend(fewer_copies(remaining, topology.ring()));
    let is_left = |member: &&Member| !next.is_lost(member.id()) && next.member(member.id()).is_some();
    let left: Vec<Member> = topology.ring().members().iter().filter(is_left).cloned().collect();
    if begins_removal && topology.ring().pin().among(&left) != *topology.ring().pin() {
        warnings.push("the ring is no longer pinned to regions in which no node remains".to_owned());
    }
    warnings.extend(machines::warnings(cluster, next.final_ring()));
    // The removal begins at once, or when the cancellation has ended.
    let begun = next.change().filter(|change| begins_removal && !change.is_cancelled);
    let later = next.ring_after_removal();
    let ring = begun.map(|removal| &removal.next).or(later.as_ref());
    let view = describe_plan(
        cluster,
        control.store,
        topology,
        ring.unwrap_or(topology.ring()),
        warnings,
    );
    let next = if begun.is_some() {
        next.with_moves(moves(&view))
    } else {
        next
    };
    Ok(with_absent(cluster, control.catalog, next, view))
}

/// Only nodes that have been silent for long can be declared lost, or that were declared lost before.
fn check_down(cluster: &Cluster, name: &str, id: NodeId) -> Result<(), Failure> {
    if cluster.topology().is_some_and(|topology| topology.is_lost(id)) {
        return Ok(());
    }
    let detail = match cluster.membership().liveness(id) {
        Liveness::Down => return check_silent(cluster, name, id, "lost"),
        Liveness::Alive => {
            format!("{name} is alive; remove it with `annulus ring remove {name}`, so that its data is copied first")
        }
        Liveness::Suspect => {
            return Err(busy(&format!(
                "{name} has been silent only for a moment; try again when it is down"
            )));
        }
    };
    Err(invalid("lost", detail))
}

/// Adds warnings if the change has to wait for absent nodes, or if some partitions have copies only on lost nodes.
pub(super) fn with_absent(
    cluster: &Cluster,
    catalog: &Catalog,
    topology: Topology,
    mut view: api::RingPlan,
) -> (Topology, api::RingPlan) {
    let absent = topology
        .members()
        .into_iter()
        .filter(|member| !cluster.is_reachable(*member) && !topology.is_lost(*member));
    let absent: BTreeSet<NodeId> = absent.gather();
    // `leave` has already warned of an absent node that is being removed.
    let staying: Vec<&NodeId> = absent
        .iter()
        .filter(|node| topology.final_ring().member(**node).is_some())
        .collect();
    // A node that leaves waits for all members. See `Topology::leaves_next`.
    let any_leaves = topology
        .members()
        .into_iter()
        .any(|member| !topology.will_remain(member));
    if !staying.is_empty() && (any_leaves || !topology.goes_on_without(&absent)) {
        view.warnings.push(format!(
            "the change waits until {} can be reached",
            cluster.names_of(staying)
        ));
    }
    view.warnings.extend(lost_partitions(cluster, catalog, &topology));
    (topology, view)
}

/// Refuses to give up a node that another member still hears.
fn check_silent(cluster: &Cluster, name: &str, id: NodeId, parameter: &'static str) -> Result<(), Failure> {
    let Some(peer) = cluster.still_hears(id) else {
        return Ok(());
    };
    let (peer, me) = (cluster.name_of(peer), cluster.name_of(cluster.me()));
    let detail = format!(
        "{name} still runs: {peer} hears it, but {me} does not; to keep it, repair the link between {name} and {me}; to give it up, end \
         its process, wait 10 seconds and try again"
    );
    Err(invalid(parameter, detail))
}

fn enter(cluster: &Cluster, next: &mut NextMembers, parameter: &'static str, name: &str) -> Result<(), Failure> {
    if next.members.contains_key(name) {
        return Err(invalid(parameter, format!("{name} is in the ring already")));
    }
    let members = cluster.membership().members();
    let state = members.iter().find(|state| state.record.member.name.as_str() == name);
    let Some(state) = state else {
        let detail = if members
            .iter()
            .any(|state| state.member.machine_name() == name && !name.is_empty())
        {
            format!("{name} is a machine, not a node; write machine:{name}")
        } else {
            format!("no node called {name} has joined this cluster; start it with --join first")
        };
        return Err(invalid(parameter, detail));
    };
    if let Some(detail) = cluster.why_peer_is_ignored(state.record.id()) {
        return Err(invalid(parameter, detail));
    }
    if state.liveness != Liveness::Alive {
        let detail = format!("{name} is {}; start it first", state.liveness.as_str());
        return Err(invalid(parameter, detail));
    }
    next.members.insert(name.to_owned(), state.member.clone());
    Ok(())
}

pub(super) fn describe_plan(
    cluster: &Cluster,
    store: &Store,
    topology: &Topology,
    next: &Ring,
    warnings: Vec<String>,
) -> api::RingPlan {
    api::RingPlan {
        warnings,
        ..describe_moves(
            cluster,
            store,
            topology.epoch(),
            (topology.ring(), next),
            &BTreeMap::new(),
        )
    }
}

/// `known_bytes` has the size of a partition for some placements. Those of the others are taken to be of average size.
pub(super) fn describe_moves(
    cluster: &Cluster,
    store: &Store,
    epoch: u64,
    (ring, next): (&Ring, &Ring),
    known_bytes: &BTreeMap<Placement, u64>,
) -> api::RingPlan {
    debug_assert!(
        next.partitions().count() >= ring.partitions().count(),
        "partitions are never joined"
    );
    let parts = (next.partitions().count() / ring.partitions().count()) as usize;
    // Buckets with fewer copies use the first owners of the usual placement.
    let defined = ring.placements().filter(|placement| placement.is_definable());
    let placements: Vec<Placement> = defined.chain([ring.usual_placement()]).collect();
    let load = |ring: &Ring, node| -> usize {
        let loads = placements.iter().map(|placement| ring.load_of(node, *placement));
        loads.sum()
    };
    // A node outside the ring has no data to estimate from.
    let own_copies = (parts * load(ring, cluster.me())) as u64;
    let bytes_per_copy = store
        .replica()
        .size()
        .engine
        .live_bytes
        .checked_div(own_copies)
        .unwrap_or(0);
    let (mut received, mut copies) = (BTreeMap::<NodeId, u64>::new(), 0);
    for placement in &placements {
        let bytes = known_bytes.get(placement).copied().unwrap_or(bytes_per_copy);
        for (node, gained) in next.gained_since(ring, *placement) {
            *received.entry(node).or_default() += u64::from(gained) * bytes;
            copies += gained;
        }
    }
    let bytes = received.values().sum();
    let names: BTreeSet<_> = ring
        .members()
        .iter()
        .chain(next.members())
        .map(|member| &member.name)
        .gather();
    let nodes = names.into_iter().filter_map(|name| {
        let id = NodeId::of(name);
        let (copies_before, copies_after) = (parts * load(ring, id), load(next, id));
        let received = received.get(&id).copied();
        (copies_before != copies_after || received.is_some()).then(|| api::NodeMoves {
            name: name.as_str().to_owned(),
            copies_before: copies_before as u64,
            copies_after: copies_after as u64,
            bytes_in: received.unwrap_or(0),
        })
    });
    let members = next.members().iter();
    let total: usize = members.map(|member| load(next, member.id())).sum();
    api::RingPlan {
        id: None,
        epoch,
        moves: api::Moves {
            copies: copies.into(),
            bytes,
            share: f64::from(copies) / total.max(1) as f64,
        },
        nodes: nodes.collect(),
        estimated_seconds: STAGES_SECONDS + bytes / COPIED_PER_SECOND,
        warnings: Vec::new(),
    }
}

/// Plans the next ring. A node that takes the place of another one gets its partitions, and nothing else moves if both are alike.
fn next_ring(
    ring: &Ring,
    members: Vec<Member>,
    partitions: Partitions,
    pin: &Pin,
    replace: &BTreeMap<String, String>,
) -> Result<Ring, PlanError> {
    let member = |name: &String| members.iter().find(|member| member.name.as_str() == name);
    let successor =
        |(old, new): (&String, &String)| Some((NodeId::of(&NodeName::parse(old).ok()?), member(new)?.clone()));
    let successors: BTreeMap<NodeId, Member> = replace.iter().filter_map(successor).gather();
    if successors.is_empty() {
        return plan_with_pin(Some(ring), members, partitions, ring.replicas(), pin);
    }
    let replaced = ring.with_successors(&successors)?;
    if (replaced.members(), replaced.partitions(), replaced.pin()) == (&members, partitions, pin) {
        Ok(replaced)
    } else {
        plan_with_pin(Some(&replaced), members, partitions, ring.replicas(), pin)
    }
}

/// Partitions can only be halved.
fn next_partitions(now: Partitions, asked: Option<usize>) -> Result<Partitions, Failure> {
    let Some(asked) = asked else { return Ok(now) };
    let most = now.original().count() << MAX_HALVINGS;
    let next = u32::try_from(asked).ok().and_then(|asked| now.halved_to(asked));
    next.ok_or_else(|| {
        let (now, most) = (now.count(), most.min(MAX_PARTITIONS));
        let detail = if now < most {
            format!("the ring has {now} partitions; it can have 2, 4, 8 or 16 times as many, up to {most}")
        } else {
            format!("the ring has {now} partitions, and cannot have more")
        };
        invalid("partitions", detail)
    })
}

/// A warning if so few nodes remain that keys will have fewer copies than they should.
fn fewer_copies(remaining: usize, ring: &Ring) -> Option<String> {
    let replicas = usize::from(ring.replicas());
    let is_new = remaining < replicas.min(ring.members().len());
    is_new.then(|| format!("each key will have only {remaining} of {replicas} copies until you add nodes"))
}

pub(super) fn moves(view: &api::RingPlan) -> Moves {
    Moves {
        copies: u32::try_from(view.moves.copies).unwrap_or(u32::MAX),
        bytes: view.moves.bytes,
    }
}

fn leave_ring(next: &mut NextMembers, parameter: &'static str, name: &str) -> Result<NodeId, Failure> {
    if let Some(member) = next.members.remove(name) {
        return Ok(member.id());
    }
    let mut machines = next.members.values().filter_map(|member| member.machine.as_ref());
    let detail = if machines.any(|machine| machine.as_str() == name) {
        format!("{name} is a machine; write machine:{name} for its nodes")
    } else {
        format!("{name} is not in the ring")
    };
    Err(invalid(parameter, detail))
}

pub(super) fn apply(settings: &api::MemberSettings, member: &mut Member) -> Result<(), Failure> {
    if let Some(capacity) = settings.capacity {
        member.capacity = Capacity::parse(capacity).map_err(|error| invalid("set", error.to_string()))?;
    }
    if let Some(name) = &settings.machine {
        let machine = (!name.is_empty()).then(|| MachineName::parse(name)).transpose();
        member.machine = machine.map_err(|flaw| invalid("set", format!("invalid name of a machine: {flaw}")))?;
    }
    for (asked, present) in [
        (&settings.zone, &mut member.zone),
        (&settings.region, &mut member.region),
    ] {
        let Some(name) = asked else { continue };
        if name.len() > MAX_NAME_BYTES {
            let detail = format!("the name of a zone or region has at most {MAX_NAME_BYTES} bytes");
            return Err(invalid("set", detail));
        }
        present.clone_from(name);
    }
    Ok(())
}

pub(super) fn invalid(parameter: &'static str, detail: String) -> Failure {
    Failure::Invalid { parameter, detail }
}
