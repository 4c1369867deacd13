//! Coordinates one client request: quorum reads and writes, read repair and hinted handoff.
//!
//! This crate decides which nodes to ask and when a request is complete. It has no I/O: the caller sends the messages
//! and passes in the answers. It also decides whether a link may merge a key ([`Caution`]).

mod access;
mod account;
mod backup;
mod changes;
mod consumer;
mod difference;
mod explanation;
mod failure;
mod feed_position;
mod fields;
mod follow;
mod inventory;
mod link;
mod packed;
mod patch;
mod protocol;
mod quorum;
mod read;
mod recording;
mod region;
mod report;
mod request;
mod rights;
mod session;
mod table;
mod timeline;
mod traffic;
mod transaction;
mod write;

pub use access::{Access, Revocation, Serial, SerialError, TokenHash};
pub use account::{
    AccessAnswer, AccessChanged, AccessRequest, AccountLimits, AccountName, AccountNameError, AccountSettings,
    AccountView,
};
pub use backup::{
    BACKUP_CONSUMER_PREFIX, BACKUP_MEDIA_TYPE, BackedUp, BackedUpKey, BackupPage, BackupRequest, BackupSurvey,
    HiddenChanges, LinkTimes,
};
pub use changes::{
    Asked, ChangesPage, ChangesRequest, Event, Follower, HeldKeys, KeyEvent, KeyState, MAX_CHANGES, Part, Removal,
    Rendered, Since, Values,
};
pub use consumer::{Consumer, ConsumerName, ConsumerNameError, ConsumerSpec, ConsumerView};
pub use difference::{Caution, Demand, Difference, Doubt, Keep, Receiver};
pub use explanation::{CopyState, Explanation, OwnerCopy, VersionState, VersionView};
pub use failure::{Failure, Outcome};
pub use feed_position::{FeedPosition, LogPlace, SiblingsSeen};
pub use follow::{
    Barrier, FOLLOW_MEDIA_TYPE, FollowRequest, Followed, FollowedPage, Losses, NoPage, Pairing, SourceAnswer,
    SourceFacts, SourceLink, SourceRequest,
};
pub use inventory::{
    Agreed, Confirmed, Inventory, InventoryRequest, InventoryWish, ListedBucket, Listing, LogEnd, Mark, SharedSettings,
};
pub use link::{
    Covers, LINK_CONSUMER_PREFIX, Link, LinkCounts, LinkName, LinkOrder, LinkRequest, LinkRole, LinkSpec, LinkState,
    LinkTask, LinkView, MAX_SOURCE_ADDRESSES, SourceCredentials, Verified,
};
pub use packed::pack;
pub use patch::{BucketPatch, Patch};
pub use protocol::{PROTOCOL, UPGRADE_STEP};
pub use quorum::{PerOwner, Quorum, Tally, Verdict};
pub use read::{Omit, ReadRound, ReadStep, ReadVerdict};
pub use recording::{EventKind, RecordedEvent, Recording};
pub use region::{RegionView, Served};
pub use report::{ClusterEvent, CopiesReport, EventsView, HistoryView, ImpairedCopy, Load, LoadSample, NodeReport};
pub use request::{
    BucketConfig, BucketSpec, BucketView, BucketsView, Condition, Consistency, Counted, Durability, FOREVER, Found,
    KeyRequest, LARGE_ANSWER_BYTES, Level, LevelError, ListRequest, MAX_PAGE, Mode, NewValue, Operation, Options, Page,
    Seen, Written, is_forever,
};
pub use rights::{May, Right, Rights};
pub use session::{MAX_SESSION_BYTES, Session, Spread};
pub use table::{Answer, Policy, Reply, Request};
pub use timeline::{Micros, Step, Timeline};
pub use traffic::{Traffic, TrafficView};
pub use transaction::{
    Action, IDEMPOTENCY_LIFETIME, Idempotency, Line, LineResult, MAX_LINES, Transacted, Transaction, refuse_quorums,
};
pub use write::{FurtherOwners, Participants, WriteRound, WriteStep};
