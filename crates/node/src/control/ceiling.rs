//! Limits the numbers that peers send and that this node later increments: incarnations, epochs, indexes, terms and the versions of records.
//!
//! **The rule.** A node ignores a hello or message with such a number above the *ceiling*. No honest node comes near it, and it rises with the
//! time. So whatever a node has accepted, there is a next number, and a moment later all nodes accept that too. With a fixed limit, a peer
//! could send the limit itself, and the cluster could never change that thing again.

use annulus_membership::{Hello, HelloError};
use annulus_protocol::Message;
use annulus_ring::NodeId;

use crate::cluster::Cluster;
use crate::outbox::Outbox;

/// Versions are times in milliseconds, shifted by 16 bits, and the other numbers are smaller. So this is 2200 years ahead of them.
const AHEAD: u64 = 1 << 62;

pub(super) fn ceiling(cluster: &Cluster) -> u64 {
    // Limited, so that a wrong clock leaves room above the ceiling.
    AHEAD + cluster.wall_millis().saturating_mul(1 << 16).min(AHEAD)
}

pub(crate) fn check_numbers_of(cluster: &Cluster, hello: &Hello) -> Result<(), HelloError> {
    let witnessed = hello.witnessed.unwrap_or_default();
    let numbers = [
        hello.record.incarnation,
        hello.seen.unwrap_or(0),
        witnessed.incarnation,
        witnessed.batch,
    ];
    if numbers.into_iter().all(|number| number <= ceiling(cluster)) {
        return Ok(());
    }
    let name = hello.record.member.name.clone();
    Err(HelloError::Implausible { name })
}

/// Whether the message may be used. If not, this logs a warning.
pub(crate) fn is_plausible(cluster: &Cluster, outbox: &mut Outbox, from: NodeId, message: &Message) -> bool {
    let highest = highest_number(message);
    let is_plausible = highest <= ceiling(cluster);
    if !is_plausible {
        let (name, kind) = (cluster.name_of(from), message.kind());
        let text = format!(
            "{name} has sent a message ({kind}) with the number {highest}, which no node can have reached. It was ignored. If this is not \
             a fault of that machine, somebody else has its certificate."
        );
        outbox.warn_once("ceiling", text);
    }
    is_plausible
}

fn highest_number(message: &Message) -> u64 {
    let highest = match message {
        Message::Gossip { gossip, .. } => {
            let members = gossip.members.iter().flatten().map(|record| record.incarnation);
            members.chain([gossip.incarnation, gossip.advertised.epoch]).max()
        }
        Message::Consumers(records) => records.iter().map(|record| record.version).max(),
        Message::DeclareConsumer { record, .. } => Some(record.version),
        Message::Decided { index, .. } => Some(*index),
        Message::Log { envelope, .. } => Some(envelope.term),
        Message::LinkProgress(reports) => reports.iter().map(|report| report.version).max(),
        Message::ClusterProgress { report, .. } => Some(report.version),
        Message::ClockHashes { durable, synced, .. } => Some(durable.incarnation.max(durable.batch).max(*synced)),
        Message::Closing { below, .. } => Some(*below),
        Message::Groups(messages) => messages.iter().map(|message| message.envelope.term).max(),
        Message::Leads(leads) => leads.claims.iter().map(|claim| claim.term).max(),
        _ => None,
    };
    highest.unwrap_or(0)
}
