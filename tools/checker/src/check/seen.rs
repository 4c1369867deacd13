//! Finds values that reads must not return, because they are made up, failed, expired or replaced.

use std::collections::BTreeSet;

use crate::history::{Conflicts, Outcome};

use super::cover::{Covers, by_context, by_coordinator};
use super::key::Read;
use super::words::{at, describe_read, describe_write, shown};
use super::{Found, Promise};

pub(super) fn check(found: &mut Found<'_>) {
    let key = found.key;
    let covers = [
        (Promise::Resurrected, by_context(key)),
        (Promise::Outlived, by_coordinator(key)),
    ];
    // Report each promise and value once, because many reads may return the same wrong value.
    let mut reported = BTreeSet::new();
    let mut first = |promise, value| reported.insert((promise, value));
    for read in &key.reads {
        if key.conflicts == Conflicts::Lww && read.values.len() > 1 && first(Promise::Together, read.values[0]) {
            report_several_values(found, read);
        }
        for &value in &read.values {
            let Some(place) = key.write_of(value) else {
                if first(Promise::MadeUp, value) {
                    report_made_up(found, read, value);
                }
                continue;
            };
            if let Some((promise, detail)) = check_value(found, read, place)
                && first(promise, value)
            {
                found.report(promise, Some(value), &[Some(value), read.number()], detail);
            }
            check_together(found, read, place, &mut first);
            for (promise, covers) in &covers {
                if let Some(by) = replaced(found, read, &covers[place])
                    && first(*promise, value)
                {
                    report_resurrected(found, read, (*promise, place, by));
                }
            }
        }
    }
    check_listings(found, &covers);
}

/// Reports the first listing that names the key although none of its values can be there.
fn check_listings(found: &mut Found<'_>, covers: &[(Promise, Vec<Covers<'_>>)]) {
    let key = found.key;
    let may_see = |listing: &Read<'_>, place: usize| {
        let write = &key.writes[place];
        let mut held = covers.iter().filter(|(promise, _)| found.holds(*promise));
        write.is_put
            && write.may_be_done()
            && write.start_us() <= listing.end_us
            && listing.start_us <= key.expired_us(write)
            && !held.any(|(_, covers)| covers[place].known_to(listing).is_some())
    };
    let is_wrong = |listing: &&Read<'_>| !(0..key.writes.len()).any(|place| may_see(listing, place));
    if let Some(listing) = key.listings.iter().find(is_wrong) {
        let detail = format!(
            "the listing {} that began at {} names the key, but all its values were deleted before, or have expired",
            listing.number().unwrap_or_default(),
            at(listing.start_us)
        );
        found.report(Promise::Stale, None, &[listing.number()], detail);
    }
}

fn report_several_values(found: &mut Found<'_>, read: &Read<'_>) {
    let detail = format!("{}, but a key in an lww bucket has only one value", describe_read(read));
    let value = read.values[0];
    found.report(Promise::Together, Some(value), &[Some(value), read.number()], detail);
}

fn report_made_up(found: &mut Found<'_>, read: &Read<'_>, value: u64) {
    let detail = match value {
        0 => format!(
            "{}, but 0 stands for a value without an operation's number, and no client writes such a value",
            describe_read(read)
        ),
        _ => format!("{}, but no client wrote {value} to this key", describe_read(read)),
    };
    found.report(Promise::MadeUp, Some(value), &[read.number()], detail);
}

fn check_value(found: &Found<'_>, read: &Read<'_>, place: usize) -> Option<(Promise, String)> {
    let key = found.key;
    let write = &key.writes[place];
    if write.start_us() > read.end_us {
        let detail = format!(
            "{}, but {} had not been sent yet",
            describe_read(read),
            describe_write(write)
        );
        Some((Promise::MadeUp, detail))
    } else if write.operation.outcome == Outcome::Nothing {
        let detail = format!(
            "{} is visible although it failed: {}",
            describe_write(write),
            describe_read(read)
        );
        Some((Promise::Never, detail))
    } else if key.expired_us(write) < read.start_us {
        let detail = format!(
            "{} is visible although it expired at {} at the latest: {}",
            describe_write(write),
            at(key.expired_us(write)),
            describe_read(read)
        );
        Some((Promise::Expired, detail))
    } else {
        None
    }
}

/// Reports values that are visible together with the write that replaced them. Joining a write removes the values in its context, so no
/// object contains both.
fn check_together(found: &mut Found<'_>, read: &Read<'_>, place: usize, first: &mut impl FnMut(Promise, u64) -> bool) {
    let key = found.key;
    if read.values.len() < 2 || key.conflicts != Conflicts::Siblings {
        return;
    }
    let write = &key.writes[place];
    for &value in write.names() {
        let is_beside = value != write.number() && read.shows(value);
        if let Some(of) = key
            .write_of(value)
            .filter(|of| is_beside && !key.writes[*of].may_return)
            && first(Promise::Together, value)
        {
            let detail = format!(
                "{} is visible together with {}, which replaced it: {}",
                describe_write(&key.writes[of]),
                describe_write(write),
                describe_read(read)
            );
            let operations = [Some(value), Some(write.number()), read.number()];
            found.report(Promise::Together, Some(value), &operations, detail);
        }
    }
}

fn replaced(found: &Found<'_>, read: &Read<'_>, covers: &Covers<'_>) -> Option<usize> {
    let is_judged = read.is_final() || found.holds(Promise::Stale);
    covers.known_to(read).filter(|_| is_judged)
}

fn report_resurrected(found: &mut Found<'_>, read: &Read<'_>, (promise, value, by): (Promise, usize, usize)) {
    let (write, by) = (&found.key.writes[value], &found.key.writes[by]);
    let why = match promise {
        Promise::Outlived => "whose coordinator must have known it".to_owned(),
        _ => format!("whose context contained {}", shown(by.names())),
    };
    let detail = format!(
        "{} was replaced by {}, {why}, but it is visible again: {}",
        describe_write(write),
        describe_write(by),
        describe_read(read)
    );
    let operations = [Some(write.number()), Some(by.number()), read.number()];
    found.report(promise, Some(write.number()), &operations, detail);
}
