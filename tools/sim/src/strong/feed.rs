//! A reader of a strong bucket's change feed. It asks any node, and notes what must not happen, by tag.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_checker::strong::Seen;
use annulus_coordinator::{
    Answer, ChangesPage, ChangesRequest, Event, Failure, KeyEvent, KeyState, MAX_CHANGES, Part, Reply, Request, Since,
    Values,
};
use annulus_sorting::Gather as _;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{VALUES, wire};
use crate::oracles::Violation;
use crate::queue::{Nanos, SECOND};

#[derive(Debug, Default)]
pub(super) struct Reader {
    token: Option<String>,
    /// The last event of each key: its revision, and its value if it has one.
    keys: BTreeMap<String, (u64, Option<i64>)>,
    /// The keys of the snapshot so far.
    snapshot: Option<BTreeSet<String>>,
    /// Whether the last page was empty, complete and whole, and when it was asked for.
    pub(super) at_end_since: Option<Nanos>,
    asked_at: Nanos,
    /// The first broken promise of each tag, and when that happened. A lost disk may excuse it.
    pub(super) complaints: BTreeMap<String, (Nanos, Violation)>,
}

impl Reader {
    pub(super) fn request(&mut self, now: Nanos, hurries: bool, rng: &mut StdRng) -> Request {
        self.asked_at = now;
        Request::Changes(ChangesRequest {
            bucket: wire::bucket(VALUES),
            since: self.token.clone().map_or(Since::Beginning, Since::Token),
            prefix: Default::default(),
            part: Part::WHOLE,
            values: Values::Included,
            limit: if hurries || rng.random_bool(0.3) {
                MAX_CHANGES
            } else {
                rng.random_range(1..20)
            },
            wait: Duration::from_millis(if rng.random_bool(0.3) { 300 } else { 0 }),
        })
    }

    /// `accounts` are the tags whose values add up to 0.
    ///
    /// # Errors
    /// If the reply must not happen.
    pub(super) fn on_reply<'a>(
        &mut self,
        now: Nanos,
        reply: Option<Reply>,
        accounts: impl Iterator<Item = &'a str>,
    ) -> Result<(), String> {
        match reply {
            Some(Ok(Answer::Changes(page))) => {
                self.take(now, &page)?;
                for tag in accounts.filter(|_| page.is_whole) {
                    let sum: i64 = self.values_of(tag).values().map(|(value, _)| value).sum();
                    if sum != 0 && self.snapshot.is_none() {
                        let detail = format!("the accounts add up to {sum}: {:?}", self.values_of(tag));
                        self.complain(now, tag, "a whole token splits no batch", detail);
                    }
                }
                Ok(())
            }
            Some(Err(Failure::FeedTokenTooOld { .. })) => {
                *self = Reader {
                    complaints: std::mem::take(&mut self.complaints),
                    ..Reader::default()
                };
                Ok(())
            }
            Some(Err(failure @ (Failure::InvalidFeedToken { .. } | Failure::Invalid { .. }))) => {
                Err(format!("a reader was refused: {failure}"))
            }
            Some(Err(_)) | None => Ok(()),
            Some(Ok(other)) => Err(format!("a reader got an answer of another kind: {other:?}")),
        }
    }

    /// The value and the revision of each key of a tag.
    pub(super) fn values_of(&self, tag: &str) -> BTreeMap<&str, (i64, u64)> {
        let keys = self
            .keys
            .range(tag.to_owned()..)
            .take_while(|(key, _)| key.starts_with(tag));
        keys.filter_map(|(key, (revision, value))| Some((key.as_str(), ((*value)?, *revision))))
            .gather()
    }

    fn take(&mut self, now: Nanos, page: &ChangesPage) -> Result<(), String> {
        self.token = Some(page.token.clone());
        self.at_end_since = (page.events.is_empty() && !page.has_more && page.is_whole).then_some(self.asked_at);
        for event in &page.events {
            match event {
                Event::SnapshotBegin => self.snapshot = Some(BTreeSet::new()),
                Event::SnapshotEnd => {
                    let present = self.snapshot.take().ok_or("a snapshot ended that had not begun")?;
                    self.keys.retain(|key, _| present.contains(key));
                }
                Event::Key(event) => self
                    .take_key(now, event)
                    .ok_or_else(|| format!("a strong bucket has the event {event:?}"))?,
            }
        }
        Ok(())
    }

    fn take_key(&mut self, now: Nanos, event: &KeyEvent) -> Option<()> {
        let (key, revision) = (wire::text(&event.key), event.revision?);
        let value = match &event.state {
            KeyState::Absent { .. } => None,
            KeyState::Present { versions, .. } => match versions.iter().map(wire::seen).collect::<Vec<_>>()[..] {
                [Some(Seen::Value { value, revision: own })] if own == revision => Some(value),
                _ => return None,
            },
            KeyState::Exported(_) | KeyState::Digest(_) | KeyState::Object(_) => return None,
        };
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.insert(key.clone());
        }
        let before = self.keys.insert(key.clone(), (revision, value));
        if let Some(before) = before.filter(|before| before.0 > revision || (before.0 == revision && before.1 != value))
        {
            let detail = format!("{key} has revision {revision} and {value:?} after {before:?}");
            self.complain(now, key.split_once('/')?.0, "revisions never fall", detail);
        }
        Some(())
    }

    fn complain(&mut self, now: Nanos, tag: &str, promise: &'static str, detail: String) {
        let detail = format!("in a feed at {:.6}: {detail}", now as f64 / SECOND as f64);
        self.complaints
            .entry(tag.to_owned())
            .or_insert((now, Violation { promise, detail }));
    }
}
