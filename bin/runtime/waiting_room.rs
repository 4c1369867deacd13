//! Limits the connections on the peer port that have not finished their handshake.
//!
//! If there are too many, the address with the most loses its oldest one. So strangers who keep connections open do not lock out the peers.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use tokio::sync::oneshot;

/// Maximum number of connections that have not finished their handshake.
pub(super) const MAX_HANDSHAKES: usize = 256;

/// Resolves when the connection must make room for another one. Drop it when the handshake is over.
pub(super) type Seat = oneshot::Receiver<()>;

#[derive(Debug, Default)]
pub(super) struct WaitingRoom(RefCell<BTreeMap<IpAddr, VecDeque<oneshot::Sender<()>>>>);

impl WaitingRoom {
    pub(super) fn enter(&self, from: IpAddr) -> Seat {
        let mut waiting = self.0.borrow_mut();
        waiting.retain(|_, places| {
            places.retain(|place| !place.is_closed());
            !places.is_empty()
        });
        if waiting.values().map(VecDeque::len).sum::<usize>() >= MAX_HANDSHAKES {
            let most = waiting.values_mut().max_by_key(|places| places.len());
            drop(most.and_then(VecDeque::pop_front));
        }
        let (keep, place) = oneshot::channel();
        waiting.entry(from).or_default().push_back(keep);
        place
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn a_flood_from_one_address_takes_no_place_from_another() {
        let room = WaitingRoom::default();
        let has_place = |place: &mut Seat| place.try_recv() == Err(TryRecvError::Empty);
        let mut early = room.enter([10, 0, 0, 1].into());
        let mut flood: Vec<Seat> = (0..1000).map(|_| room.enter([10, 0, 0, 9].into())).collect();
        let mut late = room.enter([10, 0, 0, 2].into());
        assert!(has_place(&mut early) && has_place(&mut late));
        assert_eq!(
            flood.iter_mut().map(has_place).filter(|has| *has).count(),
            MAX_HANDSHAKES - 2
        );
    }
}
