//! The stages of a run that are about its backup. Without one, each does nothing.

use annulus_ring::Address;
use annulus_sorting::Gather as _;

use super::{CONVERGES_WITHIN, Run, Stage};
use crate::backup::Backups;
use crate::oracles::{Violation, points};
use crate::queue::SECOND;
use crate::strong::Strong;

impl Run<'_> {
    /// Lets the processes work, and notes what the owners have.
    pub(super) fn run_backups(&mut self) {
        let Some(backups) = &mut self.backups else { return };
        backups.act(&mut self.world);
        let keys = backups.keys_to_look_at(self.world.now, &self.clients.keys);
        if keys.is_empty() {
            return;
        }
        let addresses: Vec<Address> = keys
            .into_iter()
            .map(|(bucket, key)| self.address(bucket, key))
            .collect();
        if let Some(backups) = &mut self.backups {
            backups.facts.look_at(&self.world, addresses);
        }
    }

    /// Checks both bounds of the points that were restored while the clients wrote, and the spans that were undone.
    pub(super) fn check_points(&mut self) -> Stage {
        let Some(backups) = &self.backups else { return Ok(()) };
        // A lost disk may have taken a part of a batch.
        let accounts = self.strong.iter().filter(|_| self.world.losses.count() == 0);
        let accounts: Vec<&str> = accounts.flat_map(Strong::accounts).collect();
        let begun = self
            .clients
            .operations
            .iter()
            .map(|operation| (operation.number, operation.start_us))
            .gather();
        backups
            .undone
            .iter()
            .try_for_each(|undone| self.clients.changes.check(undone))?;
        backups.restored.iter().try_for_each(|point| {
            backups.facts.check_complete(point)?;
            points::check_not_later(point, &begun)?;
            points::check_whole(point, &accounts)
        })
    }

    /// The backup goes on after its long pause. Its newest point must then be what the owners have.
    pub(super) fn check_last_point(&mut self) -> Stage {
        let Some(backups) = &mut self.backups else {
            return Ok(());
        };
        backups.start_without_faults(self.world.now);
        let strong = self
            .with_strong(|strong, world| strong.addresses(world))
            .unwrap_or_default();
        let mut owned = self.owned_keys();
        owned.extend(self.locate(strong));
        let (begun, mut checked) = (self.world.now, Ok(()));
        let is_equal = self.wait_until(CONVERGES_WITHIN, points::EQUAL, |run| {
            run.advance(SECOND);
            let backups = run.backups.as_mut().expect("the run has a backup");
            checked = backups
                .restore_newest(begun)
                .and_then(|point| points::check_equal(&point, &run.world, &owned));
            checked.is_ok()
        });
        self.backups.iter_mut().for_each(Backups::stop);
        is_equal.map_err(|_| Violation {
            promise: points::EQUAL,
            detail: checked.err().unwrap_or_default(),
        })
    }
}
