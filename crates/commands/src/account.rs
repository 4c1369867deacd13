//! `annulus account`: who may use the cluster with a token, and for what.

use std::{
    ffi::OsString,
    os::unix::ffi::OsStringExt as _,
    path::PathBuf,
    str::FromStr,
    time::{Duration, SystemTime},
};

use annulus_client::{
    Account as Stored, AccountChange, AccountSettings, Condition, Error, JsonKey, May, Outcome, Right,
};
use annulus_security::Token;
use annulus_time::TimeError;

use super::{
    failure::Failure,
    output,
    secret_file::{Access, Prepared, SECRET},
    table::Table,
    target::Target,
};
use crate::units::Size;

// Not a doc comment: clap would show it instead of the command's description.
#[derive(clap::Subcommand)]
pub(crate) enum Account {
    /// Create an account, and print its token; no node can show it again
    Add {
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        destination: Destination,
    },
    /// Change what is given, and keep the rest; if any right is given, all rights are replaced
    Set(Settings),
    /// Show all accounts
    List(Target),
    /// Give an account a new token, and print it; the old one ends at once
    Token {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        destination: Destination,
    },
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
pub(crate) struct Destination {
    /// Write the token to this file instead; only you can read a new file, and a failure leaves an old one as it is
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// The value of a setting, or `None` for the word that removes it.
#[derive(Clone)]
struct Removable<T>(Option<T>);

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
    /// Its token ends after a time such as 90d, at one such as 2027-01-31T18:00:00Z, or never
    #[arg(long, value_name = "TIME", value_parser = parse_expiry)]
    expires: Option<Removable<String>>,
    /// Requests per second at each node, or none
    #[arg(long, value_name = "COUNT", value_parser = parse_limit::<u64>)]
    max_requests: Option<Removable<u64>>,
    /// Bytes per second at each node, such as 10MiB, or none
    #[arg(long, value_name = "SIZE", value_parser = parse_limit::<Size>)]
    max_bytes: Option<Removable<Size>>,
    /// Open connections to each node, or none
    #[arg(long, value_name = "COUNT", value_parser = parse_limit::<u64>)]
    max_connections: Option<Removable<u64>>,
    #[command(flatten)]
    named: Named,
}

impl Account {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Add { settings, destination } => {
                let Named { name, target } = &settings.named;
                let (client, given) = (target.client()?, settings.over(AccountSettings::default())?);
                let file = destination.prepare()?;
                match client.put_account(name, &given, &Condition::Absent).await {
                    Err(error) if error.status() == Some(412) => Err(Failure::new(format!(
                        "account {name} exists already; `annulus account set` changes its rights, and `annulus account token` its token"
                    ))),
                    change => deliver(change.map_err(failure)?, file, target),
                }
            }
            Self::Set(settings) => {
                let Named { name, target } = &settings.named;
                let client = target.client()?;
                let Stored {
                    settings: old, etag, ..
                } = client.account(name).await?;
                let (new, is_unchanged) = (settings.over(old)?, Condition::Matches(etag));
                show(
                    &client.put_account(name, &new, &is_unchanged).await.map_err(failure)?,
                    target,
                )
            }
            Self::List(target) => match &target.client()?.accounts().await?[..] {
                accounts if target.json => output::json(&accounts),
                [] => output::line("there are no accounts"),
                accounts => table(accounts),
            },
            Self::Token { named, destination } => {
                let (client, file) = (named.target.client()?, destination.prepare()?);
                let change = client.replace_token(&named.name).await;
                deliver(change.map_err(failure)?, file, &named.target)
            }
            Self::Remove(Named { name, target }) => {
                warn_of(&target.client()?.delete_account(&name).await.map_err(failure)?);
                target.confirm(&format!("account {name} is removed"))
            }
        }
    }
}

