//! Lets the updates of each key through one after the other, in the order of their calls.

use std::{
    cell::Cell,
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use tokio::sync::OwnedMutexGuard;

/// The updates that have their turn or wait for it, by the path of their key.
#[derive(Default)]
pub(crate) struct Turns {
    lines: Mutex<HashMap<String, Line>>,
}

#[derive(Default)]
struct Line {
    turn: Arc<tokio::sync::Mutex<()>>,
    /// How many updates have their turn or wait for it.
    updates: usize,
}

/// The turn of an update. It ends when this is dropped.
pub(crate) struct Turn<'a> {
    // Dropped first, so that the line is still there for the next update.
    _guard: Option<OwnedMutexGuard<()>>,
    _place: Option<Waiter<'a>>,
}

/// A place in the line of a key.
struct Waiter<'a> {
    turns: &'a Turns,
    path: String,
}

impl Turns {
    /// Waits until the earlier updates of this key have ended. Returns `None` if they have not at `end`.
    pub(crate) async fn enter(&self, path: String, end: Instant) -> Option<Turn<'_>> {
        if IS_COMPUTING.get() {
            return Some(Turn {
                _guard: None,
                _place: None,
            });
        }
        let turn = {
            let mut lines = self.lines();
            let line = lines.entry(path.clone()).or_default();
            line.updates += 1;
            Arc::clone(&line.turn)
        };
        let place = Waiter { turns: self, path };
        let guard = tokio::time::timeout_at(end.into(), turn.lock_owned()).await.ok()?;
        Some(Turn {
            _guard: Some(guard),
            _place: Some(place),
        })
    }

    fn lines(&self) -> MutexGuard<'_, HashMap<String, Line>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut lines = self.turns.lines();
        if let Some(line) = lines.get_mut(&self.path) {
            line.updates -= 1;
            if line.updates == 0 {
                lines.remove(&self.path);
            }
        }
    }
}

thread_local! {
    /// Whether the thread runs the function of an update.
    static IS_COMPUTING: Cell<bool> = const { Cell::new(false) };
}

/// Calls the function of an update. Updates inside it do not wait for others, which might wait for this one.
pub(crate) fn compute<T>(function: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_COMPUTING.set(self.0);
        }
    }
    let _restore = Restore(IS_COMPUTING.replace(true));
    function()
}

#[cfg(test)]
mod tests {
    use std::{
        task::{Context, Waker},
        time::Duration,
    };

    use super::*;

    fn soon() -> Instant {
        Instant::now() + Duration::from_millis(20)
    }

    #[tokio::test]
    async fn a_key_has_one_turn_and_nothing_is_kept() {
        let turns = Turns::default();
        let first = turns.enter("a".to_owned(), soon()).await;
        assert!(first.is_some() && turns.enter("b".to_owned(), soon()).await.is_some());
        assert!(turns.enter("a".to_owned(), soon()).await.is_none());
        drop(first);
        assert!(turns.enter("a".to_owned(), soon()).await.is_some());
        assert!(turns.lines().is_empty());
    }

    #[tokio::test]
    async fn updates_inside_the_function_of_another_one_do_not_wait() {
        let turns = Turns::default();
        let _outer = turns.enter("a".to_owned(), soon()).await;
        let begin = || {
            let mut inner = std::pin::pin!(turns.enter("a".to_owned(), soon()));
            inner.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        assert!(compute(begin));
        assert!(!begin());
    }
}
