//! Tests each promise with a history that breaks it, and with similar histories that a correct store could produce.

use annulus_checker::{Counted, Outcome, Promise, Promises, Replaces, Violation, check, check_with};

use crate::script::{Script, delete, get, put, script, shown};

const KNOWN: Replaces = Replaces::Known;

/// Asserts that the history breaks only this promise, for this value.
#[track_caller]
fn one(script: Script, promise: Promise, value: impl Into<Option<u64>>) -> Violation {
    let mut violations = check(&script.0);
    let found: Vec<_> = violations.iter().map(|found| (found.promise, found.value)).collect();
    assert_eq!(found, [(promise, value.into())], "{violations:#?}");
    violations.remove(0)
}

#[track_caller]
fn none(script: Script) {
    assert_eq!(check(&script.0), []);
}

#[test]
fn values_that_nobody_wrote_are_made_up() {
    one(script([get(1, (10, 20), &[7])]), Promise::MadeUp, 7);
    one(script([get(1, (10, 20), &[0])]), Promise::MadeUp, 0);
    one(script([]).then(10, &[&[7], &[7]]), Promise::MadeUp, 7);
}

#[test]
fn deletes_write_no_value() {
    one(
        script([delete(1, (0, 5), KNOWN), get(2, (10, 20), &[1])]),
        Promise::MadeUp,
        1,
    );
}

#[test]
fn values_that_were_not_sent_yet_are_made_up() {
    one(
        script([get(1, (10, 20), &[2]), put(2, (21, 30), KNOWN)]),
        Promise::MadeUp,
        2,
    );
    none(script([get(1, (10, 20), &[2]), put(2, (20, 30), KNOWN)]));
}

#[test]
fn values_of_another_key_are_made_up() {
    let mut script = script([put(1, (0, 5), KNOWN), get(2, (10, 20), &[1])]);
    script.0.operations[1].key = "b/other".to_owned();
    assert_eq!(one(script, Promise::MadeUp, 1).key, "b/other");
}

#[test]
fn failed_writes_are_never_visible() {
    let failed = || put(1, (10, 30), KNOWN).but(Outcome::Nothing);
    one(script([failed(), get(2, (15, 20), &[1])]), Promise::Never, 1);
    one(script([failed(), get(2, (35, 40), &[1])]), Promise::Never, 1);
    one(script([failed()]).then(90, &[&[1]]), Promise::Never, 1);
    none(script([put(1, (10, 30), KNOWN).unanswered(), get(2, (35, 40), &[1])]));
}

#[test]
fn acknowledged_values_that_no_owner_has_are_lost() {
    let violation = one(
        script([put(1, (10, 1_203_000), KNOWN)]).then(2_000_000, &[&[], &[]]),
        Promise::Lost,
        1,
    );
    assert_eq!(
        violation.detail,
        "value 1 (sent by client 1 to n1 at 0.000010 s, acknowledged at 1.203000 s by 2 of 3) is missing on all owners at \
         the end, for example: the final read of n1 at 2.000000 s returned nothing; no write could have replaced it"
    );
    assert_eq!(violation.operations, [1]);
}

#[test]
fn values_that_may_have_been_replaced_are_not_lost() {
    let first = || put(1, (10, 20), shown(&[]));
    let ends = |by| script([first(), by]).then(90_000, &[&[], &[]]);
    none(ends(delete(2, (30, 40), shown(&[1]))));
    none(ends(delete(2, (30, 40), KNOWN)));
    none(ends(delete(2, (30, 40), KNOWN).unanswered()));
    // The delete was sent before the value, but it may have started later.
    none(ends(delete(2, (5, 15), KNOWN)));
    none(ends(delete(2, (5, 6), KNOWN).unanswered()));
    one(ends(delete(2, (5, 9), KNOWN)), Promise::Lost, 1);
    one(ends(delete(2, (30, 40), shown(&[]))), Promise::Lost, 1);
    one(ends(delete(2, (30, 40), KNOWN).but(Outcome::Nothing)), Promise::Lost, 1);
    // The delete was sent after the final read, so it cannot be the reason.
    one(ends(delete(2, (90_001, 90_002), KNOWN)), Promise::Lost, 1);
}

#[test]
fn values_acknowledged_from_memory_may_be_lost() {
    none(script([put(1, (10, 20), KNOWN).in_memory(), get(2, (30, 40), &[])]).then(90, &[&[]]));
}

#[test]
fn values_acknowledged_only_by_fallbacks_must_not_be_lost() {
    one(
        script([put(1, (10, 20), KNOWN).by(0, 2)]).then(90, &[&[]]),
        Promise::Lost,
        1,
    );
}

#[test]
fn a_write_does_not_replace_itself() {
    one(
        script([put(1, (10, 20), shown(&[1]))]).then(90, &[&[]]),
        Promise::Lost,
        1,
    );
}

