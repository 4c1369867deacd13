//! Checks [`Promise::Winners`].

use std::collections::BTreeMap;

use super::key::{KeyHistory, Write};
use super::words::describe_write;
use super::{Found, Promise};
use crate::history::Replaces;

pub(super) fn check(found: &mut Found<'_>) {
    let key = found.key;
    // By the value that they have replaced. `None` is the absence.
    let mut winners: BTreeMap<Option<u64>, Vec<&Write<'_>>> = BTreeMap::new();
    for write in key.writes.iter().filter(|write| write.lasting().is_some()) {
        if let Replaces::Matched(values) = write.replaces {
            let replaced = values
                .iter()
                .copied()
                .map(Some)
                .chain(values.is_empty().then_some(None));
            replaced.for_each(|value| winners.entry(value).or_default().push(write));
        }
    }
    for (value, mut writes) in winners {
        writes.sort_by_key(|write| (write.start_us(), write.number()));
        writes.dedup_by_key(|write| write.number());
        let are_rivals = |(one, other): &(&Write<'_>, &Write<'_>)| match value {
            Some(value) => key.write_of(value).is_some_and(|place| !key.writes[place].may_be_twice),
            None => !may_be_absent_again(key, one, other),
        };
        let mut pairs =
            (writes.iter().enumerate()).flat_map(|(place, one)| writes[place + 1..].iter().map(|other| (*one, *other)));
        if let Some((one, other)) = pairs.find(are_rivals) {
            let what = value.map_or("the absence of a value".to_owned(), |value| format!("value {value}"));
            let detail = format!(
                "two conditional writes have replaced {what}: {} and {}",
                describe_write(one),
                describe_write(other)
            );
            found.report(
                Promise::Winners,
                value,
                &[Some(one.number()), Some(other.number())],
                detail,
            );
        }
    }
}

/// Whether the key may have lost its value between two writes. `one` was sent first.
fn may_be_absent_again(key: &KeyHistory<'_>, one: &Write<'_>, other: &Write<'_>) -> bool {
    let end_us = one.begins_by_us().max(other.begins_by_us());
    let is_between = |write: &Write<'_>| write.start_us() <= end_us && write.begins_by_us() >= one.start_us();
    let deletes = |write: &Write<'_>| !write.is_put && write.may_be_done() && is_between(write);
    key.ttl_us.is_some() || key.writes.iter().any(deletes)
}
