//! `annulus bucket`: the settings that all keys of a bucket share.

mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use annulus_client::{
    Bucket as Declaration, BucketPatch, Buckets, Client, Conflicts, Consistency, Durability, Error, Patch, Quorum,
    RingChange, Survives,
};

use self::warnings::{running_change, warn_of_deletion, warn_of_settings};
use super::{consent::Consent, failure::Failure, output, ring_change, table::Table, target::Target};

// Not a doc comment: clap would show it instead of the command's description.
#[derive(clap::Subcommand)]
pub(crate) enum Bucket {
    /// Show all buckets that are declared or hold keys
    List(Target),
    /// Estimate the number of keys and the size of one copy of each bucket
    Sizes(Target),
    /// Show the declaration of a bucket
    Get {
        name: String,
        #[command(flatten)]
        target: Target,
    },
    /// Declare a bucket; if it is declared already, the settings that are left out stay as they are
    Declare(Set),
    /// Change some settings of a bucket; the others stay as they are
    Set(Set),
    Copy(super::bucket_copy::BucketCopy),
    /// Delete the declaration of an empty bucket
    Delete {
        name: String,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(clap::Args)]
pub(crate) struct Set {
    name: String,
    #[command(flatten)]
    settings: Settings,
    /// Settings that get the cluster's default again, such as ttl,home
    #[arg(long, value_name = "SETTING", value_delimiter = ',', value_parser = SETTINGS)]
    reset: Vec<String>,
    /// Let a strong bucket serve again after a standby was promoted without its keys; stop its programs first, and restore it afterwards
    #[arg(long)]
    accept_loss: bool,
    /// Only show what --n or --regions would move; change nothing, and check no other setting
    #[arg(long, conflicts_with_all = ["wait", "accept_loss"])]
    plan: bool,
    /// If this changes the ring, as a move does, wait until that has settled, and show the progress; Ctrl-C ends only the waiting
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: Target,
}

const SETTINGS: [&str; 11] = [
    "consistency",
    "n",
    "regions",
    "home",
    "r",
    "w",
    "sloppy",
    "durability",
    "conflicts",
    "ttl",
    "max-siblings",
];

#[derive(Default, PartialEq, clap::Args)]
struct Settings {
    /// eventual, or strong: reads and writes are linearizable, and need a majority of the copies
    #[arg(long, value_parser = parse_consistency)]
    consistency: Option<Consistency>,
    /// Copies of each key; another number moves a bucket that has keys
    #[arg(long)]
    n: Option<u8>,
    /// Copies of each key in each region, such as eu=3,us=3, instead of --n; other regions move a bucket that has keys
    #[arg(long, value_name = "REGION=COPIES", value_delimiter = ',', value_parser = parse_copies, conflicts_with = "n")]
    regions: Vec<(String, u8)>,
    /// The region whose nodes coordinate writes
    #[arg(long, value_name = "REGION")]
    home: Option<String>,
    #[arg(long, help = format!("Replicas that must answer a read: {}", Quorum::VALUES))]
    r: Option<Quorum>,
    #[arg(long, help = format!("Replicas that must acknowledge a write: {}", Quorum::VALUES))]
    w: Option<Quorum>,
    /// Whether fallbacks may answer for owners that are down
    #[arg(long, value_name = "true|false")]
    sloppy: Option<bool>,
    /// Where a replica must have stored a write before it acknowledges: disk or memory
    #[arg(long)]
    durability: Option<Durability>,
    /// Type of the bucket: siblings (keep all concurrent values), lww (show only the latest), counter, set or map
    #[arg(long, value_parser = parse_conflicts)]
    conflicts: Option<Conflicts>,
    /// How long values are kept, such as 24h
    #[arg(long)]
    ttl: Option<String>,
    /// Most concurrent values that a key may have
    #[arg(long)]
    max_siblings: Option<u32>,
}

fn parse_copies(text: &str) -> Result<(String, u8), String> {
    let (region, copies) = text.split_once('=').ok_or("write each region like eu=3")?;
    let copies = copies
        .trim()
        .parse()
        .map_err(|_| format!("{copies:?} is not a number of copies"))?;
    Ok((region.trim().to_owned(), copies))
}

fn parse_consistency(text: &str) -> Result<Consistency, String> {
    serde_json::from_value(text.into()).map_err(|_| "use eventual or strong".to_owned())
}

fn parse_conflicts(text: &str) -> Result<Conflicts, String> {
    serde_json::from_value(text.into()).map_err(|_| "use siblings, lww, counter, set or map".to_owned())
}

impl Bucket {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::List(target) => {
                let Buckets { buckets, complete } = target.client()?.all_buckets().await?;
                if buckets.is_empty() && complete && !target.json {
                    return output::line("no bucket is declared or holds keys");
                }
                show(&buckets, &target)?;
                let why = "buckets that are not declared may be missing, because too few nodes could name theirs";
                complete.ok_or_else(|| Failure::new(why))
            }
            Self::Sizes(target) => show_sizes(&target).await,
            Self::Get { name, target } => {
                let mut bucket = target.client()?.bucket(&name).await?;
                bucket.name = name;
                show(&[bucket], &target)
            }
            Self::Declare(declare) => declare.run().await,
            Self::Set(set) if set.is_empty() => {
                let text = "name at least one setting, such as --ttl 24h, or --reset ttl";
                Err(Failure::Usage(text.to_owned()))
            }
            Self::Set(set) => set.run().await,
            Self::Copy(copy) => copy.run().await,
            Self::Delete { name, target } => {
                let client = target.client()?;
                let deleted = client.delete_bucket(&name).await;
                deleted.map_err(|error| match error.status() {
                    Some(503) => Failure::from(error)
                        .advise("Deleting a bucket needs most owners of each key, or all nodes if its writes need fewer. `annulus status` shows which are down."),
                    _ => error.into(),
                })?;
                warn_of_deletion(&client, &name).await;
                target.confirm(&format!("the declaration of {name} is deleted"))
            }
        }
    }
}

