//! Checks that a node does the work for which it asks to be woken. Otherwise a real one would never sleep.

pub(crate) const PROMISE: &str = "a node rests";

/// Work that is due may make more work due, but not so often in a row.
const MAX_OVERDUE_TURNS: u32 = 1000;

/// Counts the timers in a row after which a node's next deadline had already passed.
#[derive(Debug, Default)]
pub(crate) struct Rest {
    overdue_turns: u32,
}

impl Rest {
    pub(crate) fn after_timer(&mut self, is_still_due: bool) -> Result<(), String> {
        self.overdue_turns = if is_still_due { self.overdue_turns + 1 } else { 0 };
        if self.overdue_turns < MAX_OVERDUE_TURNS {
            return Ok(());
        }
        Err(format!(
            "its next deadline is still due after {MAX_OVERDUE_TURNS} turns"
        ))
    }
}
