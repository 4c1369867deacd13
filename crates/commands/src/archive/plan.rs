//! Decides what an import or a restore does with each bucket. It refuses keys that would not come back exactly, and changes nothing while it checks.
//!
//! Only the nodes know their limits, the rights of the account, and which buckets are standbys. So this sends them *trials*: writes that need
//! more replicas than any key has. A node checks everything else before it refuses such a write for its `w`.

use std::{collections::BTreeMap, num::NonZeroU8};

use annulus_backup::Wanted;
use annulus_client::{
    Answer, Bucket, Client, Condition, Conflicts, Link, LinkState, Options, Page, Problem, Put, Quorum,
};

use super::{Contents, Selection, conflicts_of, needs::Needs, pipeline::Mode};
use crate::{
    bucket::{declaration_of, is_strong},
    failure::Failure,
    link::is_linked,
    output,
    report::Report,
    units::LARGEST_VALUE_BYTES,
};

/// The `max_siblings` of a bucket that is not declared.
const USUAL_SIBLINGS: u32 = 64;

pub(crate) const NOTHING: &str = "nothing was restored";

/// A bucket of the cluster that keys are restored to.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) conflicts: Conflicts,
    /// Whether values that do not name their expiry get one.
    pub(super) has_ttl: bool,
    pub(super) is_strong: bool,
    pub(super) has_regions: bool,
}

pub(super) struct Plan {
    /// The buckets to restore, by name.
    pub(super) targets: BTreeMap<String, Target>,
    /// Those that must be declared first.
    declarations: Vec<(String, Bucket)>,
}

/// What an archive or a backup has.
#[derive(Clone, Copy)]
pub(super) struct Inventory<'a> {
    pub(super) contents: &'a Contents,
    /// By bucket. The keys of an archive of one bucket do not name it.
    pub(super) needs: &'a BTreeMap<Option<String>, Needs>,
    pub(super) is_backup: bool,
}

/// A bucket of the archive, under the name that it gets.
struct Archived<'a> {
    is_backup: bool,
    name: &'a str,
    declaration: Option<&'a Bucket>,
    /// `None` if it has no keys.
    needs: Option<&'a Needs>,
}

impl Plan {
    pub(super) async fn make(client: &Client, archive: Inventory<'_>, selection: &Selection) -> Result<Self, Failure> {
        let checked = async { Self::check(client, &wanted(archive, selection)?).await };
        checked.await.map_err(|failure| failure.and(NOTHING))
    }

