//! Remembers the writes and operations that peers have forwarded lately. So a retry gets the first reply, and is not begun again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_coordinator::Reply;
use annulus_protocol::{RequestId, decode_reply, encode_reply};

/// Limit of remembered replies, and separately of refused attempts.
const MAX_REMEMBERED: usize = 65_536;

/// What became of a request that this node has begun.
#[derive(Debug, PartialEq)]
pub(super) enum Recent {
    Running,
    Done(Reply),
}

#[derive(Debug, Default)]
pub(super) struct RecentForwards {
    /// `None` while the request runs.
    requests: BTreeMap<RequestId, Option<ReplySpan>>,
    /// The finished requests, oldest first, each with the length of its reply.
    done: VecDeque<(RequestId, usize)>,
    /// Their encoded replies, in the same order. Few are ever read, and an allocation for each would scatter the memory of all requests.
    replies: VecDeque<u8>,
    /// The number of bytes that were removed from the front of `replies`.
    forgotten_bytes: u64,
    /// A scratch buffer for encoding a reply.
    encoded: Vec<u8>,
    /// Attempts that were refused before they began. They are apart, so that they push no result out.
    refused: BTreeSet<(RequestId, u32)>,
    refused_in_order: VecDeque<(RequestId, u32)>,
}

/// Where a reply is among the bytes of all replies, including the forgotten ones.
#[derive(Clone, Copy, Debug)]
struct ReplySpan {
    start: u64,
    length: usize,
}

impl RecentForwards {
    pub(super) fn begin(&mut self, id: RequestId) {
        let earlier = self.requests.insert(id, None);
        debug_assert!(earlier.is_none(), "a forwarded request is begun once");
    }

    /// Does nothing unless the request is running.
    pub(super) fn finish(&mut self, id: RequestId, reply: &Reply) {
        let Some(span @ None) = self.requests.get_mut(&id) else {
            return;
        };
        self.encoded.clear();
        encode_reply(reply, &mut self.encoded);
        let (start, length) = (self.forgotten_bytes + self.replies.len() as u64, self.encoded.len());
        *span = Some(ReplySpan { start, length });
        if self.done.len() == MAX_REMEMBERED {
            self.forget_oldest();
        }
        self.replies.extend(&self.encoded);
        self.done.push_back((id, length));
    }

    fn forget_oldest(&mut self) {
        let Some((id, length)) = self.done.pop_front() else {
            return;
        };
        let start = self.requests.remove(&id).flatten().map(|span| span.start);
        debug_assert_eq!(start, Some(self.forgotten_bytes), "replies are forgotten in order");
        self.replies.drain(..length);
        self.forgotten_bytes += length as u64;
        if self.replies.capacity() / 4 > self.replies.len() {
            self.replies.shrink_to(2 * self.replies.len());
        }
    }

    /// `None` if the request was not begun here, or is forgotten.
    pub(super) fn get(&self, id: RequestId) -> Option<Recent> {
        let reply = self.requests.get(&id)?.and_then(|span| self.reply_at(span));
        Some(reply.map_or(Recent::Running, Recent::Done))
    }

    /// `None` if no peer could decode the reply either. The request then counts as running, so it is still not begun again.
    fn reply_at(&self, ReplySpan { start, length }: ReplySpan) -> Option<Reply> {
        let start = (start - self.forgotten_bytes) as usize;
        decode_reply(self.replies.range(start..start + length).copied().collect()).ok()
    }

    pub(super) fn refuse(&mut self, id: RequestId, attempt: u32) {
        let is_new = self.refused.insert((id, attempt));
        debug_assert!(is_new, "a repeated attempt is recognised before this");
        self.refused_in_order.push_back((id, attempt));
        if self.refused_in_order.len() > MAX_REMEMBERED
            && let Some(oldest) = self.refused_in_order.pop_front()
        {
            self.refused.remove(&oldest);
        }
    }

    pub(super) fn has_refused(&self, id: RequestId, attempt: u32) -> bool {
        self.refused.contains(&(id, attempt))
    }
}

#[cfg(test)]
mod tests {
    use annulus_coordinator::Failure;
    use annulus_ring::NodeId;

    use super::*;

    fn id(number: usize) -> RequestId {
        RequestId {
            origin: NodeId(number as u64 % 3),
            incarnation: 1,
            number: number as u64,
        }
    }

    /// The first ones are long.
    fn reply(number: usize) -> Reply {
        let reason = number.to_string().repeat(if number < 20_000 { 50 } else { 1 });
        Err(Failure::NotReady { reason })
    }

    #[test]
    fn the_latest_replies_and_all_running_requests_are_remembered() {
        let (mut recent, end) = (RecentForwards::default(), 4 * MAX_REMEMBERED);
        recent.begin(id(end));
        for number in 0..end {
            recent.begin(id(number));
            recent.finish(id(number), &reply(number));
            if let Some(forgotten) = number.checked_sub(MAX_REMEMBERED) {
                assert_eq!(recent.get(id(forgotten)), None);
                assert_eq!(recent.get(id(forgotten + 1)), Some(Recent::Done(reply(forgotten + 1))));
            }
        }
        assert_eq!(recent.get(id(end)), Some(Recent::Running));
        assert!(recent.replies.capacity() < 5 * recent.replies.len());
    }

    #[test]
    fn only_the_first_reply_of_a_begun_request_is_remembered() {
        let mut recent = RecentForwards::default();
        recent.finish(id(1), &reply(1));
        assert_eq!(recent.get(id(1)), None);
        recent.begin(id(1));
        recent.finish(id(1), &reply(2));
        recent.finish(id(1), &reply(3));
        assert_eq!(recent.get(id(1)), Some(Recent::Done(reply(2))));
    }
}
