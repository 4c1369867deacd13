//! What the keys of one tag do if operations come one after the other.
//!
//! Clients do not see when a value expires, or which revision an unanswered write has got. So an operation leads from one [`World`] to
//! several, or to none if its answer is impossible.

use std::collections::BTreeMap;

use super::{Action, Attempt, Condition, Line, Outcome, Request, Seen};

/// One state that the keys can be in.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct World {
    values: BTreeMap<String, Value>,
    /// The latest revision is at least this.
    revision: u64,
    /// A value has expired, so it is at least this late.
    now_us: u64,
    /// The keys that an unanswered write of one line has changed, and that nothing has looked at since. An order in which such a key is
    /// overwritten also works without that write. Leaving it out keeps the search short.
    unseen: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Value {
    value: i64,
    revision: Revision,
    /// It may vanish from this time on.
    expires_us: Option<u64>,
}

/// The bounds of a revision, both included. They differ until somebody sees what an unanswered write has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Revision {
    least: u64,
    most: u64,
}

impl Revision {
    fn exactly(revision: u64) -> Revision {
        Revision {
            least: revision,
            most: revision,
        }
    }
}

impl World {
    /// The worlds after an operation. One without an answer must take effect.
    pub(super) fn after(&self, operation: &Attempt) -> Vec<World> {
        if operation.returned_us() < self.now_us {
            return Vec::new();
        }
        let mut worlds = self.expiries(operation);
        worlds.retain_mut(|world| world.step(operation).is_some());
        worlds
    }

    /// This world, and those in which values that the operation looks at have expired.
    fn expiries(&self, operation: &Attempt) -> Vec<World> {
        let mut worlds = vec![self.clone()];
        for (key, value) in &self.values {
            let looks =
                operation.request == Request::List || operation.request.lines().iter().any(|line| line.key == *key);
            let Some(expires_us) = value.expires_us.filter(|at| looks && *at <= operation.returned_us()) else {
                continue;
            };
            for mut world in worlds.clone() {
                world.values.remove(key);
                world.now_us = world.now_us.max(expires_us);
                worlds.push(world);
            }
        }
        worlds
    }

    fn step(&mut self, operation: &Attempt) -> Option<()> {
        match (&operation.request, &operation.outcome) {
            (Request::List, Outcome::Listed(keys)) => {
                self.unseen.clear();
                let mut keys: Vec<&String> = keys.iter().collect();
                keys.sort();
                require(self.values.keys().eq(keys))
            }
            (Request::Lines(lines), &Outcome::Failed { line, revision }) => {
                self.fail(lines.get(line.checked_sub(1)?)?, revision)
            }
            (Request::Lines(lines), Outcome::Done { revision, results }) => {
                require(lines.len() == results.len())?;
                for (line, seen) in lines.iter().zip(results) {
                    self.pass(line, revision.is_some())?;
                    self.see(line, *seen)?;
                }
                match *revision {
                    Some(revision) => {
                        require(operation.request.writes())?;
                        self.write(operation, Revision::exactly(revision))
                    }
                    None => require(!lines.iter().any(|line| self.is_changed_by(line))),
                }
            }
            (Request::Lines(lines), Outcome::Unknown) => {
                lines.iter().try_for_each(|line| self.pass(line, true))?;
                require(lines.iter().any(|line| self.is_changed_by(line)))?;
                if let [line] = &lines[..] {
                    self.unseen.push(line.key.clone());
                    self.unseen.sort();
                }
                self.write(
                    operation,
                    Revision {
                        least: self.revision.checked_add(1)?,
                        most: u64::MAX,
                    },
                )
            }
            _ => None,
        }
    }

    fn is_changed_by(&self, line: &Line) -> bool {
        match line.action {
            Action::Get | Action::Check => false,
            Action::Put(_) | Action::Increment(_) => true,
            Action::Delete | Action::Touch => self.values.contains_key(&line.key),
        }
    }

