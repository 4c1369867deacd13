//! The accounts and revoked certificates that this node knows. Every node stores all of them, and compares them with each heartbeat.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use annulus_coordinator::{Access, AccountName, AccountView, Revocation, Serial};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{ACCESS_SINCE, AccessRecord, Account, AccountRecord, Message};
use annulus_ring::{NodeId, Topology};
use xxhash_rust::xxh3::xxh3_64;

use crate::core::{Core, SETTLE, records};

#[derive(Debug, Default)]
pub(crate) struct AccessRecords {
    accounts: BTreeMap<AccountName, AccountRecord>,
    /// When each certificate was revoked.
    revoked: BTreeMap<Serial, u64>,
    /// The encoded size of all records.
    bytes: usize,
    /// Two nodes with the same records have the same fingerprint. It is 0 if there are no records.
    fingerprint: u64,
    /// The fingerprints that peers have sent last.
    of_peers: BTreeMap<NodeId, u64>,
    shown: Arc<Access>,
    /// The times at which `shown` is right. No account expires between them. Empty after a change.
    shown_for: Range<u64>,
}

impl AccessRecords {
    pub(crate) fn decoded(records: Vec<AccessRecord>) -> AccessRecords {
        let mut all = AccessRecords::default();
        all.merge(records);
        all
    }

    pub(crate) fn account(&self, name: &AccountName) -> Option<&AccountRecord> {
        self.accounts.get(name)
    }

    pub(crate) fn accounts(&self) -> impl Iterator<Item = &AccountRecord> {
        self.accounts.values()
    }

    pub(crate) fn revocations(&self) -> impl ExactSizeIterator<Item = Revocation> {
        self.revoked.iter().map(|(serial, &at_ms)| Revocation {
            serial: serial.clone(),
            at_ms,
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn shown(&self) -> &Arc<Access> {
        &self.shown
    }

    /// Whether this node has all records that the peer had at its last heartbeat.
    pub(crate) fn has_all_of(&self, peer: NodeId) -> bool {
        let theirs = self.of_peers.get(&peer);
        theirs.is_some_and(|&theirs| theirs == self.fingerprint || theirs == 0)
    }

    fn records(&self) -> Vec<AccessRecord> {
        let accounts = self.accounts().cloned().map(AccessRecord::Account);
        accounts.chain(self.revocations().map(AccessRecord::Revoked)).collect()
    }

    /// Joins the records with the known ones. If that changes anything, returns the encoding of all.
    fn merge(&mut self, records: impl IntoIterator<Item = AccessRecord>) -> Option<Vec<u8>> {
        let is_news = records.into_iter().fold(false, |any, record| self.join(record) | any);
        is_news.then(|| {
            let encoded = records::encoded(|out| self.records().iter().for_each(|record| record.encode(out)));
            (self.bytes, self.fingerprint) = (encoded.len(), xxh3_64(&encoded));
            self.shown_for = 0..0;
            encoded
        })
    }

    fn join(&mut self, record: AccessRecord) -> bool {
        match record {
            AccessRecord::Revoked(Revocation { serial, at_ms }) => {
                let is_news = self.revoked.get(&serial).is_none_or(|&known| at_ms < known);
                if is_news {
                    self.revoked.insert(serial, at_ms);
                }
                is_news
            }
            AccessRecord::Account(record) => {
                let known = self.accounts.remove(&record.name);
                let joined = match known.clone() {
                    Some(known) if planted(Mutant::EditRestoresToken) => later_edit(known, record),
                    Some(known) => known.join(record),
                    None => record,
                };
                let is_news = known.as_ref() != Some(&joined);
                self.accounts.insert(joined.name.clone(), joined);
                is_news
            }
        }
    }

    fn refresh(&mut self, is_current: bool, now: u64) {
        let accounts = self.accounts().filter_map(|record| {
            let account = record.account.as_ref()?;
            Some((account.token.1, Arc::new(account_view(&record.name, account, now))))
        });
        let access = Access {
            is_current,
            accounts: accounts.collect(),
            revoked: self.revoked.keys().cloned().collect(),
        };
        let times = || access.accounts.values().filter_map(|view| view.settings.expires);
        let from = times().filter(|&time| time <= now).max().unwrap_or(0);
        self.shown_for = from..times().filter(|&time| time > now).min().unwrap_or(u64::MAX);
        self.shown = Arc::new(access);
    }
}

/// The planted bug: the record whose settings were stored last wins as a whole.
fn later_edit(one: AccountRecord, other: AccountRecord) -> AccountRecord {
    let edit = |record: &AccountRecord| record.account.as_ref().map(|account| account.settings.0);
    match (edit(&one), edit(&other)) {
        (Some(first), Some(second)) if first > second => one,
        (Some(first), Some(second)) if first < second => other,
        _ => one.join(other),
    }
}

pub(crate) fn account_view(name: &AccountName, account: &Account, now_ms: u64) -> AccountView {
    let (edit, settings) = &account.settings;
    AccountView {
        name: name.clone(),
        settings: settings.clone(),
        etag: u128::from(edit.version) << 64 | u128::from(edit.random),
        is_expired: settings.expires.is_some_and(|expires| expires <= now_ms),
    }
}

impl Core {
    /// Joins the records with the known ones. If any was new, stores all.
    pub(crate) fn merge_access(&mut self, records: impl IntoIterator<Item = AccessRecord>) {
        if let Some(encoded) = self.access.merge(records) {
            records::put_access(&mut self.replica, &encoded);
            self.hear_declarations();
        }
    }

    /// Sends the peer all records if it has others.
    pub(crate) fn compare_access(&mut self, peer: NodeId, fingerprint: u64) {
        self.access.of_peers.insert(peer, fingerprint);
        let ours = self.access.fingerprint;
        if self.cluster.is_some() && fingerprint != ours && ours != 0 && self.speaks(peer, ACCESS_SINCE) {
            self.send(peer, Message::Access(self.access.records()));
        }
    }

    /// Brings [`Node::access`](crate::Node::access) up to date with the records and the time.
    pub(crate) fn refresh_access(&mut self) {
        let is_current = self.cluster.is_some()
            && self.knows_declarations
            && (self.access.shown.is_current || self.has_compared_access());
        let (access, now) = (&mut self.access, self.now.wall_millis);
        if access.shown.is_current != is_current || !access.shown_for.contains(&now) {
            access.refresh(is_current, now);
        }
    }

    /// Whether a majority has shown that it has no other records, or the node has waited long enough for that. One member is not enough:
    /// it may have missed the same removal.
    fn has_compared_access(&self) -> bool {
        let heard = self.count_members(|member| member == self.me || self.access.has_all_of(member));
        heard >= self.majority() || self.started + SETTLE <= self.now.monotonic
    }

    pub(crate) fn count_members(&self, counts: impl Fn(NodeId) -> bool) -> usize {
        let members = self.topology().map(Topology::members).unwrap_or_default();
        members.into_iter().filter(|&member| counts(member)).count()
    }
}
