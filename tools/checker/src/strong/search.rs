//! Lets `porcupine-rs` search for an order of one tag's operations, and says where it got stuck.

use porcupine_rs::{CheckResult, Model, Operation, check_operations_info_timeout, check_operations_timeout};

use super::model::World;
use super::{Attempt, Promise, Request, Rules};

/// How many operations before and after the place of a failure are shown.
const SHOWN: usize = 4;

#[derive(Clone)]
struct Tag;

impl Model for Tag {
    /// The possible worlds, or `None` after the end.
    type State = Option<Vec<World>>;
    /// `None` is the end. It follows all answered operations. Unanswered ones that come after it have never happened.
    type Op = Option<Attempt>;
    type Metadata = ();

    fn init() -> Self::State {
        Some(vec![World::default()])
    }

    fn step(state: &Self::State, operation: &Self::Op) -> (bool, Self::State) {
        let (Some(worlds), Some(operation)) = (state, operation) else {
            return (true, None);
        };
        let mut next: Vec<World> = worlds.iter().flat_map(|world| world.after(operation)).collect();
        next.sort();
        next.dedup();
        (!next.is_empty(), Some(next))
    }
}

pub(super) fn order(mut attempts: Vec<Attempt>, rules: &Rules) -> Option<(Promise, String)> {
    attempts.retain(|attempt| attempt.is_answered() || attempt.request.writes());
    attempts.sort_by_key(|attempt| attempt.start_us);
    if !rules.clocks_agree {
        for attempt in &mut attempts {
            if let Request::Lines(lines) = &mut attempt.request {
                lines.iter_mut().for_each(|line| line.ttl_ms = line.ttl_ms.and(Some(0)));
            }
        }
    }
    let time = |us: u64| i64::try_from(us).unwrap_or(i64::MAX);
    let operation = |op, call_time, return_time| Operation::<Tag> {
        client_id: None,
        call_time,
        return_time,
        op,
        metadata: None,
    };
    let mut operations: Vec<_> = attempts
        .iter()
        .map(|attempt| {
            operation(
                Some(attempt.clone()),
                time(attempt.start_us),
                time(attempt.returned_us()),
            )
        })
        .collect();
    operations.push(operation(None, i64::MAX - 1, i64::MAX - 1));
    // The variant that explains a failure reports a timeout as `Illegal`, so it cannot give the verdict.
    match check_operations_timeout(&operations, rules.patience) {
        CheckResult::Ok => None,
        CheckResult::Illegal => {
            let (_, info) = check_operations_info_timeout(&operations, rules.patience);
            let orders = info.partial_linearizations.into_iter().flatten();
            let answered = |order: &[usize]| order.iter().filter(|index| attempts[**index].is_answered()).count();
            let longest = orders.max_by_key(|order| (answered(order), order.clone()));
            Some((Promise::Linearizable, explain(&attempts, &longest.unwrap_or_default())))
        }
        CheckResult::Unknown => {
            let unknown = attempts.iter().filter(|attempt| !attempt.is_answered()).count();
            let detail = format!(
                "no verdict on {} operations, {unknown} of them with an unknown outcome",
                attempts.len()
            );
            Some((Promise::Judged, detail))
        }
    }
}

fn explain(attempts: &[Attempt], order: &[usize]) -> String {
    let mut text = format!(
        "no order explains the {} operations. The longest one ends with",
        attempts.len()
    );
    for index in &order[order.len().saturating_sub(SHOWN)..] {
        text += &format!("\n    {}", attempts[*index]);
    }
    text += "\n  and none of these can follow:";
    let rest = || {
        (0..attempts.len())
            .filter(|index| !order.contains(index))
            .map(|index| &attempts[index])
    };
    let first_return = rest().map(Attempt::returned_us).min().unwrap_or(u64::MAX);
    for attempt in rest().filter(|attempt| attempt.start_us <= first_return) {
        text += &format!("\n    {attempt}");
    }
    text
}
