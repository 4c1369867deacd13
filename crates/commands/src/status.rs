//! `annulus status`: shows how one node sees the members of the cluster, and what each member reports about itself.

use std::collections::{BTreeMap, BTreeSet};

use annulus_client::{
    Availability, Client, Cluster, Groups, Liveness, Member, Readiness, Region, Replication, Ring, RingChangeStatus,
    Security, Storage,
};
use futures_util::future::join_all;
use serde::Serialize;

use super::{
    absent::{self, Absent},
    failure::Failure,
    output, overview,
    reach::Reach,
    regions,
    table::Table,
    target::Target,
};

#[derive(clap::Args)]
pub(crate) struct Status {
    /// Exit with status 1 unless every node that stores data is alive and ready, and has free disk space
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Serialize)]
struct Report {
    cluster: String,
    epoch: u64,
    node: String,
    /// `None` if the node does not tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    availability: Option<Availability>,
    nodes: Vec<Line>,
    /// Empty if there is only one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    regions: Vec<Region>,
    /// What an operator should look at.
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct Line {
    #[serde(flatten)]
    member: Member,
    #[serde(skip)]
    has_data: bool,
    ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// How far this node and the other owners of its partitions are apart. `None` if the node does not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    replication: Option<Replication>,
    /// Partitions for which this node has not caught up with all other owners since it restarted.
    partitions_unconfirmed: u64,
    /// `None` if the node does not tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    security: Option<Security>,
    #[serde(skip)]
    storage: Option<Storage>,
    /// What the node warns of.
    #[serde(skip)]
    warnings: Vec<String>,
}

impl Status {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let seen = client.cluster().await?;
        // A starting node may know the members, but not the ring yet.
        let ring = client.ring().await.ok();
        let changes = client.ring_changes().await.unwrap_or_default();
        let is_changing = changes.iter().any(RingChangeStatus::is_in_progress);
        let mut warnings = ring
            .as_ref()
            .map_or_else(Vec::new, |ring| warnings(&seen.nodes, ring, is_changing));
        let has_data = |member: &Member| ring.as_ref().is_none_or(|ring| ring.has(&member.name));
        let mut regions = regions::seen_by(&seen, &client).await.unwrap_or_default();
        if regions.len() < 2 {
            regions.clear();
        }
        warnings.extend(lone_nodes(&regions));
        let reach = Reach::find(&client, &seen).await;
        let Cluster {
            cluster,
            epoch,
            node,
            nodes,
        } = seen;
        let nodes = if reach.is_proxy() {
            eprintln!("note: the address of {node} cannot be used from here, so the nodes were asked through --url");
            ask_through_proxy(&client, &reach, nodes, has_data).await?
        } else {
            let asked = nodes.into_iter().map(|member| {
                let has_data = has_data(&member);
                ask(&reach, member, has_data)
            });
            join_all(asked).await
        };
        warnings.extend(unconfirmed(&nodes));
        warnings.extend(nodes.iter().flat_map(security_warnings));
        warnings.extend(nodes.iter().flat_map(group_warnings));
        let report = Report {
            availability: client.overview().await.ok().and_then(|overview| overview.availability),
            cluster,
            epoch,
            node,
            nodes,
            regions,
            warnings,
        };
        if self.target.json {
            output::json(&report)?
        } else {
            report.print()?
        }
        let well = |line: &Line| {
            let is_serving = line.ready && line.member.state == Liveness::Alive;
            !line.has_data || is_serving && line.full_disk().is_none()
        };
        if self.check && !report.nodes.iter().all(well) {
            Err(Failure::Reported)
        } else {
            Ok(())
        }
    }
}

async fn ask(reach: &Reach, member: Member, has_data: bool) -> Line {
    // A node that does not answer in time is shown as not ready.
    let client = reach.node(&member.http, absent::PATIENCE).and_then(Result::ok);
    let partitions_unconfirmed = match &client {
        Some(client) if member.state != Liveness::Down => absent::unconfirmed(client).await,
        _ => 0,
    };
    let security = match &client {
        Some(client) if member.state != Liveness::Down => client.security().await.ok(),
        _ => None,
    };
    let (reason, replication) = match client {
        None => (Some("its address is invalid".to_owned()), None),
        Some(client) => match client.ready().await {
            Ok(Readiness::Ready) => (None, client.replication().await.ok()),
            Ok(Readiness::NotReady(problem)) => (
                Some(problem.detail.unwrap_or(problem.title)),
                client.replication().await.ok(),
            ),
            Err(error) => (Some(error.to_string()), None),
        },
    };
    Line {
        member,
        has_data,
        ready: reason.is_none(),
        reason,
        storage: replication.as_ref().map(|said| said.storage),
        replication,
        partitions_unconfirmed,
        warnings: security.iter().flat_map(|said| said.warnings.clone()).collect(),
        security,
    }
}