    async fn check(client: &Client, buckets: &[Archived<'_>]) -> Result<Self, Failure> {
        // The archive may come from a cluster with more copies.
        let copies = u8::try_from(client.ring().await?.n).unwrap_or(u8::MAX);
        let mut listed = None;
        let (mut targets, mut declarations) = (BTreeMap::new(), Vec::new());
        for bucket in buckets {
            let present = declaration_of(client, bucket.name).await?;
            let new = bucket.declaration.filter(|_| present.is_none());
            let new = new.map(|archived| within(archived.clone(), copies));
            let declaration = present.as_ref().or(new.as_ref());
            bucket.check_fits(declaration)?;
            if let Some(new) = &new {
                if listed.is_none() {
                    listed = Some(client.buckets().await?);
                }
                let listed = listed.iter().flatten().find(|listed| listed.name == bucket.name);
                bucket.check_can_declare(client, new, listed, copies).await?;
            }
            if bucket.needs.is_some() || new.is_some() {
                bucket.check_takes_writes(client).await?;
            }
            let conflicts = conflicts_of(declaration);
            // No link brings keys into a strong bucket.
            if conflicts == Conflicts::Counter && !is_strong(declaration) {
                bucket.check_links_are_current(client).await?;
                bucket.warn_of_links(client).await;
            }
            let target = Target {
                conflicts,
                has_ttl: declaration.is_some_and(|declaration| declaration.ttl.is_some()),
                is_strong: is_strong(declaration),
                has_regions: declaration.is_some_and(|declaration| declaration.regions.is_some()),
            };
            if is_strong(bucket.declaration) && !target.is_strong {
                eprintln!(
                    "note: the keys come from a strong bucket, and bucket {} stays eventual",
                    bucket.name
                );
            }
            if let Some(n) = new.as_ref().and_then(|new| new.n).filter(|n| *n < copies) {
                let name = bucket.name;
                eprintln!(
                    "note: bucket {name} is declared with n={n}, and this cluster keeps {copies} copies of other keys"
                );
            }
            targets.insert(bucket.name.to_owned(), target);
            declarations.extend(new.map(|new| (bucket.name.to_owned(), new)));
        }
        let largest = buckets
            .iter()
            .max_by_key(|bucket| bucket.needs.map(|needs| needs.bytes.number));
        if let Some(largest) = largest {
            largest.check_size(client).await?;
        }
        // Those that change the ring, or need all nodes, come first. If the cluster cannot do that now, no other one has been declared.
        declarations.sort_by_key(|(_, new)| (new.regions.is_none(), new.n.unwrap_or(copies) == copies));
        Ok(Self { targets, declarations })
    }

    pub(super) async fn declare(&self, client: &Client, mode: Mode, report: &mut Report) -> Result<(), Failure> {
        for (done, (name, declaration)) in self.declarations.iter().enumerate() {
            if mode == Mode::Write
                && let Err(error) = client.declare_bucket(name, declaration).await
            {
                let declared: Vec<&str> = self.declarations[..done]
                    .iter()
                    .map(|(name, _)| name.as_str())
                    .collect();
                let consequence = match &declared[..] {
                    [] => "no key was restored, and no other bucket was declared".to_owned(),
                    names => format!(
                        "no key was restored, but these buckets were declared: {}",
                        names.join(", ")
                    ),
                };
                return Err(Failure::new(error.to_string()).and(&consequence));
            }
            report.declared();
        }
        Ok(())
    }
}

fn wanted<'a>(archive: Inventory<'a>, selection: &'a Selection) -> Result<Vec<Archived<'a>>, Failure> {
    let only = selection.bucket.as_deref();
    let archived = |name: &'a str, declaration, named: Option<String>| Archived {
        name: selection.target_of(name),
        declaration,
        needs: archive.needs.get(&named).filter(|needs| needs.keys.is_some()),
        is_backup: archive.is_backup,
    };
    let lacks = |only| Err(Failure::new(format!("the archive has no bucket {only}")));
    match archive.contents {
        Contents::One { bucket, declaration } => {
            // Without --into, --bucket is the new name.
            if let (Some(only), Some(bucket), Some(_)) = (only, bucket, &selection.into)
                && only != bucket
            {
                return lacks(only);
            }
            let name = only
                .or(bucket.as_deref())
                .or(selection.into.as_deref())
                .ok_or_else(|| {
                    Failure::Usage("the archive does not say which bucket it has; name one with --bucket".to_owned())
                })?;
            Ok(vec![archived(name, declaration.as_ref(), None)])
        }
        Contents::All { declarations } => {
            let is_whole = matches!(&selection.keys, Wanted::Prefix(prefix) if prefix.is_empty());
            if only.is_none() && (selection.into.is_some() || !is_whole) {
                return Err(Failure::Usage(
                    "the archive has all buckets, so --prefix, --key and --into need --bucket".to_owned(),
                ));
            }
            let undeclared = archive
                .needs
                .keys()
                .flatten()
                .filter(|name| !declarations.contains_key(*name));
            let names = declarations.keys().chain(undeclared);
            let buckets: Vec<_> = names
                .filter(|name| only.is_none_or(|only| only == *name))
                .map(|name| archived(name, declarations.get(name), Some(name.clone())))
                .collect();
            match only {
                Some(only) if buckets.is_empty() => lacks(only),
                _ => Ok(buckets),
            }
        }
    }
}

