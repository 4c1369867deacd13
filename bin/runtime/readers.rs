//! Runs the node's fetches on tokio's threads for blocking work, many at once. Those of clients come first.

use std::collections::VecDeque;

use annulus_node::{Input, Priority, Ticket};
use annulus_storage::{Fetch, Fetched};
use tokio::task::{JoinError, JoinSet};

/// Reads at once. At 0.5 ms each, that is more than a node can use.
const MAX_READS: usize = 64;

/// So many of them may be for background work.
const MAX_BACKGROUND: usize = 8;

type Ended = (Ticket, Priority, Fetched);

/// The fetches that have not ended. The node limits their number.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    running: JoinSet<Ended>,
    running_in_background: usize,
    for_clients: VecDeque<(Ticket, Fetch)>,
    for_background: VecDeque<(Ticket, Fetch)>,
}

impl Readers {
    pub(crate) fn add(&mut self, ticket: Ticket, priority: Priority, fetches: Vec<Fetch>) {
        let queue = match priority {
            Priority::Client => &mut self.for_clients,
            Priority::Background => &mut self.for_background,
        };
        queue.extend(fetches.into_iter().map(|fetch| (ticket, fetch)));
        self.start_more();
    }

    fn start_more(&mut self) {
        while self.running.len() < MAX_READS {
            // Background work always gets one read, so that owners catch up under any load.
            let most = if self.for_clients.is_empty() { MAX_BACKGROUND } else { 1 };
            let background = self.for_background.pop_front_if(|_| self.running_in_background < most);
            let priority = background.as_ref().map_or(Priority::Client, |_| Priority::Background);
            let Some((ticket, fetch)) = background.or_else(|| self.for_clients.pop_front()) else {
                return;
            };
            self.running_in_background += usize::from(priority == Priority::Background);
            let read = fetch.prepare();
            self.running.spawn_blocking(move || (ticket, priority, read()));
        }
    }

    /// Waits until a fetch has ended. `None` if none is running.
    pub(crate) async fn next(&mut self) -> Option<Input> {
        let ended = self.running.join_next().await?;
        Some(self.on_ended(ended))
    }

    /// Appends the fetches that have ended to `into`.
    pub(crate) fn take(&mut self, into: &mut Vec<Input>) {
        while let Some(ended) = self.running.try_join_next() {
            into.push(self.on_ended(ended));
        }
    }

    fn on_ended(&mut self, ended: Result<Ended, JoinError>) -> Input {
        let Ok((ticket, priority, fetched)) = ended else {
            let reason = "a thread that reads from the disk has ended unexpectedly".to_owned();
            return Input::StorageFailed { reason };
        };
        self.running_in_background -= usize::from(priority == Priority::Background);
        self.start_more();
        Input::Fetched { ticket, fetched }
    }

    /// Waits for the fetches that are running, because they keep the engine's files open.
    pub(crate) async fn close(mut self) {
        self.running.shutdown().await;
    }
}
