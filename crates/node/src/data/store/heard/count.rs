//! Counts the writes among some dots.

use annulus_causality::CausalContext;
use annulus_storage::MAX_COUNTER;

/// Counts dots, except those of closed incarnations: most of them are unused. If a clock has only some dots of a closed
/// incarnation, the difference contains the rest as an open range that ends above [`MAX_COUNTER`].
pub(crate) fn count_writes(context: &CausalContext) -> u64 {
    let open = context.open_ranges().map(|(_, counters)| counters);
    let used = open.filter(|counters| *counters.end() <= MAX_COUNTER);
    used.fold(0, |sum, counters| {
        sum.saturating_add(counters.end() - counters.start() + 1)
    })
}

#[cfg(test)]
mod tests {
    use annulus_causality::{Actor, Dot};

    use super::*;

    #[test]
    fn unused_dots_of_closed_incarnations_are_no_lag() {
        let dot = |incarnation, counter| Dot::new(Actor { node: 7, incarnation }, counter);
        let mut closed: CausalContext = [dot(9, 1), dot(9, 2)].into_iter().collect();
        closed.close_below(7, 9);
        let behind: CausalContext = [dot(3, 1), dot(4, 1)].into_iter().collect();
        assert_eq!(count_writes(&closed.difference(&behind)), 2);
        assert_eq!(count_writes(&closed.difference(&CausalContext::new())), 2);
    }
}
