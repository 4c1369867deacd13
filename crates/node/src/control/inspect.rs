//! Answers an operator's questions: what do the owners have of a key, what is the state of the cluster, and what has happened lately?
//!
//! Most answers come from *surveys*: this node asks all others once, and uses the answers that come in time. A survey changes nothing, so it shows a
//! difference that a read would repair.

mod attention;
mod availability;
mod copies;
mod events;
mod history;
mod overview;
mod serving;
pub(crate) mod sizes;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_coordinator::{Answer, Failure};
use annulus_protocol::{Finding, KeyFinding, Message, Outline, Question, Refusal, WireKey};
use annulus_ring::{Address, Bucket, Key, NodeId};
use annulus_sorting::{Gather as _, Order as _};

use self::copies::explanation;
pub(crate) use self::overview::Overviews;
use crate::control::{Behaviour, Control, ControlPlane};
use crate::data::request::peer_read::own_copy;
use crate::requester::{Requester, TaskId};
use crate::task::Task;

/// How long a survey about a key or the history waits for a node, beyond the round trip to its region. The node may have to read its disk.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum About {
    Key(Address),
    Nodes,
    /// The load of these nodes.
    History(BTreeSet<NodeId>),
}

#[derive(Debug)]
struct SurveyWork {
    about: About,
    waiting: BTreeSet<NodeId>,
    findings: BTreeMap<NodeId, Finding>,
}

impl Behaviour for Task<SurveyWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.waiting.contains(&peer)
    }

    fn on_peer_lost(self: Box<Self>, plane: &mut ControlPlane, control: &mut Control<'_>, peer: NodeId) {
        plane.overviews.add_finding(control, self, peer, None);
    }

    fn on_timer(self: Box<Self>, plane: &mut ControlPlane, control: &mut Control<'_>) {
        plane.overviews.finish_survey(control, *self);
    }

    fn only_reads(&self) -> bool {
        true
    }
}

impl Overviews {
    pub(crate) fn explain_key(&mut self, control: &mut Control<'_>, requester: Requester, bucket: &Bucket, key: &Key) {
        if let Err(failure) = self.try_explain_key(control, requester, bucket, key) {
            control.reply(requester, Err(failure));
        }
    }

    fn try_explain_key(
        &mut self,
        control: &mut Control<'_>,
        requester: Requester,
        bucket: &Bucket,
        key: &Key,
    ) -> Result<(), Failure> {
        control.check_admission()?;
        let address = control.cluster.address(
            bucket,
            key,
            control.catalog.bucket_config(control.cluster, bucket).placement,
        )?;
        // Any node may have been a fallback.
        let peers = control.cluster.reachable_peers();
        self.start_survey(control, requester, About::Key(address), peers, PATIENCE);
        Ok(())
    }

    /// Collects the load of the last hour, from the member with this name or from all.
    pub(crate) fn start_history(&mut self, control: &mut Control<'_>, requester: Requester, name: Option<&str>) {
        let members = control.cluster.shown_members();
        let named = members.filter(|(_, member)| name.is_none_or(|name| member.name.as_str() == name));
        let nodes: BTreeSet<NodeId> = named.map(|(state, _)| state.record.id()).gather();
        if nodes.is_empty() {
            let failure = Failure::Invalid {
                parameter: "node",
                detail: "the cluster has no node with this name".to_owned(),
            };
            return control.reply(requester, Err(failure));
        }
        let peers = &control.cluster.reachable_others() & &nodes;
        self.start_survey(control, requester, About::History(nodes), peers, PATIENCE);
    }

