//! Runs a link for all buckets ([ADR 45](../../../../../docs/adr/0045-one-link-for-all-buckets.md)).
//!
//! It asks the source for its [inventory](super::inventory) twice a second. With the answer, it copies declarations and accounts, and wakes the
//! parts whose buckets have changed. Each part is a [`Runner`](super::runner::Runner), so every rule for links holds in each bucket.

mod accounts;
mod declarations;
mod parts;
mod summary;

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::Keep;
use annulus_coordinator::{
    Agreed, Answer, Inventory, InventoryRequest, InventoryWish, LinkTask, Mark, Reply, SourceAnswer, SourceRequest,
};
use annulus_metadata::Table;
use annulus_protocol::ClusterProgress;
use annulus_ring::Bucket;

use self::accounts::CopiedAccounts;
use self::declarations::{Declarations, Rule};
use self::parts::Parts;
use crate::catalog::{Catalog, DeclaredLink};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::changes;
use crate::control::links::pairing::{Encounter, hear_standby_link};
use crate::control::links::source::{check_identity, pause_after, takeover_pause, url_of};
use crate::control::links::{Runs, Tools};
use crate::control::list_buckets::{Purpose, list_buckets};
use crate::requester::Requester;
use crate::settings::Now;

/// The time between two requests for the inventory. The first write to a quiet bucket waits for so long at most.
const POLL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct ClusterRunner {
    link: DeclaredLink,
    progress: ClusterProgress,
    reported_at: Instant,
    /// When the parts were last summed up, if all of them were resting then.
    rested_at: Option<Instant>,
    step: Step,
    /// The index of the address to call.
    address: usize,
    /// Failures since the last inventory.
    failures: u32,
    /// Whether the source's last answer was an inventory.
    is_answering: bool,
    mark: Mark,
    /// About the last listing. `None` before the first one.
    agreed: Option<Agreed>,
    /// This cluster's last certain loss and the fingerprint of its links, when all parts were last woken for that.
    circumstances: (u64, u64),
    own_buckets: OwnBuckets,
    /// Buckets that have no part yet.
    arriving: BTreeSet<Bucket>,
    declarations: Declarations,
    parts: Parts,
    /// Why some token of the source does not work here.
    account_warning: Option<String>,
    /// The number of the request that copies accounts.
    copying_accounts: Option<u64>,
    lacks_consumers: bool,
}

#[derive(Debug)]
enum Step {
    Paused { until: Instant },
    Asking { number: u64, sent: Now },
}

/// The buckets that this cluster has get parts too. The source may have emptied one while there was no link, and then does not list it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnBuckets {
    Unknown,
    /// With the number of the request.
    Listing(u64),
    Known,
}

impl ClusterRunner {
    pub(super) fn start(cluster: &Cluster, catalog: &Catalog, link: DeclaredLink) -> ClusterRunner {
        let until = cluster.now() + takeover_pause(cluster, link.version);
        ClusterRunner {
            progress: ClusterProgress {
                created: link.created,
                declared: link.declared,
                is_copying: true,
                ..ClusterProgress::default()
            },
            reported_at: cluster.now(),
            rested_at: None,
            step: Step::Paused { until },
            address: 0,
            failures: 0,
            is_answering: false,
            mark: Mark::default(),
            agreed: None,
            circumstances: (0, catalog.metadata().links().fingerprint()),
            own_buckets: OwnBuckets::Unknown,
            arriving: BTreeSet::new(),
            declarations: Declarations::new(link.role),
            parts: Parts::new(cluster.now()),
            account_warning: None,
            copying_accounts: None,
            lacks_consumers: false,
            link,
        }
    }

    /// The order that is not finished.
    fn task(&self) -> Option<LinkTask> {
        let order = self.link.order.filter(|order| order.version > self.progress.order);
        order.map(|order| order.task)
    }

