//! Says in plain sentences what the copies of a key are like, why, and what happens next.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_api::KeyGroup;
use annulus_causality::ConflictPolicy;
use annulus_coordinator::{CopyState, Explanation, OwnerCopy, VersionState, VersionView};
use annulus_sorting::Gather as _;

use crate::wording::{and, counted, roughly};

/// What a summary needs beside the explanation itself.
pub(super) struct Facts {
    pub(super) now_ms: u64,
    /// The versions that nothing has replaced, including expired ones.
    pub(super) live: Vec<VersionView>,
    /// Those from which a reader's answer is made, the oldest first.
    pub(super) visible: Vec<VersionView>,
    /// The nodes that store the key only because the ring is changing.
    pub(super) new_owners: Vec<String>,
    /// For how long each owner has been silent.
    pub(super) silences: Vec<Duration>,
    /// Whether each owner has disk space for new values.
    pub(super) has_disk_space: Vec<bool>,
    /// Who decides about the key, if its bucket is strong.
    pub(super) group: Option<KeyGroup>,
}

impl Facts {
    fn ago(&self, millis: u64) -> String {
        roughly(Duration::from_millis(self.now_ms.saturating_sub(millis)))
    }

    fn origin(&self, version: &VersionView) -> String {
        match self.group {
            // The actor is the group's, and names no node.
            Some(_) => format!("{} ago", self.ago(version.modified_ms)),
            None => format!("{} ago through {}", self.ago(version.modified_ms), version.written_by),
        }
    }
}

pub(super) fn summary(explanation: &Explanation, facts: &Facts) -> String {
    let is_copy_known = |owner: &OwnerCopy| matches!(owner.state, CopyState::Current | CopyState::Behind);
    let mut sentences = vec![if explanation.owners.iter().any(is_copy_known) {
        content(explanation, facts)
    } else {
        "All owners are unreachable or recovering, so the value is not known.".to_owned()
    }];
    sentences.extend(facts.group.as_ref().map(deciders));
    sentences.extend(current(&explanation.owners));
    for (index, owner) in explanation.owners.iter().enumerate() {
        let node = &owner.node;
        sentences.extend(match owner.state {
            CopyState::Current => None,
            CopyState::Behind if facts.has_disk_space[index] && facts.group.is_some() => Some(format!(
                "{} The leader sends it what it lacks. Only reads with stale=true can get its copy.",
                behind(owner, facts)
            )),
            CopyState::Behind if facts.has_disk_space[index] => Some(format!(
                "{} It catches up by itself, normally within seconds. A read with r=all repairs it at once.",
                behind(owner, facts)
            )),
            CopyState::Behind => Some(format!(
                "{} Its disk is full, and it catches up once it has space.",
                behind(owner, facts)
            )),
            CopyState::Recovering => Some(format!(
                "{node} is recovering this partition. It answers no reads until it has caught up with all other owners."
            )),
            CopyState::Unreachable => Some(unreachable(node, facts.silences[index])),
        });
    }
    for owner in explanation.hints.iter().map(|hint| &hint.owner).gather::<BTreeSet<_>>() {
        let keepers = explanation.hints.iter().filter(|hint| hint.owner == *owner);
        let keepers = and(keepers.map(|hint| &hint.at));
        sentences.push(format!(
            "A hint for {owner} waits at {keepers}, and is delivered when {owner} can take it."
        ));
    }
    if !facts.new_owners.is_empty() {
        let nodes = and(&facts.new_owners);
        sentences.push(format!("While the ring changes, the key is also stored on {nodes}."));
    }
    sentences.join(" ")
}

