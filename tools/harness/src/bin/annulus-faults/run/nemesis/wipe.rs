//! A node loses its data directory, restarts empty, and recovers from its peers. Only when it also votes in its groups again
//! may another node lose its directory.

use std::fs;
use std::sync::atomic::Ordering;

use rand::rngs::StdRng;

use super::{Fault, Needs, Nemesis, some};
use crate::cluster::names;
use crate::error::Error;
use crate::run::world::World;

pub(super) static NEMESIS: Nemesis = Nemesis {
    name: "wipe",
    about: "SIGKILL, the data directory is deleted; the node restarts empty and recovers from its peers",
    needs: Needs::Signals,
    draw,
};

struct Wipe {
    node: usize,
    struck: bool,
}

fn draw(rng: &mut StdRng, nodes: usize) -> Box<dyn Fault> {
    Box::new(Wipe {
        node: some(rng, nodes, 1)[0],
        struck: false,
    })
}

impl Fault for Wipe {
    fn detail(&self) -> String {
        names(&[self.node])
    }

    fn strike(&mut self, world: &mut World) -> Result<(), Error> {
        if !world.is_whole.swap(false, Ordering::Acquire) {
            let why = "an earlier wiped node has not recovered yet, so this could destroy the last copy of a write";
            return Err(Error::Skipped(why.to_owned()));
        }
        self.struck = true;
        world.cluster.kill(self.node);
        let data = world.cluster.home(self.node).join("data");
        fs::remove_dir_all(&data).map_err(|error| Error::file(&data, error))
    }

    fn heal(&mut self, world: &mut World) -> Result<(), Error> {
        if !self.struck {
            return Ok(());
        }
        world.cluster.start(self.node)?;
        world.watch_recovery()
    }
}