    /// Another node may have run the link before, or meanwhile.
    fn adopt_later_report(&mut self, control: &Control<'_>) {
        let known = control
            .catalog
            .links()
            .reports()
            .of_cluster(&self.link.name, self.link.created);
        if let Some(later) = known.filter(|known| known.version > self.progress.version) {
            let is_current = later.declared == self.link.declared;
            self.progress = ClusterProgress {
                declared: self.link.declared,
                source_error: later.source_error.clone().filter(|_| is_current),
                is_copying: later.is_copying || !is_current,
                order: later.order.max(self.progress.order),
                ..later.clone()
            };
        }
    }

    fn ask(&mut self, tools: &mut Tools<'_>) {
        self.adopt_later_report(&tools.control);
        if !self.is_answering {
            self.parts.adopt(&tools.control, &self.link, &self.progress);
        }
        // A standby marks its own strong buckets even if the source never answers.
        if !self.declarations.has_listing() {
            self.declarations.compare(&tools.control);
            self.declarations.advance(tools);
        }
        let cluster = &*tools.control.cluster;
        let (sent, receiver) = (
            cluster.time.clocks(),
            cluster.formed().map(|formed| formed.id.to_string()),
        );
        let mut since = self.mark.clone();
        // Any node of the source may have the only key of a bucket.
        if self.task() == Some(LinkTask::Drain) && self.agreed != Some(Agreed::All) {
            since.declarations = None;
        }
        let request = InventoryRequest {
            receiver: receiver.unwrap_or_default(),
            link: self.link.name.clone(),
            wish: InventoryWish::News {
                since,
                accounts: self.link.accounts,
                confirmed: self.parts.confirmations(sent.monotonic),
            },
        };
        let number = tools.call(&self.link, self.address, SourceRequest::Inventory(Box::new(request)));
        self.step = Step::Asking { number, sent };
    }

    fn list_own_buckets(&mut self, tools: &mut Tools<'_>) {
        let number = tools.next_number();
        self.own_buckets = OwnBuckets::Listing(number);
        list_buckets(&mut tools.control, Requester::Link(number), Purpose::Listing);
    }

    fn on_own_buckets(&mut self, catalog: &Catalog, reply: Reply) {
        self.own_buckets = OwnBuckets::Unknown;
        if let Ok(Answer::Buckets(listed)) = reply {
            let eventual = listed
                .buckets
                .into_iter()
                .filter(|view| !view.config.placement.is_strong());
            let unlinked = eventual.filter(|view| catalog.links().of_bucket(&view.bucket).all(|link| link.is_part()));
            self.arriving.extend(unlinked.map(|view| view.bucket));
            if listed.is_complete {
                self.own_buckets = OwnBuckets::Known;
            }
        }
    }

    fn on_answer(&mut self, tools: &mut Tools<'_>, sent: Now, result: Result<SourceAnswer, String>) {
        let inventory = result.and_then(|answer| match answer {
            SourceAnswer::Inventory(inventory) => self.check(tools.control.cluster, &inventory).map(|()| inventory),
            _ => Err("it has sent no buckets".to_owned()),
        });
        if self.parts.on_confirmed(inventory.is_ok(), tools.control.cluster.now()) {
            self.lacks_consumers = inventory.as_ref().is_ok_and(|inventory| inventory.lacks_consumers);
        }
        let taken = inventory.and_then(|inventory| self.on_inventory(tools, sent, *inventory));
        let now = tools.control.cluster.now();
        let Err(reason) = taken else {
            (self.failures, self.is_answering) = (0, true);
            self.step = Step::Paused { until: now + POLL };
            return self.set_source_error(&mut tools.control, None);
        };
        let error = format!("{}: {reason}", url_of(&self.link, self.address));
        let until = now + pause_after(&self.link, self.failures);
        (self.step, self.failures, self.is_answering) =
            (Step::Paused { until }, self.failures.saturating_add(1), false);
        self.next_address();
        // One node of the source may be restarting.
        if self.failures as usize >= self.link.from.len() {
            self.set_source_error(&mut tools.control, Some(error));
        }
    }