#[test]
fn replaced_values_do_not_come_back() {
    let replaced = |by| script([put(1, (10, 20), KNOWN).by(2, 1), by]);
    let ends = |by| replaced(by).then(90, &[&[1], &[1]]);
    let violation = one(ends(delete(2, (30, 40), shown(&[1]))), Promise::Resurrected, 1);
    assert_eq!(violation.operations, [1, 2]);
    none(ends(delete(2, (30, 40), shown(&[1])).in_memory()));
    none(ends(delete(2, (30, 40), shown(&[1])).but(Outcome::Unknown)));
    none(ends(delete(2, (30, 40), shown(&[])).but(Outcome::Unknown)));
}

#[test]
fn strict_reads_return_no_replaced_values() {
    let read = |get| script([put(1, (10, 20), KNOWN), delete(2, (30, 40), shown(&[1])), get]);
    let violation = one(read(get(3, (50, 60), &[1])), Promise::Resurrected, 1);
    assert_eq!(violation.operations, [1, 2, 3]);
    none(read(get(3, (40, 60), &[1])));
    none(read(get(3, (50, 60), &[1]).by(1, 0)));
    none(read(get(3, (50, 60), &[1]).sloppy()));
    let unpromised = read(get(3, (50, 60), &[1]));
    assert_eq!(check_with(&unpromised.0, &Promises::all().without(Promise::Stale)), []);
}

#[test]
fn writes_without_a_context_replace_values_that_all_owners_had() {
    let ends = |first, second| script([first, second]).then(90, &[&[1, 2], &[1, 2]]);
    let full = || put(1, (10, 20), KNOWN).by(3, 0);
    one(ends(full(), put(2, (30, 40), KNOWN)), Promise::Outlived, 1);
    none(ends(full(), put(2, (20, 40), KNOWN)));
    none(ends(full(), put(2, (30, 40), KNOWN).by(1, 1)));
    none(ends(put(1, (10, 20), KNOWN).by(2, 1), put(2, (30, 40), KNOWN)));
    none(ends(full().in_memory(), put(2, (30, 40), KNOWN)));
    // `n9` is not an owner, so a fallback may have coordinated the write.
    none(ends(full(), put(2, (30, 40), KNOWN).at("n9")));
}

#[test]
fn deletes_that_ask_a_quorum_remove_what_a_quorum_had() {
    // Clocks may differ by two seconds.
    let ends = |first, second| script([first, second]).then(3_000_000, &[&[1], &[1]]);
    let late = || delete(2, (2_000_030, 2_000_040), KNOWN).at("n9");
    one(ends(put(1, (10, 20), KNOWN), late().asking(2)), Promise::Outlived, 1);
    none(ends(put(1, (10, 20), KNOWN), late()));
    none(ends(put(1, (10, 20), KNOWN).by(1, 1), late().asking(2)));
    none(ends(put(1, (40, 50), KNOWN), late().asking(2)));
}

#[test]
fn reads_do_not_return_a_value_with_its_replacement() {
    let writes = || [put(1, (10, 20), KNOWN), put(2, (30, 40), shown(&[1])).unanswered()];
    let with = |get| script(writes().into_iter().chain([get]));
    let violation = one(with(get(3, (50, 60), &[2, 1])), Promise::Together, 1);
    assert_eq!(violation.operations, [1, 2, 3]);
    one(script(writes()).then(90, &[&[1, 2]]), Promise::Together, 1);
    none(with(get(3, (50, 60), &[1])));
    none(with(get(3, (50, 60), &[2])));
}

#[test]
fn reads_in_an_lww_bucket_return_one_value() {
    let writes = [
        put(1, (10, 20), KNOWN),
        put(2, (10, 20), KNOWN),
        get(3, (50, 60), &[1, 2]),
    ];
    one(script(writes).lww(), Promise::Together, 1);
}

#[test]
fn strict_reads_see_earlier_acknowledged_writes() {
    let read = |write, get| script([write, get]);
    let write = || put(1, (10, 20), KNOWN);
    let violation = one(read(write(), get(2, (21, 30), &[])), Promise::Stale, 1);
    assert_eq!(violation.operations, [1, 2]);
    none(read(write(), get(2, (20, 30), &[])));
    none(read(write(), get(2, (21, 30), &[]).sloppy()));
    none(read(write(), get(2, (21, 30), &[]).by(1, 0)));
    none(read(write().by(1, 1), get(2, (21, 30), &[])));
    one(
        read(write().by(1, 1), get(2, (21, 30), &[]).by(3, 0)),
        Promise::Stale,
        1,
    );
    none(read(write().but(Outcome::Unknown), get(2, (21, 30), &[])));
}

