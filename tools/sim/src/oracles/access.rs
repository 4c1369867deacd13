//! Checks that tokens and certificates which have ended stay ended, and that all nodes agree on the accounts in the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus_coordinator::{Access, AccessRequest, Reply, Request, Serial, TokenHash};

use crate::queue::{Nanos, SECOND};
use crate::world::World;

pub(crate) const PROMISE: &str = "what was revoked stays revoked";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Credential {
    Token(TokenHash),
    Certificate(Serial),
}

impl Credential {
    fn is_accepted(&self, access: &Access) -> bool {
        match self {
            Credential::Token(token) => access.accounts.contains_key(token),
            Credential::Certificate(serial) => !access.revoked.contains(serial),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Revocations {
    /// For each node that has had accounts or revocations.
    seen: BTreeMap<usize, Seen>,
    /// What each request in progress ends.
    asked: BTreeMap<u64, Credential>,
    /// What successful requests have ended.
    confirmed: BTreeSet<Credential>,
}

/// One run of a node's process.
#[derive(Debug, Default)]
struct Seen {
    starts: u32,
    access: Arc<Access>,
    ended: BTreeSet<Credential>,
    /// Since when it has accepted tokens although it reaches no other member.
    trusts_alone_since: Option<Nanos>,
}

impl Revocations {
    pub(crate) fn on_reply(&mut self, client: u64, reply: &Reply) {
        self.confirmed
            .extend(self.asked.remove(&client).filter(|_| reply.is_ok()));
    }
}

/// Sends an administrator's request, and notes what it ends.
pub(crate) fn administer(world: &mut World, node: usize, request: AccessRequest) {
    let ends = match &request {
        AccessRequest::Revoke(serial) => Some(Credential::Certificate(serial.clone())),
        AccessRequest::Remove(name) | AccessRequest::ReplaceToken(name, _) => {
            let accounts = world.processes[node]
                .node
                .iter()
                .flat_map(|node| &node.access().accounts);
            let mut named = accounts.filter(|(_, account)| account.name == *name);
            named.next().map(|(token, _)| Credential::Token(*token))
        }
        _ => None,
    };
    let client = world.operate(node, Request::Access(Box::new(request)));
    world.watch.revocations.asked.extend(ends.map(|ends| (client, ends)));
}

/// After each turn of a node: it must not accept again what it has refused since it started, nor any token while it is cut off.
pub(crate) fn check_turn(world: &mut World, node: usize) {
    let (process, seen) = (&world.processes[node], &mut world.watch.revocations.seen);
    let Some(state) = &process.node else { return };
    let access = state.access();
    if seen.is_empty() && access.accounts.is_empty() && access.revoked.is_empty() {
        return;
    }
    let seen = seen.entry(node).or_default();
    if seen.starts != process.starts {
        *seen = Seen {
            starts: process.starts,
            ..Seen::default()
        };
    }
    let members = state.topology().map_or(&[][..], |topology| topology.ring().members());
    let is_alone = members.len() > 1
        && members
            .iter()
            .all(|member| member.id() == process.id || !state.reaches(member.id()));
    let since = seen
        .trusts_alone_since
        .filter(|_| process.paused == 0)
        .unwrap_or(world.now);
    seen.trusts_alone_since = (is_alone && access.is_current).then_some(since);
    if seen
        .trusts_alone_since
        .is_some_and(|since| since + 2 * SECOND < world.now)
    {
        return world.violated(PROMISE, format!("n{} is cut off, and accepts tokens", node + 1));
    }
    if Arc::ptr_eq(&seen.access, access) {
        return;
    }
    let returned = seen.ended.iter().find(|ended| ended.is_accepted(access)).cloned();
    let before = std::mem::replace(&mut seen.access, Arc::clone(access));
    let tokens = before.accounts.keys().map(|token| Credential::Token(*token));
    seen.ended.extend(tokens.filter(|token| !token.is_accepted(access)));
    seen.ended
        .extend(access.revoked.iter().cloned().map(Credential::Certificate));
    if let Some(returned) = returned {
        world.violated(PROMISE, format!("n{} accepts {returned:?} again", node + 1));
    }
}

/// # Errors
/// If two nodes differ, or one accepts what a successful request has ended. Lost disks may have had the only copies of that request.
pub(crate) fn check(world: &World) -> Result<(), String> {
    let nodes = world.processes.iter().filter_map(|process| process.node.as_ref());
    let all: Vec<&Arc<Access>> = nodes.map(|node| node.access()).collect();
    if let Some(pair) = all.windows(2).find(|pair| pair[0] != pair[1]) {
        return Err(format!("one node has {:?}, and another {:?}", pair[0], pair[1]));
    }
    let mut confirmed = world
        .watch
        .revocations
        .confirmed
        .iter()
        .filter(|_| world.losses.count() == 0);
    match confirmed.find(|ended| all.iter().any(|access| ended.is_accepted(access))) {
        Some(ended) => Err(format!("a request has ended {ended:?}, but the nodes accept it")),
        None => Ok(()),
    }
}
