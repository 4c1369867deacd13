//! The Rust client for annulus. It spreads requests over the nodes of a cluster and retries them where that is safe.
//!
//! When a write fails, [`Error::outcome`] says whether it may have taken effect nevertheless.
//!
//! ```no_run
//! use annulus_client::{Client, Options, Put, Read};
//!
//! # async fn example() -> Result<(), annulus_client::Error> {
//! let client = Client::new(["http://127.0.0.1:8101", "http://127.0.0.1:8102"])?;
//! let options = Options::default();
//! client.put("greetings", "hello", Put::new("world"), &options).await?;
//!
//! match client.get("greetings", "hello", &options).await? {
//!     Read::One(value) => println!("{} bytes", value.bytes.len()),
//!     Read::Siblings(values) => {
//!         // Concurrent writes left several values. Merge them, and send the context to replace them all.
//!         let merged = values.iter().map(|value| &value.bytes[..]).max().unwrap_or_default().to_vec();
//!         client.put("greetings", "hello", Put::new(merged).context(&values[0].context), &options).await?;
//!     }
//!     Read::None { .. } => println!("no such key"),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! To change a value that others change too, use [`Client::update`]. To see each change of a bucket, use [`Client::follow`].
//!
//! In a bucket with regions, [`Client::get_served`], [`Client::list_served`], [`Client::batch_served`] and [`Changes::served`] say which region has
//! answered, and how far it is behind.
//!
//! In a [strong](Consistency::Strong) bucket, the client also repeats a write whose outcome is unknown, and it takes effect once. Such buckets
//! have [`Client::atomic`] and [`Client::lock`].
//!
//! The client uses HTTP/1.1 over pooled connections, with TLS for `https` URLs; [`Builder`] has the credentials.
//! It runs on any tokio runtime, including the current-thread
//! one. It uses only the nodes that it was given, so pass the URLs of several ones.
//!
//! # Compared with the Python and TypeScript clients
//!
//! Functions with the same name do the same. These are the differences:
//!
//! - Values are bytes. A function that combines siblings is passed to [`Client::update`], not to the client.
//! - `changes` of the others is [`Client::follow`]. To end it when no change has come for some time, use `tokio::time::timeout`.
//! - For many keys in one request, there is [`Client::batch`]. Failed operations are returned, and not repeated.
//! - A session does not remember contexts, and [`Change::Remove`] and [`Change::Unset`] do not look for one. Pass them.
//! - [`Client::touch`] returns an error if the key is missing, or has siblings.

mod accounts;
mod admin;
mod answer;
mod atomic;
mod backup;
mod batch;
mod buckets;
mod builder;
mod call;
mod change;
mod changes;
mod client;
mod consumers;
mod credentials;
mod encoding;
mod error;
mod exact;
mod following;
mod inspect;
mod keys;
mod links;
mod lock;
mod nodes;
mod once;
mod options;
mod owners;
mod patch;
mod path;
mod pool;
mod problem;
mod ring;
mod scope;
mod timing;
mod tls;
mod touch;
mod transport;
mod turns;
mod update;
mod value;

pub use admin::Readiness;
pub use annulus_api::{
    ALL_BUCKETS, Account, AccountChange, AccountLimits, AccountSettings, Affected, Attention, Availability,
    BACKUP_TOKEN_PREFIX, BackupAccess, BackupAccount, BackupPosition, BackupSurvey, Bucket, BucketSize, BucketTraffic,
    Cluster, ClusterEvent, ClusterEvents, Conflicts, Consistency, Declaration, Durability, Explanation, Groups, Hint,
    HintsFor, History, InvalidQuorum, JsonKey, KeyGroup, Link, LinkSettings, LinkState, Liveness, Load, LoadSample,
    Location, May, Member, MemberSettings, Moves, NodeMoves, NodeOverview, NodeReport, Overview, OwnerCopy,
    PartitionLag, PeerLag, Quorum, Region, RegionState, Replication, Revocation, Right, Ring, RingChange,
    RingChangeStatus, RingPlan, Security, Storage, StoredVersion, Survives, Traffic, Verified, Waiting,
};
pub use atomic::{Committed, Line, LineResult};
#[doc(hidden)]
pub use backup::BackupRequests;
pub use batch::{Answer, Operation};
pub use buckets::Buckets;
pub use builder::Builder;
pub use change::Change;
pub use changes::{Event, Feed, FeedOptions, KeyEvent, KeyState, Part, Removal, Since, Until, Values, Version};
pub use client::Client;
pub use consumers::Consumer;
pub use error::{Cause, Error};
pub use exact::Exact;
pub use following::Changes;
pub use keys::Keys;
pub use links::Keep;
pub use lock::Lock;
pub use options::{OnUnknown, Options, Page};
pub use patch::{BucketPatch, Patch};
pub use problem::{Outcome, Problem};
pub use timing::{Step, Timing};
pub use value::{Condition, Context, Head, Listing, Put, Read, Replicas, Served, Value, Written};
