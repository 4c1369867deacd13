//! `annulus link`: buckets that follow buckets of other clusters.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use annulus_client::{Client, Link as Shown, LinkSettings, LinkState, Page};
use annulus_coordinator::{LINK_CONSUMER_PREFIX, MAX_SOURCE_ADDRESSES};

use super::{failure::Failure, output, table::Table, target::Target};

/// How often a command looks at a link that it waits for.
const POLL: Duration = Duration::from_millis(100);
/// `link add` waits so long for the source's first answer, to show at once what is wrong.
const FIRST_ANSWER: Duration = Duration::from_secs(2);

const SOURCE: &str = "Credentials for the source";

// Not a doc comment: clap would show it instead of the command's description.
#[derive(clap::Subcommand)]
pub(crate) enum Link {
    /// Make a bucket follow a bucket of another cluster, or change a link
    Add(Add),
    /// Show all links, and how far they are behind
    List {
        #[command(flatten)]
        target: Target,
    },
    /// Let clients write to a standby at once, also if its source is lost
    ///
    /// The link goes on. If the source returns, the writes that had not arrived are merged.
    Promote {
        name: String,
        #[command(flatten)]
        target: Target,
    },
    /// Swap a standby and its source, without losing a write
    ///
    /// The source becomes a standby of this cluster, and refuses writes. Once this cluster has all its writes, it is promoted.
    Switch(Switch),
    /// End a link; the bucket keeps its keys
    Remove {
        name: String,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(clap::Args)]
pub(crate) struct Add {
    /// The name of the link: 1 to 64 characters from a-z A-Z 0-9 . _ -
    name: String,
    /// The bucket in this cluster
    #[arg(long)]
    bucket: String,
    /// Nodes of the other cluster, the source; give several, separated by commas, to survive the failure of one
    #[arg(long, required = true, value_delimiter = ',', value_name = "URL")]
    from: Vec<String>,
    /// The bucket at the source [default: --bucket]
    #[arg(long, value_name = "BUCKET")]
    source_bucket: Option<String>,
    /// Refuse clients' writes to the bucket until it is promoted
    #[arg(long)]
    standby: bool,
    /// File with the token of an account at the source that may read the bucket
    #[arg(long, value_name = "FILE", help_heading = SOURCE)]
    source_token_file: Option<PathBuf>,
    /// The source's ca.pem [default: the authorities of each node's system]
    #[arg(long, value_name = "FILE", help_heading = SOURCE)]
    source_authority: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Args)]
pub(crate) struct Switch {
    /// The standby's link
    name: String,
    /// Give up after this time; the source then refuses writes until you switch again or promote one side
    #[arg(long, default_value = "5m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// File with the key and certificate of an administrator of the source
    #[arg(long, value_name = "FILE", help_heading = SOURCE)]
    source_certificate: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

impl Link {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Add(add) => add.run().await,
            Self::Switch(switch) => switch.run().await,
            Self::List { target } => match target.client()?.links().await? {
                links if target.json => output::json(&links),
                links if links.is_empty() => output::line("there are no links"),
                links => show(&links),
            },
            Self::Promote { name, target } => {
                let client = target.client()?;
                let link = client.promote_link(&name).await?;
                if target.json {
                    return output::json(&link);
                }
                say_who_takes_writes(&client, &link).await?;
                match (&link.current_at, link.state) {
                    (_, LinkState::Following) => output::line(
                        "the source was running a moment ago, and may still take writes, which the link merges; `annulus link switch` would stop them",
                    ),
                    (Some(at), _) => output::line(format!(
                        "it has all writes of the source until {at}, {} ago; later ones are merged if the source returns",
                        seconds(link.behind_seconds)
                    )),
                    (None, _) => output::line(
                        "it has never caught up with the source, so it lacks keys; they are merged if the source returns",
                    ),
                }
            }
            Self::Remove { name, target } => {
                target.client()?.remove_link(&name).await?;
                if target.json {
                    return Ok(());
                }
                output::line(format!("link {name} is removed; its bucket keeps its keys"))
            }
        }
    }
}

impl Add {
    async fn run(self) -> Result<(), Failure> {
        let settings = LinkSettings {
            from: self.from,
            bucket: self.bucket,
            source_bucket: self.source_bucket,
            standby: self.standby.then_some(true),
            token: self.source_token_file.as_deref().map(read_text).transpose()?,
            authority: self.source_authority.as_deref().map(read_text).transpose()?,
        };
        let client = self.target.client()?;
        let has_other_keys = self.standby && has_unlinked_keys(&client, &settings.bucket).await.unwrap_or(false);
        let link = client.put_link(&self.name, &settings).await?;
        let link = watch(&client, link, FIRST_ANSWER, |_| false).await;
        if self.target.json {
            return output::json(&link);
        }
        show(&[link])?;
        if has_other_keys {
            output::line(format!(
                "bucket {} had keys already, and keeps them beside those of the source; imported ones become siblings, or count twice; \
                 for an exact copy, begin with an empty bucket",
                settings.bucket
            ))?;
        }
        Ok(())
    }
}

