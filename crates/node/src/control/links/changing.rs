//! Keeps changes of a link from undoing each other. Nodes store whole records, so an order based on an old record could undo a promotion.
//!
//! A change follows [the rule for a bucket's patch](crate::control::declaring): it learns the latest record, applies itself, and does so again
//! if a record that has overtaken its own lacks it.

use std::collections::BTreeSet;

use annulus_causality::Instant;
use annulus_coordinator::{Answer, Failure, Link, LinkName, Outcome, Reply};
use annulus_protocol::LinkRecord;
use annulus_ring::NodeId;
use annulus_sorting::Gather as _;

use crate::catalog::Record;
use crate::control::Control;
use crate::control::declare::{Declaration, declare};
use crate::control::links::operator::{LinkChange, leave_source, read_link};
use crate::requester::Requester;
use crate::task::timed_out;

/// How often a change goes on after others have overtaken it.
const MAX_ROUNDS: u8 = 16;

/// A change of a link, while the nodes store a record for it.
#[derive(Debug)]
pub(crate) struct Changing {
    pub(crate) record: LinkRecord,
    change: LinkChange,
    /// `None` while it learns the latest record.
    edit: Option<LinkEdit>,
    /// The time at which it sent `record`, as a version.
    asked_at: u64,
    rounds: u8,
    /// No further round begins then.
    deadline: Instant,
}

impl Changing {
    fn with_outcome(&self, mut failure: Failure) -> Failure {
        if let Failure::QuorumUnreachable { outcome, .. } = &mut failure {
            *outcome = if self.edit.is_some() {
                Outcome::Unknown
            } else {
                Outcome::None
            };
        }
        failure
    }
}

/// A link before and after a change.
#[derive(Debug)]
struct LinkEdit {
    before: Option<Link>,
    after: LinkRecord,
}

impl LinkEdit {
    /// Whether a setting that it has changed has its former value, or a rival has added the link too. A removal undoes nothing.
    fn is_undone_in(&self, latest: &LinkRecord) -> bool {
        let (Some(after), Some(now)) = (&self.after.link, &latest.link) else {
            return false;
        };
        let is_same_link = latest.created == self.after.created;
        let Some(before) = &self.before else {
            // Rivals of the same millisecond also have the same `created`.
            return !is_same_link || latest.version == self.after.version;
        };
        macro_rules! any_undone {
            ($($setting:ident),+) => {
                $((after.$setting != before.$setting && now.$setting == before.$setting))||+
            };
        }
        // An order ends with the role that it was given for.
        let is_order_undone = now.role == after.role && any_undone!(order);
        is_same_link && (is_order_undone || any_undone!(from, accounts, trusts_imports, role, credentials, declared))
    }
}

pub(super) fn change_link(control: &mut Control<'_>, requester: Requester, name: LinkName, change: LinkChange) {
    match record_to_learn_with(control, name, &change) {
        Ok(record) => {
            let deadline = control.cluster.now() + control.cluster.settings().timeout;
            replicate_change(
                control,
                requester,
                Changing {
                    record,
                    change,
                    edit: None,
                    asked_at: 0,
                    rounds: 0,
                    deadline,
                },
            );
        }
        // This node has never heard of the link. Those that it cannot reach may have.
        Err(Failure::NoSuchLink { .. }) if matches!(change, LinkChange::Remove) => {
            let reachable = control.cluster.reachable_nodes().gather();
            let reply = unlinked(control, true, &reachable);
            control.reply(requester, reply);
        }
        Err(failure) => control.reply(requester, Err(failure)),
    }
}

/// The known record, or one that every other outranks.
fn record_to_learn_with(control: &Control<'_>, name: LinkName, change: &LinkChange) -> Result<LinkRecord, Failure> {
    if let Some(known) = control.catalog.links().records().get(&name) {
        control.cluster.check_majority_is_reachable()?;
        return Ok(known.clone());
    }
    // The first record changes the data format, so a change that is refused must not store one.
    change.next_record(control, name.clone(), 0)?;
    Ok(LinkRecord {
        name,
        version: 0,
        by: NodeId(0),
        created: 0,
        link: None,
    })
}

fn apply(control: &mut Control<'_>, requester: Requester, changing: Changing, heard: &BTreeSet<NodeId>) {
    match begin_edit(control, &changing, heard) {
        Ok(edit) => {
            let changing = Changing {
                record: edit.after.clone(),
                edit: Some(edit),
                ..changing
            };
            replicate_change(control, requester, changing);
        }
        // The client may have missed the first answer, or wants to know whether all nodes have heard by now.
        Err(Failure::NoSuchLink { .. }) if matches!(changing.change, LinkChange::Remove) => {
            let reply = unlinked(control, true, heard);
            control.reply(requester, reply);
        }
        Err(failure) => control.reply(requester, Err(changing.with_outcome(failure))),
    }
}

fn unlinked(control: &Control<'_>, was_gone: bool, heard: &BTreeSet<NodeId>) -> Reply {
    let unreached = control.cluster.names_outside(heard);
    Ok(Answer::Unlinked { was_gone, unreached })
}

/// Works out the next record. A removal also tells the source.
fn begin_edit(control: &mut Control<'_>, changing: &Changing, heard: &BTreeSet<NodeId>) -> Result<LinkEdit, Failure> {
    let name = &changing.record.name;
    let before = control.catalog.links().link(name).map(|(_, link)| link.clone());
    let after = changing.change.next_record(control, name.clone(), changing.asked_at)?;
    changing.change.check_repair_may_drop(control.cluster, heard)?;
    if after.link.is_none() {
        leave_source(control, name)?;
    }
    Ok(LinkEdit { before, after })
}

fn replicate_change(control: &mut Control<'_>, requester: Requester, mut changing: Changing) {
    changing.asked_at = control.store.version_after(control.cluster, 0);
    declare(control, requester, Declaration::Link(Box::new(changing)));
}

/// All nodes that can be reached have answered. Those with a later record have sent it first.
pub(crate) fn on_link_stored(
    control: &mut Control<'_>,
    requester: Requester,
    mut changing: Changing,
    heard: Result<&BTreeSet<NodeId>, Failure>,
) {
    let heard = match heard {
        Ok(heard) => heard,
        Err(failure) => return control.reply(requester, Err(changing.with_outcome(failure))),
    };
    let Some(edit) = &changing.edit else {
        return apply(control, requester, changing, heard);
    };
    let latest = control.catalog.links().records().get(&changing.record.name);
    let later = latest.filter(|latest| latest.version() != changing.record.version());
    let is_undone = later.is_some_and(|later| edit.is_undone_in(later));
    let goes_on = changing.rounds < MAX_ROUNDS && control.cluster.now() < changing.deadline;
    changing.rounds += 1;
    let reply = match later.filter(|_| goes_on).cloned() {
        Some(_) if is_undone => return apply(control, requester, changing, heard),
        // It includes the change, but may be overtaken itself.
        Some(record) => return replicate_change(control, requester, Changing { record, ..changing }),
        None if is_undone => Err(timed_out(1, 0, Outcome::Unknown)),
        None if edit.after.link.is_none() => unlinked(control, false, heard),
        None => read_link(control, &changing.record.name),
    };
    control.reply(requester, reply);
}
