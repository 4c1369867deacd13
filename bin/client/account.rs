//! `annulus account`: who may use the cluster with a token, and for what.

use std::{
    ffi::OsString,
    os::unix::ffi::OsStringExt as _,
    time::{Duration, SystemTime},
};

use annulus_client::{
    Account as Stored, AccountChange, AccountLimits, AccountSettings, Condition, Error, JsonKey, May, Outcome, Right,
};

use super::{failure::Failure, output, table::Table, target::Target};
use crate::config::Size;

// Not a doc comment: clap would show it instead of the command's description.
#[derive(clap::Subcommand)]
pub(crate) enum Account {
    /// Create an account, and print its token; no node can show it again
    Add(Settings),
    /// Replace all rights and limits of an account; it keeps its token
    Set(Settings),
    /// Show all accounts
    List {
        #[command(flatten)]
        target: Target,
    },
    /// Give an account a new token, and print it; the old one ends at once
    Token(Named),
    /// Remove an account; its token ends at once
    Remove(Named),
}

#[derive(clap::Args)]
pub(crate) struct Named {
    /// The name of the account: 1 to 64 characters from a-z A-Z 0-9 . _ -
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Args)]
pub(crate) struct Settings {
    /// It may read the keys of a bucket, or those with a prefix; '*' stands for all buckets. Can be repeated
    #[arg(long, value_name = "BUCKET[/PREFIX]")]
    read: Vec<OsString>,
    /// It may read, write and delete them. Can be repeated
    #[arg(long, value_name = "BUCKET[/PREFIX]")]
    write: Vec<OsString>,
    /// It may see metrics and the state of the cluster
    #[arg(long)]
    monitor: bool,
    /// It may do everything
    #[arg(long)]
    admin: bool,
    /// Its token ends after a time such as 90d, or at one such as 2027-01-31T18:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_expiry)]
    expires: Option<String>,
    /// Requests per second at each node
    #[arg(long, value_name = "COUNT")]
    max_requests: Option<u64>,
    /// Bytes per second at each node, such as 10MiB
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<Size>,
    /// Open connections to each node
    #[arg(long, value_name = "COUNT")]
    max_connections: Option<u64>,
    #[command(flatten)]
    named: Named,
}

impl Account {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Add(settings) => {
                let Named { name, target } = &settings.named;
                let (client, given) = (target.client()?, settings.given()?);
                match client.put_account(name, &given, &Condition::Absent).await {
                    Err(error) if error.status() == Some(412) => Err(Failure::new(format!(
                        "account {name} exists already; `annulus account set` changes its rights, and `annulus account token` its token"
                    ))),
                    change => show(&change.map_err(failure)?, target),
                }
            }
            Self::Set(settings) => {
                let Named { name, target } = &settings.named;
                let (client, given) = (target.client()?, settings.given()?);
                // Without the condition, this could create an account that somebody has just removed.
                let exists = Condition::Matches(client.account(name).await?.etag);
                show(
                    &client.put_account(name, &given, &exists).await.map_err(failure)?,
                    target,
                )
            }
            Self::List { target } => match &target.client()?.accounts().await?[..] {
                accounts if target.json => output::json(&accounts),
                [] => output::line("there are no accounts"),
                accounts => table(accounts),
            },
            Self::Token(Named { name, target }) => {
                show(&target.client()?.replace_token(&name).await.map_err(failure)?, &target)
            }
            Self::Remove(Named { name, target }) => {
                warn_of(&target.client()?.delete_account(&name).await.map_err(failure)?);
                if target.json {
                    Ok(())
                } else {
                    output::line(format!("account {name} is removed"))
                }
            }
        }
    }
}

impl Settings {
    fn given(&self) -> Result<AccountSettings, Failure> {
        let read = self.read.iter().map(|keys| right(keys, May::Read));
        let write = self.write.iter().map(|keys| right(keys, May::Write));
        Ok(AccountSettings {
            rights: read.chain(write).collect::<Result<_, _>>()?,
            admin: self.admin,
            monitor: self.monitor,
            limits: AccountLimits {
                requests: self.max_requests,
                bytes: self.max_bytes.map(|size| size.0),
                connections: self.max_connections,
            },
            expires: self.expires.clone(),
        })
    }
}

