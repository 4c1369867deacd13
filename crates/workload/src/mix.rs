//! The mixes of operations: PUTs and GETs in any ratio, and the six core workloads of the Yahoo! Cloud Serving Benchmark (YCSB).

use rand::{Rng, RngExt};

/// The most keys in a scan.
pub const LONGEST_SCAN: usize = 100;

/// One of YCSB's core workloads.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Workload {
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

/// What a client does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads a key.
    Get,
    /// Reads some keys in order, with their values.
    Scan,
    /// Overwrites a key.
    Put,
    /// Writes a new key.
    Insert,
    /// Reads a key, and then overwrites it. As in YCSB, the write has no condition.
    ReadAndWrite,
}

/// One operation that reads, and one that writes.
#[derive(Clone, Copy)]
pub struct Mix {
    read: Operation,
    write: Operation,
    /// Percentage of writes.
    writes: u8,
}

impl Mix {
    /// Overwrites in this percentage of operations, and otherwise reads.
    pub fn with_puts(writes: u8) -> Mix {
        let (read, write) = (Operation::Get, Operation::Put);
        Mix { read, write, writes }
    }

    /// The mix of a workload.
    pub fn of(workload: Workload) -> Mix {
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

    /// Whether any operation reads.
    pub fn has_reads(self) -> bool {
        self.writes < 100
    }

    /// Draws an operation.
    pub fn next(self, random: &mut impl Rng) -> Operation {
        if random.random_range(0..100) < self.writes {
            self.write
        } else {
            self.read
        }
    }
}
