//! Runs whole clusters of the real node on a simulated clock, network and disk. The same seed gives the same trace on every machine.

mod asks;
mod backup;
mod campaign;
mod clients;
mod connection;
mod disk;
mod disks;
mod excused;
mod faults;
pub mod hunt;
mod linked;
mod losses;
mod network;
mod oracles;
mod plan;
mod process;
mod queue;
mod readers;
mod run;
mod shrink;
mod strong;
mod trace;
mod workloads;
mod world;
mod wrong_time;

pub use campaign::{Campaign, Failure, Summary, broken_lines, campaign, explain, run_safely};
use faults::Weakens;
pub use oracles::Violation;
pub use plan::linked::Shape;
pub use plan::{Plan, Scope};
pub use run::{Readable, Report, run};
pub use shrink::shrink;
pub use world::Counts;

/// Each fault's name, its description, and a note on how it limits the checks.
pub fn faults() -> Vec<(&'static str, &'static str, &'static str)> {
    let note = |weakens| match weakens {
        Weakens::Nothing => "",
        Weakens::OneRecord | Weakens::OneDisk => " (writes that no other disk holds are not checked)",
    };
    let shown = |fault: &&dyn faults::Fault| (fault.name(), fault.about(), note(fault.weakens()));
    faults::ALL.iter().map(shown).collect()
}

/// The names of the workloads.
pub fn workloads() -> Vec<&'static str> {
    let eventual = workloads::ALL.iter().map(|workload| workload.name());
    eventual.chain(strong::Work::ALL.map(strong::Work::name)).collect()
}