#[test]
fn strict_reads_may_miss_values_replaced_during_the_read() {
    let read = |by| script([put(1, (10, 20), shown(&[])), by, get(3, (21, 30), &[])]);
    none(read(put(2, (30, 40), shown(&[1]))));
    none(read(put(2, (30, 40), KNOWN).unanswered()));
    one(read(put(2, (31, 40), shown(&[1]))), Promise::Stale, 1);
    one(read(put(2, (31, 40), KNOWN).unanswered()), Promise::Stale, 1);
    one(read(put(2, (30, 40), KNOWN).but(Outcome::Nothing)), Promise::Stale, 1);
}

#[test]
fn a_stale_read_is_found_after_a_read_without_a_quorum() {
    let reads = [
        put(1, (10, 20), KNOWN),
        get(2, (21, 30), &[]).by(1, 0),
        get(3, (22, 40), &[]),
    ];
    assert_eq!(one(script(reads), Promise::Stale, 1).operations, [1, 3]);
}

#[test]
fn clock_skew_can_decide_which_lww_value_wins() {
    let writes = [put(1, (10, 20), KNOWN), put(2, (1_000_000, 1_000_020), KNOWN)];
    let script = script(writes).lww().then(2_000_000, &[&[1], &[1]]);
    assert_eq!(check(&script.0), []);
    let violations = check_with(&script.0, &Promises::all().only(Promise::Lost).with_skew_us(500_000));
    assert_eq!(violations.len(), 1, "{violations:#?}");
    assert_eq!(violations[0].value, Some(2));
    assert_eq!(check_with(&script.0, &Promises::all().with_skew_us(u64::MAX)), []);
}

#[test]
fn values_expire_after_their_ttl_and_not_before() {
    let write = || put(1, (0, 1_000), KNOWN);
    let ends = |at_us, values| script([write()]).ttl_ms(10_000).then(at_us, values);
    one(ends(12_001_001, &[&[1], &[1]]), Promise::Expired, 1);
    one(ends(7_999_999, &[&[], &[]]), Promise::Lost, 1);
    for at_us in [8_000_000, 12_001_000] {
        none(ends(at_us, &[&[], &[]]));
        none(ends(at_us, &[&[1], &[1]]));
        // The owners' clocks may differ.
        none(ends(at_us, &[&[], &[1]]));
    }
    let read = |start, end| script([write(), get(2, (start, end), &[])]).ttl_ms(10_000);
    one(read(7_000_000, 7_999_999), Promise::Stale, 1);
    none(read(7_000_000, 8_000_000));
}

#[test]
fn a_region_sees_its_own_quorums_and_those_of_each_region() {
    let [eu, us] = ["eu", "us"].map(|region| Counted::Region(region.to_owned()));
    let each = Counted::EachRegion;
    let read = |written: &Counted, read: &Counted| {
        let write = put(1, (10, 20), KNOWN).counting(written);
        script([write, get(2, (21, 30), &[]).counting(read)])
    };
    for (written, reads) in [(&eu, &eu), (&each, &eu), (&each, &us), (&eu, &each), (&each, &each)] {
        one(read(written, reads), Promise::Stale, 1);
    }
    none(read(&eu, &us));
    // Two of six owners in both regions together may all be elsewhere.
    let of_six = |counted: &Counted, owners| {
        let reads = Outcome::Read {
            values: Vec::new(),
            answered: owners,
            n: 6,
        };
        let write = put(1, (10, 20), KNOWN).counting(counted);
        script([write, get(2, (21, 30), &[]).but(reads)])
    };
    none(of_six(&eu, 4));
    one(of_six(&eu, 5), Promise::Stale, 1);
    one(of_six(&each, 4), Promise::Stale, 1);
    none(of_six(&each, 3));
    // A fallback took the place of an owner in one of the regions.
    let write = put(1, (10, 20), KNOWN).counting(&each).by(2, 1);
    none(script([write, get(2, (21, 30), &[]).counting(&us)]));
}

#[test]
fn a_coordinator_need_not_know_what_another_region_has() {
    let eu = Counted::Region("eu".to_owned());
    let ends = |first, second| script([first, second]).then(90, &[&[1, 2], &[1, 2]]);
    let full = || put(1, (10, 20), KNOWN).by(3, 0);
    none(ends(full().counting(&eu), put(2, (30, 40), KNOWN).counting(&eu)));
    one(
        ends(full(), put(2, (30, 40), KNOWN).counting(&eu)),
        Promise::Outlived,
        1,
    );
}

#[test]
fn owners_are_equal_at_the_end() {
    let writes = || [put(1, (10, 20), shown(&[])), put(2, (10, 20), shown(&[]))];
    let violation = one(script(writes()).then(90, &[&[1, 2], &[1]]), Promise::Diverged, None);
    assert_eq!(violation.operations, [2]);
    none(script(writes()).then(90, &[&[1, 2], &[2, 1]]));
}

