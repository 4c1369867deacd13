//! The node that the client reached opens and seals the session token. The coordinator gets only what the session has seen in the
//! key's partition.
//!
//! Each answer adds its context to the session. A context that covers a write also covers everything that the write replaced.
//! So an owner whose clock covers the session has all writes that the session has seen, and no version that they replaced.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{CausalContext, Instant, Object, TokenError};
use annulus_coordinator::{Answer, Failure, KeyRequest, Reply, Seen, Session, Spread};
use annulus_ring::{Address, Layout, PartitionId, Ring};

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::request::Requests;
use crate::io::ClientId;
use crate::requester::Requester;

/// The first pause before a read asks all owners again. A write normally reaches all owners within this time.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// Each pause is twice as long as the one before, up to this limit.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// A read that lacks writes of the session fails this long before its deadline, or an eighth of its time if that is less. Then the
/// node that forwarded the read can still report the reason, and not just a timeout.
const REPLY_MARGIN: Duration = Duration::from_millis(100);

/// The sessions of the requests in progress, each with the address of its request. The reply removes the entry.
#[derive(Debug, Default)]
pub(crate) struct Sessions(BTreeMap<ClientId, (Session, Address)>);

/// Gives replicas time to catch up before a read asks them again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    until: Instant,
    length: Duration,
    give_up_at: Instant,
}

impl Pause {
    pub(crate) fn first(now: Instant, deadline: Instant) -> Pause {
        let left = deadline.saturating_duration_since(now);
        Pause {
            until: now + FIRST_PAUSE,
            length: FIRST_PAUSE,
            give_up_at: now + (left - REPLY_MARGIN.min(left / 8)),
        }
    }

    /// When the pause ends, or the read gives up.
    pub(crate) fn next_deadline(&self) -> Instant {
        self.until.min(self.give_up_at)
    }

    /// Whether the read must fail now instead of asking again.
    pub(super) fn must_give_up(&self, now: Instant) -> bool {
        self.give_up_at <= now
    }

    /// Returns whether the pause is over. If so, starts the next one.
    pub(super) fn restart_if_over(&mut self, now: Instant) -> bool {
        let is_over = self.until <= now;
        if is_over {
            self.length = (2 * self.length).min(LONGEST_PAUSE);
            self.until = now + self.length;
        }
        is_over
    }
}

impl Requests {
    pub(crate) fn start_in_session(
        &mut self,
        cx: &mut Context<'_>,
        id: ClientId,
        token: Option<String>,
        mut request: KeyRequest,
    ) {
        let requester = Requester::Client(id, cx.cluster.now());
        match open_session(cx.cluster, cx.catalog, token.as_deref(), &request) {
            Ok((session, address, layout)) => {
                let partition = session.partition_of(&address);
                request.seen = Some(Box::new(Seen {
                    placement: partition.placement,
                    dots: session.seen(layout, partition),
                    forgotten: session.forgotten(),
                }));
                self.sessions.0.insert(id, (session, address));
                self.start_key(cx, requester, request);
            }
            Err(failure) => self.reply(cx, requester, Err(failure)),
        }
    }

    /// Adds the session's new token to the reply if the request belongs to a session and succeeded.
    pub(super) fn in_session(&mut self, cx: &mut Context<'_>, id: ClientId, reply: Reply) -> Reply {
        let cluster = cx.cluster;
        let Some((mut session, mut address)) = self.sessions.0.remove(&id) else {
            return reply;
        };
        let mut answer = reply?;
        let (seen, spread) = match &mut answer {
            Answer::Found(found) => (found.seen.take(), found.spread),
            Answer::Written(written) => (written.seen.take(), written.spread),
            _ => (None, Spread::default()),
        };
        let Ok(formed) = cluster.formed() else {
            return Ok(answer);
        };
        // The partition may have been divided meanwhile.
        address.relocate(layout_for(cluster, &session).unwrap_or(formed.topology.ring().layout()));
        if let Some(seen) = seen {
            let partition = if cluster.is_epoch_confirmed() {
                session.partition_to_add(&address)
            } else {
                // The partition may have been halved long ago. The other half would never get these dots.
                address.partition.smallest_part(address.position)
            };
            session.add(partition, &seen, spread);
        }
        let limit = cluster.settings().session_bytes;
        let present = formed.topology.ring().partitions();
        let spread_of = |part: PartitionId, dots: &_| {
            let is_within = part.is_smallest() && part.splits() == present.splits();
            let partition = if is_within { present.containing(part) } else { part };
            cx.store.spread_of(cluster, partition, dots)
        };
        let left_out = session.shorten(limit, spread_of);
        let token = session.seal(&formed.key);
        cx.outbox.counters.session_partitions_dropped += left_out as u64;
        Ok(Answer::InSession {
            token,
            answer: Box::new(answer),
        })
    }
}

fn open_session<'a>(
    cluster: &'a Cluster,
    catalog: &Catalog,
    token: Option<&str>,
    request: &KeyRequest,
) -> Result<(Session, Address, &'a Layout), Failure> {
    let session = match token {
        None => Session::default(),
        Some(token) => Session::open(&cluster.formed()?.key, token).map_err(|error| invalid(&error))?,
    };
    if session.forgotten() == Some(Spread::Nowhere) {
        let detail = "the session is over: its token had no room left for writes that only fallbacks had".to_owned();
        return Err(Failure::InvalidSession { detail });
    }
    let layout = layout_for(cluster, &session)?;
    let declared = catalog.bucket_config(cluster, &request.bucket).placement;
    let address = layout.address(request.bucket.clone(), request.key.clone(), declared);
    Ok((session, address, layout))
}

/// The layout in which this node reads a session. Another node may have begun a split that is only announced here.
fn layout_for<'a>(cluster: &'a Cluster, session: &Session) -> Result<&'a Layout, Failure> {
    let topology = &cluster.formed()?.topology;
    let mut layouts = [topology.ring(), topology.final_ring()].into_iter().map(Ring::layout);
    let splits = session.splits();
    layouts.find(|layout| layout.partitions().splits() >= splits).ok_or_else(|| Failure::NotReady {
        reason: "the session has seen a bucket move, and this node does not know that ring yet; try again, or begin a new session if the cluster was restored".to_owned(),
    })
}

fn invalid(error: &TokenError) -> Failure {
    let detail = match error {
        TokenError::Forged => "the token is not a session token of this cluster, or it was altered".to_owned(),
        TokenError::Malformed | TokenError::TooLong => error.to_string(),
    };
    Failure::InvalidSession { detail }
}

/// What a write without a context replaces: what its coordinator knows, and what its session has seen. Without the latter, the
/// client's previous value would become a sibling of the new one if the coordinator does not have it yet.
pub(super) fn known_and_seen(known: Object, context: Option<&CausalContext>, seen: Option<CausalContext>) -> Object {
    match (context, seen) {
        (None, Some(seen)) => known.join(Object::new(Vec::new(), seen)),
        _ => known,
    }
}