/// Whether a bucket has keys, although it neither follows another cluster nor is followed by one.
async fn has_unlinked_keys(client: &Client, bucket: &str) -> Result<bool, Failure> {
    let follows = client.links().await?.iter().any(|link| link.bucket == bucket);
    let consumers = client.consumers().await?;
    let is_followed = consumers
        .iter()
        .any(|consumer| consumer.bucket == bucket && consumer.name.starts_with(LINK_CONSUMER_PREFIX));
    Ok(!follows && !is_followed && !client.list(bucket, &Page::default()).await?.keys.is_empty())
}

impl Switch {
    async fn run(self) -> Result<(), Failure> {
        let (name, end) = (&self.name, Instant::now() + self.timeout);
        let client = self.target.client()?;
        let link = client.link(name).await?;
        if !link.standby {
            return Err(Failure::new(format!(
                "link {name} is not a standby; send this command to the cluster that should take the writes"
            )));
        }
        if link.state != LinkState::Following {
            let why = link
                .error
                .map_or_else(|| "is still copying".to_owned(), |error| format!("is failing: {error}"));
            return Err(Failure::new(format!(
                "link {name} {why}; nothing was changed; if the source is lost, use `annulus link promote`"
            )));
        }
        let source = self.source_client(&link)?;
        if let Some(why) = source_lacks(&source, Needs::AllNodes)
            .await
            .map_err(|failure| failure.and("nothing was changed"))?
        {
            return Err(Failure::new(format!(
                "{why}, so a switch could miss writes; nothing was changed; start it or remove it from the ring, or use `annulus link promote`"
            )));
        }
        let back = self.make_standby(&client, &source, &link).await?;
        let meanwhile = format!(
            "both sides refuse writes now; switch again, or undo this at the source with `annulus link promote {back}`"
        );
        self.say(format!(
            "the source refuses writes, and follows this cluster by its link {back}"
        ))?;
        let drained = async {
            wait_until_settled(&source, end).await?;
            wait_until_drained(&client, name, end).await
        };
        drained.await.map_err(|failure| failure.and(&meanwhile))?;
        self.say("this cluster has all writes of the source")?;
        let link = client
            .promote_link(name)
            .await
            .map_err(|error| Failure::from(error).and(&meanwhile))?;
        if self.target.json {
            return output::json(&link);
        }
        say_who_takes_writes(&client, &link).await
    }

    fn source_client(&self, link: &Shown) -> Result<Client, Failure> {
        // This cluster's credentials in the environment must not go to the other one.
        let builder = Client::builder().only_credentials(None, None);
        let builder = match &self.source_certificate {
            Some(path) => builder.certificate(path),
            None if link.from.iter().any(|url| url.starts_with("https:")) => {
                return Err(Failure::new(
                    "the source has certificates; give the file of its administrator with --source-certificate",
                ));
            }
            None => builder,
        };
        Ok(builder.build(&link.from)?)
    }

    /// Makes the source's link to this cluster a standby, and adds one if there is none. Returns its name.
    async fn make_standby(&self, client: &Client, source: &Client, link: &Shown) -> Result<String, Failure> {
        let unchanged = |error| Failure::from(error).and("nothing was changed");
        let own = client.cluster().await.map_err(unchanged)?;
        let links = source.links().await.map_err(unchanged)?;
        let leads_here = |back: &&Shown| {
            (&back.bucket, &back.source_bucket) == (&link.source_bucket, &link.bucket)
                && back.source_cluster.as_ref() == Some(&own.cluster)
        };
        let add_it_first = |why: &str| {
            Failure::new(format!(
                "the source must be able to follow this cluster, but {why}; nothing was changed; run \
                 `annulus link add NAME --bucket {} --source-bucket {} --from URL` there first, without --standby",
                link.source_bucket, link.bucket
            ))
        };
        let mut settings = LinkSettings {
            from: own
                .nodes
                .iter()
                .map(|node| node.http.clone())
                .take(MAX_SOURCE_ADDRESSES)
                .collect(),
            bucket: link.source_bucket.clone(),
            source_bucket: Some(link.bucket.clone()),
            ..LinkSettings::default()
        };
        let (back, is_new) = match links.iter().find(leads_here) {
            Some(back) => (back.clone(), false),
            None if links.iter().any(|other| other.name == link.name) => {
                return Err(add_it_first(&format!(
                    "it has a link named {} that does not lead here",
                    link.name
                )));
            }
            None if client.security().await.is_ok_and(|security| security.tls) => {
                return Err(add_it_first(
                    "this cluster requires a token (--source-token-file and --source-authority)",
                ));
            }
            None => (source.put_link(&link.name, &settings).await?, true),
        };
        // Otherwise the new primary would have no standby. A large bucket need not be copied first.
        let back = watch(source, back, 5 * FIRST_ANSWER, |back| {
            is_new && back.source_cluster.is_some()
        })
        .await;
        if back.error.is_some() || back.source_cluster.is_none() {
            if is_new {
                source.remove_link(&back.name).await?;
            }
            let why = back.error.as_deref().unwrap_or("it gets no answer");
            return Err(add_it_first(&format!(
                "its link {} to this cluster fails: {why}",
                back.name
            )));
        }
        (settings.from, settings.standby) = (back.from, Some(true));
        Ok(source.put_link(&back.name, &settings).await?.name)
    }

