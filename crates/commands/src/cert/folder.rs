//! The directory with a cluster's authority, and with the files that it has signed. No command overwrites the authority.
//!
//! ```text
//! ca.pem, ca.key               the authority
//! NAME.pem                     key, certificate and authority of a node or an administrator
//! replaced/NAME-SERIAL.pem     a certificate that was replaced, without its key, so that it can still be revoked
//! ```

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use annulus_coordinator::AccountName;
use annulus_pem::Wanted as Part;
use annulus_security::{Authority, Certificate, Holder};

use crate::{
    failure::Failure,
    secret_file::{Access, PUBLIC, Prepared, SECRET},
};

/// 20 years. Replacing an authority touches every client, so it is done for a reason, and not on a schedule.
pub(super) const AUTHORITY_LIFETIME: Duration = Duration::from_secs(20 * 31_557_600);

const AUTHORITY: &str = "ca.pem";
const AUTHORITY_KEY: &str = "ca.key";
const REPLACED: &str = "replaced";

/// Certificates, each with its file.
pub(super) type Files = Vec<(PathBuf, Certificate)>;

/// A certificate to make.
#[derive(Clone)]
pub(super) struct Wanted {
    pub(super) holder: Holder,
    pub(super) hosts: Vec<String>,
}

impl Wanted {
    pub(super) fn administrator(name: AccountName) -> Wanted {
        Wanted {
            holder: Holder::Administrator(name),
            hosts: Vec::new(),
        }
    }
}

pub(super) struct Folder {
    path: PathBuf,
    authority: Authority,
}

impl Folder {
    /// Makes a new authority, and these certificates. Writes nothing unless all can be made.
    pub(super) fn create(path: &Path, wanted: &[Wanted], expires: SystemTime) -> Result<Files, Failure> {
        let (certificate, key) = (path.join(AUTHORITY), path.join(AUTHORITY_KEY));
        if certificate.exists() || key.exists() {
            return Err(Failure::new(format!(
                "{} has an authority already, and nothing was changed; `annulus cert node` adds a node, `annulus cert renew` renews, and \
                 another --dir begins anew",
                path.display()
            )));
        }
        let authority = Authority::create(SystemTime::now() + AUTHORITY_LIFETIME);
        let folder = Folder {
            path: path.to_owned(),
            authority: authority.map_err(|error| Failure::new(error.to_string()))?,
        };
        let signed = folder.sign(wanted, expires)?;
        let authority = vec![
            folder.prepare(&key, &folder.authority.key_pem(), SECRET)?,
            folder.prepare(&certificate, folder.authority.certificate_pem(), PUBLIC)?,
        ];
        let (made, _) = folder.store(authority, signed)?;
        Ok([(certificate.clone(), read(&certificate)?)]
            .into_iter()
            .chain(made)
            .collect())
    }

    pub(super) fn open(path: &Path) -> Result<Folder, Failure> {
        let [certificate, key] = [AUTHORITY, AUTHORITY_KEY].map(|name| {
            let file = path.join(name);
            crate::files::read_small(&file).map_err(|error| {
                about(&file, error).and("--dir must name the directory that `annulus cert cluster` has made")
            })
        });
        Ok(Folder {
            path: path.to_owned(),
            authority: Authority::open(&certificate?, &key?).map_err(|error| about(path, error))?,
        })
    }

    /// What the files of these names have now, or all files.
    pub(super) fn holders(&self, names: &[String]) -> Result<Vec<Wanted>, Failure> {
        let wanted = |(path, certificate): (PathBuf, Certificate)| {
            let holder = certificate
                .holders
                .only()
                .filter(|holder| self.file_of(holder) == path)?
                .clone();
            let hosts = certificate.hosts;
            Some(Wanted { holder, hosts })
        };
        let mut all: Vec<Wanted> = files_in(&self.path)?.into_iter().filter_map(wanted).collect();
        let is_unknown = |name: &&String| !all.iter().any(|one| one.holder.name() == *name);
        if let Some(name) = names.iter().find(is_unknown) {
            return Err(about(
                &self.path,
                format!("no node or administrator has the name {name:?} here"),
            ));
        }
        all.retain(|one| names.is_empty() || names.iter().any(|name| name == one.holder.name()));
        Ok(all)
    }