    fn next_address(&mut self) {
        self.address = (self.address + 1) % self.link.from.len().max(1);
    }

    /// Whether anything of this source may be applied.
    fn check(&mut self, cluster: &Cluster, inventory: &Inventory) -> Result<(), String> {
        check_identity(cluster, self.progress.source_cluster.as_deref(), &inventory.cluster)?;
        let encounter = Encounter {
            link: &self.link,
            is_new: self.progress.source_cluster.is_none(),
            theirs: &inventory.links,
            needs_more_nodes: inventory.may_lack_links,
        };
        encounter.check(&mut self.progress.standby_link)
    }

    fn on_inventory(&mut self, tools: &mut Tools<'_>, sent: Now, mut inventory: Inventory) -> Result<(), String> {
        debug_assert!(
            self.progress
                .source_cluster
                .as_ref()
                .is_none_or(|known| *known == inventory.cluster),
            "a link follows one cluster"
        );
        if let Some(accounts) = inventory.accounts.filter(|_| self.link.accounts) {
            let accounts =
                Table::decode(accounts).map_err(|error| format!("this version cannot read its accounts ({error})"));
            let accounts = CopiedAccounts(accounts?);
            self.account_warning = accounts.compare(&mut tools.control, &self.link.name);
            if !accounts.are_known(&tools.control) {
                // The source sends them again until they are all decided here.
                inventory.mark.accounts = None;
                if self.copying_accounts.is_none() {
                    let number = *self.copying_accounts.insert(tools.next_number());
                    changes::begin(&mut tools.control, Requester::Link(number), accounts);
                }
            }
        }
        let control = &mut tools.control;
        let rule = Rule::of(control.catalog, &self.link, &inventory.cluster, &inventory.links);
        self.declarations.set_rule(rule);
        (self.mark, self.progress.source_cluster) = (inventory.mark, Some(inventory.cluster));
        hear_standby_link(&mut self.progress.standby_link, &self.link, &inventory.links);
        if let Some(listing) = inventory.listing {
            self.agreed = Some(listing.agreed);
            if listing.agreed == Agreed::TooFew {
                // This node of the source may be cut off from the others.
                self.next_address();
            } else {
                let existing = listing.buckets.iter().filter(|listed| listed.exists);
                self.arriving.extend(existing.map(|listed| listed.bucket.clone()));
                self.declarations.hear(listing.buckets);
            }
        }
        let circumstances = (
            control.store.losses().certain,
            control.catalog.metadata().links().fingerprint(),
        );
        let is_as_before = std::mem::replace(&mut self.circumstances, circumstances) == circumstances;
        for bucket in inventory.changed.iter().flatten() {
            if self.declarations.is_only_strong_here(control.catalog, bucket) {
                // Asks for a new listing.
                self.mark.declarations = None;
            }
            self.arriving.insert(bucket.clone());
        }
        let changed = inventory.changed.filter(|_| is_as_before);
        self.parts
            .on_inventory(control.cluster, changed.as_deref(), sent.wall_millis, self.agreed);
        if self.declarations.compare(control) {
            let is_strong = |bucket: &Bucket| self.declarations.is_strong_on_either_side(control.catalog, bucket);
            self.parts.leave_out(is_strong, control.cluster.now());
        }
        if self.task() == Some(LinkTask::Repair(Keep::Source)) {
            self.declarations.give_up_disputed();
        }
        self.add_parts(tools);
        if self.own_buckets == OwnBuckets::Unknown {
            self.list_own_buckets(tools);
        }
        Ok(())
    }

