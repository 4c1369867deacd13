//! `annulus cert`: makes, renews and revokes the certificates of nodes and administrators.

mod folder;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use annulus_coordinator::{AccountName, Serial};
use annulus_ring::NodeName;
use annulus_security::{Certificate, Holder, Holders};

use self::folder::{Folder, Wanted};
use super::{account, failure::Failure, output, table::Table, target::Target};

/// Every node's certificate is valid for these too, so that commands on its machine need no address.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

// Not a doc comment: clap would show it instead of the command's description.
#[derive(clap::Subcommand)]
pub(crate) enum Cert {
    /// Make an authority (ca.pem and ca.key), a file for each node, and admin.pem for the first administrator
    Cluster(Nodes),
    /// Make the file of a further node, or give a node other addresses
    Node(Nodes),
    /// Make the file of a further administrator
    Admin {
        /// The name that the audit log shows
        #[arg(value_parser = AccountName::parse)]
        name: AccountName,
        #[command(flatten)]
        making: Making,
    },
    /// Replace files with new keys and certificates; a running node uses its new file within a second
    Renew {
        /// Nodes and administrators [default: all]
        names: Vec<String>,
        #[command(flatten)]
        making: Making,
    },
    /// Show the certificates in a directory, also replaced ones
    List {
        /// The directory of the certificates
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
    },
    /// Make all nodes refuse certificates, for good
    Revoke {
        /// The files or directories of the certificates, or their serial numbers; write a short number with colons, such as 00:2a
        #[arg(value_name = "FILE|SERIAL", required = true)]
        which: Vec<PathBuf>,
        #[command(flatten)]
        target: Target,
    },
    /// Show the serial numbers of all revoked certificates
    Revoked(Target),
}

#[derive(clap::Args)]
pub(crate) struct Nodes {
    /// Each node's name, and the IP addresses and host names at which clients reach it; without any, its name is its host name
    #[arg(value_name = "NAME=HOST,…", required = true, value_parser = parse_node)]
    nodes: Vec<Wanted>,
    #[command(flatten)]
    making: Making,
}

#[derive(clap::Args)]
pub(crate) struct Making {
    /// The directory of the certificates
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// How long the certificates last; an authority lasts for 20 years
    #[arg(long, value_name = "TIME", default_value = "2years", value_parser = parse_lifetime)]
    valid_for: Duration,
}

impl Making {
    fn expires(&self) -> SystemTime {
        SystemTime::now() + self.valid_for
    }
}

impl Cert {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Cluster(Nodes { mut nodes, making }) => {
                let admin = AccountName::parse("admin").expect("a valid name");
                nodes.push(Wanted::administrator(admin));
                show(&Folder::create(&making.dir, &nodes, making.expires())?)?;
                let dir = making.dir.display();
                output::line(format!(
                    "\nCopy each node's file to its machine, and start the node with --certificate FILE.\n\
                     Administrators use --certificate {dir}/admin.pem. Programs get {dir}/ca.pem, and a token from `annulus account add`.\n\
                     Keep {dir}/ca.key secret, and not on the nodes: it makes and renews certificates."
                ))
            }
            Self::Node(Nodes { nodes, making }) => issue(&Folder::open(&making.dir)?, &nodes, &making),
            Self::Admin { name, making } => issue(&Folder::open(&making.dir)?, &[Wanted::administrator(name)], &making),
            Self::Renew { names, making } => {
                let folder = Folder::open(&making.dir)?;
                issue(&folder, &folder.holders(&names)?, &making)
            }
            Self::List { dir } => show(&folder::list(&dir)?),
            Self::Revoke { which, target } => revoke(&which, &target).await,
            Self::Revoked(target) => match &target.client()?.revocations().await?[..] {
                all if target.json => output::json(&all),
                [] => output::line("no certificate is revoked"),
                all => {
                    let mut table = Table::new(["SERIAL", "REVOKED"]);
                    all.iter()
                        .for_each(|one| table.row([one.serial.clone(), one.revoked.clone()]));
                    table.print()
                }
            },
        }
    }
}