async fn show_sizes(target: &Target) -> Result<(), Failure> {
    let sizes = target.client()?.bucket_sizes().await?;
    if target.json {
        return output::json(&sizes);
    }
    let mut table = Table::new(["NAME", "KEYS", "SIZE", "SAMPLE"]);
    for size in sizes {
        let (keys, bytes) = (size.keys.to_string(), output::bytes(size.bytes));
        let sample = format!("{} of its keys", size.sampled_keys);
        table.row(match size.sampled_keys {
            _ if size.sampled_share >= 1.0 => [size.bucket, keys, bytes, "all keys".to_owned()],
            0 => [size.bucket, "few or none".to_owned(), "?".to_owned(), sample],
            _ => [size.bucket, format!("≈ {keys}"), format!("≈ {bytes}"), sample],
        });
    }
    table.print()
}

impl Settings {
    fn declaration(self, name: &str) -> Result<Declaration, Failure> {
        let mut named = BTreeSet::new();
        if let Some((region, _)) = self.regions.iter().find(|(region, _)| !named.insert(region)) {
            return Err(Failure::Usage(format!("--regions names {region} twice")));
        }
        Ok(Declaration {
            name: name.to_owned(),
            consistency: self.consistency,

            n: self.n,
            regions: (!self.regions.is_empty()).then(|| self.regions.into_iter().collect()),
            home: self.home,
            r: self.r,
            w: self.w,
            sloppy: self.sloppy,
            durability: self.durability,
            conflicts: self.conflicts,
            ttl: self.ttl,
            max_siblings: self.max_siblings,
            declared: true,
            ..Declaration::default()
        })
    }
}

impl Set {
    fn is_empty(&self) -> bool {
        self.settings == Settings::default() && self.reset.is_empty() && !self.accept_loss && !self.plan
    }

