//! Limits the requests that wait for a peer in another region.

use std::time::Duration;

/// No node answers more requests from one peer at a time. A [`Window`] can grow to this.
pub(crate) const MAX_QUEUED: usize = 64;

/// An answer that takes this much longer than a round trip has waited for the connection.
const QUEUED: Duration = Duration::from_millis(750);

/// How many requests to a peer in another region may wait for their answers. A distant peer needs many. On a thin connection, they would time out.
#[derive(Debug)]
pub(crate) struct Window(usize);

impl Default for Window {
    fn default() -> Window {
        Window(4)
    }
}

impl Window {
    pub(crate) fn size(&self) -> usize {
        self.0
    }

    /// An answer has taken this much longer than a round trip, while so many requests were pending.
    pub(crate) fn adapt(&mut self, delay: Duration, pending: usize) {
        if delay > QUEUED {
            self.0 = (self.0 - 1).max(1);
        } else if pending >= self.0 {
            self.0 = (self.0 + 1).min(MAX_QUEUED);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_stops_growing_where_messages_begin_to_queue() {
        for (millis_per_page, settled) in [(1, MAX_QUEUED..=MAX_QUEUED), (100, 7..=8), (3000, 1..=1)] {
            let mut window = Window::default();
            for _ in 0..200 {
                let pending = window.size();
                window.adapt(Duration::from_millis(millis_per_page * pending as u64), pending);
            }
            assert!(settled.contains(&window.size()), "{window:?}");
        }
    }
}
