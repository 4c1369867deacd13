//! Reads that wait for the disk. They end in any order.

use annulus_node::{Input, Ticket};
use annulus_storage::Fetch;
use rand::RngExt;

use super::{Event, World};
use crate::queue::{MICROSECOND, MILLISECOND};

impl World {
    pub(super) fn fetch(&mut self, node: usize, ticket: Ticket, fetches: Vec<Fetch>) {
        let (starts, extra) = (self.processes[node].starts, self.processes[node].extra_sync);
        for fetch in fetches {
            // A few take so long that many others overtake them.
            let most = if self.rng.random_ratio(1, 20) {
                20 * MILLISECOND
            } else {
                MILLISECOND
            };
            let takes = self.rng.random_range(50 * MICROSECOND..=most + extra);
            let fetched = fetch.prepare()();
            let input = Box::new(Input::Fetched { ticket, fetched });
            self.queue
                .push(self.now + takes, Event::Noticed { node, starts, input });
        }
    }
}
