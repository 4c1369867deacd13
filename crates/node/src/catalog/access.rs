//! Accounts and revoked certificates. The settings and the token of an account are joined separately, and a removal is final.

use std::ops::Range;
use std::sync::Arc;

use annulus_coordinator::{Access, AccountName, AccountView, Revocation, Serial};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{AccessRecord, Account, AccountRecord, Message};
use annulus_ring::NodeId;
use annulus_sorting::Gather as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::{Catalog, Kind, Record, Table};
use crate::cluster::Cluster;
use crate::stored::Decode;

/// The fingerprint depends on this order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AccessName {
    Account(AccountName),
    Certificate(Serial),
}

impl Record for AccessRecord {
    type Name = AccessName;

    const KIND: Kind = Kind::Access;
    const TABLE: fn(&mut Catalog) -> &mut Table<Self> = |catalog| &mut catalog.access;
    const STORED_AS: &'static str = "access";
    const ENCODE: fn(&Self, &mut Vec<u8>) = Self::encode;
    const DECODE: Decode<Self> = Self::decode;
    const MESSAGE: fn(Vec<Self>) -> Message = Message::Access;
    const DECLARE: fn(u64, Self) -> Message = |request, record| Message::DeclareAccess {
        request,
        record: Box::new(record),
    };
    const WAITS_FOR_NODES_OUTSIDE_RING: bool = true;

    fn name(&self) -> AccessName {
        match self {
            Self::Account(record) => AccessName::Account(record.name.clone()),
            Self::Revoked(revocation) => AccessName::Certificate(revocation.serial.clone()),
        }
    }

    /// Edits name no node, and revocations have no version.
    fn version(&self) -> (u64, NodeId) {
        match self {
            Self::Account(record) => (latest_edit(record), NodeId(0)),
            Self::Revoked(_) => (0, NodeId(0)),
        }
    }

    fn is_removed(&self) -> bool {
        matches!(self, Self::Account(AccountRecord { account: None, .. }))
    }

    fn join(&self, other: Self) -> Option<Self> {
        let joined = match (self.clone(), other) {
            (Self::Account(known), Self::Account(other)) if planted(Mutant::EditRestoresToken) => {
                Self::Account(later_edit(known, other))
            }
            (Self::Account(known), Self::Account(other)) => Self::Account(known.join(other)),
            (Self::Revoked(known), Self::Revoked(other)) if other.at_ms < known.at_ms => Self::Revoked(other),
            (known, _) => known,
        };
        (joined != *self).then_some(joined)
    }

    fn corrects(&self, declared: &Self) -> bool {
        matches!(self, Self::Account(_)) && self != declared
    }

    fn fingerprint(table: &Table<Self>) -> u64 {
        xxh3_64(&table.encoded())
    }
}

impl Table<AccessRecord> {
    pub(crate) fn account(&self, name: &AccountName) -> Option<&AccountRecord> {
        self.get(&AccessName::Account(name.clone())).and_then(as_account)
    }

    pub(crate) fn accounts(&self) -> impl Iterator<Item = &AccountRecord> {
        self.iter().filter_map(as_account)
    }

    pub(crate) fn revocations(&self) -> impl Iterator<Item = &Revocation> {
        self.iter().filter_map(|record| match record {
            AccessRecord::Account(_) => None,
            AccessRecord::Revoked(revocation) => Some(revocation),
        })
    }
}

/// The records in the form against which clients and peers are checked.
#[derive(Debug, Default)]
pub(super) struct ShownAccess {
    access: Arc<Access>,
    /// The times at which `access` is right. No account expires between them.
    valid: Range<u64>,
}

impl ShownAccess {
    pub(super) fn invalidate(&mut self) {
        self.valid = 0..0;
    }

    pub(crate) fn new(table: &Table<AccessRecord>, is_current: bool, now: u64) -> ShownAccess {
        let accounts = table.accounts().filter_map(|record| {
            let account = record.account.as_ref()?;
            Some((account.token.1, Arc::new(account_view(&record.name, account, now))))
        });
        let access = Access {
            is_current,
            accounts: accounts.gather(),
            revoked: table.revocations().map(|revoked| revoked.serial.clone()).gather(),
        };
        let times = || access.accounts.values().filter_map(|view| view.settings.expires);
        let from = times().filter(|&time| time <= now).max().unwrap_or(0);
        ShownAccess {
            valid: from..times().filter(|&time| time > now).min().unwrap_or(u64::MAX),
            access: Arc::new(access),
        }
    }
}

impl Catalog {
    pub(crate) fn shown_access(&self) -> &Arc<Access> {
        &self.shown.access
    }

    /// Brings [`Catalog::shown_access`] up to date with the records and the time.
    #[inline]
    fn show_access(&mut self, is_current: bool, now_ms: u64) {
        if self.shown.access.is_current != is_current || !self.shown.valid.contains(&now_ms) {
            self.shown = ShownAccess::new(&self.access, is_current, now_ms);
        }
    }
}

fn as_account(record: &AccessRecord) -> Option<&AccountRecord> {
    match record {
        AccessRecord::Account(account) => Some(account),
        AccessRecord::Revoked(_) => None,
    }
}

/// The greatest version of all changes that have made the record.
pub(crate) fn latest_edit(record: &AccountRecord) -> u64 {
    let parts = record.account.iter();
    let edits = parts.flat_map(|account| [account.settings.0, account.token.0]);
    edits.map(|edit| edit.version).fold(record.created.version, u64::max)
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

impl Catalog {
    /// Brings [`Node::access`](crate::Node::access) up to date with the records and the time.
    pub(crate) fn refresh_access(&mut self, cluster: &Cluster) {
        let is_current = cluster.topology().is_some()
            && cluster.knows_declarations()
            && (!cluster.is_cut_off() || planted(Mutant::TokenTrustedAlone))
            && (self.shown_access().is_current || self.has_compared_access(cluster));
        self.show_access(is_current, cluster.wall_millis());
    }

    /// Whether a majority has shown that it has no other records, or the node has waited long enough for that. One member is not enough:
    /// it may have missed the same removal.
    fn has_compared_access(&self, cluster: &Cluster) -> bool {
        let heard = cluster.count_members(|member| member == cluster.me() || self.access().has_all_of(member));
        heard >= cluster.majority() || cluster.has_waited_for_peers()
    }
}
