//! Finds nodes for the slots that the greedy step left over, along augmenting paths. Cheap paths are tried first.
//!
//! A path starts at a free slot or at a node above its target, and ends at a node below its target. Every node in between
//! gets one partition and gives up another, so its load stays the same.

use std::collections::VecDeque;

use super::draft::Draft;

/// Moves replicas until every partition is full and no node is above its target.
pub(super) fn balance(draft: &mut Draft) {
    let copies = draft.copies;
    let free: Vec<u32> = draft
        .owners
        .partitions()
        .filter(|&p| draft.owners.of(p).len() < copies)
        .collect();
    let above: Vec<u16> = (0..draft.targets.len() as u16)
        .filter(|&node| draft.surplus(node) > 0)
        .collect();
    if free.is_empty() && above.is_empty() {
        return;
    }
    let mut holdings = Holdings::of(draft);
    for partition in free {
        while draft.owners.of(partition).len() < copies && augment(draft, &mut holdings, Start::FreeSlot(partition)) {}
    }
    for node in above {
        while draft.surplus(node) > 0 && augment(draft, &mut holdings, Start::Surplus(node)) {}
    }
}

#[derive(Clone, Copy)]
enum Start {
    FreeSlot(u32),
    Surplus(u16),
}

/// Makes `to` an owner of the partition, in place of `from` or in a free slot.
struct Hop {
    partition: u32,
    from: Option<u16>,
    to: u16,
}

/// How many replicas a path may copy. The searches run in this order, so cheap paths are found first. One copy is nearly
/// always enough. The last search has no limit.
const COPIES_ALLOWED: [Option<usize>; 4] = [Some(1), Some(2), Some(4), None];

fn augment(draft: &mut Draft, holdings: &mut Holdings, start: Start) -> bool {
    let Some(path) = COPIES_ALLOWED
        .iter()
        .find_map(|&allowed| Search::run(draft, holdings, start, allowed))
    else {
        return false;
    };
    for Hop { partition, from, to } in path {
        if let Some(from) = from {
            draft.remove(partition, from);
            holdings.remove(from, partition);
        }
        draft.add(partition, to);
        holdings.add(to, partition);
    }
    true
}

struct Holdings(Vec<Vec<u32>>);

impl Holdings {
    fn of(draft: &Draft) -> Holdings {
        let mut holdings = vec![Vec::new(); draft.targets.len()];
        for partition in draft.owners.partitions() {
            for &node in draft.owners.of(partition) {
                holdings[usize::from(node)].push(partition);
            }
        }
        Holdings(holdings)
    }

    fn add(&mut self, node: u16, partition: u32) {
        let held = &mut self.0[usize::from(node)];
        debug_assert!(
            held.binary_search(&partition).is_err(),
            "a node has one copy of a partition"
        );
        held.insert(held.partition_point(|&other| other < partition), partition);
    }

    fn remove(&mut self, node: u16, partition: u32) {
        let held = &mut self.0[usize::from(node)];
        debug_assert!(
            held.binary_search(&partition).is_ok(),
            "a node gives up only what it has"
        );
        held.remove(held.partition_point(|&other| other < partition));
    }
}

/// A breadth-first search. A state is a level and a node that now has one replica too many. The level is the number of
/// replicas that the path has copied so far.
struct Search<'a> {
    draft: &'a Draft,
    /// The number of levels. An unlimited search has only level 0.
    levels: usize,
    limited: bool,
    reached: Vec<Option<Step>>,
    /// The nodes not yet reached, by level and zone. Removing reached nodes keeps the search fast.
    unreached: Vec<Vec<u16>>,
    /// The zones of each level that still have such nodes.
    open_zones: Vec<Vec<u16>>,
    queue: VecDeque<(usize, u16)>,
    found: Option<(usize, u16)>,
}

#[derive(Clone, Copy)]
struct Step {
    /// `None` for the node at which the search starts.
    partition: Option<u32>,
    /// `None` if the partition had a free slot.
    from: Option<(usize, u16)>,
}

