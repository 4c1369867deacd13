//! The source of a link, for commands that change both clusters.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use annulus_client::{Client, Link, LinkSettings};
use annulus_coordinator::MAX_SOURCE_ADDRESSES;

use super::{POLL, SOURCE, watch};
use crate::failure::Failure;

/// How long a new link may take to get its first answer.
const FIRST_ANSWER: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub(super) struct Credentials {
    /// File with the key and certificate of an administrator of the source
    #[arg(long, value_name = "FILE", help_heading = SOURCE)]
    source_certificate: Option<PathBuf>,
}

/// The source of a link.
pub(super) struct Source {
    pub(super) client: Client,
    /// The ID of the cluster that has the link.
    follower: String,
    /// A link from that cluster's bucket to the source's, without credentials.
    pub(super) back: LinkSettings,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Needs {
    AllNodes,
    EqualOwners,
}

impl Source {
    pub(super) async fn of(follower: &Client, link: &Link, credentials: &Credentials) -> Result<Source, Failure> {
        // This cluster's credentials in the environment must not go to the other one.
        let builder = Client::builder()
            .only_credentials(None, None)
            .on_unreached(crate::target::warn_of_unreached);
        let builder = match &credentials.source_certificate {
            Some(path) => builder.certificate(path),
            None if link.from.iter().any(|url| url.starts_with("https:")) => {
                return Err(Failure::new(
                    "the source has certificates; give the file of its administrator with --source-certificate",
                ));
            }
            None => builder,
        };
        let own = follower.cluster().await?;
        let addresses = own.nodes.into_iter().map(|node| node.http);
        Ok(Source {
            client: builder.build(&link.from)?,
            follower: own.cluster,
            back: LinkSettings {
                from: addresses.take(MAX_SOURCE_ADDRESSES).collect(),
                bucket: link.source_bucket.clone(),
                source_bucket: Some(link.bucket.clone()),
                accounts: link.accounts.then_some(true),
                ..LinkSettings::default()
            },
        })
    }

    /// Whether a link of the source makes its bucket follow the follower's.
    pub(super) fn leads_back(&self, link: &Link) -> bool {
        link.bucket == self.back.bucket
            && Some(&link.source_bucket) == self.back.source_bucket.as_ref()
            && link.source_cluster.as_ref() == Some(&self.follower)
    }

    /// Adds a link at the source, and waits for its first answer. If there is none, it removes the link again, and says why.
    pub(super) async fn add_link(&self, name: &str, settings: &LinkSettings) -> Result<Result<Link, String>, Failure> {
        let link = self.client.put_link(name, settings).await?;
        // A large bucket need not be copied first.
        let link = watch(&self.client, link, FIRST_ANSWER, |link| link.source_cluster.is_some()).await;
        let checked = working(link);
        if checked.is_err() {
            self.client.remove_link(name).await?;
        }
        Ok(checked)
    }

    /// Why the source may have writes that none of its running owners has. A node that is away would not know that it must refuse writes.
    pub(super) async fn lacks(&self, needs: Needs) -> Result<Option<String>, Failure> {
        let overview = self.client.overview().await?;
        Ok(overview.nodes.iter().find_map(|node| {
            let name = &node.member.name;
            match &node.report {
                None => node
                    .in_ring
                    .then(|| format!("node {name} of the source does not answer")),
                Some(_) if needs == Needs::AllNodes => None,
                Some(report) if !report.hints.is_empty() => {
                    Some(format!("node {name} of the source has hints to deliver"))
                }
                Some(report) => {
                    let is_complete = report.partitions_recovering == 0 && report.unreached.is_empty();
                    (!is_complete)
                        .then(|| format!("node {name} of the source is recovering, or does not reach all others"))
                }
            }
        }))
    }

    pub(super) async fn wait_until_settled(&self, end: Instant) -> Result<(), Failure> {
        loop {
            match self.lacks(Needs::EqualOwners).await? {
                None => return Ok(()),
                Some(why) if Instant::now() >= end => return Err(Failure::new(why)),
                Some(_) => tokio::time::sleep(5 * POLL).await,
            }
        }
    }
}

/// The link back, or why it does not work.
pub(super) fn working(back: Link) -> Result<Link, String> {
    let has_no_answer = back.source_cluster.is_none().then_some("it gets no answer");
    match back.error.as_deref().or(has_no_answer) {
        Some(why) => Err(format!("its link {} to this cluster fails: {why}", back.name)),
        None => Ok(back),
    }
}