fn right(keys: &OsString, may: May) -> Result<Right, Failure> {
    let keys = keys.clone().into_vec();
    let mut parts = keys.splitn(2, |byte| *byte == b'/');
    let (bucket, prefix) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    if prefix.ends_with(b"*") {
        let shown = output::key(&keys);
        return Err(Failure::Usage(format!(
            "{shown}: a prefix is no pattern; leave out the `*`"
        )));
    }
    Ok(Right {
        bucket: String::from_utf8_lossy(bucket).into_owned(),
        prefix: JsonKey(prefix.to_vec()),
        may,
    })
}

fn parse_expiry(text: &str) -> Result<String, String> {
    const LONGEST: Duration = Duration::from_secs(1000 * 365 * 24 * 3600);
    let after = humantime::parse_duration(text).ok().filter(|after| *after <= LONGEST);
    let time = after.map(|after| SystemTime::now() + after);
    let time = time.or_else(|| humantime::parse_rfc3339(text).ok());
    let time = time.ok_or("use a duration such as 90d, or a time such as 2027-01-31T18:00:00Z")?;
    Ok(humantime::format_rfc3339_millis(time).to_string())
}

/// The usual advice is about keys.
pub(super) fn failure(error: Error) -> Failure {
    let advice = match (error.outcome(), error.status()) {
        (Some(Outcome::Unknown), _) => {
            "Nodes that have the change keep it, and pass it on when they reach the others. If a new token was lost, `annulus account token` \
             makes another one."
        }
        (_, Some(409 | 412)) if error.problem().is_some_and(|problem| !problem.kind.ends_with("in-use")) => {
            "`annulus account list` shows the accounts as they are now."
        }
        (_, Some(503)) => "`annulus status` shows which nodes are down.",
        _ => return error.into(),
    };
    Failure::Failed {
        message: error.to_string(),
        advice: Some(advice),
    }
}

pub(super) fn warn_of(unreached: &[String]) {
    if !unreached.is_empty() {
        let names = unreached.join(", ");
        eprintln!(
            "warning: not confirmed by {names}; a node that runs but is cut off goes by the earlier state until it reaches the others"
        );
    }
}

/// Prints a new token alone, so that it can be redirected to a file.
fn show(change: &AccountChange, target: &Target) -> Result<(), Failure> {
    warn_of(&change.unreached);
    match &change.token {
        _ if target.json => output::json(change),
        Some(token) => output::line(token),
        None => table(std::slice::from_ref(&change.account)),
    }
}

fn table(accounts: &[Stored]) -> Result<(), Failure> {
    let mut table = Table::new(["ACCOUNT", "MAY", "LIMITS", "EXPIRES"]);
    for Stored {
        name,
        settings,
        expired,
        ..
    } in accounts
    {
        let roles = [(settings.admin, "everything"), (settings.monitor, "monitor")];
        let roles = roles
            .into_iter()
            .filter(|(has, _)| *has)
            .map(|(_, role)| role.to_owned());
        let limits = [
            settings.limits.requests.map(|count| format!("{count} requests/s")),
            settings.limits.bytes.map(|count| format!("{}/s", output::bytes(count))),
            settings.limits.connections.map(|count| format!("{count} connections")),
        ];
        let expires = settings.expires.as_deref().unwrap_or("never");
        table.row([
            name.clone(),
            listed(roles.chain(settings.rights.iter().map(in_words)), "nothing"),
            listed(limits.into_iter().flatten(), "none"),
            format!("{expires}{}", if *expired { " (expired)" } else { "" }),
        ]);
    }
    table.print()
}

fn in_words(Right { bucket, prefix, may }: &Right) -> String {
    let may = if *may == May::Read { "read" } else { "write" };
    match &prefix.0[..] {
        [] => format!("{may} {bucket}"),
        prefix => format!("{may} {bucket}/{}", output::key(prefix)),
    }
}

fn listed(items: impl Iterator<Item = String>, otherwise: &str) -> String {
    let items: Vec<String> = items.collect();
    if items.is_empty() {
        otherwise.to_owned()
    } else {
        items.join(", ")
    }
}
