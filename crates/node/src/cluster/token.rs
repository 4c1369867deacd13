//! The tokens that clients send back: `Annulus-Context`, which says what they have seen of a key, and positions in change feeds.

use std::collections::BTreeSet;

use annulus_causality::{Actor, CausalContext, Dot, Object};
use annulus_coordinator::{Failure, FeedPosition};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, Bucket};
use annulus_sorting::{Gather as _, Order as _};

use crate::cluster::Cluster;

/// The longest `Annulus-Context`, in characters. [`annulus_coordinator::MAX_SESSION_BYTES`] says why.
const MAX_CONTEXT_BYTES: usize = 1800;

/// Binds a token to its key, so that the token is refused for other keys.
fn scope(address: &Address) -> Vec<u8> {
    if planted(Mutant::ForeignContextAccepted) {
        Vec::new()
    } else {
        address.scope()
    }
}

pub(crate) fn open_token(cluster: &Cluster, address: &Address, token: &str) -> Result<CausalContext, Failure> {
    let formed = cluster.formed()?;
    formed
        .key
        .open(&scope(address), token)
        .map_err(|error| Failure::InvalidContext {
            detail: error.to_string(),
        })
}

/// The token for what a client has seen of a key, which now has these `versions`.
///
/// The context of a key becomes long if nodes restart often while another one is away. Then the token names only the actors that have
/// written the present versions. A token may always name less, because a write replaces nothing that its token does not name. What is
/// left out was replaced before, so it can appear beside the write only until the owners have caught up.
pub(crate) fn seal(
    cluster: &Cluster,
    address: &Address,
    context: &CausalContext,
    versions: impl Iterator<Item = Dot>,
) -> String {
    if let Some(token) = seal_whole(cluster, address, context) {
        return token;
    }
    let actors: BTreeSet<Actor> = versions.map(|dot| dot.actor).gather();
    let mut named = CausalContext::new();
    let mut shorter = seal_whole(cluster, address, &named).unwrap_or_default();
    for actor in actors {
        named.union(&context.of(actor));
        let Some(longer) = seal_whole(cluster, address, &named) else {
            break;
        };
        shorter = longer;
    }
    shorter
}

/// The token for what a client has `seen` after an operation. `known` is the key before the operation, and `delta` its change.
///
/// A token that is passed from one operation to the next grows by a dot each time. If it is too long but covers all entries, the context of
/// the key fills its gaps. With other entries, that would cover their old values, and a delete would take these from an owner that is behind.
/// Then the ranges with the fewest live entries are dropped instead. The dots of `delta` stay.
pub(crate) fn seal_operation(
    cluster: &Cluster,
    address: &Address,
    seen: &CausalContext,
    known: &Object,
    delta: &Object,
) -> String {
    if let Some(token) = seal_whole(cluster, address, seen) {
        return token;
    }
    if known.dots().all(|dot| seen.contains(dot)) {
        let mut all = known.context().clone();
        all.union(seen);
        if let Some(token) = seal_whole(cluster, address, &all) {
            return token;
        }
    }
    let live: Vec<Dot> = known.dots().collect();
    let new: CausalContext = delta.dots().collect();
    let actors: BTreeSet<Actor> = live.iter().map(|dot| dot.actor).gather();
    let closed = actors.into_iter().filter(|actor| seen.is_closed(*actor));
    let mut ranges: Vec<_> = seen.open_ranges().collect();
    ranges.extend(closed.map(|actor| (actor, 1..=u64::MAX)));
    ranges.sort_by_cached_key(|(actor, counters)| {
        let before = live.partition_point(|dot| *dot < Dot::new(*actor, *counters.start()));
        live.partition_point(|dot| *dot <= Dot::new(*actor, *counters.end())) - before
    });
    let mut forgotten = 0;
    while forgotten < ranges.len() {
        forgotten += 1 + forgotten / 8;
        let mut kept = ranges.iter().skip(forgotten).cloned().collect::<Vec<_>>();
        kept.order_by_key(|(actor, counters)| (*actor, *counters.start()));
        let mut named = CausalContext::new();
        for (actor, counters) in kept {
            named.insert_range(actor, counters);
        }
        named.union(&new);
        if let Some(token) = seal_whole(cluster, address, &named) {
            return token;
        }
    }
    seal(cluster, address, &new, delta.dots())
}

/// The token for all of a context. `None` if it would be too long.
fn seal_whole(cluster: &Cluster, address: &Address, context: &CausalContext) -> Option<String> {
    let token = cluster.ring.formed()?.key.seal(&scope(address), context);
    (token.len() <= MAX_CONTEXT_BYTES).then_some(token)
}

pub(crate) fn open_feed_token(cluster: &Cluster, bucket: &Bucket, token: &str) -> Result<FeedPosition, Failure> {
    FeedPosition::open(&cluster.formed()?.key, bucket, token).map_err(|_| Failure::InvalidFeedToken {
        detail: format!(
            "this is no token of a feed of bucket {} in this cluster; send that of the last page, or start again with `since=0`",
            bucket.as_str()
        ),
    })
}
