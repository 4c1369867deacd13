//! The client commands. They use only the public HTTP API, except for `annulus export --data-dir` and those that make certificates or read backups.
//!
//! Exit status: 0 for success, 1 for a failure (stderr says why and what to do), 2 for wrong arguments, 4 if `get` finds no
//! value. `lock` has the status of its command.
//!
//! No request of a node runs this crate, so only release builds optimise it. The public modules have what `annulus serve` needs too.

pub mod engine;
pub mod files;
pub mod kafka;
pub mod logs;
pub mod migrate;
pub mod otlp;
pub mod units;

mod absent;
mod account;
mod advise;
mod archive;
mod backup;
mod bench;
mod bucket;
mod bucket_copy;
mod cert;
mod change;
mod changes;
mod connect;
mod consent;
mod consumer;
mod delete;
mod each;
mod etag;
mod explain;
mod export;
mod failure;
mod get;
mod import;
mod init;
mod keys;
mod link;
mod list;
mod lock;
mod outgoing;
mod output;
mod overview;
mod partial;
mod patience;
mod put;
mod reach;
mod records;
mod regions;
mod repair;
mod report;
mod ring;
mod ring_change;
mod secret_file;
mod status;
mod table;
mod target;
mod touch;
mod tree;
mod waterfall;
mod when;

use std::process::ExitCode;

use failure::Failure;
use tokio::signal::unix::{SignalKind, signal};

// Not a doc comment: clap would show it instead of the program's description.
#[derive(clap::Subcommand)]
#[allow(missing_docs, private_interfaces, reason = "only clap looks into the variants")]
pub enum Command {
    /// Read a key and write its value to stdout or a file
    Get(get::Get),
    /// Write a key; the value comes from an argument, a file or stdin
    Put(put::Put),
    /// Change when a value expires
    Touch(touch::Touch),
    /// Delete a key
    Delete(delete::Delete),
    // The help of these is defined in their module.
    Lock(lock::Lock),
    #[command(hide = true)]
    LockWatchdog(lock::Watch),
    /// Show what each owner has of a key, who is behind, and why there are siblings
    ///
    /// MISSING is the number of writes that an owner lacks, at least. Unlike a read, this repairs nothing.
    Explain(explain::Explain),
    /// List a bucket's keys, in key order
    List(list::List),
    // The help of this is longer, and is defined in its module.
    Changes(changes::Changes),
    /// Show, create or delete named readers of changes, whose positions the cluster stores
    #[command(subcommand)]
    Consumer(consumer::Consumer),
    /// Manage links, by which a bucket follows a bucket of another cluster
    #[command(subcommand)]
    Link(link::Link),
    /// Copy the changes of a bucket to another system
    #[command(subcommand)]
    Connect(connect::Connect),
    /// Change a counter
    #[command(subcommand)]
    Counter(change::Counter),
    /// Change a set
    #[command(subcommand)]
    Set(change::Set),
    /// Change a map
    #[command(subcommand)]
    Map(change::Map),
    /// Show, declare or delete the settings of buckets
    #[command(subcommand)]
    Bucket(bucket::Bucket),
    /// Show, create or remove accounts, whose tokens give programs the right to use some keys
    #[command(subcommand)]
    Account(account::Account),
    /// Make, renew or revoke the certificates of nodes and administrators
    #[command(subcommand)]
    Cert(cert::Cert),
    /// Form a cluster of new nodes, once
    ///
    /// Nodes with empty data directories wait for this. On a cluster that exists, it changes nothing.
    Init(init::Init),
    /// Show the nodes of the cluster, and whether they are alive and ready
    ///
    /// MISSING is the number of writes that other nodes have and this node lacks. It should fall to 0 within seconds.
    Status(status::Status),
    /// Show what needs attention and what to do, and the load of each node
    Overview(target::Target),
    /// Show the load of the last hour, in steps of ten seconds
    History(overview::History),
    /// List the nodes that came and went, changes of the ring, elections and switches
    Events(target::Target),
    /// Print the last events of each node in --url, as JSON lines; they have no values
    Recording(target::Nodes),
    /// Show how far each region is behind
    ///
    /// The writes of each region are compared with those of the region whose node answers. BEHIND is the age of the oldest write that a region
    /// lacks, and MISSING the size of all of them.
    Regions(target::Target),
    /// Make all nodes compare and repair their data now, and wait until the replicas are equal
    ///
    /// MISSING is the number of writes that other nodes have and this node lacks, and RECOVERING the number of partitions that this
    /// node copies from others. LOG ENTRIES are writes that a node keeps because another node may lack them. OLDEST is the age of
    /// the oldest one.
    Repair(repair::Repair),
    /// Show or change the ring: which nodes own the data
    Ring(ring::Ring),
    // The help of these is longer, and is defined in their modules.
    Bench(bench::Bench),
    Import(import::Import),
    Export(export::Export),
    /// Back up the cluster continuously, or look into a backup
    #[command(subcommand)]
    Backup(backup::Command),
    // The help of this is longer, and is defined in its module.
    Restore(backup::Restore),
}

/// Runs one command and returns its exit status.
pub fn run(command: Command) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(dispatch(command));
            // A thread may wait for a file system that hangs.
            runtime.shutdown_timeout(std::time::Duration::from_secs(2));
            result
        }
        Err(error) => Err(Failure::new(format!("cannot start the runtime: {error}"))),
    };
    result.map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS)
}

async fn dispatch(command: Command) -> Result<(), Failure> {
    match command {
        Command::Get(get) => get.run().await,
        Command::Put(put) => put.run().await,
        Command::Touch(touch) => touch.run().await,
        Command::Delete(delete) => delete.run().await,
        Command::Lock(lock) => lock.run().await,
        Command::LockWatchdog(watch) => watch.run(),
        Command::Explain(explain) => explain.run().await,
        Command::Overview(target) => overview::show(&target).await,
        Command::History(history) => history.run().await,
        Command::Events(target) => overview::events(&target).await,
        Command::Recording(nodes) => overview::recording(&nodes).await,
        Command::List(list) => list.run().await,
        Command::Changes(changes) => changes.run().await,
        Command::Consumer(consumer) => consumer.run().await,
        Command::Link(link) => link.run().await,
        Command::Connect(connect) => connect.run().await,
        Command::Counter(counter) => counter.run().await,
        Command::Set(set) => set.run().await,
        Command::Map(map) => map.run().await,
        Command::Bucket(bucket) => bucket.run().await,
        Command::Account(account) => account.run().await,
        Command::Cert(cert) => cert.run().await,
        Command::Init(init) => init.run().await,
        Command::Status(status) => status.run().await,
        Command::Regions(target) => regions::show(&target).await,
        Command::Repair(repair) => repair.run().await,
        Command::Ring(ring) => ring.run().await,
        Command::Bench(bench) => bench.run().await,
        Command::Import(import) => import.run().await,
        Command::Export(export) => export.run().await,
        Command::Backup(backup) => backup.run().await,
        Command::Restore(restore) => restore.run().await,
    }
}

/// Ends a long command cleanly on Ctrl-C and SIGTERM, so that temporary files are removed.
async fn until_interrupted<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let terminate = signal(SignalKind::terminate());
    let mut terminate = terminate.map_err(|error| Failure::new(format!("cannot listen for signals: {error}")))?;
    tokio::select! {
        result = work => return result,
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
    Err(Failure::new("interrupted; run the same command again to continue"))
}
