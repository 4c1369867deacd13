//! `annulus ring advise`: says in which regions the copies of each bucket should live, and moves them there.

mod placement;

use std::{collections::BTreeMap, time::Duration};

use annulus_client::{Bucket, Client, Error, Liveness, Member, Region, RingChange, Traffic};
use serde::Serialize;

use self::placement::{Copies, Demand, Regions, Usage};
use super::{
    absent,
    bucket::{is_strong, shown},
    failure::Failure,
    output,
    reach::Reach,
    ring_change,
    table::Table,
    target::Target,
};

const DAY: f64 = 24.0 * 3600.0;
/// A node that has counted for less time is not extrapolated further.
const SHORTEST: f64 = 60.0;
/// Fewer requests than this say nothing about a bucket.
const FEW_REQUESTS: u64 = 1000;

#[derive(clap::Args)]
pub(crate) struct Advise {
    /// Move the copies of this bucket to the better regions
    #[arg(long, value_name = "BUCKET")]
    apply: Option<String>,
    /// Only show what would move; change nothing
    #[arg(long, requires = "apply", conflicts_with_all = ["yes", "wait"])]
    plan: bool,
    /// Begin without asking
    #[arg(long, requires = "apply")]
    yes: bool,
    /// Wait until the copies have moved, and show the progress; Ctrl-C ends only the waiting
    #[arg(long, requires = "apply")]
    wait: bool,
    #[command(flatten)]
    target: Target,
}

/// What the nodes know about the traffic of their clients.
#[derive(Default)]
struct Survey {
    regions: Regions,
    /// The regions that store the buckets without `regions`. Empty if all do.
    pin: Vec<String>,
    buckets: BTreeMap<String, Asked>,
    /// A client of a node in each region that has answered.
    answering: BTreeMap<String, Client>,
    /// For how long the node that began last has counted.
    counted_seconds: Option<f64>,
    warnings: Vec<String>,
}

/// The requests for one bucket.
#[derive(Default)]
struct Asked {
    counted: u64,
    /// In one day, by region.
    daily: BTreeMap<String, Demand>,
}

#[derive(Serialize)]
struct Report {
    counted_seconds: Option<f64>,
    buckets: Vec<Advice>,
    warnings: Vec<String>,
}

/// The advice for one bucket. What is not known is `None`.
#[derive(Default, Serialize)]
struct Advice {
    bucket: String,
    /// How many requests were counted.
    requests: u64,
    /// Where its copies live. `None` if they can live anywhere.
    regions: Option<Copies>,
    /// Where they should live. `None` if there is no clearly better place.
    better: Option<Copies>,
    /// The share of requests that wait for another region, from 0 to 1.
    far_share: Option<f64>,
    /// How long they wait on average.
    far_wait_ms: Option<f64>,
    /// The share if the copies move.
    better_far_share: Option<f64>,
    /// How many bytes less would cross between regions. Negative if it would be more.
    saved_bytes_per_day: Option<i64>,
    /// About how many bytes nodes would copy once.
    moved_bytes: Option<u64>,
    notes: Vec<String>,
}

impl Advise {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let survey = Survey::make(&client).await?;
        if let Some(name) = self.apply {
            let mut buckets = client.all_buckets().await?.buckets.into_iter();
            let bucket = buckets.find(|bucket| bucket.name == name);
            let bucket = bucket.ok_or_else(|| Failure::new(format!("there is no bucket {name}")))?;
            let advice = survey.advise(&client, bucket).await?;
            let Some(better) = advice.better else {
                let reason = match advice.far_share {
                    Some(_) => "no other regions are clearly better",
                    None => advice.notes.first().map_or("", |note| note),
                };
                return Err(Failure::new(format!(
                    "the copies of {name} stay where they are: {reason}"
                )));
            };
            let options = ring_change::Options {
                plan: self.plan,
                yes: self.yes,
                wait: self.wait,
                target: self.target,
            };
            if !options.target.json {
                let present = advice.regions.as_ref().map_or("any region".to_owned(), shown);
                output::line(format!("{}: {present} becomes {}", advice.bucket, shown(&better)))?;
            }
            return options.make(to_regions(advice.bucket, better)).await;
        }
        let report = survey.report(&client).await?;
        if self.target.json {
            output::json(&report)
        } else {
            report.print()
        }
    }
}

fn to_regions(bucket: String, copies: Copies) -> RingChange {
    RingChange {
        regions: [(bucket, copies)].into(),
        ..RingChange::default()
    }
}

/// Asks a node what its clients do, and how far away the other regions are.
async fn ask(node: &Client, reach: &Reach) -> Result<(Traffic, Vec<Region>), Error> {
    let traffic = node.traffic().await?;
    // A proxy may give the second request to another node.
    let regions = if reach.is_proxy() {
        Vec::new()
    } else {
        node.regions().await?
    };
    Ok((traffic, regions))
}