#[test]
fn only_the_selected_promises_are_checked() {
    let script = script([get(1, (10, 20), &[7])]);
    assert_eq!(check_with(&script.0, &Promises::all().without(Promise::MadeUp)), []);
    assert_eq!(check_with(&script.0, &Promises::all().only(Promise::MadeUp)).len(), 1);
}

#[test]
fn repeated_violations_are_reported_once() {
    one(
        script((1..50).map(|number| get(number, (10, 20), &[77]))),
        Promise::MadeUp,
        77,
    );
}

#[test]
fn sessions_see_their_own_writes_unless_replaced() {
    let weak = |number, times, values| get(number, times, values).sloppy().by(1, 0);
    let read = |by| {
        script([
            put(1, (10, 20), KNOWN).by(1, 0).within(1),
            by,
            weak(3, (31, 40), &[]).within(1),
        ])
    };
    let violation = one(read(put(2, (41, 50), KNOWN)), Promise::Session, 1);
    assert_eq!(violation.operations, [1, 3]);
    none(read(put(2, (35, 50), KNOWN)));
    none(read(put(2, (21, 30), shown(&[1]))));
    none(script([
        put(1, (10, 20), KNOWN).by(1, 0).within(1),
        weak(3, (31, 40), &[]).within(2),
    ]));
    none(script([
        put(1, (10, 20), KNOWN).by(1, 0).within(1),
        weak(3, (31, 40), &[]),
    ]));
    let unknown = put(1, (10, 20), KNOWN).within(1).but(Outcome::Unknown);
    none(script([unknown, weak(3, (31, 40), &[]).within(1)]));
}

#[test]
fn replaced_values_do_not_come_back_in_a_session() {
    let weak = |number, times, values| get(number, times, values).sloppy().by(1, 0).within(1);
    let foreign = || put(1, (1, 100), KNOWN).unanswered();
    let gone = script([
        foreign(),
        weak(2, (10, 20), &[1]),
        weak(3, (21, 30), &[]),
        weak(4, (31, 40), &[1]),
    ]);
    assert_eq!(one(gone, Promise::Session, 1).operations, [1, 3, 4]);
    let replaced = |by| script([foreign(), weak(2, (10, 20), &[1]), by, weak(4, (31, 40), &[1])]);
    one(
        replaced(delete(3, (21, 30), KNOWN).by(1, 0).within(1)),
        Promise::Session,
        1,
    );
    none(replaced(delete(3, (21, 30), KNOWN).by(1, 0)));
    none(replaced(delete(3, (21, 30), KNOWN).within(1).but(Outcome::Unknown)));
    none(replaced(delete(3, (21, 30), shown(&[])).by(1, 0).within(1)));
}

#[test]
fn a_strict_write_replaces_what_a_majority_had() {
    let first = || put(1, (0, 5), KNOWN);
    let both = || get(3, (30, 40), &[1, 2]);
    one(
        script([first(), put(2, (10, 20), Replaces::Earlier), both()]),
        Promise::Outlived,
        1,
    );
    none(script([first(), put(2, (4, 20), Replaces::Earlier), both()]));
    none(script([first().by(1, 1), put(2, (10, 20), Replaces::Earlier), both()]));
}

#[test]
fn only_a_value_that_was_read_during_its_write_may_return() {
    let steps = |read_at| {
        script([
            put(1, (0, 20), Replaces::Earlier),
            get(2, (read_at, 22), &[1]),
            delete(3, (23, 25), shown(&[1])),
            get(4, (30, 40), &[1]),
        ])
    };
    none(steps(10));
    one(steps(21), Promise::Resurrected, 1);
    let mut stored_once = steps(10);
    stored_once.0.stored_twice = Some([].into());
    one(stored_once, Promise::Resurrected, 1);
}

#[test]
fn a_condition_has_one_winner() {
    let matched = |number, values: &[u64]| put(number, (10, 20), Replaces::Matched(values.to_vec()));
    one(script([matched(1, &[]), matched(2, &[])]), Promise::Winners, None);
    none(script([matched(1, &[]), matched(2, &[]).but(Outcome::Unknown)]));
    none(script([matched(1, &[]), matched(2, &[]), delete(3, (12, 15), KNOWN)]));
    one(
        script([put(1, (0, 5), KNOWN), matched(2, &[1]), matched(3, &[1])]),
        Promise::Winners,
        1,
    );
}

#[test]
fn a_listing_names_no_deleted_key() {
    let steps = |listed_at| {
        let listing = get(3, (listed_at, 40), &[]).but(Outcome::Listed { answered: 2, n: 3 });
        script([put(1, (0, 5), KNOWN), delete(2, (10, 20), shown(&[1])), listing])
    };
    none(steps(15));
    one(steps(30), Promise::Stale, None);
}