impl<'a> Search<'a> {
    fn run(draft: &'a Draft, holdings: &Holdings, start: Start, copies_allowed: Option<usize>) -> Option<Vec<Hop>> {
        let levels = copies_allowed.map_or(1, |copies| copies + 1);
        let zones = draft.domains.zones.count();
        let mut search = Search {
            draft,
            levels,
            limited: copies_allowed.is_some(),
            reached: vec![None; levels * draft.targets.len()],
            unreached: draft
                .domains
                .zones
                .members
                .iter()
                .cycle()
                .take(levels * zones)
                .cloned()
                .collect(),
            open_zones: vec![(0..zones as u16).collect(); levels],
            queue: VecDeque::new(),
            found: None,
        };
        match start {
            Start::FreeSlot(partition) => search.spread(partition, None),
            Start::Surplus(node) => search.reach(
                (0, node),
                Step {
                    partition: None,
                    from: None,
                },
            ),
        }
        while search.found.is_none() {
            let (level, node) = search.queue.pop_front()?;
            for &partition in &holdings.0[usize::from(node)] {
                search.spread(partition, Some((level, node)));
            }
        }
        search.path()
    }

    /// Reaches every node that can replace `from` in the partition, or fill its free slot.
    fn spread(&mut self, partition: u32, from: Option<(usize, u16)>) {
        let draft = self.draft;
        let leaving = from.map(|(_, node)| node);
        let Some(gap) = draft.gap(partition, leaving) else {
            return;
        };
        let (owners, before) = (draft.owners.of(partition), draft.before.of(partition));
        let step = Step {
            partition: Some(partition),
            from,
        };
        // If the replaced node was itself a new owner, its copy is no longer needed. This saves one copy.
        let spared = leaving.is_some_and(|node| !before.contains(&node));
        let level = from.map_or(0, |(level, _)| level);

        for &node in before.iter().filter(|node| !owners.contains(node)) {
            if gap.admits(node) {
                self.reach((level.saturating_sub(usize::from(spared)), node), step);
            }
        }
        let level = if self.limited { level + usize::from(!spared) } else { 0 };
        if level >= self.levels {
            return;
        }
        let mut zones = std::mem::take(&mut self.open_zones[level]);
        zones.retain(|&zone| {
            if !gap.admits_zone(zone) {
                return true;
            }
            let slot = level * draft.domains.zones.count() + usize::from(zone);
            let mut nodes = std::mem::take(&mut self.unreached[slot]);
            nodes.retain(|&node| {
                if owners.contains(&node) || before.contains(&node) || !gap.admits(node) {
                    return !self.is_reached((level, node));
                }
                self.reach((level, node), step);
                false
            });
            self.unreached[slot] = nodes;
            !self.unreached[slot].is_empty()
        });
        self.open_zones[level] = zones;
    }

    fn index(&self, (level, node): (usize, u16)) -> usize {
        level * self.draft.targets.len() + usize::from(node)
    }

    fn is_reached(&self, state: (usize, u16)) -> bool {
        self.reached[self.index(state)].is_some()
    }

    fn reach(&mut self, state: (usize, u16), step: Step) {
        if self.is_reached(state) || self.found.is_some() {
            return;
        }
        let index = self.index(state);
        self.reached[index] = Some(step);
        self.queue.push_back(state);
        if self.draft.is_below_target(state.1) {
            self.found = Some(state);
        }
    }

    /// The path to the node that was found.
    ///
    /// A path may change one partition twice. Each change was checked on its own, and both together might put too many owners
    /// in one domain. A limited search rejects such a path. In an unlimited search the two changes never conflict. If they did,
    /// the first one could have added the second one's node directly, and the search would have found that shorter path.
    fn path(&self) -> Option<Vec<Hop>> {
        let mut hops: Vec<Hop> = Vec::new();
        let mut state = self.found;
        while let Some(to) = state {
            let step = self.reached[self.index(to)]?;
            let Some(partition) = step.partition else { break };
            if self.limited && hops.iter().any(|hop| hop.partition == partition) {
                return None;
            }
            hops.push(Hop {
                partition,
                from: step.from.map(|(_, node)| node),
                to: to.1,
            });
            state = step.from;
        }
        debug_assert!(!hops.is_empty(), "each path moves a copy, so balancing ends");
        hops.reverse();
        Some(hops)
    }
}