    async fn run(self) -> Result<(), Failure> {
        let given = self.settings.declaration(&self.name)?;
        if self.plan {
            return show_plan(given, &self.target).await;
        }
        let (reset, changed) = (&self.reset, &mut Vec::new());
        let mut patch = BucketPatch {
            consistency: patch("consistency", given.consistency, reset, changed)?,
            n: patch("n", given.n, reset, changed)?,
            regions: patch("regions", given.regions, reset, changed)?,
            home: patch("home", given.home, reset, changed)?,
            r: patch("r", given.r, reset, changed)?,
            w: patch("w", given.w, reset, changed)?,
            sloppy: patch("sloppy", given.sloppy, reset, changed)?,
            durability: patch("durability", given.durability, reset, changed)?,
            conflicts: patch("conflicts", given.conflicts, reset, changed)?,
            ttl: patch("ttl", given.ttl, reset, changed)?,
            max_siblings: patch("max-siblings", given.max_siblings, reset, changed)?,
            accept_loss: self.accept_loss,
            confirm: self.consent.yes,
        };
        let client = self.target.client()?;
        let running_before = if self.wait { running_change(&client).await } else { None };
        let mut declared = match client.set_bucket(&self.name, &patch).await {
            Err(ref error)
                if let Some(lost) = error.problem().and_then(|problem| problem.facts.get("lost")?.as_str()) =>
            {
                let question = format!("Bucket {} has keys, and would lose {lost}. Go on?", self.name);
                self.consent.ask(&question)?;
                patch.confirm = true;
                client.set_bucket(&self.name, &patch).await?
            }
            declared => declared?,
        };
        warn_of_settings(&client, &declared, changed).await;
        if self.wait {
            // The answer for an empty bucket does not name the change. So wait for any change other than the one that was running before.
            let change = match declared.change.take() {
                None => running_change(&client)
                    .await
                    .filter(|id| Some(id) != running_before.as_ref()),
                named => named,
            };
            if let Some(id) = change {
                ring_change::show_until_settled(&client, id, self.target.json, false).await?;
            }
        }
        show(&[declared], &self.target)
    }
}

async fn show_plan(wanted: Declaration, target: &Target) -> Result<(), Failure> {
    let mut change = RingChange::default();
    match (wanted.regions, wanted.n) {
        (Some(regions), _) => change.regions = BTreeMap::from([(wanted.name, regions)]),
        (None, Some(n)) => change.n = BTreeMap::from([(wanted.name, n)]),
        (None, None) => return Err(Failure::Usage("--plan needs --n or --regions".to_owned())),
    }
    let plan = target.client()?.plan_ring(&change).await?;
    if target.json {
        output::json(&plan)
    } else {
        ring_change::print_plan(&plan)
    }
}

/// What the command line says about one setting.
fn patch<T>(
    name: &'static str,
    value: Option<T>,
    reset: &[String],
    changed: &mut Vec<&str>,
) -> Result<Patch<T>, Failure> {
    let is_reset = reset.iter().any(|setting| setting == name);
    changed.extend((is_reset || value.is_some()).then_some(name));
    match (value, is_reset) {
        (Some(_), true) => Err(Failure::Usage(format!(
            "--{name} and --reset {name} contradict each other"
        ))),
        (Some(value), false) => Ok(Patch::Set(value)),
        (None, true) => Ok(Patch::Reset),
        (None, false) => Ok(Patch::Keep),
    }
}