    /// Begins declarations, and gives parts to the buckets that no longer wait for one.
    fn add_parts(&mut self, tools: &mut Tools<'_>) {
        self.declarations.advance(tools);
        let control = &mut tools.control;
        self.arriving.retain(|bucket| !self.parts.has(bucket));
        // Without majorities, a bucket may be strong although it is not known to be.
        let is_ready = |bucket: &Bucket| {
            let is_strong = self.declarations.is_strong_on_either_side(control.catalog, bucket);
            self.agreed > Some(Agreed::TooFew) && !is_strong && !self.declarations.is_awaited(bucket)
        };
        let ready: Vec<Bucket> = self.arriving.extract_if(.., is_ready).take(self.parts.room()).collect();
        self.parts.add(control, &self.link, &self.progress, ready);
    }

    /// Gives turns to parts. Reports at once if that may have ended a copy or an order.
    fn go_on(&mut self, tools: &mut Tools<'_>) {
        if !self.is_answering {
            return;
        }
        self.parts.give_turns(tools, self.address, &self.progress);
        if let Step::Paused { until } = &mut self.step
            && self.parts.awaits_confirmation()
        {
            *until = tools.control.cluster.now();
        }
        if (self.progress.is_copying || self.task().is_some()) && self.parts.take_lull() {
            self.report(&mut tools.control);
        }
    }
}

impl Runs for ClusterRunner {
    fn declared(&self) -> &DeclaredLink {
        &self.link
    }

    fn next_deadline(&self) -> Option<Instant> {
        let poll = match self.step {
            Step::Paused { until } => Some(until),
            Step::Asking { .. } => None,
        };
        let turn = self.parts.next_turn().filter(|_| self.is_answering);
        [poll, turn, self.parts.next_resumption()].into_iter().flatten().min()
    }

    fn bucket_of_call(&self, call: u64) -> Option<&Bucket> {
        self.parts.busy().find_map(|part| part.bucket_of_call(call))
    }

    fn has_called(&self, call: u64) -> bool {
        matches!(self.step, Step::Asking { number, .. } if number == call)
            || self.parts.busy().any(|part| part.has_called(call))
    }

    fn on_called(&mut self, tools: &mut Tools<'_>, call: u64, result: Result<SourceAnswer, String>) {
        match self.step {
            Step::Asking { number, sent } if number == call => self.on_answer(tools, sent, result),
            _ => self.parts.with_busy(
                tools,
                |part| part.has_called(call),
                |part, tools| part.on_called(tools, call, result),
            ),
        }
        self.go_on(tools);
    }

    fn has_requested(&self, number: u64) -> bool {
        self.parts.busy().any(|part| part.has_requested(number))
            || self.declarations.has_requested(number)
            || self.copying_accounts == Some(number)
            || self.own_buckets == OwnBuckets::Listing(number)
    }

    fn on_reply(&mut self, tools: &mut Tools<'_>, number: u64, reply: Reply) {
        if self.own_buckets == OwnBuckets::Listing(number) {
            self.on_own_buckets(tools.control.catalog, reply);
            self.add_parts(tools);
        } else if self.copying_accounts == Some(number) {
            self.copying_accounts = None;
        } else if self.declarations.has_requested(number) {
            self.declarations.on_reply(tools, number, reply);
            if self.declarations.is_at_rest() {
                self.add_parts(tools);
            }
        } else {
            self.parts.with_busy(
                tools,
                |part| part.has_requested(number),
                |part, tools| part.on_reply(tools, number, reply),
            );
        }
        self.go_on(tools);
    }

    fn resume_if_due(&mut self, tools: &mut Tools<'_>) {
        if matches!(self.step, Step::Paused { until } if until <= tools.control.cluster.now()) {
            self.ask(tools);
        }
        self.parts.resume(tools);
        self.go_on(tools);
    }

    fn each_second(&mut self, tools: &mut Tools<'_>) {
        self.report(&mut tools.control);
    }

    fn hand_over(&mut self, control: &mut Control<'_>) {
        self.progress.handovers += 1;
        self.publish(control);
    }

    fn stop(&mut self, control: &mut Control<'_>) {
        if self.is_answering {
            self.report(control);
        }
    }
}
