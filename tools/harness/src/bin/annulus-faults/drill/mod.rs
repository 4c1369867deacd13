//! The command `drill`: takes a region of a running cluster away under load, brings it back, and says what that cost.
//!
//! `scripts/drill` calls it. The processes of the region are suspended, so that to all others the region is dark: nothing arrives there, and
//! nothing is refused.

mod load;
pub(crate) mod strong;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use annulus_client::{Bucket, Client, Member, Options, Quorum, Read};
use annulus_harness::Interrupts;

use crate::arguments::Drill;
use crate::cluster::{client, until};
use crate::error::Error;
use crate::say::say;
use load::{Load, Phase, Write};
use verdict::{Missing, Verdict};

/// Copies in each region, if it has as many nodes.
const COPIES: usize = 3;
/// How long clients send requests before the region goes away.
const BEFORE: Duration = Duration::from_secs(5);
/// Time limit until all regions are equal again.
const PATIENCE: Duration = Duration::from_secs(300);
/// How long one request of the final checks may take.
const CHECKED_WITHIN: Duration = Duration::from_secs(5);

/// The keys that are deleted at the same time in the end.
const DELETED_AT_ONCE: usize = 64;

/// The nodes of a cluster, by region.
type Nodes = BTreeMap<String, Vec<Member>>;

/// Carries out the drill, and returns whether it was passed. `None` after an interrupt.
pub(crate) async fn run(arguments: &Drill) -> Result<Option<bool>, Error> {
    let mut interrupts = Interrupts::new()?;
    let nodes = nodes_of(&arguments.url).await?;
    let away = check(&nodes, &arguments.region)?;
    let region = Region {
        control: &arguments.control,
        nodes: away.iter().map(|member| member.name.clone()).collect(),
    };
    let passed = tokio::select! {
        passed = drill(arguments, &nodes, &region) => passed?,
        () = interrupts.wait() => return Ok(None),
    };
    Ok(Some(passed))
}

async fn nodes_of(url: &String) -> Result<Nodes, Error> {
    let mut nodes = Nodes::new();
    for member in client(url)?.cluster().await?.nodes {
        nodes.entry(member.region.clone()).or_default().push(member);
    }
    Ok(nodes)
}

fn check<'n>(nodes: &'n Nodes, region: &str) -> Result<&'n [Member], Error> {
    let known: Vec<&str> = nodes.keys().map(String::as_str).collect();
    match nodes.get(region) {
        Some(away) if known.len() > 1 => Ok(away),
        Some(_) => Err(Error::NotReady(format!(
            "all nodes are in region {region:?}, so nothing would be left; start a cluster with several: scripts/cluster up 6 --regions eu,us"
        ))),
        None => Err(Error::NotReady(format!(
            "there is no region {region:?}; the regions are {}",
            known.join(", ")
        ))),
    }
}

/// The region that goes away. If it is dropped, its nodes go on.
struct Region<'a> {
    /// The script that runs the cluster.
    control: &'a Path,
    /// The names of its nodes, such as `n2`.
    nodes: Vec<String>,
}

impl Region<'_> {
    /// The clients go on meanwhile.
    async fn pause_or_resume(&self, command: &'static str) -> Result<(), Error> {
        let region = (self.control.to_owned(), self.nodes.clone());
        let signals = tokio::task::spawn_blocking(move || signal(&region.0, &region.1, command));
        signals.await.map_err(|error| Error::Command(error.to_string()))?
    }
}

/// Pauses or resumes nodes with the script that runs them.
fn signal(control: &Path, nodes: &[String], command: &str) -> Result<(), Error> {
    for name in nodes {
        let output = Command::new(control)
            .args([command, name.trim_start_matches('n')])
            .output();
        let output = output.map_err(|error| Error::file(control, error))?;
        if !output.status.success() {
            return Err(Error::Command(
                String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            ));
        }
    }
    Ok(())
}

impl Drop for Region<'_> {
    fn drop(&mut self) {
        // They go on already, unless the drill was interrupted.
        let _ = signal(self.control, &self.nodes, "resume");
    }
}