/// The node that answers collects the reports of all others. Only some details need an answer of each node itself.
async fn ask_through_proxy(
    client: &Client,
    reach: &Reach,
    members: Vec<Member>,
    has_data: impl Fn(&Member) -> bool,
) -> Result<Vec<Line>, Failure> {
    let overview = client.overview().await?;
    let ask = async |node: &Client| node.replication().await;
    let details = reach
        .ask_each(&members, absent::PATIENCE, ask, |said: &Replication| &said.node)
        .await;
    let line = |(member, replication): (Member, Result<Replication, String>)| {
        let seen = overview.nodes.iter().find(|seen| seen.member.name == member.name);
        let report = seen.and_then(|seen| seen.report.as_ref());
        let reason = match report {
            Some(report) => report.not_ready.clone(),
            None => Some(format!("it does not report to {}", overview.node)),
        };
        Line {
            has_data: has_data(&member),
            member,
            ready: reason.is_none(),
            reason,
            storage: report.map(|report| report.storage),
            replication: replication.ok(),
            partitions_unconfirmed: 0,
            warnings: report.iter().flat_map(|report| report.warnings.clone()).collect(),
            security: None,
        }
    };
    Ok(members.into_iter().zip(details).map(line).collect())
}

/// What each node says about its protection.
fn security_warnings(line: &Line) -> impl Iterator<Item = String> {
    let warnings = line.warnings.iter();
    warnings.map(|warning| format!("{}: {warning}", line.member.name))
}

/// What is wrong with the strong buckets, as a node sees them.
fn group_warnings(line: &Line) -> impl Iterator<Item = String> {
    let groups = line.groups();
    let findings = [
        (
            groups.closed,
            "are closed, because most of their copies are lost or the copies contradict each other; `annulus ring recover --accept-loss` opens them, and may lose acknowledged writes",
        ),
        (
            groups.without_leader.saturating_sub(groups.closed),
            "have no leader; their keys get 503 until a majority of their copies is reachable",
        ),
        (groups.catching_up, "are still catching up on this node"),
    ];
    let findings = findings.into_iter().filter(|(count, _)| *count > 0);
    findings.map(move |(count, what)| {
        format!(
            "{}: {count} of {} groups of strong buckets {what}",
            line.member.name, groups.all
        )
    })
}

/// Warns of nodes that are alone in their region although other regions have several. The name of the region may have a typo.
fn lone_nodes(regions: &[Region]) -> impl Iterator<Item = String> {
    let any_is_larger = regions.iter().any(|region| region.nodes.len() > 1);
    regions.iter().filter_map(move |region| match &region.nodes[..] {
        [node] if any_is_larger => Some(format!(
            "{node} is alone in region {:?}; if this is a mistake, use `annulus ring set {node} --region NAME`",
            region.name
        )),
        _ => None,
    })
}

/// Warns of restarted nodes that strict reads may not count.
fn unconfirmed(nodes: &[Line]) -> Option<String> {
    let names = |is_meant: &dyn Fn(&Line) -> bool| {
        let meant = nodes.iter().filter(|line| line.has_data && is_meant(line));
        meant.map(|line| line.member.name.clone()).collect()
    };
    let absent = Absent {
        down: names(&|line| line.member.state == Liveness::Down),
        unconfirmed: names(&|line| line.partitions_unconfirmed > 0),
    };
    // Nodes that are only down are in the table.
    let reason = absent.reason().filter(|_| !absent.unconfirmed.is_empty())?;
    Some(format!("{reason}; strict reads and backups may fail until then"))
}

impl Line {
    fn groups(&self) -> Groups {
        self.replication
            .as_ref()
            .and_then(|said| said.groups)
            .unwrap_or_default()
    }

