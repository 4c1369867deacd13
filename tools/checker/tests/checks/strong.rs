//! Histories of strong buckets, written by hand. Each promise is kept in one and broken in another.

use std::time::Duration;

use annulus_checker::strong::Action::{Check, Delete, Get, Increment, Put, Touch};
use annulus_checker::strong::{Action, Attempt, Condition, Line, Outcome, Promise, Request, Rules, Seen, judge};
use annulus_checker::{History, Record};

/// Times are in milliseconds.
fn at(start: u64, end: u64, request: Request, outcome: Outcome) -> Attempt {
    Attempt {
        number: start,
        client: 0,
        tag: "b/t".to_owned(),
        start_us: start * 1000,
        end_us: end * 1000,
        idempotency: None,
        request,
        outcome,
    }
}

fn batch(start: u64, lines: &[Line], outcome: Outcome) -> Attempt {
    at(start, start + 1, Request::Lines(lines.to_vec()), outcome)
}

fn a(action: Action) -> Line {
    Line::new("a", action)
}

fn b(action: Action) -> Line {
    Line::new("b", action)
}

fn wrote(revision: u64, results: &[Seen]) -> Outcome {
    Outcome::Done {
        revision: Some(revision),
        results: results.to_vec(),
    }
}

fn saw(results: &[Seen]) -> Outcome {
    Outcome::Done {
        revision: None,
        results: results.to_vec(),
    }
}

fn value(value: i64, revision: u64) -> Seen {
    Seen::Value { value, revision }
}

fn write(start: u64, line: Line, revision: u64) -> Attempt {
    batch(start, &[line], wrote(revision, &[Seen::Nothing]))
}

fn get(start: u64, seen: Seen) -> Attempt {
    batch(start, &[a(Get)], saw(&[seen]))
}

fn broken(history: &[Attempt]) -> Vec<Promise> {
    judge(history, &Rules::default())
        .iter()
        .map(|violation| violation.promise)
        .collect()
}

/// After `before`, each of `good` is possible, and none of `bad`.
#[track_caller]
fn then(before: &[Attempt], good: &[Attempt], bad: &[Attempt]) {
    for (lasts, expected) in [(good, &[][..]), (bad, &[Promise::Linearizable])] {
        for last in lasts {
            assert_eq!(
                broken(&[before, std::slice::from_ref(last)].concat()),
                expected,
                "{last}"
            );
        }
    }
}

#[test]
fn a_read_sees_the_last_acknowledged_write() {
    let before = [write(0, a(Put(1)), 5), write(10, a(Put(2)), 7)];
    let good = [get(20, value(2, 7)), get(10, value(1, 5)), get(10, value(2, 7))];
    let bad = [
        get(20, value(1, 5)),
        get(20, Seen::Absent),
        get(20, value(2, 8)),
        get(20, value(3, 7)),
        get(5, value(2, 7)),
    ];
    then(&before, &good, &bad);
}

#[test]
fn reads_do_not_go_back_during_a_write() {
    let slow = at(10, 90, Request::Lines(vec![a(Put(2))]), wrote(7, &[Seen::Nothing]));
    then(
        &[write(0, a(Put(1)), 5), slow, get(20, value(2, 7))],
        &[get(30, value(2, 7))],
        &[get(30, value(1, 5))],
    );
}

#[test]
fn revisions_rise_across_keys_and_deletes() {
    let before = [write(0, a(Put(1)), 5), write(10, a(Delete), 7)];
    let good = [write(20, b(Put(1)), 8), batch(20, &[a(Delete)], saw(&[Seen::Nothing]))];
    let bad = [
        write(20, b(Put(1)), 7),
        write(20, a(Put(1)), 6),
        batch(20, &[a(Put(1))], saw(&[Seen::Nothing])),
    ];
    then(&before, &good, &bad);
}

#[test]
fn a_write_needs_its_condition() {
    let put = |condition| write(10, a(Put(2)).only_if(condition), 7);
    let good = [put(Condition::Match(5)), put(Condition::Exists)];
    let bad = [
        put(Condition::Match(4)),
        put(Condition::Absent),
        write(10, b(Put(2)).only_if(Condition::Exists), 7),
    ];
    then(&[write(0, a(Put(1)), 5)], &good, &bad);
}