impl Survey {
    async fn make(client: &Client) -> Result<Survey, Failure> {
        let (cluster, ring) = (client.cluster().await?, client.ring().await?);
        let has_data = |member: &Member| ring.has(&member.name);
        let mut survey = Survey {
            pin: ring.pin.clone(),
            ..Survey::default()
        };
        for member in cluster.nodes.iter().filter(|member| has_data(member)) {
            *survey.regions.nodes.entry(member.region.clone()).or_default() += 1;
        }
        // Nodes without data also serve clients. If they are down, they may have been removed.
        let members = cluster.nodes.iter();
        let members = members.filter(|member| has_data(member) || member.state == Liveness::Alive);
        let members: Vec<Member> = members.cloned().collect();
        let reach = Reach::find(client, &cluster).await;
        let ask = async |node: &Client| ask(node, &reach).await;
        let answers = reach
            .ask_each(&members, absent::PATIENCE, ask, |(traffic, _)| &traffic.node)
            .await;
        for answer in members.into_iter().zip(answers) {
            match answer {
                (member, Ok((traffic, regions))) => {
                    survey.add(traffic, &regions);
                    if let Some(Ok(node)) = reach.node(&member.http, absent::PATIENCE) {
                        survey.answering.insert(member.region, node);
                    }
                }
                (member, Err(error)) => {
                    survey.warnings.push(format!(
                        "{} does not say what its clients do, so {} keeps its copies: {error}",
                        member.name, member.region
                    ));
                    survey.regions.unclear.insert(member.region);
                }
            }
        }
        Ok(survey)
    }

    fn add(&mut self, traffic: Traffic, regions: &[Region]) {
        for region in regions {
            if let Some(time) = region.round_trip_ms {
                let link = (traffic.region.clone(), region.name.clone());
                let known = self.regions.distances.entry(link).or_insert(time);
                *known = known.min(time);
            }
        }
        if traffic.since.is_none() {
            return;
        }
        let counted = self.counted_seconds.unwrap_or(f64::INFINITY);
        self.counted_seconds = Some(counted.min(traffic.counted_seconds));
        let days = traffic.counted_seconds.max(SHORTEST) / DAY;
        let daily = |count: u64| (count as f64 / days) as u64;
        for bucket in traffic.buckets {
            let asked = self.buckets.entry(bucket.bucket).or_default();
            asked.counted += bucket.reads + bucket.writes;
            let demand = asked.daily.entry(traffic.region.clone()).or_default();
            demand.reads += daily(bucket.reads);
            demand.writes += daily(bucket.writes);
            demand.read_bytes += daily(bucket.read_bytes);
            demand.written_bytes += daily(bucket.written_bytes);
        }
    }

    async fn report(mut self, client: &Client) -> Result<Report, Failure> {
        let mut buckets = Vec::new();
        if self.regions.nodes.len() < 2 {
            self.warnings
                .push("the ring has only one region, so there is nothing to choose".to_owned());
        } else {
            for bucket in client.all_buckets().await?.buckets {
                if bucket.regions.is_some() || self.buckets.contains_key(&bucket.name) {
                    buckets.push(self.advise(client, bucket).await?);
                }
            }
        }
        Ok(Report {
            counted_seconds: self.counted_seconds,
            buckets,
            warnings: self.warnings,
        })
    }

    async fn advise(&self, client: &Client, bucket: Bucket) -> Result<Advice, Failure> {
        let is_strong = is_strong(Some(&bucket));
        let mut advice = Advice {
            requests: self.buckets.get(&bucket.name).map_or(0, |asked| asked.counted),
            bucket: bucket.name,
            regions: bucket.regions,
            ..Advice::default()
        };
        let asked = self.buckets.get(&advice.bucket);
        let Some(asked) = asked.filter(|asked| asked.counted >= FEW_REQUESTS) else {
            let note = format!("too little traffic for advice: fewer than {FEW_REQUESTS} requests");
            advice.notes.push(note);
            return Ok(advice);
        };
        let copies = &advice
            .regions
            .clone()
            .unwrap_or_else(|| self.regions.spread(&self.pin, bucket.n.unwrap_or(1)));
        if is_strong && copies.len() > 1 {
            let note = "it is strong and spans regions, so each request waits for a majority wherever the copies are";
            advice.notes.push(note.to_owned());
            return Ok(advice);
        }
        // Its quorums then have copies in several regions, so it is better off with regions of its own in any case.
        let is_scattered = advice.regions.is_none() && copies.len() > 1;
        let usage = Usage {
            copies: copies.clone(),
            home: bucket.home.filter(|_| !is_strong),
            is_strong,
            demand: asked.daily.clone(),
        };
        let requests: u64 = usage.demand.values().map(|demand| demand.requests()).sum();
        let share = |far: u64| far as f64 / requests.max(1) as f64;
        let present = usage.effect(copies, &self.regions);
        if is_scattered {
            advice
                .notes
                .push("copies live in any region, and requests wait for them".to_owned());
        } else {
            (advice.far_share, advice.far_wait_ms) = (Some(share(present.far)), present.wait_ms);
        }
        let idle = usage.idle(&self.regions);
        if !idle.is_empty() {
            let text = format!(
                "no client needs the copies in {}; they only keep the data safe",
                idle.join(" and ")
            );
            advice.notes.push(text);
        }
        let better = usage.better(&self.regions);
        if let Some(better) = better.or_else(|| is_scattered.then(|| copies.clone())) {
            let then = usage.effect(&better, &self.regions);
            advice.better_far_share = Some(share(then.far));
            advice.saved_bytes_per_day = (!is_scattered).then_some(present.bytes as i64 - then.bytes as i64);
            // A node estimates the size from its own data, so one in a region with copies knows best.
            let near = copies.keys().find_map(|region| self.answering.get(region));
            let change = to_regions(advice.bucket.clone(), better.clone());
            match near.unwrap_or(client).plan_ring(&change).await {
                Ok(plan) => advice.moved_bytes = Some(plan.moves.bytes),
                Err(error) => advice.notes.push(format!("its copies cannot move now: {error}")),
            }
            advice.better = Some(better);
        }
        Ok(advice)
    }
}

