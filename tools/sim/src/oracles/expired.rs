//! Checks that expired versions are deleted from the disks by the end of the run.

use std::time::Duration;

use annulus_ring::{Address, NodeId};
use annulus_storage::Replica;

use crate::world::{EXPIRY_MARGIN, World};

/// How far correct wall clocks may drift apart.
const DRIFT: Duration = Duration::from_secs(1);

/// # Errors
/// If an owner still stores a version that has expired.
pub(crate) fn check(world: &World, keys: &[(Address, Vec<NodeId>)]) -> Result<(), String> {
    let margin = (EXPIRY_MARGIN + DRIFT).as_millis() as u64;
    for process in &world.processes {
        // Values from before a jump of all clocks expire by the former time.
        let wall_ms = process
            .now(world.now)
            .wall_millis
            .saturating_sub(margin + process.clock.leap_millis);
        // Disks that cannot be opened are reported by another check.
        let Ok(replica) = Replica::open(process.disk.copy(), world.partitions()) else {
            continue;
        };
        for (address, _) in keys.iter().filter(|(_, owners)| owners.contains(&process.id)) {
            let Ok(object) = replica.read(address) else { continue };
            let expired = object
                .versions()
                .iter()
                .find(|(_, version)| version.is_expired(wall_ms) && !version.is_deduction());
            if let Some((dot, version)) = expired {
                return Err(format!(
                    "{} still stores {dot} of {}/{}, which expired at {:?} ms; it is {wall_ms} ms",
                    process.settings.name,
                    address.bucket,
                    String::from_utf8_lossy(address.key.as_bytes()),
                    version.expires,
                ));
            }
        }
    }
    Ok(())
}