#[test]
fn a_failure_names_its_line_and_the_present_revision() {
    let lines = [
        b(Check).only_if(Condition::Absent),
        a(Put(2)).only_if(Condition::Match(4)),
    ];
    let failed = |line, revision| batch(10, &lines, Outcome::Failed { line, revision });
    let matches = batch(
        10,
        &[a(Put(2)).only_if(Condition::Match(5))],
        Outcome::Failed { line: 1, revision: 5 },
    );
    let first = write(0, a(Put(1)), 5);
    let bad = [
        failed(1, 0),
        failed(2, 6),
        failed(2, 0),
        failed(0, 5),
        failed(3, 5),
        matches,
    ];
    then(std::slice::from_ref(&first), &[failed(2, 5)], &bad);
    then(&[first, failed(2, 5)], &[get(20, value(1, 5))], &[get(20, value(2, 6))]);
}

#[test]
fn a_batch_is_seen_whole_with_one_revision() {
    let both = |first, second| batch(10, &[a(Get), b(Get)], saw(&[first, second]));
    for outcome in [wrote(5, &[Seen::Nothing; 2]), Outcome::Unknown] {
        let slow = at(0, 90, Request::Lines(vec![a(Put(1)), b(Put(2))]), outcome);
        let good = [both(value(1, 5), value(2, 5)), both(Seen::Absent, Seen::Absent)];
        then(
            &[slow],
            &good,
            &[both(value(1, 5), Seen::Absent), both(value(1, 5), value(2, 6))],
        );
    }
}

#[test]
fn outcome_none_never_happens() {
    then(
        &[batch(0, &[a(Put(1))], Outcome::None)],
        &[get(10, Seen::Absent)],
        &[get(10, value(1, 5))],
    );
}

#[test]
fn an_unknown_write_happens_at_most_once_and_at_any_time() {
    let mut history = vec![
        batch(0, &[a(Put(1))], Outcome::Unknown),
        write(10, a(Put(2)), 5),
        get(20, value(2, 5)),
    ];
    then(
        &history,
        &[get(30, value(2, 5)), get(30, value(1, 9))],
        &[get(30, value(1, 4))],
    );
    history.push(get(30, value(1, 9)));
    then(
        &history,
        &[write(40, a(Put(3)), 10)],
        &[write(40, a(Put(3)), 9), get(40, value(1, 10)), get(40, value(2, 5))],
    );
    history.push(write(40, a(Put(3)), 10));
    then(&history, &[], &[get(50, value(1, 11))]);
}

#[test]
fn unknown_writes_get_their_revisions_in_order() {
    let before = [
        batch(0, &[a(Put(1))], Outcome::Unknown),
        batch(2, &[a(Check).only_if(Condition::Exists), b(Put(2))], Outcome::Unknown),
    ];
    let both = |first, second| batch(10, &[a(Get), b(Get)], saw(&[value(1, first), value(2, second)]));
    then(
        &before,
        &[both(100, 200), both(100, 101)],
        &[both(100, 100), both(200, 100)],
    );
}

#[test]
fn an_unknown_write_needs_its_condition() {
    let before = [
        write(0, a(Put(1)), 5),
        batch(10, &[a(Put(2)).only_if(Condition::Match(4))], Outcome::Unknown),
    ];
    then(&before, &[get(20, value(1, 5))], &[get(20, value(2, 6))]);
}

#[test]
fn attempts_with_one_key_count_once() {
    let add = |start, outcome| Attempt {
        idempotency: Some(1),
        ..batch(start, &[a(Increment(3))], outcome)
    };
    let first = wrote(5, &[Seen::Count(3)]);
    let before = [
        add(0, Outcome::Unknown),
        get(5, value(3, 5)),
        add(10, Outcome::None),
        add(20, first.clone()),
    ];
    then(
        &before,
        &[get(30, value(3, 5)), add(30, first.clone())],
        &[get(30, value(6, 6))],
    );
    then(
        &[add(0, Outcome::Unknown)],
        &[],
        &[add(10, wrote(6, &[Seen::Count(6)]))],
    );
    assert_eq!(
        broken(&[add(0, first), add(10, wrote(6, &[Seen::Count(6)]))]),
        [Promise::SameAnswer]
    );
}