    fn full_disk(&self) -> Option<Storage> {
        self.storage.filter(|storage| storage.is_full)
    }
}

impl Report {
    fn print_nodes(&self, is_meant: impl Fn(&Member) -> bool) -> Result<(), Failure> {
        let mut table = Table::new([
            "NAME", "STATE", "READY", "MISSING", "KEYS", "STORED", "FREE", "HTTP", "PEER", "REGION", "ZONE",
            "CAPACITY", "VOTES", "VERSION", "MACHINE",
        ]);
        for Line {
            member,
            ready,
            replication,
            storage,
            ..
        } in self.nodes.iter().filter(|line| is_meant(&line.member))
        {
            let missing = replication
                .as_ref()
                .map_or("?".to_owned(), |said| said.missing().to_string());
            let shown = |figure: Option<String>| figure.unwrap_or_else(|| "?".to_owned());
            table.row([
                member.name.clone(),
                member.state.to_string(),
                if *ready { "yes" } else { "no" }.to_owned(),
                missing,
                shown(storage.and_then(|storage| storage.keys).map(|keys| keys.to_string())),
                shown(storage.map(|storage| output::bytes(storage.bytes))),
                shown(storage.map(|storage| output::bytes(storage.free_bytes))),
                member.http.clone(),
                member.peer.clone(),
                member.region.clone(),
                member.zone.clone(),
                member.capacity.to_string(),
                if member.votes { "yes" } else { "no" }.to_owned(),
                member.version.clone(),
                member.machine.clone().unwrap_or_default(),
            ]);
        }
        table.hide_last_if_empty();
        table.print()
    }

    fn print(&self) -> Result<(), Failure> {
        self.availability.iter().try_for_each(overview::print_availability)?;
        let cluster = if self.cluster.is_empty() {
            "no cluster yet".to_owned()
        } else {
            format!("cluster {}, epoch {}", self.cluster, self.epoch)
        };
        output::line(format!("{cluster}, as {} sees it\n", self.node))?;
        for (index, region) in self.regions.iter().enumerate() {
            let lag = regions::lag(region).map(|(age, size)| format!(", {age} behind, {size} missing"));
            if index > 0 {
                output::line("")?;
            }
            let name = if region.name.is_empty() { "-" } else { &region.name };
            let voters = |is_meant: &dyn Fn(&Member) -> bool| {
                let voters = self
                    .nodes
                    .iter()
                    .filter(|line| line.member.votes && is_meant(&line.member));
                voters.count()
            };
            output::line(format!(
                "region {name}: {}{}, {} of {} voters",
                regions::state(region),
                lag.unwrap_or_default(),
                voters(&|member| member.region == region.name),
                voters(&|_| true)
            ))?;
            self.print_nodes(|member| member.region == region.name)?;
        }
        if self.regions.is_empty() {
            self.print_nodes(|_| true)?;
        }
        let expiries = self.nodes.iter();
        let expiries = expiries.filter_map(|line| Some((line.security.as_ref()?.expires.as_ref()?, &line.member.name)));
        if let Some((expires, name)) = expiries.min() {
            output::line(format!(
                "\nthe next certificate to expire is that of {name}, at {expires}"
            ))?;
        }
        // A node without data may have been removed and stopped. That is no trouble.
        let is_meant = |line: &&Line| line.has_data || line.member.state == Liveness::Alive;
        for problem in self
            .nodes
            .iter()
            .filter(is_meant)
            .filter_map(|line| line.member.problem.as_ref())
        {
            output::line(format!("\n{problem}"))?;
        }
        for line in &self.nodes {
            if let Some(reason) = line.reason.as_ref().filter(|_| line.has_data) {
                output::line(format!("\n{} is not ready: {reason}", line.member.name))?;
            }
        }
        for (line, storage) in self.nodes.iter().filter_map(|line| Some((line, line.full_disk()?))) {
            let limit = match storage.min_free_bytes {
                0 => String::new(),
                limit => format!(", less than --min-free-bytes ({})", output::bytes(limit)),
            };
            output::line(format!(
                "\n{} stores no new values: {} are free on its disk{limit}",
                line.member.name,
                output::bytes(storage.free_bytes)
            ))?;
        }
        for warning in &self.warnings {
            output::line(format!("\nwarning: {warning}"))?;
        }
        Ok(())
    }
}

