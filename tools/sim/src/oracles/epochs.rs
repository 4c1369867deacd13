//! Checks that no two different topologies have the same epoch, and that nodes refuse requests from epochs that all members have left.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use annulus_protocol::{Message, PeerList, PeerRead, PeerWrite, Refusal};
use annulus_ring::{NodeId, Topology};

#[derive(Debug, Default)]
pub(crate) struct Epochs {
    /// The epoch of each topology that was sent, by its fingerprint.
    seen: BTreeMap<u64, u64>,
    /// Epochs that their only voter has forgotten. Each entry allows one more topology for them.
    forgotten: Vec<RangeInclusive<u64>>,
    /// Requests that must be refused: the sender, the receiver and the number.
    outdated: BTreeSet<(usize, usize, u64)>,
}

impl Epochs {
    /// # Errors
    /// If the topology is invalid, or its epoch was decided again without being forgotten.
    pub(crate) fn topology(&mut self, bytes: &[u8]) -> Result<(), String> {
        // A topology is sent many times, and decoding it is slow.
        let hash = xxhash_rust::xxh3::xxh3_64(bytes);
        if self.seen.contains_key(&hash) {
            return Ok(());
        }
        let topology = Topology::decode(bytes).map_err(|error| format!("an invalid topology was sent: {error}"))?;
        let epoch = topology.epoch();
        self.seen.insert(topology.fingerprint(), epoch);
        let decided = self.seen.values().filter(|seen| **seen == epoch).count();
        let forgotten = self.forgotten.iter().filter(|epochs| epochs.contains(&epoch)).count();
        if decided <= 1 + forgotten {
            Ok(())
        } else {
            Err(format!("two different topologies have epoch {epoch}"))
        }
    }

    /// A node that knew epoch `latest` has got a disk with the ring `old`, and was not told so. If it is the only voter there, it can
    /// decide the later epochs again before any peer tells it of them.
    pub(crate) fn put_back(&mut self, node: NodeId, old: &Topology, latest: u64) {
        if old.voters() == BTreeSet::from([node]) {
            self.forgotten.push(old.epoch() + 1..=latest);
        }
    }

    /// Notes a request whose sender may ask the wrong owners. `from` is the node that gets the answer. `topology` is that of the receiver.
    pub(crate) fn arrived(&mut self, (from, to): (usize, usize), message: &Message, topology: Option<&Topology>) {
        let (request, epoch) = match message {
            Message::Read(PeerRead { request, epoch, .. }) | Message::List(PeerList { request, epoch, .. }) => {
                (*request, *epoch)
            }
            _ => match super::write_in(message) {
                Some(PeerWrite { request, epoch, .. }) => (*request, *epoch),
                None => return,
            },
        };
        if topology.is_some_and(|topology| epoch < topology.known_by_all()) {
            self.outdated.insert((from, to, request));
        }
    }

    /// Checks a message that a node sends.
    ///
    /// # Errors
    /// If it answers an outdated request as if its sender had asked the right owners.
    pub(crate) fn sent(&mut self, (from, to): (usize, usize), message: &Message) -> Result<(), String> {
        let (request, counts) = match message {
            Message::WriteDone { request, result } => (request, matches!(result, Ok(_) | Err(Refusal::HandedOver))),
            Message::ReadDone { request, result } => (request, result.is_ok()),
            Message::Listed { request, result, .. } => (request, result.is_ok()),
            _ => return Ok(()),
        };
        if self.outdated.remove(&(to, from, *request)) && counts {
            Err(format!(
                "answers request {request} of n{}, whose epoch all members have left",
                to + 1
            ))
        } else {
            Ok(())
        }
    }
}