    fn start_survey(
        &mut self,
        control: &mut Control<'_>,
        requester: Requester,
        about: About,
        peers: BTreeSet<NodeId>,
        patience: Duration,
    ) {
        let id = control.begin_task(requester, "survey");
        let round_trips = peers.iter().filter_map(|peer| control.cluster.round_trips.to(*peer));
        let deadline = control.cluster.now() + patience + round_trips.max().unwrap_or_default().min(patience * 2);
        let question = match &about {
            About::Key(at) => Question::Key(control.store.wire(control.cluster, at)),
            About::Nodes => Question::Node,
            About::History(_) => Question::History,
        };
        for &peer in &peers {
            let question = question.clone();
            control.outbox.send(peer, Message::Inspect { request: id, question });
        }
        let work = SurveyWork {
            about,
            waiting: peers,
            findings: BTreeMap::from([(control.cluster.me(), self.find(control, &question))]),
        };
        self.advance_survey(control, Task::new(control.cluster, id, requester, deadline, work));
    }

    pub(crate) fn on_inspect(&mut self, control: &mut Control<'_>, from: NodeId, request: u64, question: &Question) {
        let finding = self.find(control, question);
        control.outbox.send(from, Message::Inspected { request, finding });
    }

    fn find(&mut self, control: &mut Control<'_>, question: &Question) -> Finding {
        match question {
            Question::Key(at) => Finding::Key(Box::new(key_finding(control, at))),
            Question::Node => Finding::Node(Box::new(self.own_report(control))),
            Question::History => Finding::History(self.history.steps()),
            Question::Sample { placement, from } => {
                Finding::Sample(Box::new(sizes::own_sample(control, *placement, *from)))
            }
        }
    }

    pub(crate) fn on_inspected(&mut self, control: &mut Control<'_>, id: TaskId, from: NodeId, finding: Finding) {
        if let Finding::Sample(sample) = finding {
            sizes::on_sample(control, id, from, *sample);
        } else if let Some(task) = control.tasks.take(id) {
            self.add_finding(control, task, from, Some(finding));
        }
    }

    /// Stops waiting for a node. `None` if it has shown nothing.
    fn add_finding(
        &mut self,
        control: &mut Control<'_>,
        mut task: Box<Task<SurveyWork>>,
        from: NodeId,
        finding: Option<Finding>,
    ) {
        if task.work.waiting.remove(&from) {
            task.work.findings.extend(finding.map(|finding| (from, finding)));
        }
        self.advance_survey(control, task);
    }

    fn advance_survey(&mut self, control: &mut Control<'_>, task: Box<Task<SurveyWork>>) {
        if task.work.waiting.is_empty() {
            self.finish_survey(control, *task);
        } else {
            control.tasks.keep(task);
        }
    }

    fn finish_survey(&mut self, control: &mut Control<'_>, task: Task<SurveyWork>) {
        let mut work = task.work;
        match work.about {
            About::Key(address) => {
                let groups = &control.data.requests.groups;
                let explanation = explanation(control.cluster, control.catalog, groups, address, work.findings);
                let reply = explanation.map(|explanation| Answer::Explanation(Box::new(explanation)));
                control.reply(task.requester, reply);
            }
            About::Nodes => self.finish_overview(control, task.requester, work.findings, &work.waiting),
            About::History(nodes) => {
                let (mut histories, mut missing) = (Vec::new(), Vec::new());
                for node in nodes {
                    match work.findings.remove(&node) {
                        Some(Finding::History(steps)) => histories.push(steps),
                        _ => missing.push(control.cluster.name_of(node)),
                    }
                }
                missing.order();
                let view = history::view(control.cluster.wall_millis(), &histories, missing);
                control.reply(task.requester, Ok(Answer::History(view)));
            }
        }
    }
}

fn key_finding(control: &mut Control<'_>, at: &WireKey) -> KeyFinding {
    let Some(address) = control.store.address_to_inspect(control.cluster, at) else {
        return KeyFinding {
            copy: Err(Refusal::NotOwner),
            hinted: Outline::default(),
            hinted_for: Vec::new(),
        };
    };
    let copy = own_copy(&mut control.data_path().1, &address);
    let hints = control.store.replica().hints();
    KeyFinding {
        copy: copy.map(|object| Outline::of(&object)),
        hinted: hints.all_joined(&address).map_or_default(|object| Outline::of(&object)),
        hinted_for: hints.owners_of(&address).into_iter().collect(),
    }
}