impl Advice {
    /// The share of requests that wait, now and after the move.
    fn far(&self) -> String {
        let percent = |share: f64| format!("{:.0} %", 100.0 * share);
        match (self.far_share, self.better_far_share) {
            (Some(now), Some(then)) => format!("{}, then {}", percent(now), percent(then)),
            (now, _) => now.map(percent).unwrap_or_default(),
        }
    }

    fn traffic(&self) -> String {
        let text = |saved: i64| {
            let what = if saved < 0 { "more" } else { "less" };
            format!("{} {what} a day", output::bytes(saved.unsigned_abs()))
        };
        self.saved_bytes_per_day.map(text).unwrap_or_default()
    }
}

impl Report {
    fn print(&self) -> Result<(), Failure> {
        if let Some(counted) = self.counted_seconds {
            let time = humantime::format_duration(Duration::from_secs(counted as u64));
            let hint = if counted < DAY { "; a whole day says more" } else { "" };
            output::line(format!("from the requests of the last {time}{hint}\n"))?;
        }
        let mut table = Table::new([
            "BUCKET",
            "COPIES",
            "BETTER",
            "FAR REQUESTS",
            "WAIT",
            "BETWEEN REGIONS",
            "MOVES",
        ]);
        for advice in &self.buckets {
            let wait = advice.far_wait_ms.map(|time| format!("{time:.0} ms"));
            table.row([
                advice.bucket.clone(),
                advice.regions.as_ref().map_or_else(|| "anywhere".to_owned(), shown),
                advice.better.as_ref().map(shown).unwrap_or_default(),
                advice.far(),
                wait.unwrap_or_default(),
                advice.traffic(),
                advice.moved_bytes.map(output::bytes).unwrap_or_default(),
            ]);
        }
        if self.buckets.is_empty() {
            output::line("there is no bucket to advise on")?;
        } else {
            table.print()?;
        }
        let mut notes = BTreeMap::<&str, Vec<&str>>::new();
        for advice in &self.buckets {
            for note in &advice.notes {
                notes.entry(note).or_default().push(&advice.bucket);
            }
        }
        for (note, buckets) in notes {
            output::line(format!("\n{}: {note}", buckets.join(", ")))?;
        }
        for warning in &self.warnings {
            output::line(format!("\nwarning: {warning}"))?;
        }
        if self.buckets.iter().any(|advice| advice.better.is_some()) {
            output::line("\nTo move the copies of a bucket: annulus ring advise --apply BUCKET")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use annulus_client::BucketTraffic;

    use super::*;

    #[test]
    fn nodes_that_have_counted_for_different_times_are_comparable() {
        let mut survey = Survey::default();
        for (region, hours) in [("eu", 24.0), ("eu", 12.0), ("us", 1.0)] {
            let bucket = BucketTraffic {
                bucket: "carts".to_owned(),
                reads: 1000,
                writes: 0,
                read_bytes: 5000,
                written_bytes: 0,
            };
            let traffic = Traffic {
                node: String::new(),
                region: region.to_owned(),
                since: Some(String::new()),
                counted_seconds: hours * 3600.0,
                buckets: vec![bucket],
            };
            survey.add(traffic, &[]);
        }
        let asked = &survey.buckets["carts"];
        let reads = |region: &str| (asked.daily[region].reads, asked.daily[region].read_bytes);
        assert_eq!((reads("eu"), reads("us")), ((3000, 15_000), (24_000, 120_000)));
        assert_eq!((asked.counted, survey.counted_seconds), (3000, Some(3600.0)));
    }
}
