//! Checks that a write would survive power loss at the moment when a replica acknowledges it.

use std::collections::BTreeMap;

use annulus_causality::CausalContext;
use annulus_coordinator::Durability;
use annulus_protocol::{Delta, Message, PeerWrite};
use annulus_ring::{Address, Partitions};
use annulus_storage::Replica;

use crate::disk::Disk;

/// At most one in this many writes is checked, and fewer as the run gets longer, because each check reads the whole disk.
const WRITES_PER_CHECK: u64 = 64;

/// The writes whose acknowledgement will be checked.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    seen: u64,
    next_check: u64,
    /// The key and the dots of each write, by storing node, requesting node and request number.
    awaited: BTreeMap<(usize, usize, u64), (Address, CausalContext)>,
}

impl Durable {
    /// Notes a write that has arrived at a replica. `from` is the node that gets the answer.
    pub(crate) fn arrived(&mut self, (from, to): (usize, usize), message: &Message, partitions: Partitions) {
        if let Some(PeerWrite {
            request,
            durability: Durability::Disk,
            hint_for: None,
            delta,
            ..
        }) = super::write_in(message)
        {
            let Delta { at, dots, .. } = &**delta;
            self.seen += 1;
            if self.seen >= self.next_check {
                self.next_check = self.seen + WRITES_PER_CHECK.max(self.seen / 4);
                let address = Address::new(at.bucket.clone(), at.key.clone(), at.placement, partitions);
                self.awaited.insert((to, from, *request), (address, dots.clone()));
            }
        }
    }

    /// Checks a message that a node sends.
    ///
    /// # Errors
    /// If it acknowledges a write that is not durable.
    pub(crate) fn sent(
        &mut self,
        (from, to): (usize, usize),
        message: &Message,
        disk: &Disk,
        partitions: Partitions,
    ) -> Result<(), String> {
        let Message::WriteDone { request, result } = message else {
            return Ok(());
        };
        let Some((mut address, dots)) = self.awaited.remove(&(from, to, *request)) else {
            return Ok(());
        };
        if result.is_err() {
            return Ok(());
        }
        let replica = Replica::open(disk.after_power_loss(), partitions);
        // The partition may have been divided since.
        replica.iter().for_each(|replica| address.relocate(replica.layout()));
        match replica {
            Ok(replica) if dots.is_subset(replica.clock(address.partition)) => Ok(()),
            // The node has handed the partition over since.
            Ok(replica) if replica.clock(address.partition).is_empty() => Ok(()),
            // The node found damage and is recovering. Its clock no longer lists replaced writes.
            Ok(replica) if replica.is_recovering(address.partition) => Ok(()),
            Ok(_) => Err(format!(
                "a write to {:?} is acknowledged, but would not survive power loss",
                address.key
            )),
            Err(error) => Err(format!("the disk could not be read after power loss: {error}")),
        }
    }
}
