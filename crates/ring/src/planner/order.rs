//! Sorts the owners of each partition. The first owner coordinates writes, so the first places are shared fairly: a node that
//! owns k partitions is first in at most k/N of them, rounded up. Few partitions change their coordinator.

use std::collections::VecDeque;

use super::draft::Draft;

/// The finished table. After the first owner of a partition come owners in further zones, then those on further machines, then the rest.
pub(super) fn ordered_table(draft: &Draft) -> Vec<u16> {
    let first = Firsts::choose(draft);
    let mut table: Vec<u16> = Vec::with_capacity(first.of.len() * draft.copies);
    let mut rest = Vec::new();
    for partition in draft.owners.partitions() {
        let start = table.len();
        let owners = draft.owners.of(partition);
        debug_assert!(owners.len() == draft.copies, "each partition has all its copies");
        debug_assert!(draft.most_dispensable(owners).is_none(), "the owners are spread out");
        let head = first.of[partition as usize];
        table.push(head);
        rest.clear();
        rest.extend(owners.iter().copied().filter(|&node| node != head));
        // A bucket with a smaller n uses only the first n owners. They should be in distinct domains too.
        while !rest.is_empty() {
            let named = &table[start..];
            let repeats = |&at: &usize| draft.domains.levels().map(|level| level.repeats(rest[at], named));
            let at = (0..rest.len()).min_by_key(repeats).unwrap_or(0);
            table.push(rest.remove(at));
        }
    }
    table
}

struct Firsts<'a> {
    draft: &'a Draft,
    /// The first owner of each partition.
    of: Vec<u16>,
    /// The partitions in which each node is first.
    led: Vec<Vec<u32>>,
}

impl<'a> Firsts<'a> {
    fn choose(draft: &'a Draft) -> Firsts<'a> {
        let mut firsts = Firsts {
            draft,
            of: Vec::new(),
            led: vec![Vec::new(); draft.loads.len()],
        };
        // Count the first owners that stay before choosing new ones, because the choice depends on these counts.
        let kept = |partition| {
            let then = draft.before.of(partition).first().copied()?;
            draft.owners.of(partition).contains(&then).then_some(then)
        };
        for partition in draft.owners.partitions() {
            if let Some(node) = kept(partition) {
                firsts.led[usize::from(node)].push(partition);
            }
        }
        for partition in draft.owners.partitions() {
            let node = kept(partition).unwrap_or_else(|| {
                let node = firsts.least_burdened(draft.owners.of(partition));
                firsts.led[usize::from(node)].push(partition);
                node
            });
            firsts.of.push(node);
        }
        for node in 0..draft.loads.len() as u16 {
            while firsts.led[usize::from(node)].len() > firsts.share(node) && firsts.hand_on(node) {}
            debug_assert!(
                firsts.led[usize::from(node)].len() <= firsts.share(node),
                "no node coordinates more than its share"
            );
        }
        firsts
    }

    fn share(&self, node: u16) -> usize {
        (self.draft.loads[usize::from(node)] as usize).div_ceil(self.draft.copies)
    }

    fn least_burdened(&self, owners: &[u16]) -> u16 {
        let burden = |node: u16| {
            let led = self.led[usize::from(node)].len() as u64 + 1;
            (led << 32) / u64::from(self.draft.loads[usize::from(node)])
        };
        owners
            .iter()
            .copied()
            .min_by_key(|&node| burden(node))
            .expect("every partition has an owner")
    }

    /// Makes this node first in one partition fewer. Follows an augmenting path to a node that is first in fewer partitions
    /// than its share. Such a path always exists, because giving each of the N owners 1/N of the first place meets all shares.
    fn hand_on(&mut self, node: u16) -> bool {
        let mut reached: Vec<Option<(u16, u32)>> = vec![None; self.led.len()];
        let mut queue = VecDeque::from([node]);
        while let Some(from) = queue.pop_front() {
            // Newest first: `apply` searches from the end of the list.
            for &partition in self.led[usize::from(from)].iter().rev() {
                for &to in self.draft.owners.of(partition) {
                    if to == node || reached[usize::from(to)].is_some() {
                        continue;
                    }
                    reached[usize::from(to)] = Some((from, partition));
                    if self.led[usize::from(to)].len() < self.share(to) {
                        self.apply(&reached, to);
                        return true;
                    }
                    queue.push_back(to);
                }
            }
        }
        false
    }

    fn apply(&mut self, reached: &[Option<(u16, u32)>], last: u16) {
        let mut to = last;
        while let Some((from, partition)) = reached[usize::from(to)] {
            let led = &mut self.led[usize::from(from)];
            let at = led
                .iter()
                .rposition(|&other| other == partition)
                .expect("a path only uses partitions in which the node is first");
            led.swap_remove(at);
            self.led[usize::from(to)].push(partition);
            self.of[partition as usize] = to;
            to = from;
        }
    }
}