/// The declaration of a bucket. `None` if it is not declared.
pub(crate) async fn declaration_of(client: &Client, bucket: &str) -> Result<Option<Declaration>, Error> {
    match client.bucket(bucket).await {
        Ok(declaration) => Ok(Some(declaration)),
        Err(error) if error.status() == Some(404) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether a bucket is strong. `None` stands for one that is not declared.
pub(crate) fn is_strong(declaration: Option<&Declaration>) -> bool {
    declaration.is_some_and(|bucket| bucket.consistency == Some(Consistency::Strong))
}

/// For commands that save a bucket whose keys a link has left out. What they save must not look complete.
pub(crate) fn warn_of_lacking_keys(bucket: &str) {
    eprintln!(
        "warning: bucket {bucket} is strong, and a standby gets no keys of such buckets; save it from the primary"
    );
}

/// A declaration without the settings that have no meaning in it. Nodes show them, but refuse them.
pub(crate) fn declarable(mut bucket: Declaration) -> Declaration {
    if is_strong(Some(&bucket)) {
        (
            bucket.r,
            bucket.w,
            bucket.sloppy,
            bucket.durability,
            bucket.max_siblings,
        ) = (None, None, None, None, None);
    }
    bucket
}

/// A declaration for a backup or an archive. The cluster's own number of copies is left out, so that another cluster uses its own.
pub(crate) fn portable(mut bucket: Declaration, replicas: usize) -> Declaration {
    bucket
        .n
        .take_if(|n| bucket.regions.is_none() && usize::from(*n) == replicas);
    declarable(bucket)
}

/// A declaration as `GET /v1/buckets` shows it.
#[derive(serde::Serialize)]
struct Named<'a> {
    #[serde(rename = "bucket")]
    name: &'a str,
    #[serde(flatten)]
    bucket: &'a Declaration,
    #[serde(skip_serializing_if = "Option::is_none")]
    survives: Option<Survives>,
    #[serde(skip_serializing_if = "Option::is_none")]
    change: Option<&'a str>,
    declared: bool,
}

fn show(buckets: &[Declaration], target: &Target) -> Result<(), Failure> {
    if target.json {
        let named = buckets.iter().map(|bucket| Named {
            name: &bucket.name,
            bucket,
            survives: bucket.survives,
            change: bucket.change.as_deref(),
            declared: bucket.declared,
        });
        return output::json(&named.collect::<Vec<_>>());
    }
    for (name, id) in buckets
        .iter()
        .filter_map(|bucket| Some((&bucket.name, bucket.change.as_ref()?)))
    {
        eprintln!(
            "note: {name} is moving in change {id}; `annulus ring changes` shows its progress, `annulus ring cancel` cancels it"
        );
    }
    let mut table = Table::new([
        "BUCKET",
        "N",
        "REGIONS",
        "R",
        "W",
        "SLOPPY",
        "DURABILITY",
        "CONFLICTS",
        "TTL",
        "MAX SIBLINGS",
        "DECLARED",
        "CONSISTENCY",
        "SURVIVES",
    ]);
    for bucket in buckets.iter().cloned().map(declarable) {
        table.row([
            bucket.name.clone(),
            text(bucket.n),
            regions(&bucket),
            text(bucket.r),
            text(bucket.w),
            text(bucket.sloppy),
            text(bucket.durability),
            text(bucket.conflicts),
            bucket.ttl.clone().unwrap_or_default(),
            text(bucket.max_siblings),
            if bucket.declared { "yes" } else { "no" }.to_owned(),
            text(bucket.consistency.or(Some(Consistency::Eventual))),
            text(bucket.survives),
        ]);
    }
    table.print()
}

fn regions(bucket: &Declaration) -> String {
    let copies = bucket.regions.as_ref().map(shown).unwrap_or_default();
    match &bucket.home {
        Some(home) => format!("{copies}, home {home}"),
        None => copies,
    }
}

/// How many copies live in which region, such as `eu=3 us=3`.
pub(super) fn shown(copies: &BTreeMap<String, u8>) -> String {
    let copies: Vec<String> = copies
        .iter()
        .map(|(region, copies)| format!("{region}={copies}"))
        .collect();
    copies.join(" ")
}

/// A value as it is written in JSON, without quotes. The table shows missing ones as `-`.
fn text(value: Option<impl serde::Serialize>) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(text)) => text,
        Ok(serde_json::Value::Null) | Err(_) => String::new(),
        Ok(value) => value.to_string(),
    }
}