    /// The line's condition fails, and its key has this revision.
    fn fail(&mut self, line: &Line, revision: u64) -> Option<()> {
        self.unseen.retain(|key| *key != line.key);
        if revision == 0 {
            require(!self.values.contains_key(&line.key))?;
        } else {
            self.has_revision(&line.key, revision)?;
        }
        require(match line.condition? {
            Condition::Match(wanted) => revision == 0 || wanted != revision,
            Condition::Exists => revision == 0,
            Condition::Absent => revision != 0,
        })
    }

    /// The line's condition holds.
    fn pass(&mut self, line: &Line, is_written: bool) -> Option<()> {
        if let Some(index) = self.unseen.iter().position(|key| *key == line.key) {
            let overwrites = is_written && matches!(line.action, Action::Put(_) | Action::Delete);
            require(!overwrites || line.condition.is_some())?;
            self.unseen.remove(index);
        }
        match line.condition {
            None => Some(()),
            Some(Condition::Match(revision)) => self.has_revision(&line.key, revision),
            Some(Condition::Exists) => require(self.values.contains_key(&line.key)),
            Some(Condition::Absent) => require(!self.values.contains_key(&line.key)),
        }
    }

    fn see(&mut self, line: &Line, seen: Seen) -> Option<()> {
        let present = self.values.get(&line.key).map(|value| value.value);
        match (line.action, seen) {
            (Action::Get | Action::Touch, Seen::Absent) => require(present.is_none()),
            (Action::Get, Seen::Present) | (Action::Touch, Seen::Nothing) => require(present.is_some()),
            (Action::Get, Seen::Value { value, revision }) => {
                require(present == Some(value))?;
                self.has_revision(&line.key, revision)
            }
            (Action::Increment(by), Seen::Count(count)) => require(present.unwrap_or(0).checked_add(by) == Some(count)),
            (Action::Put(value), Seen::Count(count)) => require(value == count),
            (Action::Check | Action::Put(_) | Action::Delete, Seen::Nothing) => Some(()),
            _ => None,
        }
    }

    /// The key has this revision. So have the other keys of the same write, which are those with the same bounds.
    fn has_revision(&mut self, key: &str, revision: u64) -> Option<()> {
        let bounds = self.values.get(key)?.revision;
        require((bounds.least..=bounds.most).contains(&revision))?;
        let mut values: Vec<&mut Revision> = self.values.values_mut().map(|value| &mut value.revision).collect();
        values.sort();
        // The old bounds of the previous write, and its new lower bound.
        let mut previous = (bounds, revision);
        for other in values {
            if *other == bounds {
                *other = Revision::exactly(revision);
            } else if other.least < bounds.least {
                other.most = other.most.min(revision - 1);
            } else {
                if *other != previous.0 {
                    previous = (*other, other.least.max(previous.1.checked_add(1)?));
                }
                other.least = previous.1;
                require(other.least <= other.most)?;
            }
        }
        self.revision = self.revision.max(previous.1);
        Some(())
    }

    fn write(&mut self, operation: &Attempt, revision: Revision) -> Option<()> {
        require(revision.least > self.revision)?;
        self.revision = revision.least;
        for earlier in self.values.values_mut() {
            earlier.revision.most = earlier.revision.most.min(revision.most - 1);
        }
        for line in operation.request.lines() {
            let old = self.values.get(&line.key).copied();
            let mut expires_us = line
                .ttl_ms
                .map(|ttl| operation.start_us.saturating_add(ttl.saturating_mul(1000)));
            let value = match (line.action, old) {
                (Action::Get | Action::Check, _) | (Action::Touch, None) => continue,
                (Action::Delete, _) => {
                    self.values.remove(&line.key);
                    continue;
                }
                (Action::Put(value) | Action::Increment(value), None) | (Action::Put(value), _) => value,
                (Action::Touch, Some(old)) => old.value,
                (Action::Increment(by), Some(old)) => {
                    // A counter's lifetime begins with its first increment.
                    expires_us = old.expires_us.or(expires_us);
                    old.value.checked_add(by)?
                }
            };
            self.values.insert(
                line.key.clone(),
                Value {
                    value,
                    revision,
                    expires_us,
                },
            );
        }
        Some(())
    }
}

fn require(holds: bool) -> Option<()> {
    holds.then_some(())
}