async fn drill(arguments: &Drill, nodes: &Nodes, region: &Region<'_>) -> Result<bool, Error> {
    let bucket = format!("drill-{}", rand::random::<u32>());
    let copies = |(region, members): (&String, &Vec<Member>)| (region.clone(), members.len().min(COPIES) as u8);
    let declaration = Bucket {
        regions: Some(nodes.iter().map(copies).collect()),
        w: Some(annulus_client::Quorum::LocalQuorum),
        ..Bucket::default()
    };
    Client::new([&arguments.url])?
        .declare_bucket(&bucket, &declaration)
        .await?;

    let load = Load::new(&bucket, nodes)?;
    let away = arguments.region.as_str();
    let course = async {
        tokio::time::sleep(BEFORE).await;
        say(format_args!("region {away} goes away for {} s", arguments.seconds));
        let since = Instant::now();
        load.enter(Phase::Away);
        region.pause_or_resume("pause").await?;
        let gone = Instant::now();
        tokio::time::sleep(Duration::from_secs(u64::from(arguments.seconds)) / 2).await;
        let missing = missing_elsewhere(&load, nodes, away, gone).await?;
        tokio::time::sleep(Duration::from_secs(u64::from(arguments.seconds)).saturating_sub(since.elapsed())).await;
        load.enter(Phase::Back);
        region.pause_or_resume("resume").await?;
        say(format_args!("region {away} is back"));
        Ok::<_, Error>((missing, since, Instant::now()))
    };
    let (course, ()) = tokio::join!(
        async {
            let course = course.await;
            load.stop();
            course
        },
        load.run()
    );
    let (missing, since, back) = course?;

    let serves = serves_again(&load, nodes, away).await?;
    let served = back.elapsed();
    await_it("the regions are not equal", async || are_equal(nodes).await).await?;
    let equal = back.elapsed();
    let lost = lost(&load, nodes).await?;
    let verdict = Verdict {
        away,
        regions: nodes.keys().map(|region| load.of(region, since)).collect(),
        missing,
        served: serves.then_some(served),
        equal,
        lost,
    };
    say(verdict.show());
    clean(&load, nodes, &bucket).await;
    Ok(verdict.is_passed())
}

/// What was acknowledged in the region before it went away, and cannot be read in the others meanwhile.
async fn missing_elsewhere(load: &Load, nodes: &Nodes, away: &str, gone: Instant) -> Result<Missing, Error> {
    let mut missing = Missing::default();
    let others = nodes.iter().filter(|(region, _)| *region != away);
    let others: Vec<Client> = others
        .map(|(_, members)| of_region(members))
        .collect::<Result<_, _>>()?;
    let written = load.written();
    let written = written
        .iter()
        .filter(|write| write.region == away && write.acknowledged < gone);
    for write in written {
        let mut is_found = true;
        for other in &others {
            is_found &= is_there(other, load, write).await?;
        }
        if !is_found && write.level == Quorum::EachQuorum {
            missing.each += 1;
        } else if !is_found {
            missing.local += 1;
            missing.oldest = missing.oldest.max(gone - write.acknowledged);
        }
    }
    Ok(missing)
}

/// Acknowledged writes that any region lacks at the end.
async fn lost(load: &Load, nodes: &Nodes) -> Result<usize, Error> {
    let mut lost = BTreeSet::new();
    for members in nodes.values() {
        let client = of_region(members)?;
        for write in &load.written() {
            if !is_there(&client, load, write).await? {
                lost.insert(write.key.clone());
            }
        }
    }
    Ok(lost.len())
}

fn of_region(members: &[Member]) -> Result<Client, Error> {
    let client = Client::builder().attempt_limit(CHECKED_WITHIN);
    Ok(client.build(members.iter().map(|member| &member.http))?)
}

async fn is_there(client: &Client, load: &Load, write: &Write) -> Result<bool, Error> {
    let strict = Options {
        sloppy: Some(false),
        ..Options::default()
    };
    let read = client.get(load.bucket(), &write.key, &strict).await?;
    Ok(!matches!(read, Read::None { .. }))
}

/// Waits until the region answers its own clients from its own copies.
async fn serves_again(load: &Load, nodes: &Nodes, away: &str) -> Result<bool, Error> {
    let written = load.written();
    let Some(write) = written.iter().find(|write| write.region == away) else {
        return Ok(false);
    };
    let clients = nodes[away].iter().map(|member| client(&member.http));
    let clients: Vec<Client> = clients.collect::<Result<_, _>>()?;
    let answers = async || {
        for client in &clients {
            if !is_there(client, load, write).await.unwrap_or(false) {
                return false;
            }
        }
        true
    };
    await_it("the region does not serve again", answers).await?;
    Ok(true)
}

async fn await_it(otherwise: &str, is_so: impl AsyncFnMut() -> bool) -> Result<(), Error> {
    if until(Instant::now() + PATIENCE, is_so).await {
        Ok(())
    } else {
        Err(Error::NotReady(format!("{otherwise} after {} s", PATIENCE.as_secs())))
    }
}

/// Whether no node lacks anything that another one has.
async fn are_equal(nodes: &Nodes) -> bool {
    for member in nodes.values().flatten() {
        let Ok(client) = client(&member.http) else { return false };
        match client.replication().await {
            Ok(replication) if replication.missing() == 0 && replication.peers.iter().all(|peer| peer.behind == 0) => {}
            _ => return false,
        }
    }
    true
}

/// Deletes what the drill has written. If that fails, the bucket stays, and harms nobody.
async fn clean(load: &Load, nodes: &Nodes, bucket: &str) {
    let Some(Ok(client)) = nodes.values().next().map(|members| of_region(members)) else {
        return;
    };
    let everywhere = Options {
        w: Some(Quorum::EachQuorum),
        ..Options::default()
    };
    for some in load.written().chunks(DELETED_AT_ONCE) {
        let deletes = some.iter().map(async |write| {
            let _ = client.delete(bucket, &write.key, None, &everywhere).await;
        });
        futures_util::future::join_all(deletes).await;
    }
    until(Instant::now() + PATIENCE / 10, async || {
        client.delete_bucket(bucket).await.is_ok()
    })
    .await;
}