impl Archived<'_> {
    /// An account that may not see links and followers gets the warning too.
    async fn warn_of_links(&self, client: &Client) {
        if is_linked(client, self.name).await.unwrap_or(true) {
            eprintln!(
                "warning: bucket {}: a link stops before it adds these counters to what another cluster counts meanwhile; see \
                 \"Copied counters\" in docs/link-repair.md",
                self.name
            );
        }
    }

    fn refuse<T>(&self, key: &[u8], why: &str, advice: &'static str) -> Result<T, Failure> {
        Err(Failure::new(format!(
            "key {}/{} cannot be restored: {why}",
            self.name,
            output::key(key)
        ))
        .advise(advice))
    }

    /// Checks that a bucket with this declaration can hold the keys.
    fn check_fits(&self, declaration: Option<&Bucket>) -> Result<(), Failure> {
        let (is, was) = (conflicts_of(declaration), conflicts_of(self.declaration));
        if is != was && (self.is_backup || is_merged(is) || is_merged(was)) {
            return Err(Failure::Failed {
                message: format!(
                    "bucket {} has {}: {} instead of {}",
                    self.name,
                    if self.is_backup {
                        "other `conflicts` than in the backup"
                    } else {
                        "another type than the archive"
                    },
                    name(is),
                    name(was)
                ),
                advice: Some("Declare the bucket with the same `conflicts`, or use another one."),
            });
        }
        let Some(Needs {
            siblings, parts, flaw, ..
        }) = self.needs
        else {
            return Ok(());
        };
        if let Some((key, why)) = flaw {
            return self.refuse(
                key,
                why,
                if self.is_backup {
                    "Select the other keys with --bucket and --prefix. `annulus backup get` shows this one."
                } else {
                    "Correct the key at its source, and export again. With --bucket, you can restore the other buckets."
                },
            );
        }
        let most = declaration
            .and_then(|bucket| bucket.max_siblings)
            .unwrap_or(USUAL_SIBLINGS);
        let has = format!("it has {} siblings", siblings.number);
        match is {
            Conflicts::Siblings if is_strong(declaration) && siblings.number > 1 => self.refuse(
                &siblings.key,
                &format!("{has}, and a strong bucket keeps only one value"),
                "Merge the siblings at the source, and export again. `annulus get` shows how.",
            ),
            Conflicts::Counter if is_strong(declaration) && parts.number > 1 => self.refuse(
                &parts.key,
                "its parts expire at different times, and a counter in a strong bucket has only one",
                "Export again when the earlier parts have expired.",
            ),
            Conflicts::Lww if siblings.number > 1 => self.refuse(
                &siblings.key,
                &format!("{has}, and an lww bucket keeps only one"),
                "Use a bucket with --conflicts siblings.",
            ),
            Conflicts::Siblings if siblings.number > most as usize => self.refuse(
                &siblings.key,
                &format!("{has}, and the bucket allows {most}"),
                "Declare the bucket with a larger --max-siblings first.",
            ),
            _ => Ok(()),
        }
    }

    /// Checks that the cluster has the regions of a new declaration, and that it does not move or reinterpret keys that exist.
    /// `listed` gives the bucket's present shape, because a bucket can move without a declaration.
    async fn check_can_declare(
        &self,
        client: &Client,
        new: &Bucket,
        listed: Option<&Bucket>,
        copies: u8,
    ) -> Result<(), Failure> {
        let refuse = |why: String| {
            Err(Failure::Failed {
                message: format!(
                    "bucket {} cannot get its {} declaration: {why}",
                    self.name,
                    if self.is_backup { "stored" } else { "archived" }
                ),
                advice: Some("Declare it as it should be here. That declaration then stays."),
            })
        };
        if let Some(wanted) = &new.regions {
            let regions = client.regions().await?;
            for (region, copies) in wanted {
                let found = regions.iter().find(|found| found.name == *region);
                let nodes = found.map_or(0, |found| found.nodes.len());
                if nodes < usize::from(*copies) {
                    return refuse(format!(
                        "it has {copies} of its copies in region {region}, where this cluster has {nodes} nodes"
                    ));
                }
            }
        }
        let keeps_shape = match (&new.regions, listed.and_then(|listed| listed.regions.as_ref())) {
            (None, None) => new.n.unwrap_or(copies) == listed.and_then(|listed| listed.n).unwrap_or(copies),
            (new, present) => new.as_ref() == present,
        };
        let keeps_keys = keeps_shape && !is_strong(Some(new)) && conflicts_of(Some(new)) == Conflicts::Siblings;
        if !keeps_keys && has_keys(client, self.name).await? {
            return refuse(
                "it has keys, and would get another `n`, `regions`, `consistency` or `conflicts`".to_owned(),
            );
        }
        Ok(())
    }

    /// Rights name prefixes, so one that covers the least and the greatest key covers all.
    async fn check_takes_writes(&self, client: &Client) -> Result<(), Failure> {
        let keys = self.needs.and_then(|needs| needs.keys.clone());
        for key in keys.map_or_else(|| vec![b"any".to_vec()], Vec::from) {
            if let Some(problem) = try_put(client, self.name, &key, 0).await? {
                return Err(Failure::new(format!("bucket {} refuses writes: {problem}", self.name)));
            }
        }
        Ok(())
    }

    /// Each node has its own limit for values, and the client asks them in turn.
    async fn check_size(&self, client: &Client) -> Result<(), Failure> {
        let Some(Needs { bytes, .. }) = self.needs.filter(|needs| needs.bytes.number > 0) else {
            return Ok(());
        };
        let size = bytes.number.min(LARGEST_VALUE_BYTES as usize + 1);
        for _ in 0..client.urls().count() {
            if let Some(problem) = try_put(client, self.name, &bytes.key, size).await? {
                let why = format!("it has a value of {} bytes: {problem}", bytes.number);
                return self.refuse(&bytes.key, &why, "Raise --max-value-bytes on every node.");
            }
        }
        Ok(())
    }

    /// Fails if a link may still add to the counters what the archive has counted already.
    async fn check_links_are_current(&self, client: &Client) -> Result<(), Failure> {
        let Some(Needs { parts, .. }) = self.needs else {
            return Ok(());
        };
        // An account may not see links.
        let links = client.links().await.unwrap_or_default();
        let is_behind = |link: &&Link| link.concerns(self.name) && link.state != LinkState::Following;
        if let Some(link) = links.iter().find(is_behind).filter(|_| parts.number > 0) {
            let why = format!(
                "it is a counter, and link {} may yet bring increments that the archive has too",
                link.name
            );
            let advice = "Wait until the link follows. If its source is lost, remove the link first.";
            return self.refuse(&parts.key, &why, advice);
        }
        Ok(())
    }
}