fn issue(folder: &Folder, wanted: &[Wanted], making: &Making) -> Result<(), Failure> {
    let (made, replaced) = folder.issue(wanted, making.expires())?;
    show(&made)?;
    if !replaced.is_empty() {
        output::line(
            "\nThese were replaced. They stay valid until they expire, unless you revoke them with `annulus cert revoke FILE`:\n",
        )?;
        show(&replaced)?;
    }
    Ok(())
}

fn show(files: &[(PathBuf, Certificate)]) -> Result<(), Failure> {
    let mut table = Table::new(["FILE", "HOLDER", "EXPIRES", "SERIAL", "HOSTS"]);
    for (path, certificate) in files {
        let holder = if certificate.is_authority && certificate.holders.is_empty() {
            "authority".to_owned()
        } else {
            certificate.holders.to_string()
        };
        table.row([
            path.display().to_string(),
            holder,
            humantime::format_rfc3339_seconds(certificate.expires).to_string(),
            certificate.serial().map(Serial::to_string).unwrap_or_default(),
            certificate.hosts.join(",").escape_debug().to_string(),
        ]);
    }
    table.print()
}

async fn revoke(which: &[PathBuf], target: &Target) -> Result<(), Failure> {
    let client = target.client()?;
    let trusted = client.security().await?.authorities;
    let all = which.iter().map(|one| serial_of(one, &trusted));
    for (serial, holder) in all.collect::<Result<Vec<_>, _>>()? {
        account::warn_of(&client.revoke(&serial.to_string()).await.map_err(account::failure)?);
        let of = holder.map(|holder| format!(" of {holder}")).unwrap_or_default();
        if !target.json {
            output::line(format!("certificate {serial}{of} is revoked"))?;
        }
    }
    Ok(())
}

/// `trusted` has the names of the cluster's authorities.
fn serial_of(which: &Path, trusted: &[String]) -> Result<(Serial, Option<Holders>), Failure> {
    if let (false, Some(Ok(serial))) = (which.exists(), which.to_str().map(str::parse::<Serial>)) {
        // A name such as `db1` is a number too, and revoking that would only seem to help. Authorities choose at least 64 random bits.
        if serial.as_bytes().len() >= 8 || which.to_string_lossy().contains(':') {
            return Ok((serial, None));
        }
    }
    let (certificate, file) = (folder::read(which)?, which.display());
    match certificate.serial() {
        Some(_) if !trusted.is_empty() && !trusted.contains(&certificate.signed_by) => Err(Failure::new(format!(
            "{file} is from an authority that this node does not trust, so it may belong to another cluster; nothing was revoked"
        ))),
        Some(serial) => Ok((serial.clone(), Some(certificate.holders.clone()))),
        None if !certificate.is_authority => Err(Failure::new(format!(
            "{file} has an invalid serial number, so no node gives it any rights; nothing was revoked"
        ))),
        None => Err(Failure::new(format!(
            "{file} is an authority, which cannot be revoked; docs/security.md shows how to replace it"
        ))),
    }
}

fn parse_node(text: &str) -> Result<Wanted, String> {
    let (name, hosts) = text.split_once('=').unwrap_or((text, text));
    let name = NodeName::parse(name).map_err(|error| error.to_string())?;
    let mut hosts: Vec<String> = hosts.split(',').map(|host| host.trim().to_owned()).collect();
    if hosts
        .iter()
        .any(|host| host == "0.0.0.0" || host.trim_matches(['[', ']']) == "::")
    {
        return Err("clients cannot connect to that address; name the one that they use".to_owned());
    }
    for host in LOOPBACK {
        if !hosts.iter().any(|given| given == host) {
            hosts.push(host.to_owned());
        }
    }
    let holder = Holder::Node(name);
    Ok(Wanted { holder, hosts })
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if (Duration::from_secs(1)..=folder::AUTHORITY_LIFETIME).contains(&lifetime) {
        Ok(lifetime)
    } else {
        Err("it must be from 1s to 20years".to_owned())
    }
}
