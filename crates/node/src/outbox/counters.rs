//! Counts events since the node was opened, and names their metrics.

use annulus_coordinator::{Failure, Reply};
use annulus_metrics::Text;

/// Defines the counters and their metrics. The comment of each is its help text.
macro_rules! counters {
    ($(#[doc = $help:literal] $field:ident: $name:literal,)*) => {
        /// Event counts since the node was opened.
        #[derive(Clone, Debug, Default)]
        pub(crate) struct Counters {
            $(#[doc = $help] pub(crate) $field: u64,)*
            /// Writes that other coordinators sent to this node. This is not a metric.
            pub(crate) peer_writes: u64,
        }

        impl Counters {
            pub(crate) fn write(&self, text: &mut Text) {
                $(text.counter($name, $help.trim_start()).value(self.$field);)*
            }

            pub(crate) fn add(&mut self, more: &Counters) {
                $(self.$field += more.$field;)*
            }
        }
    };
}

counters! {
    /// Reads that this node coordinated.
    reads: "reads_total",
    /// Writes that this node coordinated.
    writes: "writes_total",
    /// Copies that were not sent at once because the link to their region was full. Their owners get them by catching up.
    copies_postponed: "region_copies_postponed_total",
    /// Times that this node has become the leader of a group of strong buckets.
    elections_won: "group_elections_won_total",
    /// Times that a replica of a group was too far behind for the leader's log, and has copied the keys instead.
    snapshots: "group_snapshots_total",
    /// Writes that were not carried out again, because their Idempotency-Key was known.
    retries_recognised: "idempotent_retries_total",
    /// Listings that this node coordinated.
    lists: "lists_total",
    /// Requests forwarded to another coordinator.
    forwards: "forwards_total",
    /// Forwarded requests that went to the next owner because the first was slow or failed.
    failovers: "failovers_total",
    /// Times that a partition on this node closed finished incarnations of some node.
    closed: "incarnations_closed_total",
    /// Partitions with the same clock as another owner's but different contents, which were joined.
    apart: "contents_apart_total",
    /// Writes restamped because their coordinator knew later ones.
    stamped_anew: "writes_restamped_total",
    /// Writes that were stored, and then found another write that their coordinator had missed.
    contended: "writes_contended_total",
    /// Requests from peers dropped because their deadline had passed.
    expired: "peer_requests_expired_total",
    /// Replicas that a read found behind and repaired.
    read_repairs: "read_repairs_total",
    /// Hints stored for owners that were away.
    hints_stored: "hints_stored_total",
    /// Hints that their owners have stored since.
    hints_delivered: "hints_delivered_total",
    /// Hints from peers that this node stored as an owner.
    hints_taken: "hints_taken_total",
    /// Hints that peers offered and this node already had.
    hints_had: "hints_duplicate_total",
    /// Hints not kept because of the limit or a disk error.
    hints_refused: "hints_refused_total",
    /// Hints given to two other owners because theirs stayed away for too long.
    hints_reassigned: "hints_reassigned_total",
    /// Hints dropped because they were damaged.
    hints_lost: "hints_lost_total",
    /// Expired versions that this node has deleted on all owners.
    versions_expired: "expired_versions_dropped_total",
    /// Deleted keys from linked clusters whose records this node has removed, because all clusters have confirmed the delete.
    deletes_forgotten: "linked_deletes_forgotten_total",
    /// Damaged or missing records found by reads and the scrub.
    damaged: "damaged_records_total",
    /// Objects received from other owners while catching up.
    caught_objects: "catch_up_objects_taken_total",
    /// Objects sent to other owners that catch up.
    supplied_objects: "catch_up_objects_sent_total",
    /// Bytes of objects sent to other owners that catch up.
    supplied_bytes: "catch_up_bytes_sent_total",
    /// Times that a partition, or all of them at once, started to recover.
    recoveries: "recoveries_total",
    /// Reads that other threads did, because the disk is slow.
    fetches: "disk_fetches_total",
    /// Requests and messages that were refused because too many waited for the disk, or because they waited until their deadline.
    disk_refusals: "disk_refusals_total",
    /// Complete scrubs of all stored data.
    scrubs: "scrubs_total",
    /// Bytes checked by the scrub.
    scrubbed_bytes: "scrubbed_bytes_total",
    /// Reads whose first answers were behind their session, so that all owners were asked.
    session_reads_behind: "session_reads_behind_total",
    /// Times that all owners were asked again after a pause because their answers were behind a session.
    session_rounds: "session_rounds_total",
    /// Reads that failed because no answer covered their session before the deadline.
    session_failed: "session_reads_failed_total",
    /// Partitions dropped from session tokens for lack of room.
    session_partitions_dropped: "session_partitions_dropped_total",
    /// Completed syncs of the engine.
    syncs: "syncs_total",
    /// Requests that failed because too few replicas could answer.
    unreachable: "quorum_unreachable_total",
    /// Requests whose deadline passed.
    timed_out: "timed_out_total",
}

impl Counters {
    pub(crate) fn count_reply(&mut self, reply: &Reply) {
        match reply {
            Err(Failure::QuorumUnreachable { .. }) => self.unreachable += 1,
            Err(Failure::TimedOut { .. }) => self.timed_out += 1,
            Err(Failure::SessionBehind { .. }) => self.session_failed += 1,
            _ => {}
        }
    }
}