#[test]
fn a_lock_does_not_end_early() {
    let lock = |start, revision| write(start, a(Put(1)).only_if(Condition::Absent).lasting_ms(100), revision);
    let good = [lock(100, 6), get(100, Seen::Absent), get(900, value(1, 5))];
    then(
        &[lock(0, 5)],
        &good,
        &[lock(90, 6), get(90, Seen::Absent), lock(100, 5)],
    );
    then(&[lock(0, 5), get(100, Seen::Absent)], &[], &[get(110, value(1, 5))]);
    then(
        &[lock(0, 5), write(50, a(Touch).lasting_ms(100), 6)],
        &[lock(150, 7)],
        &[lock(140, 7)],
    );
    then(&[write(0, a(Put(1)), 5)], &[], &[get(900, Seen::Absent)]);
    let rules = Rules {
        clocks_agree: false,
        ..Rules::default()
    };
    assert_eq!(judge(&[lock(0, 5), lock(10, 6)], &rules), []);
}

#[test]
fn a_listing_shows_one_moment() {
    let list = |keys: &[&str]| {
        at(
            5,
            90,
            Request::List,
            Outcome::Listed(keys.iter().map(|key| (*key).to_owned()).collect()),
        )
    };
    let before = [
        write(0, a(Put(1)), 5),
        batch(10, &[a(Delete), b(Put(1))], wrote(6, &[Seen::Nothing; 2])),
    ];
    let good = [list(&["a"]), list(&["b"]), get(5, Seen::Present)];
    then(&before, &good, &[list(&["a", "b"]), list(&[]), get(20, Seen::Present)]);
}

#[test]
fn a_stale_read_shows_what_was_written() {
    let with = |start, seen| {
        let read = at(start, start + 1, Request::Stale { key: "a".to_owned() }, saw(&[seen]));
        broken(&[
            write(0, a(Put(1)), 5),
            write(10, a(Put(2)), 6),
            batch(12, &[a(Put(3))], Outcome::None),
            read,
        ])
    };
    assert_eq!([with(20, value(1, 5)), with(20, Seen::Absent)], [[]; 2]);
    for (start, seen) in [(20, value(1, 6)), (20, value(3, 7)), (5, value(2, 6))] {
        assert_eq!(with(start, seen), [Promise::StaleWasWritten]);
    }
}

#[test]
fn many_unanswered_puts_do_not_delay_the_verdict() {
    let mut history: Vec<_> = (0..30)
        .map(|n| batch(n, &[a(Put(-1 - n as i64))], Outcome::Unknown))
        .collect();
    for n in 1..100 {
        history.extend([
            write(n * 100, a(Put(n as i64)), n * 10),
            get(n * 100 + 10, value(n as i64, n * 10)),
        ]);
    }
    then(&history, &[get(20_000, value(-7, 2000))], &[get(20_000, value(1, 10))]);
}

#[test]
fn a_search_that_takes_too_long_is_a_failure() {
    let mut history: Vec<_> = (0..40)
        .map(|n| batch(n, &[a(Increment(2 << n))], Outcome::Unknown))
        .collect();
    history.push(get(100, value(1, 900)));
    let rules = Rules {
        patience: Duration::from_millis(20),
        ..Rules::default()
    };
    assert_eq!(judge(&history, &rules)[0].promise, Promise::Judged);
}

#[test]
fn attempts_survive_a_file() {
    let mut history = History::default();
    history.push(Record::Strong(write(
        0,
        a(Put(1)).only_if(Condition::Match(3)).lasting_ms(9),
        5,
    )));
    history.push(Record::Strong(at(1, 2, Request::List, Outcome::Unknown)));
    let mut file = Vec::new();
    history.write(&mut file).expect("memory takes all");
    assert_eq!(History::read(&file[..]).expect("it was written").strong, history.strong);
}
