//! The words by which recordings and timelines describe messages and replies.

use annulus_coordinator::{Answer, Failure, Outcome, Reply};
use annulus_protocol::Told;
use annulus_protocol::{Asks, Known, Message, PeerRead, PeerWrite, Refusal};

pub(super) fn of_reply(reply: &Reply) -> &'static str {
    match reply {
        Ok(_) => "done",
        Err(Failure::TimedOut { .. }) => "timed out",
        Err(Failure::QuorumUnreachable { .. } | Failure::RegionUnreachable { .. }) => "no quorum",
        Err(Failure::NoLeader { .. }) => "no leader",
        Err(Failure::ConditionFailed { .. } | Failure::LineFailed { .. }) => "condition failed",
        Err(Failure::SessionBehind { .. }) => "behind the session",
        Err(Failure::Contended { .. }) => "has missed another write",
        Err(Failure::StampBehind { .. }) => "needs a later timestamp",
        Err(Failure::NotReady { .. }) => "not ready",
        Err(Failure::Overloaded { .. }) => "overloaded",
        Err(Failure::StorageUnavailable { .. } | Failure::Damaged { .. }) => "an owner's disk is full or has failed",
        Err(failure) if failure.outcome() == Outcome::Unknown => "outcome unknown",
        Err(_) => "refused",
    }
}

/// Whether this may be the reply to a read, a write or a listing. Other requests often wait on purpose, so they do not count as slow.
pub(super) fn is_about_data(reply: &Reply) -> bool {
    matches!(
        reply,
        Ok(Answer::Found(_) | Answer::Written(_) | Answer::Transacted(_) | Answer::Page(_)) | Err(_)
    )
}

/// What a message asks or answers, and the number of its task. `None` for heartbeats and the like, which would crowd out the others.
pub(super) fn of_message(message: &Message) -> Option<(&'static str, u64)> {
    Some(match message {
        Message::Gossip { .. }
        | Message::Groups(_)
        | Message::Leads(_)
        | Message::Echo { .. }
        | Message::Echoed { .. }
        | Message::ClusterProgress { .. }
        | Message::ListChanged { .. }
        | Message::ChangedListed { .. }
        | Message::LinkProgress(_) => {
            return None;
        }
        Message::Write(write) | Message::Relayed { write, .. } => (of_write(write), write.request),
        Message::Relay(relay) => ("Relay", relay.write.request),
        Message::WriteDone { request, result } => (
            result.as_ref().map_or_else(|refusal| refused(*refusal), |_| "stored"),
            *request,
        ),
        Message::Read(PeerRead {
            request,
            asks: Asks::Hints,
            ..
        }) => ("ReadHints", *request),
        Message::Read(read) => ("Read", read.request),
        Message::ReadDone { request, result } => (of_known(result), *request),
        Message::Forward(forward) => ("Forward", forward.id.number),
        Message::Forwarded { number, reply, .. } => {
            (reply.as_ref().map_or("not begun: arrived too late", of_reply), *number)
        }
        Message::Ask(ask) => ("Ask", ask.request),
        Message::Told {
            request,
            told: Told::Later(_),
            ..
        } => ("not the leader now", *request),
        Message::Told { request, .. } => ("answered", *request),
        Message::List(list) => ("List", list.request),
        Message::Listed { request, result, .. } => (answered(result), *request),
        Message::Changed { request, result } => (answered(result), *request),
        Message::Declared { request } => ("stored", *request),
        Message::BucketsListed { request, .. } | Message::Inspected { request, .. } => ("answered", *request),
        Message::DeclareConsumer { request, .. }
        | Message::Revoke { request, .. }
        | Message::Changes { request, .. }
        | Message::ListBuckets { request, .. }
        | Message::Inspect { request, .. } => (message.kind(), *request),
        _ => (message.kind(), 0),
    })
}

fn of_write(write: &PeerWrite) -> &'static str {
    match (write.request, write.hint_for) {
        (0, _) => "Repair",
        (_, Some(_)) => WRITE_HINT,
        (_, None) => "Write",
    }
}

/// A write to a fallback.
pub(super) const WRITE_HINT: &str = "WriteHint";

fn of_known(result: &Result<Known, Refusal>) -> &'static str {
    match result {
        Ok(Known::Same | Known::SameVersions(_)) => "has the same copy",
        Ok(Known::Object(_)) => "sent its copy",
        Ok(Known::Unconfirmed(_)) => "sent its copy (unconfirmed since its restart)",
        Err(refusal) => refused(*refusal),
    }
}

fn answered<T>(result: &Result<T, Refusal>) -> &'static str {
    result.as_ref().map_or_else(|refusal| refused(*refusal), |_| "answered")
}

fn refused(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::Storage => "refused: disk full or failed",
        Refusal::Damaged => "refused: record damaged",
        Refusal::Overloaded => "refused: overloaded",
        Refusal::NotOwner => "refused: not an owner",
        Refusal::HandedOver => "has handed the key over",
        Refusal::OldEpoch => "refused: the ring has changed",
        Refusal::Expired => "refused: deadline passed",
        Refusal::Recovering => "refused: recovering",
        Refusal::TooOld | Refusal::Trimmed => "refused: log too short",
        Refusal::Restored => "refused: restored from a backup",
        Refusal::LacksVersions => "needs the whole key",
    }
}
