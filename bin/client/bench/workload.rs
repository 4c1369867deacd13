//! The mixes of operations: PUTs and GETs in any ratio, and the six core workloads of the Yahoo! Cloud Serving Benchmark (YCSB).

use rand::{Rng, RngExt};

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Workload {
    /// 50 % reads, 50 % overwrites
    A,
    /// 95 % reads, 5 % overwrites
    B,
    /// Only reads
    C,
    /// 95 % reads, mostly of the newest keys; 5 % new keys
    D,
    /// 95 % scans of 1 to 100 keys with their values, 5 % new keys
    E,
    /// 50 % reads, 50 % reads that are followed by a write
    F,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Get,
    Scan,
    Put,
    Insert,
    ReadAndWrite,
}

/// One operation that reads, and one that writes.
#[derive(Clone, Copy)]
pub(super) struct Mix {
    read: Operation,
    write: Operation,
    /// Percentage of writes.
    writes: u8,
}

impl Mix {
    pub(super) fn with_puts(writes: u8) -> Mix {
        let (read, write) = (Operation::Get, Operation::Put);
        Mix { read, write, writes }
    }

    pub(super) fn of(workload: Workload) -> Mix {
        let (read, write, writes) = match workload {
            Workload::A => (Operation::Get, Operation::Put, 50),
            Workload::B => (Operation::Get, Operation::Put, 5),
            Workload::C => (Operation::Get, Operation::Put, 0),
            Workload::D => (Operation::Get, Operation::Insert, 5),
            Workload::E => (Operation::Scan, Operation::Insert, 5),
            Workload::F => (Operation::Get, Operation::ReadAndWrite, 50),
        };
        Mix { read, write, writes }
    }

    pub(super) fn has_reads(self) -> bool {
        self.writes < 100
    }

    pub(super) fn next(self, random: &mut impl Rng) -> Operation {
        if random.random_range(0..100) < self.writes {
            self.write
        } else {
            self.read
        }
    }
}
