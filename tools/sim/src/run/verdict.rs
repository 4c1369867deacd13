//! Checks the history of a run against the promises that hold despite its faults.

use std::collections::BTreeMap;

use annulus_causality::{ConflictPolicy, TokenKey};
use annulus_checker::{Conflicts, History, Operation, Outcome, Promise, Promises, Record, Violation};
use annulus_coordinator::Session;
use annulus_ring::{Bucket, Regions, Ring};
use annulus_sorting::Gather as _;

use super::Run;
use crate::excused::{
    forget, forget_contexts, forget_regional_reads, forget_sessions, forget_shortened_sessions,
    forget_writes_lost_from_memory,
};
use crate::faults::{CHANGING, Weakens};
use crate::losses::Left;
use crate::oracles::typed;
use crate::queue::MICROSECOND;
use crate::workloads;

impl Run<'_> {
    pub(super) fn check_history(&mut self) {
        let mut history = History::default();
        for workload in workloads::ALL {
            let changes = self.plan.changes_conflicts() && CHANGING.iter().any(|(name, _)| *name == workload.name());
            if let Some(spec) = workload.bucket().or(changes.then(Default::default)) {
                let conflicts = match spec.conflicts.unwrap_or_default() {
                    _ if changes => Conflicts::Either,
                    ConflictPolicy::LastWriteWins => Conflicts::Lww,
                    _ => Conflicts::Siblings,
                };
                history.push(Record::Bucket(annulus_checker::Bucket {
                    name: workload.name().to_owned(),
                    conflicts,
                    ttl_ms: spec.ttl.map(|ttl| ttl.as_millis() as u64),
                }));
            }
        }
        self.clients.give_up(self.world.now);
        history.operations = std::mem::take(&mut self.clients.operations);
        self.report.count_operations(&history.operations);
        history.stored_twice = Some(self.world.watch.dots.stored_twice());
        history.finals = std::mem::take(&mut self.finals);
        let promises = self.promises();
        let token_key = self.world.token_key();
        let has_forgotten = |request: &Operation, write: &Operation| {
            token_key
                .as_ref()
                .and_then(|key| self.has_forgotten(key, request, write))
                == Some(true)
        };
        let crashes_us = Vec::from_iter(self.world.deaths.iter().map(|at| at / MICROSECOND));
        forget_writes_lost_from_memory(&mut history.operations, &crashes_us, has_forgotten);
        let mut violations = Vec::new();
        if self.world.losses.count() > 0 {
            // All hints are delivered by the end. So a write that survived only as a hint must be there at the end, but earlier reads
            // may miss it.
            let left = self.left(&history.operations);
            forget(&mut history.operations, &left, &[Left::Nowhere]);
            forget_sessions(&mut history.operations, &left);
            forget_shortened_sessions(&mut history.operations, &left, has_forgotten);
            violations = annulus_checker::check_with(&history, &promises.only(Promise::Lost));
            forget(
                &mut history.operations,
                &left,
                &[Left::Nowhere, Left::AsHints, Left::WithoutContext],
            );
            let others = promises.without(Promise::Lost).without(Promise::Together);
            let across_regions = check_across_regions(&history, &left, &others);
            forget(&mut history.operations, &left, &[Left::InOtherRegions]);
            violations.extend(annulus_checker::check_with(&history, &others));
            if violations.is_empty() {
                violations = across_regions;
            }
            forget_contexts(&mut history.operations, &left);
            violations.extend(annulus_checker::check_with(&history, &promises.only(Promise::Together)));
            self.clients
                .typed
                .forget(|number| left.get(&number) == Some(&Left::Nowhere));
            let displaced = left
                .iter()
                .filter(|(_, left)| !matches!(left, Left::AtAnOwner | Left::Nowhere));
            self.clients.typed.displaced = displaced.map(|(number, _)| *number).gather();
        } else {
            violations.extend(annulus_checker::check_with(&history, &promises));
        }
        self.check_typed();
        self.check_staleness();
        for violation in violations {
            let detail = format!("{}: {}", violation.key, violation.detail);
            self.world.violated(violation.promise.name(), detail);
        }
    }

    /// For each bucket that is written in two shapes, the larger number of copies. A shape without regions does not count.
    pub(super) fn copies_while_moving(&self) -> BTreeMap<&'static str, u8> {
        let nodes = self.world.processes.iter().filter_map(|process| process.node.as_ref());
        let topologies = nodes.filter_map(|node| node.topology());
        let pairs = Vec::from_iter(topologies.filter_map(|topology| Some([topology.ring(), topology.other_ring()?])));
        let copies = |name: &str, rings: &[&Ring; 2]| {
            let bucket = Bucket::parse(name).expect("a workload's name is a bucket's");
            let declared = self.placement(name);
            let [one, other] = rings.map(|ring| ring.regions_of(ring.layout().placement_of(&bucket, declared)));
            one.into_iter()
                .chain(other)
                .map(Regions::copies)
                .max()
                .filter(|_| one != other)
        };
        let most = |name| Some((name, pairs.iter().filter_map(|rings| copies(name, rings)).max()?));
        workloads::ALL
            .iter()
            .filter_map(|workload| most(workload.name()))
            .gather()
    }

    /// Where each acknowledged write has survived the loss of disks.
    fn left(&self, operations: &[Operation]) -> BTreeMap<u64, Left> {
        let Some(token_key) = self.world.token_key() else {
            return BTreeMap::new();
        };
        let plain = operations.iter().filter_map(|operation| match operation.outcome {
            Outcome::Written { .. } => Some((operation.number, operation.key.split_once('/')?)),
            _ => None,
        });
        let typed = self.clients.typed.written();
        let left = plain.chain(typed).filter_map(|(number, (bucket, key))| {
            let token = self.clients.tokens.get(&number)?;
            let address = self.address(bucket, key.to_owned());
            Some((
                number,
                self.world
                    .losses
                    .left(&address, &self.world.layout, &token_key, (number, token)),
            ))
        });
        left.gather()
    }

    /// Whether the session token of a request was shortened, and does not cover a write. `None` if either has no token.
    fn has_forgotten(&self, token_key: &TokenKey, request: &Operation, write: &Operation) -> Option<bool> {
        let session = Session::open(token_key, self.clients.session_tokens.get(&request.number)?).ok()?;
        let (bucket, key) = write.key.split_once('/')?;
        let address = self.address(bucket, key.to_owned());
        let token = self.clients.tokens.get(&write.number)?;
        let written = token_key.open(&address.scope(), token).ok()?;
        let seen = session.seen(&self.world.layout, session.partition_of(&address));
        Some(session.forgotten().is_some() && !written.is_subset(&seen))
    }

    fn check_staleness(&mut self) {
        let staleness = &self.clients.staleness;
        let Some(token_key) = staleness.is_checked.then(|| self.world.token_key()).flatten() else {
            return;
        };
        let checked = staleness.check(|(bucket, key), token| {
            let scope = self.address(bucket, key.clone()).scope();
            token_key.open(&scope, token).expect("a node has made the token")
        });
        if let Err(detail) = checked {
            self.world.violated("reads say how stale they are", detail);
        }
    }

    fn check_typed(&mut self) {
        let (operations, succeeded) = self.clients.typed.counts();
        self.report.operations += operations;
        self.report.succeeded += succeeded;
        let given = typed::Given {
            quorums_see: self.plan.weakens() == Weakens::Nothing,
            skew_us: self.skew_us(),
        };
        for (promise, detail) in self.clients.typed.check(&self.typed_finals, given) {
            self.world.violated(promise, detail);
        }
    }

    /// The promises that hold despite the faults of this run.
    fn promises(&self) -> Promises {
        // A node that has lost its disk and reaches no peer coordinates writes without knowing what they replace.
        let promises = match self.plan.weakens() {
            Weakens::OneDisk => Promises::all().without(Promise::Outlived),
            _ => Promises::all(),
        };
        promises
            .with_owners_since_us(self.world.epoch.1 / MICROSECOND)
            .with_skew_us(self.skew_us())
    }

    /// The largest difference between any two wall clocks that nodes have used.
    fn skew_us(&self) -> u64 {
        let alone = if self.alone_with_wrong_clock || self.world.is_leap_missed() {
            u64::MAX
        } else {
            0
        };
        self.plan.skew_us().max(alone)
    }
}

/// Checks that final reads, and reads that count all owners, see the writes that have survived only in other regions.
fn check_across_regions(history: &History, left: &BTreeMap<u64, Left>, promises: &Promises) -> Vec<Violation> {
    if !left.values().any(|left| *left == Left::InOtherRegions) {
        return Vec::new();
    }
    let mut history = history.clone();
    forget_regional_reads(&mut history.operations);
    annulus_checker::check_with(&history, promises)
}
