//! Begins the random losses of a run, and ends all its faults.

use annulus_node::Node;

use super::{Death, World};

impl World {
    /// From now on, messages are lost and duplicated at the rates of the plan.
    pub(crate) fn begin_random_losses(&mut self) {
        self.is_calm = false;
    }

    /// Stops random losses, cancels faults that have not struck yet, repairs the disks, and starts every process.
    pub(crate) fn heal(&mut self) {
        self.is_calm = true;
        for connection in &mut self.connections {
            connection.corrupts = false;
            connection.loses = None;
        }
        for node in 0..self.count() {
            // Returns swapped disks to their nodes.
            let id = self.processes[node].id;
            let place = (0..self.count()).find(|&other| self.processes[other].disk.open(id).is_ok());
            if let Some(other) = place.filter(|&other| other != node) {
                self.swap_disks(node, other);
            }
        }
        for node in 0..self.count() {
            self.processes[node].disk.mend();
            self.processes[node].disk.set_capacity(None);
            self.start(node);
            // The node rejects the options that a fault gave it, or its join list leads only to nodes that are lost. An operator would correct
            // both.
            let has_ring = |node: &Node| node.topology().is_some();
            if !self.processes[node].node.as_ref().is_some_and(has_ring) {
                self.kill(node, Death::Killed);
                self.processes[node].restore_options();
                self.processes[node].settings.join = (1..=self.count()).map(|number| format!("n{number}:7")).collect();
                self.start(node);
            }
        }
    }
}
