//! Keeps changes of a link from undoing each other. Nodes store whole records, so an order could make a standby of a link that was just promoted.
//!
//! A change follows [the rule for a bucket's patch](crate::control::declaring): it learns the latest record, applies itself, and does so again
//! if a record that has overtaken its own lacks it.

use annulus_coordinator::{Answer, Failure, Link, LinkName, Outcome};
use annulus_protocol::LinkRecord;

use crate::catalog::Record;
use crate::control::Control;
use crate::control::declare::{Declaration, declare};
use crate::control::links::operator::{Wish, read_link};
use crate::requester::Requester;
use crate::task::timed_out;

/// How often a change goes on after others have overtaken it.
const MAX_ROUNDS: u8 = 16;

/// A change of a link, while the nodes store a record for it.
#[derive(Debug)]
pub(crate) struct Changing {
    pub(crate) record: LinkRecord,
    wish: Wish,
    /// `None` while it learns the latest record.
    edit: Option<Edit>,
    rounds: u8,
}

/// A link before and after a change.
#[derive(Debug)]
struct Edit {
    before: Option<Link>,
    after: LinkRecord,
}

impl Edit {
    /// Whether a setting that it has changed has its former value. A link that was removed or added anew meanwhile stays so.
    fn is_undone_in(&self, latest: &LinkRecord) -> bool {
        let now = latest.link.as_ref().filter(|_| latest.created == self.after.created);
        let (Some(before), Some(after), Some(now)) = (&self.before, &self.after.link, now) else {
            return false;
        };
        macro_rules! any_undone {
            ($($setting:ident),+) => {
                $((after.$setting != before.$setting && now.$setting == before.$setting))||+
            };
        }
        // An order ends with the role that it was given for.
        any_undone!(from, accounts, trusts_imports, role, credentials, declared)
            || (now.role == after.role && any_undone!(order))
    }
}

pub(super) fn change_link(control: &mut Control<'_>, requester: Requester, name: LinkName, wish: Wish) {
    let Some(record) = control.catalog.links().records().get(&name).cloned() else {
        return apply(control, requester, name, wish, 0);
    };
    if let Err(failure) = control.cluster.check_majority_is_reachable() {
        return control.reply(requester, Err(failure));
    }
    let (edit, rounds) = (None, 0);
    store(
        control,
        requester,
        Changing {
            record,
            wish,
            edit,
            rounds,
        },
    );
}

fn apply(control: &mut Control<'_>, requester: Requester, name: LinkName, wish: Wish, rounds: u8) {
    let before = control.catalog.links().link(&name).map(|(_, link)| link.clone());
    match wish.next_record(control, name) {
        Ok(record) => {
            let edit = Some(Edit {
                before,
                after: record.clone(),
            });
            store(
                control,
                requester,
                Changing {
                    record,
                    wish,
                    edit,
                    rounds,
                },
            );
        }
        Err(failure) => control.reply(requester, Err(failure)),
    }
}

fn store(control: &mut Control<'_>, requester: Requester, changing: Changing) {
    declare(control, requester, Declaration::Link(Box::new(changing)));
}

/// All nodes that can be reached have answered. Those with a later record have sent it first.
pub(crate) fn on_link_stored(
    control: &mut Control<'_>,
    requester: Requester,
    mut changing: Changing,
    mut stored: Result<(), Failure>,
) {
    if let (None, Err(Failure::QuorumUnreachable { outcome, .. })) = (&changing.edit, &mut stored) {
        *outcome = Outcome::None;
    }
    if let Err(failure) = stored {
        return control.reply(requester, Err(failure));
    }
    let name = changing.record.name.clone();
    let Some(edit) = &changing.edit else {
        return apply(control, requester, name, changing.wish, 0);
    };
    let latest = control.catalog.links().records().get(&name);
    let later = latest.filter(|latest| latest.version() != changing.record.version());
    let is_undone = later.is_some_and(|later| edit.is_undone_in(later));
    changing.rounds += 1;
    let reply = match later.filter(|_| changing.rounds <= MAX_ROUNDS).cloned() {
        Some(_) if is_undone => return apply(control, requester, name, changing.wish, changing.rounds),
        // It includes the change, but may be overtaken itself.
        Some(record) => return store(control, requester, Changing { record, ..changing }),
        None if is_undone => Err(timed_out(1, 0, Outcome::Unknown)),
        None if edit.after.link.is_none() => Ok(Answer::Dropped),
        None => read_link(control, &name),
    };
    control.reply(requester, reply);
}