/// Warns if one machine has several copies of a key: there are too few machines, or nodes with one address do not name theirs.
fn machine_warnings(members: &BTreeMap<&str, &Member>, ring: &Ring) -> Vec<String> {
    let (mut named, mut unnamed) = (BTreeSet::new(), BTreeSet::new());
    for owners in &ring.owners {
        let owners: Vec<&Member> = owners
            .iter()
            .filter_map(|owner| members.get(owner.as_str()).copied())
            .collect();
        for (index, owner) in owners.iter().enumerate() {
            for earlier in &owners[..index] {
                match &owner.machine {
                    Some(machine) if owner.machine == earlier.machine => named.insert(machine.as_str()),
                    _ => unnamed.insert(host(owner).filter(|here| host(earlier) == Some(here))),
                };
            }
        }
    }
    let named = named.into_iter().map(|machine| {
        format!(
            "machine {machine} has several copies of some keys, so its loss can lose acknowledged writes; add machines"
        )
    });
    let unnamed = unnamed.into_iter().flatten().map(|host| {
        format!(
            "nodes at {host} have copies of the same keys; if they share a machine, say so with `annulus ring set NODE… --machine NAME`"
        )
    });
    named.chain(unnamed).collect()
}

/// The host of a node's address for peers. `None` in a trial on one machine.
fn host(member: &Member) -> Option<&str> {
    let (host, _) = member.peer.rsplit_once(':')?;
    (!host.starts_with("127.") && !["localhost", "[::1]"].contains(&host)).then_some(host)
}

/// Warns of partitions that have too few live copies or are spread over too few zones, and of nodes that store no data.
/// While the ring is changing, these may be about to get some.
fn warnings(members: &[Member], ring: &Ring, is_changing: bool) -> Vec<String> {
    let members: BTreeMap<&str, &Member> = members.iter().map(|member| (member.name.as_str(), member)).collect();
    let regions: BTreeSet<&str> = members.values().map(|member| member.region.as_str()).collect();
    let has_regions = regions.len() > 1;
    let zone = |owner: &String| members.get(owner.as_str()).map(|member| (&member.region, &member.zone));
    let is_alive = |owner: &&String| {
        members
            .get(owner.as_str())
            .is_some_and(|member| member.state == Liveness::Alive)
    };
    let in_ring: BTreeSet<&String> = ring.owners.iter().flatten().collect();
    let zones = in_ring
        .iter()
        .filter_map(|owner| zone(owner))
        .collect::<BTreeSet<_>>()
        .len();
    // For each number of live copies below `n`: how many partitions have it.
    let mut short_of_copies = BTreeMap::<usize, usize>::new();
    let mut short_of_zones = 0;
    for owners in &ring.owners {
        let alive = owners.iter().filter(is_alive).count();
        if alive < ring.n {
            *short_of_copies.entry(alive).or_default() += 1;
        }
        let in_zones = owners.iter().filter_map(zone).collect::<BTreeSet<_>>().len();
        short_of_zones += usize::from(in_zones < zones.min(owners.len()));
    }
    let mut warnings = Vec::new();
    for (alive, partitions) in short_of_copies {
        warnings.push(format!(
            "{partitions} of {} partitions have {alive} of {} copies on nodes that are alive{}",
            ring.partitions,
            ring.n,
            if has_regions {
                " (of buckets without `regions`)"
            } else {
                ""
            }
        ));
    }
    if short_of_zones > 0 {
        warnings.push(format!(
            "{short_of_zones} of {} partitions are spread over fewer of the {zones} zones than possible; give the smaller zones more \
             capacity",
            ring.partitions
        ));
    }
    warnings.extend(machine_warnings(&members, ring));
    let outside = members
        .values()
        .filter(|member| member.state == Liveness::Alive && !ring.has(&member.name));
    let outside: Vec<&str> = outside.map(|member| member.name.as_str()).collect();
    if !outside.is_empty() && !is_changing {
        warnings.push(format!(
            "nodes without data: {}; `annulus ring add NAME` gives a node its share; stop nodes that you have removed",
            outside.join(", ")
        ));
    }
    warnings
}
