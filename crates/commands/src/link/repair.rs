//! `annulus link repair`, and the result of comparing a bucket with its source.

use std::{
    cell::Cell,
    time::{Duration, Instant, SystemTime},
};

use annulus_client::{
    ALL_BUCKETS, AccountSettings, Client, Condition, JsonKey, Keep, Link, LinkSettings, May, Outcome, Right, Verified,
};
use annulus_coordinator::LinkTask;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    FIRST_ANSWER, check_complete, finish, followers, read_authorities,
    source::{Credentials, Source},
};
use crate::{consent::Consent, failure::Failure, output, target::Target, until_interrupted};

/// The account of a temporary link expires after this time, in case the command is killed.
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
    consent: Consent,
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
        let client = self.target.client()?;
        let link = match self.keep {
            Kept::Source => {
                self.ask(&client).await?;
                self.resolve(&client, Keep::Source).await?
            }
            Kept::Both => self.keep_both(&client).await?,
        };
        report(&link, &self.target)
    }

    /// Compares all keys, to show what `--keep source` would drop.
    async fn ask(&self, client: &Client) -> Result<(), Failure> {
        if self.consent.yes {
            return Ok(());
        }
        let link = client.verify_link(&self.name).await?;
        let compared = finish(client, LinkTask::Verify, link.clone(), None).await;
        let mut lines = Vec::new();
        match compared.and_then(|link| verification(&link).cloned()) {
            Ok(Verified { different: 0, .. }) => {}
            Ok(Verified { different, keys, .. }) => {
                lines.extend(keys.iter().map(|key| output::key(&key.0)));
                lines.push(format!("Keys that differ from the source: {different}."));
            }
            Err(Failure::Failed { message, .. }) => lines.push(format!("Any key may differ, because {message}.")),
            Err(failure) => return Err(failure),
        }
        if !link.standby {
            lines.push(format!(
                "Link {} is no standby, so clients may have written here.",
                self.name
            ));
        }
        if lines.is_empty() {
            return Ok(());
        }
        let question = "The repair drops the writes that only this cluster has. If the source has lost data, these may be its last copies. \
            `--keep both` keeps them. Drop them?";
        self.consent.ask(&format!("{}\n{question}", lines.join("\n")))
    }

    async fn keep_both(&self, client: &Client) -> Result<Link, Failure> {
        let source = Source::of(client, &client.link(&self.name).await?, &self.source).await?;
        let links = source.client.links().await?;
        if followers(&source.client, &source.back.bucket).await?.len() > 1 {
            eprintln!(
                "annulus: other clusters follow the source too; if one of them is further ahead, its link will stop; run `link repair --keep \
                 both` there too, to give the source its later writes and deletes"
            );
        }
        let link = self.resolve(client, Keep::Both).await?;
        let (verified, temporary) = (verification(&link)?, self.temporary_name(client).await?);
        // The writes of a bucket that takes some are no differences, but the source must get them too.
        let is_equal = link.standby && verified.repaired + verified.different == 0;
        if is_equal && links.iter().all(|other| other.name != temporary) {
            return Ok(link);
        }
        let is_back = |back: &&Link| source.leads_back(back) && back.name != temporary;
        // The repair may have ended the wait of a new link back.
        let links = source.client.links().await?;
        let brought = match links.iter().find(is_back) {
            Some(back) => drain(&source, &back.name).await,
            None => self.bring_home(client, &link, &source, &temporary).await,
        };
        brought.map_err(|failure| {
            let otherwise = if link.standby || link.differs {
                format!("use `annulus link repair {} --keep source`", self.name)
            } else {
                "delete the values that you do not want here".to_owned()
            };
            failure.and(&format!(
                "this bucket keeps what it has; repeat the command when the cause is gone, or {otherwise}"
            ))
        })?;
        if !self.target.json {
            let _ = output::line("the source now has the writes and deletes of this bucket");
        }
        until_interrupted(finish(
            client,
            LinkTask::Verify,
            client.verify_link(&self.name).await?,
            None,
        ))
        .await
    }

    /// It is the same each time, so that a repeated command clears up after one that was killed.
    async fn temporary_name(&self, client: &Client) -> Result<String, Failure> {
        let identity = format!("{:?}", (client.cluster().await?.cluster, &self.name));
        Ok(format!("repair-{:08x}", xxh3_64(identity.as_bytes()) as u32))
    }

    /// Lets the link resolve the differences. If it cannot do so now, it must not do so later, when the source may have another state.
    async fn resolve(&self, client: &Client, keep: Keep) -> Result<Link, Failure> {
        let task = LinkTask::Repair(match keep {
            Keep::Source => annulus_coordinator::Keep::Source,
            Keep::Both => annulus_coordinator::Keep::Both,
        });
        let is_refused = Cell::new(false);
        let repair = async || {
            let ordered = client.repair_link(&self.name, keep).await;
            is_refused.set(
                ordered
                    .as_ref()
                    .is_err_and(|error| error.outcome() == Some(Outcome::None)),
            );
            finish(client, task, ordered?, None).await
        };
        let begun = Instant::now();
        let mut repaired = until_interrupted(repair()).await;
        if is_refused.get() {
            return repaired;
        }
        // A link ends a repair if it learns that its source was restored. So soon, that was before this command.
        if repaired
            .as_ref()
            .is_ok_and(|link| link.differs && link.verified.is_none())
            && begun.elapsed() < 2 * FIRST_ANSWER
        {
            repaired = until_interrupted(repair()).await;
        }
        let link = match repaired {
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
            // The repair goes on if nobody reads its output.
            let _ = output::line(format!("keys repaired: {repaired}"));
        }
        Ok(link)
    }

    /// Lets the source follow this bucket for a moment, by a link of this name.
    async fn bring_home(&self, client: &Client, link: &Link, source: &Source, temporary: &str) -> Result<(), Failure> {
        let is_other = |other: &&Link| other.concerns(&link.bucket) && other.name != link.name;
        if let Some(other) = client.links().await?.iter().find(is_other) {
            return Err(Failure::new(format!(
                "the source got nothing, because it would also get all keys of link {}",
                other.name
            )));
        }
        let needs_account = client.security().await?.tls;
        let mut settings = source.back.clone();
        settings.accounts = None;
        if needs_account {
            self.grant(client, temporary, &mut settings).await?;
        }
        let brought = match source.add_link(temporary, &settings).await {
            Ok(Ok(_)) => {
                let drained = drain(source, temporary).await;
                let removed = source.client.remove_link(temporary).await;
                drained.and(removed.map_err(Failure::from))
            }
            Ok(Err(why)) => Err(Failure::new(format!(
                "the source must be able to follow this cluster, but {why}"
            ))),
            Err(failure) => Err(failure),
        };
        // The source leaves without waiting for an answer, and needs the account for that.
        for consumer in client.consumers().await? {
            if consumer.name.ends_with(temporary) {
                let _ = client.delete_consumer(&consumer.name).await;
            }
        }
        if needs_account {
            client.delete_account(temporary).await?;
        }
        brought
    }

    /// Gives a link the credentials to read its source bucket in this cluster.
    async fn grant(&self, client: &Client, account: &str, link: &mut LinkSettings) -> Result<(), Failure> {
        // First, so that a failure leaves no account behind.
        link.authority = self
            .target
            .authority_file()
            .as_deref()
            .map(read_authorities)
            .transpose()?;
        let right = Right {
            bucket: link.source_bucket.clone().unwrap_or_default(),
            prefix: JsonKey(Vec::new()),
            may: May::Read,
        };
        let settings = AccountSettings {
            admin: link.bucket == ALL_BUCKETS,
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
        Ok(())
    }
}

