//! Answers an operator's questions: what do the owners have of a key, and what is the state of the cluster?
//!
//! Both are *surveys*: this node asks all others once, and uses the answers that come in time. A survey changes nothing, so it shows a
//! difference that a read would repair.

mod attention;
mod copies;
mod overview;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_coordinator::{Answer, Failure};
use annulus_protocol::{
    Asks, Finding, INSPECT_SINCE, KeyFinding, Known, Message, Outline, PeerRead, Question, Refusal, WireKey,
};
use annulus_ring::{Address, Bucket, Key, NodeId};

pub(crate) use self::overview::Overviews;
use crate::core::Core;
use crate::node::Node;
use crate::request::task::{Requester, Task, TaskId, Work};

/// How long a survey about a key waits for a node, beyond the round trip to its region. The node may have to read its disk.
const KEY_PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct SurveyWork {
    /// The key. `None` if the survey is about the nodes.
    about: Option<Address>,
    waiting: BTreeSet<NodeId>,
    findings: BTreeMap<NodeId, Finding>,
}

impl SurveyWork {
    pub(crate) fn awaits(&self, peer: NodeId) -> bool {
        self.waiting.contains(&peer)
    }
}

impl Node {
    pub(crate) fn explain_key(&mut self, requester: Requester, bucket: &Bucket, key: &Key) {
        if let Err(failure) = self.try_explain_key(requester, bucket, key) {
            self.requests.reply(&mut self.core, requester, Err(failure));
        }
    }

    fn try_explain_key(&mut self, requester: Requester, bucket: &Bucket, key: &Key) -> Result<(), Failure> {
        let core = &self.core;
        self.requests.check_admission(core)?;
        let address = core.address(bucket, key, core.bucket_config(bucket).placement)?;
        // Any node may have been a fallback. Those of protocol 9 can show their copies, but cannot say whom their hints are for.
        let owners = core.cluster()?.topology.preference_list(address.partition).owners;
        let mut peers = core.reachable_peers();
        peers.retain(|peer| core.speaks(*peer, INSPECT_SINCE) || owners.contains(peer));
        self.start_survey(requester, Some(address), peers, KEY_PATIENCE);
        Ok(())
    }

    fn start_survey(
        &mut self,
        requester: Requester,
        about: Option<Address>,
        peers: BTreeSet<NodeId>,
        patience: Duration,
    ) {
        let core = &mut self.core;
        let id = self.requests.tasks.begin(core, requester, "survey");
        let round_trips = peers.iter().filter_map(|peer| core.round_trips.to(*peer));
        let now = core.now.monotonic;
        let deadline = now + patience + round_trips.max().unwrap_or_default().min(patience * 2);
        let question = about.as_ref().map_or(Question::Node, |at| Question::Key(core.wire(at)));
        for &peer in &peers {
            let message = match question.clone() {
                Question::Key(at) if !core.speaks(peer, INSPECT_SINCE) => Message::Read(PeerRead {
                    request: id,
                    deadline: core.deadline_for_peer(peer, deadline),
                    epoch: core.epoch(),
                    at,
                    digest: None,
                    asks: Asks::Object { r: 1 },
                }),
                question => Message::Inspect { request: id, question },
            };
            core.send(peer, message);
        }
        let work = SurveyWork {
            about,
            waiting: peers,
            findings: BTreeMap::from([(self.core.me, self.find(&question))]),
        };
        self.advance_survey(id, Task::new(requester, now, deadline, Work::Survey(Box::new(work))));
    }

    pub(crate) fn on_inspect(&mut self, from: NodeId, request: u64, question: &Question) {
        let finding = self.find(question);
        self.core.send(from, Message::Inspected { request, finding });
    }

    fn find(&mut self, question: &Question) -> Finding {
        match question {
            Question::Key(at) => Finding::Key(Box::new(self.core.key_finding(at))),
            Question::Node => Finding::Node(Box::new(self.own_report())),
        }
    }