/// What the key holds.
fn content(explanation: &Explanation, facts: &Facts) -> String {
    let Some(latest) = facts.visible.last() else {
        let mut versions = explanation.owners.iter().flat_map(|owner| &owner.versions);
        // Deductions have an expiry time of 0.
        return if facts.live.iter().any(|version| version.expires_ms != Some(0)) {
            "The key has expired. Readers no longer get it, and an owner will delete it soon."
        } else if !facts.live.is_empty() || versions.any(|version| version.state == VersionState::Replaced) {
            "The key was deleted."
        } else {
            "The key has no value. It was never written, it was deleted, or all its copies were lost."
        }
        .to_owned();
    };
    let (count, origin) = (facts.visible.len() as u64, facts.origin(latest));
    let content = match explanation.conflicts {
        ConflictPolicy::Counter => format!(
            "The key is a counter, made of {}, last changed {origin}.",
            counted(count, "total")
        ),
        ConflictPolicy::Set => format!("The key is a set. Its latest element was added {origin}."),
        ConflictPolicy::Map => format!("The key is a map. Its latest field was set {origin}."),
        ConflictPolicy::Siblings if count > 1 && facts.group.is_some() => {
"Two histories of its group have written the key. Readers get the later value, and the next write replaces both.".to_owned()
}
ConflictPolicy::Siblings if count > 1 => return siblings(facts),
        ConflictPolicy::LastWriteWins if facts.live.len() > 1 => format!(
            "The key has {} concurrent versions. The bucket has \"conflicts\":\"lww\", so readers get only the latest, written {origin}. \
             The next write replaces them all.",
            facts.live.len()
        ),
        ConflictPolicy::Siblings | ConflictPolicy::LastWriteWins => {
            format!(
                "The key has one value of {}, written {origin}.",
                counted(latest.bytes, "byte")
            )
        }
    };
    // Readers see equal siblings as one value. It expires when the last of them does.
    let expires = match explanation.conflicts {
        ConflictPolicy::LastWriteWins => latest.expires_ms,
        _ => facts
            .live
            .iter()
            .try_fold(0, |last, version| Some(version.expires_ms?.max(last))),
    };
    match expires {
        Some(expires) if expires <= facts.now_ms => {
            format!("{content} Its time is over, and it is readable until the leader has deleted it.")
        }

        Some(expires) => {
            let left = roughly(Duration::from_millis(expires.saturating_sub(facts.now_ms)));
            format!("{content} It expires in {left}.")
        }
        None => content,
    }
}

fn deciders(KeyGroup { number, leader, voters }: &KeyGroup) -> String {
    let leader = match leader {
        Some(leader) => format!("which {leader} leads"),
        None => "of which this node reaches no leader".to_owned(),
    };
    let belongs = format!("The bucket is strong, and the key belongs to group {number}, {leader}.");
    match voters.as_slice() {
        [] | [_] => belongs,
        _ => format!("{belongs} A write needs a majority of {}.", and(voters)),
    }
}

fn siblings(facts: &Facts) -> String {
    let mut origins: Vec<String> = facts.visible.iter().map(|version| facts.origin(version)).collect();
    origins.dedup();
    format!(
        "The key has {} siblings, written {}. These writes were concurrent: none had seen the others, so none has replaced them. \
         Readers get them all, until a client merges them and writes the result with the context of its read.",
        facts.visible.len(),
        and(origins)
    )
}

fn current(owners: &[OwnerCopy]) -> Option<String> {
    let current: Vec<_> = owners
        .iter()
        .filter(|owner| owner.state == CopyState::Current)
        .collect();
    let names = and(current.iter().map(|owner| &owner.node));
    match current.len() {
        0 => None,
        1 => Some(format!("{names} is current.")),
        count if count == owners.len() => Some(format!("All {count} owners are current.")),
        _ => Some(format!("{names} are current.")),
    }
}

fn behind(owner: &OwnerCopy, facts: &Facts) -> String {
    let node = &owner.node;
    let held: BTreeSet<&str> = owner.versions.iter().map(|version| version.id.as_str()).gather();
    let lacked = facts.live.iter().filter(|version| !held.contains(version.id.as_str()));
    match lacked.map(|version| version.modified_ms).min() {
        None => format!("{node} is behind: it has missed a delete, and still has what was deleted."),
        Some(oldest) if owner.missing == 1 => {
            format!("{node} is behind: it lacks a write from {} ago.", facts.ago(oldest))
        }
        Some(oldest) => format!(
            "{node} is behind: it lacks {} writes, the oldest from {} ago.",
            owner.missing,
            facts.ago(oldest)
        ),
    }
}

fn unreachable(node: &str, silence: Duration) -> String {
    let how = match silence.as_secs() {
        0 => "has not answered".to_owned(),
        _ => format!("has been silent for {}", roughly(silence)),
    };
    format!("{node} {how}, so its copy is not known. It gets the writes that it has missed when it is back.")
}