async fn drain(source: &Source, name: &str) -> Result<(), Failure> {
    let client = &source.client;
    let drained = async { finish(client, LinkTask::Drain, client.drain_link(name).await?, None).await };
    let Err(failure) = until_interrupted(drained).await else {
        return Ok(());
    };
    let link = client.link(name).await.ok().filter(|link| link.differs);
    // The rest of the error is advice about that link, which may be a temporary one.
    Err(
        match link.as_ref().and_then(|link| link.error.as_deref()?.split("; ").next()) {
            Some(why) => Failure::new(format!(
                "the source cannot take all keys of this bucket; its link from this cluster says: {why}"
            )),
            None => failure.and("that link is at the source"),
        },
    )
}

/// Prints the result of a link's last verification. Fails if keys differ.
pub(super) fn report(link: &Link, target: &Target) -> Result<(), Failure> {
    if target.json {
        output::json(link)?;
        return equal(link).and_then(|_| check_complete(link));
    }
    for key in link.verified.iter().flat_map(|verified| &verified.keys) {
        output::line(output::key(&key.0))?;
    }
    output::line(equal(link)?)?;
    check_complete(link)?;
    if !link.standby {
        let name = &link.name;
        eprintln!("annulus: link {name} is no standby, so what clients have written or deleted here does not count");
    }
    Ok(())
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