    /// A node has answered a survey. `None` if it cannot be reached any more.
    pub(crate) fn on_inspected(&mut self, id: TaskId, from: NodeId, finding: Option<Finding>) {
        let Some(mut task) = self.requests.tasks.take_if(id, |work| matches!(work, Work::Survey(_))) else {
            return;
        };
        if let Work::Survey(work) = &mut task.work
            && work.waiting.remove(&from)
        {
            work.findings.extend(finding.map(|finding| (from, finding)));
        }
        self.advance_survey(id, task);
    }

    /// An owner of protocol 9 has answered a survey.
    pub(crate) fn on_read_for_survey(&mut self, id: TaskId, from: NodeId, result: Result<Known, Refusal>) {
        let copy = match result {
            Ok(Known::Object(object) | Known::Unconfirmed(object)) => Ok(Outline::of(&object)),
            Ok(Known::Same) => return self.on_inspected(id, from, None),
            Err(refusal) => Err(refusal),
        };
        self.on_inspected(id, from, Some(Finding::Key(Box::new(without_hints(copy)))));
    }

    fn advance_survey(&mut self, id: TaskId, task: Task) {
        match &task.work {
            Work::Survey(work) if work.waiting.is_empty() => self.finish_survey(task),
            _ => {
                let deadline = task.deadline;
                self.requests.tasks.keep(id, task, deadline);
            }
        }
    }

    pub(crate) fn finish_survey(&mut self, task: Task) {
        let Work::Survey(work) = task.work else { return };
        match work.about {
            Some(address) => {
                let explanation = self.core.explanation(address, work.findings);
                let reply = explanation.map(|explanation| Answer::Explanation(Box::new(explanation)));
                self.requests.reply(&mut self.core, task.requester, reply);
            }
            None => self.finish_overview(task.requester, work.findings, &work.waiting),
        }
    }
}

impl Core {
    fn key_finding(&mut self, at: &WireKey) -> KeyFinding {
        let Some(address) = self.address_of(at) else {
            return without_hints(Err(Refusal::NotOwner));
        };
        KeyFinding {
            copy: self.own_copy(&address).map(|object| Outline::of(&object)),
            hinted: self
                .replica
                .hinted(&address)
                .map(|object| Outline::of(&object))
                .unwrap_or_default(),
            hinted_for: self.replica.hinted_owners(&address).into_iter().collect(),
        }
    }
}

fn without_hints(copy: Result<Outline, Refusal>) -> KeyFinding {
    KeyFinding {
        copy,
        hinted: Outline::default(),
        hinted_for: Vec::new(),
    }
}

/// `a`, `a and b`, or `a, b and c`. Of a long list, only the first ones are named.
fn and<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    const NAMED: usize = 8;
    let mut names: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    if names.len() > NAMED + 1 {
        let others = names.split_off(NAMED).len();
        names.push(format!("{others} others"));
    }
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

/// `1 write`, or `2 writes`.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A time as people say it, such as `40 seconds` or `3 hours`.
fn roughly(time: Duration) -> String {
    match time.as_secs() {
        0 => "less than a second".to_owned(),
        seconds @ ..120 => counted(seconds, "second"),
        seconds @ ..7200 => counted(seconds / 60, "minute"),
        seconds @ ..172_800 => counted(seconds / 3600, "hour"),
        seconds => counted(seconds / 86_400, "day"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_times_read_as_english() {
        assert_eq!(and(["a"]), "a");
        assert_eq!(and(["a", "b", "c"]), "a, b and c");
        let many = (1..=20).map(|number| number.to_string());
        assert_eq!(and(many), "1, 2, 3, 4, 5, 6, 7, 8 and 12 others");
        let times = [0, 1, 119, 120, 7200, 172_800].map(Duration::from_secs).map(roughly);
        let said = [
            "less than a second",
            "1 second",
            "119 seconds",
            "2 minutes",
            "2 hours",
            "2 days",
        ];
        assert_eq!(times, said);
    }
}