/// Whether enough owners know a key of this bucket.
pub(crate) async fn has_keys(client: &Client, bucket: &str) -> Result<bool, Failure> {
    let is_strong = is_strong(declaration_of(client, bucket).await?.as_ref());
    let mut page = Page {
        limit: Some(1),
        sloppy: (!is_strong).then_some(false),
        ..Page::default()
    };
    loop {
        let listing = client.list(bucket, &page).await?;
        // A page can be empty because its keys have expired.
        if !listing.keys.is_empty() || listing.next.is_none() {
            return Ok(!listing.keys.is_empty());
        }
        (page.start, page.limit) = (listing.next, None);
    }
}

fn trial() -> Options {
    Options {
        w: Some(Quorum::Count(NonZeroU8::MAX)),
        ..Options::default().idempotent()
    }
}

fn is_about_w(problem: &Problem) -> bool {
    problem.facts.get("parameter").is_some_and(|parameter| parameter == "w")
}

/// Why a node would refuse a value of this size. Writes nothing.
pub(crate) async fn try_put(
    client: &Client,
    bucket: &str,
    key: &[u8],
    size: usize,
) -> Result<Option<Problem>, Failure> {
    let never = Condition::Matches(format!("\"{:032x}\"", 0));
    let put = [(key, Put::new(vec![0; size]).only_if(never))];
    Ok(match client.put_many(bucket, &put, &trial()).await?.pop() {
        Some(Answer::Failed(problem)) if matches!(problem.status, 400 | 403 | 409 | 413) && !is_about_w(&problem) => {
            Some(problem)
        }
        _ => None,
    })
}

/// The declaration for a cluster that keeps at most so many copies. That limit does not apply to a bucket with regions.
fn within(declaration: Bucket, most: u8) -> Bucket {
    // After a move, a level may name more copies than the bucket has. It means all.
    let possible = |quorum: Quorum| match (quorum, declaration.n) {
        (Quorum::Count(count), Some(n)) if count.get() > n => Quorum::All,
        _ => quorum,
    };
    let declaration = Bucket {
        r: declaration.r.map(possible),
        w: declaration.w.map(possible),
        ..declaration
    };
    if declaration.regions.is_some() {
        return declaration;
    }
    let fits = |quorum: &Quorum| !matches!(quorum, Quorum::Count(count) if count.get() > most);
    Bucket {
        n: declaration.n.map(|n| n.min(most)),
        r: declaration.r.filter(fits),
        w: declaration.w.filter(fits),
        ..declaration
    }
}

fn is_merged(conflicts: Conflicts) -> bool {
    !matches!(conflicts, Conflicts::Siblings | Conflicts::Lww)
}

fn name(conflicts: Conflicts) -> String {
    serde_json::to_value(conflicts).map_or_else(|_| String::new(), |name| name.as_str().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declaration_fits_a_cluster_with_fewer_copies() {
        let count = |count: u8| NonZeroU8::new(count).map(Quorum::Count);
        let declaration = Bucket {
            n: Some(3),
            r: count(1),
            w: count(3),
            ..Bucket::default()
        };
        let regional = Bucket {
            regions: Some(BTreeMap::from([("eu".to_owned(), 2), ("us".to_owned(), 1)])),
            ..declaration.clone()
        };
        assert_eq!(within(regional.clone(), 2), regional);
        let moved = Bucket {
            n: Some(2),
            ..declaration.clone()
        };
        assert_eq!(within(moved, 3).w, Some(Quorum::All));
        let smaller = within(declaration, 2);
        assert_eq!((smaller.n, smaller.r, smaller.w), (Some(2), count(1), None));
    }
}