impl Settings {
    /// These settings, with the old ones for what is not given.
    fn over(&self, mut settings: AccountSettings) -> Result<AccountSettings, Failure> {
        let read = self.read.iter().map(|keys| right(keys, May::Read));
        let write = self.write.iter().map(|keys| right(keys, May::Write));
        let rights: Vec<Right> = read.chain(write).collect::<Result<_, _>>()?;
        if !rights.is_empty() || self.admin || self.monitor {
            (settings.rights, settings.admin, settings.monitor) = (rights, self.admin, self.monitor);
        }
        let limits = &mut settings.limits;
        limits.requests = self.max_requests.as_ref().map_or(limits.requests, |count| count.0);
        limits.connections = self
            .max_connections
            .as_ref()
            .map_or(limits.connections, |count| count.0);
        limits.bytes = self.max_bytes.as_ref().map_or(limits.bytes, |size| Some(size.0?.0));
        settings.expires = self.expires.clone().map_or(settings.expires, |time| time.0);
        Ok(settings)
    }
}

impl Destination {
    /// Call this before the token is made: the old one ends then, and no node can show the new one again.
    fn prepare(&self) -> Result<Option<Prepared>, Failure> {
        let access = Access {
            mode: SECRET,
            owner_of: None,
        };
        let prepare = |path| Prepared::new(path, &" ".repeat(Token::BYTES + 1), access);
        let file = self.output.as_deref().map(prepare).transpose();
        file.map_err(|failure| failure.and("nothing was changed"))
    }
}

/// Stores the new token in its file, or else prints it.
fn deliver(mut change: AccountChange, file: Option<Prepared>, target: &Target) -> Result<(), Failure> {
    if let Some(file) = file
        && let Some(token) = change.token.take()
    {
        let written = file.store_instead(&format!("{token}\n"));
        written.map_err(|failure| failure.and("the token is lost; `annulus account token` makes another one"))?;
    }
    show(&change, target)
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

fn parse_limit<T: FromStr>(text: &str) -> Result<Removable<T>, T::Err> {
    (text != "none").then(|| text.parse()).transpose().map(Removable)
}

fn parse_expiry(text: &str) -> Result<Removable<String>, String> {
    const LONGEST: Duration = Duration::from_secs(1000 * 365 * 24 * 3600);
    if text == "never" {
        return Ok(Removable(None));
    }
    let after = humantime::parse_duration(text).ok().filter(|after| *after <= LONGEST);
    let time = match after {
        Some(after) => SystemTime::now() + after,
        None => annulus_time::parse(text).map_err(|error| match error {
            TimeError::NoZone => error.to_string(),
            TimeError::Malformed => format!("{error}, a duration such as 90d, or never"),
        })?,
    };
    Ok(Removable(Some(humantime::format_rfc3339_millis(time).to_string())))
}

/// The usual advice is about keys.
pub(super) fn failure(error: Error) -> Failure {
    let advice = match (error.outcome(), error.status()) {
        (Some(Outcome::Unknown), _) => {
            "Nodes that have the change keep it, and pass it on. Repeat a removal or revocation until it succeeds. If a new token was lost, \
             `annulus account token` makes another one."
        }
        (_, Some(409 | 412)) if error.problem().is_some_and(|problem| !problem.kind.ends_with("in-use")) => {
            "`annulus account list` shows the accounts as they are now."
        }
        (_, Some(503)) => "`annulus status` shows which nodes are down.",
        _ => return error.into(),
    };
    Failure::new(error.to_string()).advise(advice)
}

pub(super) fn warn_of(unreached: &[String]) {
    if !unreached.is_empty() {
        let names = unreached.join(", ");
        eprintln!(
            "warning: not confirmed by {names}; a node that runs but is cut off accepts the old tokens and certificates until it reaches the others"
        );
    }
}

/// Prints a new token alone, so that it can be redirected to a file.
fn show(change: &AccountChange, target: &Target) -> Result<(), Failure> {
    warn_of(&change.unreached);
    if change.account.expired {
        eprintln!("warning: the account has expired; `annulus account set --expires` changes that");
    }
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