    /// Makes these certificates. Returns them, and those that they have replaced.
    pub(super) fn issue(&self, wanted: &[Wanted], expires: SystemTime) -> Result<(Files, Files), Failure> {
        self.store(Vec::new(), self.sign(wanted, expires)?)
    }

    /// The new contents of each file.
    fn sign(&self, wanted: &[Wanted], expires: SystemTime) -> Result<Vec<(PathBuf, String)>, Failure> {
        let mut signed: Vec<(PathBuf, String)> = Vec::new();
        for Wanted { holder, hosts } in wanted {
            let file = self.file_of(holder);
            // Some file systems ignore case.
            let is_same = |other: &Path| other.as_os_str().eq_ignore_ascii_case(&file);
            let is_taken = is_same(&self.path.join(AUTHORITY))
                || signed.iter().any(|(other, _)| is_same(other))
                || file.exists() && read(&file).is_ok_and(|present| present.holders.only() != Some(holder));
            if is_taken {
                return Err(about(
                    &file,
                    format!("{holder} cannot have this file, because another has the same name; nothing was changed"),
                ));
            }
            let pem = self.authority.issue(holder, hosts, expires);
            signed.push((
                file,
                pem.map_err(|error| Failure::new(format!("{holder}: {error}; nothing was changed")))?,
            ));
        }
        Ok(signed)
    }

    /// Stores the prepared files and the signed ones. Replaces nothing unless all can be written.
    fn store(&self, mut prepared: Vec<Prepared>, signed: Vec<(PathBuf, String)>) -> Result<(Files, Files), Failure> {
        let mut replaced = Vec::new();
        for (file, pem) in &signed {
            if let Ok(old) = read(file)
                && let (Some(holder), Some(serial)) = (old.holders.only(), old.serial())
            {
                let kept = self.path.join(REPLACED).join(format!("{}-{serial}.pem", holder.name()));
                prepared.push(self.prepare(&kept, &old.to_pem(), PUBLIC)?);
                replaced.push((kept, old));
            }
            prepared.push(self.prepare(file, pem, SECRET)?);
        }
        prepared.into_iter().try_for_each(Prepared::store)?;
        let made = signed.into_iter().map(|(file, _)| read(&file).map(|new| (file, new)));
        Ok((made.collect::<Result<_, _>>()?, replaced))
    }

    /// A new file belongs to the owner of the authority's key, also if root runs the command.
    fn prepare(&self, file: &Path, text: &str, mode: u32) -> Result<Prepared, Failure> {
        let key = fs::metadata(self.path.join(AUTHORITY_KEY)).ok();
        let owner_of = key.as_ref();
        Prepared::new(file, text, Access { mode, owner_of }).map_err(|failure| failure.and("nothing was changed"))
    }

    fn file_of(&self, holder: &Holder) -> PathBuf {
        self.path.join(format!("{}.pem", holder.name()))
    }
}

/// All certificates in a directory, and then the replaced ones.
pub(super) fn list(path: &Path) -> Result<Files, Failure> {
    let (mut files, replaced) = (files_in(path)?, path.join(REPLACED));
    if replaced.exists() {
        files.extend(files_in(&replaced)?);
    }
    Ok(files)
}

fn files_in(folder: &Path) -> Result<Files, Failure> {
    let paths = fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = paths.map_err(|error| about(folder, error))?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "pem"));
    paths.sort();
    paths
        .into_iter()
        .map(|path| read(&path).map(|certificate| (path, certificate)))
        .collect()
}

/// The certificate of the holder of a file or a folder, or else its first authority.
pub(super) fn read(path: &Path) -> Result<Certificate, Failure> {
    let parts = annulus_pem::Files::read(path, Part::Certificate).and_then(|files| files.parts());
    let parts = parts.map_err(|flaw| about(path, flaw))?;
    let mut all = Certificate::all_of(&parts).map_err(|error| about(path, error))?;
    let own = all.iter().position(|certificate| !certificate.is_authority);
    Ok(all.swap_remove(own.unwrap_or(0)))
}

fn about(path: &Path, problem: impl Display) -> Failure {
    Failure::new(format!("{}: {problem}", path.display()))
}
