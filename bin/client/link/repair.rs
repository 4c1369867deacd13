//! `annulus link repair`, and the result of comparing a bucket with its source.

use std::time::{Duration, SystemTime};

use annulus_client::{AccountSettings, Client, Condition, JsonKey, Keep, Link, LinkSettings, May, Right, Verified};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    finish, read_text,
    source::{Credentials, Source},
};
use crate::client::{failure::Failure, output, target::Target};

/// The account of a temporary link expires after this time, in case the command is interrupted.
const ACCOUNT_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(clap::Args)]
pub(crate) struct Repair {
    /// The link
    name: String,
    /// What to do with a key that differs
    #[arg(long)]
    keep: Kept,
    #[command(flatten)]
    source: Credentials,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Kept {
    /// Make it what the source has: drop what only this bucket has, and undo its deletes
    Source,
    /// Keep what only this bucket has, and bring its writes and deletes to the source
    Both,
}

impl Repair {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (client, name) = (self.target.client()?, &self.name);
        let link = match self.keep {
            Kept::Source => self.resolve(&client, Keep::Source).await?,
            Kept::Both => {
                let source = Source::of(&client, &client.link(name).await?, &self.source).await?;
                let links = source.client.links().await?;
                self.resolve(&client, Keep::Both).await?;
                let brought = self.bring_home(&client, &source, &links).await;
                brought.map_err(|failure| failure.and("this bucket keeps what it has; run the command again"))?;
                finish(&client, client.verify_link(name).await?, None).await?
            }
        };
        report(&link, &self.target)
    }

    /// Lets the link resolve the differences. If it cannot do so now, it must not do so later, when the source may have another state.
    async fn resolve(&self, client: &Client, keep: Keep) -> Result<Link, Failure> {
        let link = match finish(client, client.repair_link(&self.name, keep).await?, None).await {
            Ok(link) => link,
            Err(failure) => {
                return Err(failure.and(match client.verify_link(&self.name).await {
                    Ok(_) => "the repair has ended, and may have changed some keys",
                    Err(_) => "the repair may go on later; `annulus link verify` ends it",
                }));
            }
        };
        let repaired = verification(&link)?.repaired;
        if !self.target.json {
            output::line(format!("keys repaired: {repaired}"))?;
        }
        Ok(link)
    }

    /// Lets the source take what only this bucket has. Unless the source follows this bucket anyway, it does so for a moment.
    async fn bring_home(&self, client: &Client, source: &Source, links: &[Link]) -> Result<(), Failure> {
        // The same name each time, so that a repeated command clears up after an interrupted one.
        let identity = format!("{:?}", (client.cluster().await?.cluster, &self.name));
        let temporary = format!("repair-{:08x}", xxh3_64(identity.as_bytes()) as u32);
        if let Some(back) = links
            .iter()
            .find(|back| source.leads_back(back) && back.name != temporary)
        {
            return drain(source, &back.name).await;
        }
        let needs_account = client.security().await?.tls;
        let mut settings = source.back.clone();
        if needs_account {
            self.grant(client, &temporary, &mut settings).await?;
        }
        let brought = match source.add_link(&temporary, &settings).await {
            Ok(Ok(_)) => {
                let drained = drain(source, &temporary).await;
                let removed = source.client.remove_link(&temporary).await;
                drained.and(removed.map_err(Failure::from))
            }
            Ok(Err(why)) => Err(Failure::new(format!(
                "the source must be able to follow this cluster, but {why}"
            ))),
            Err(failure) => Err(failure),
        };
        // The source leaves without waiting for an answer, and needs the account for that.
        for consumer in client.consumers().await? {
            if consumer.name.ends_with(&temporary) {
                let _ = client.delete_consumer(&consumer.name).await;
            }
        }
        if needs_account {
            client.delete_account(&temporary).await?;
        }
        brought
    }

    /// Gives a link the credentials to read its source bucket in this cluster.
    async fn grant(&self, client: &Client, account: &str, link: &mut LinkSettings) -> Result<(), Failure> {
        let right = Right {
            bucket: link.source_bucket.clone().unwrap_or_default(),
            prefix: JsonKey(Vec::new()),
            may: May::Read,
        };
        let settings = AccountSettings {
            rights: vec![right],
            expires: Some(humantime::format_rfc3339_seconds(SystemTime::now() + ACCOUNT_LIFETIME).to_string()),
            ..AccountSettings::default()
        };
        link.token = match client
            .put_account(account, &settings, &Condition::default())
            .await?
            .token
        {
            None => client.replace_token(account).await?.token,
            token => token,
        };
        let pem = self.target.authority_file().as_deref().map(read_text).transpose()?;
        link.authority = pem.as_deref().map(certificates_in);
        Ok(())
    }
}

async fn drain(source: &Source, name: &str) -> Result<(), Failure> {
    let drained = async { finish(&source.client, source.client.drain_link(name).await?, None).await };
    drained
        .await
        .map(drop)
        .map_err(|failure| failure.and("that link is at the source"))
}

/// The certificates of a PEM file, without its key.
fn certificates_in(pem: &str) -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let bodies = pem.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
    bodies.map(|(body, _)| format!("{BEGIN}{body}{END}\n")).collect()
}

/// Prints the result of a link's last verification. Fails if keys differ.
pub(super) fn report(link: &Link, target: &Target) -> Result<(), Failure> {
    if target.json {
        output::json(link)?;
        return equal(link).map(drop);
    }
    for key in link.verified.iter().flat_map(|verified| &verified.keys) {
        output::line(output::key(&key.0))?;
    }
    output::line(equal(link)?)
}

fn verification(link: &Link) -> Result<&Verified, Failure> {
    link.verified.as_ref().ok_or_else(|| {
        let why = link.error.as_deref().unwrap_or("it was changed meanwhile");
        Failure::new(format!("link {} has not compared all keys: {why}", link.name))
    })
}

/// Says that the link's last verification has found no difference. Fails otherwise.
pub(super) fn equal(link: &Link) -> Result<String, Failure> {
    let verified = verification(link)?;
    let (compared, different) = (verified.compared, verified.different);
    if different == 0 {
        return Ok(format!("no key differs; compared: {compared}"));
    }
    let why = link.error.as_deref().unwrap_or("the link has stopped");
    Err(Failure::new(format!(
        "keys that differ: {different} of {compared}; {why}"
    )))
}
