//! An operator changes the ring. That is no fault, but it happens together with all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_client::{Client, Error as ClientError, MemberSettings, RingChange};
use rand::RngExt;
use rand::rngs::StdRng;

use super::{Fault, LEAST_MEMBERS, Needs, Nemesis};
use crate::cluster::name;
use crate::error::Error;
use crate::run::world::World;

/// Other faults wait for the reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) static NEMESIS: Nemesis = Nemesis {
    name: "ring",
    about: "a node joins or leaves the ring or gets another capacity, or partitions are halved; some changes are cancelled",
    needs: Needs::Signals,
    draw,
};

struct ChangeRing {
    wish: Wish,
    /// The first node to ask. If it does not answer, the next one is asked.
    asked: usize,
    cancels: bool,
    /// The ID of the change, if it has begun.
    begun: Option<String>,
}

enum Wish {
    /// The node leaves the ring, or joins it if it is outside.
    Move(usize),
    SetCapacity(usize, f64),
    HalvePartitions,
}

fn draw(rng: &mut StdRng, nodes: usize) -> Box<dyn Fault> {
    let node = rng.random_range(0..nodes);
    let wish = match rng.random_range(0..10) {
        0..6 => Wish::Move(node),
        6 | 7 => Wish::SetCapacity(node, rng.random_range(1..=3).into()),
        _ => Wish::HalvePartitions,
    };
    Box::new(ChangeRing {
        wish,
        asked: rng.random_range(0..nodes),
        cancels: rng.random_bool(0.3),
        begun: None,
    })
}

/// Sends requests to the cluster, first to this node, and waits for the replies.
pub(super) fn ask<T>(
    world: &World,
    first: usize,
    requests: impl AsyncFnOnce(Client) -> Result<T, ClientError>,
) -> Result<T, Error> {
    let mut urls = world.cluster.urls();
    urls.rotate_left(first);
    let client = Client::builder().deadline(REQUEST_TIMEOUT).build(urls)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(requests(client))?)
}

impl ChangeRing {
    /// The change that fits the present ring.
    async fn change(&self, client: &Client, nodes: usize) -> Result<RingChange, ClientError> {
        let ring = client.ring().await?;
        let members: BTreeSet<&String> = ring.owners.iter().flatten().collect();
        let mut change = RingChange::default();
        match self.wish {
            Wish::Move(node) if members.contains(&name(node)) => {
                change.remove.push(name(node));
                if members.len() <= LEAST_MEMBERS {
                    change
                        .add
                        .extend((0..nodes).map(name).find(|name| !members.contains(name)));
                }
            }
            Wish::Move(node) => change.add.push(name(node)),
            Wish::SetCapacity(node, capacity) => {
                let settings = MemberSettings {
                    capacity: Some(capacity),
                    ..MemberSettings::default()
                };
                change.set = BTreeMap::from([(name(node), settings)]);
            }
            Wish::HalvePartitions => change.partitions = Some(ring.partitions * 2),
        }
        Ok(change)
    }
}

impl Fault for ChangeRing {
    fn detail(&self) -> String {
        let wish = match self.wish {
            Wish::Move(node) => format!("{} joins or leaves", name(node)),
            Wish::SetCapacity(node, capacity) => format!("{} gets capacity {capacity}", name(node)),
            Wish::HalvePartitions => "partitions are halved".to_owned(),
        };
        let end = if self.cancels { ", then cancelled" } else { "" };
        format!("{wish}{end}")
    }

    /// Fails if the cluster refuses the change. That is normal, for example while another one is in progress.
    fn strike(&mut self, world: &mut World) -> Result<(), Error> {
        let nodes = world.cluster.len();
        let plan = ask(world, self.asked, async |client| {
            let change = self.change(&client, nodes).await?;
            client.change_ring(&change).await
        })?;
        self.begun = plan.id;
        Ok(())
    }

    fn heal(&mut self, world: &mut World) -> Result<(), Error> {
        if let Some(id) = self.begun.take_if(|_| self.cancels) {
            // If this fails, the change has settled or goes on.
            let _ = ask(world, self.asked, async |client| client.cancel_ring_change(&id).await);
        }
        Ok(())
    }
}