    fn say(&self, text: impl std::fmt::Display) -> Result<(), Failure> {
        if self.target.json { Ok(()) } else { output::line(text) }
    }
}

/// Looks at a link until it follows or fails, or has come far enough, or the time is over.
async fn watch(client: &Client, mut link: Shown, within: Duration, is_enough: impl Fn(&Shown) -> bool) -> Shown {
    let end = Instant::now() + within;
    while link.state == LinkState::Copying && !is_enough(&link) && Instant::now() < end {
        tokio::time::sleep(POLL).await;
        link = client.link(&link.name).await.unwrap_or(link);
    }
    link
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    AllNodes,
    EqualOwners,
}

/// Why the source's feed may lack writes. It reads only one owner of each key, and a node that is away would not know that it must refuse writes.
async fn source_lacks(source: &Client, needs: Needs) -> Result<Option<String>, Failure> {
    let overview = source.overview().await?;
    Ok(overview.nodes.iter().find_map(|node| {
        let name = &node.member.name;
        match &node.report {
            None => node
                .in_ring
                .then(|| format!("node {name} of the source does not answer")),
            Some(_) if needs == Needs::AllNodes => None,
            Some(report) if !report.hints.is_empty() => Some(format!("node {name} of the source has hints to deliver")),
            Some(report) => {
                let is_complete = report.partitions_recovering == 0 && report.unreached.is_empty();
                (!is_complete).then(|| format!("node {name} of the source is recovering, or does not reach all others"))
            }
        }
    }))
}

async fn wait_until_settled(source: &Client, end: Instant) -> Result<(), Failure> {
    loop {
        match source_lacks(source, Needs::EqualOwners).await? {
            None => return Ok(()),
            Some(why) if Instant::now() >= end => return Err(Failure::new(why)),
            Some(_) => tokio::time::sleep(5 * POLL).await,
        }
    }
}

/// Waits until the link has found nothing new for a whole heartbeat that began after this call. That is long enough for the source's owners to
/// catch up with each other.
async fn wait_until_drained(client: &Client, name: &str, end: Instant) -> Result<(), Failure> {
    const HEARTBEAT: Duration = Duration::from_secs(2);
    let current_at = |link: &Shown| humantime::parse_rfc3339(link.current_at.as_ref()?).ok();
    let mut last = client.link(name).await?;
    // Times of the cluster are compared only with each other, because this machine's clock may differ.
    let (first, mut quiet_since) = (current_at(&last), None);
    while Instant::now() < end {
        tokio::time::sleep(POLL).await;
        let link = client.link(name).await?;
        let at = current_at(&link).filter(|at| Some(*at) > first);
        if quiet_since.is_none() || link.applied != last.applied {
            quiet_since = at;
        }
        if at
            .zip(quiet_since)
            .is_some_and(|(at, since)| at + POLL >= since + HEARTBEAT)
        {
            return Ok(());
        }
        last = link;
    }
    let why = last
        .error
        .unwrap_or_else(|| "it still gets changes; does another link write to the source?".to_owned());
    Err(Failure::new(format!("link {name} has not caught up in time: {why}")))
}

async fn say_who_takes_writes(client: &Client, link: &Shown) -> Result<(), Failure> {
    let links = client.links().await?;
    output::line(
        match links
            .iter()
            .find(|other| other.standby && other.bucket == link.bucket && other.name != link.name)
        {
            Some(other) => format!(
                "bucket {} still refuses writes, because link {} is a standby too",
                link.bucket, other.name
            ),
            None => format!("bucket {} takes writes", link.bucket),
        },
    )
}

/// Reads a token or a certificate, without the byte order mark that editors on Windows add.
fn read_text(path: &Path) -> Result<String, Failure> {
    let text = crate::files::read_text(path)
        .map_err(|error| Failure::new(format!("{}: cannot read it: {error}", path.display())))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn seconds(seconds: f64) -> String {
    if seconds < 100.0 {
        format!("{seconds:.2} s")
    } else {
        humantime::format_duration(Duration::from_secs(seconds as u64)).to_string()
    }
}

fn show(links: &[Shown]) -> Result<(), Failure> {
    let mut table = Table::new([
        "LINK", "BUCKET", "STANDBY", "STATE", "BEHIND", "APPLIED", "NODE", "FROM",
    ]);
    for link in links {
        let other_bucket = (link.source_bucket != link.bucket).then(|| format!(" (bucket {})", link.source_bucket));
        table.row([
            link.name.clone(),
            link.bucket.clone(),
            if link.standby { "yes" } else { "no" }.to_owned(),
            link.state.to_string(),
            seconds(link.behind_seconds),
            link.applied.to_string(),
            link.node.clone().unwrap_or_default(),
            link.from.join(",") + &other_bucket.unwrap_or_default(),
        ]);
    }
    table.print()?;
    for link in links {
        for text in link.error.iter().chain(&link.warning) {
            output::line(format!("{}: {text}", link.name))?;
        }
    }
    Ok(())
}
