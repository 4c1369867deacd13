//! Accounts and revoked certificates, in the form against which clients and peers are checked.

use std::ops::Range;
use std::sync::Arc;

use annulus_coordinator::{Access, AccountName, AccountView};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Account;
use annulus_ring::NodeId;
use annulus_sorting::Gather as _;

use crate::catalog::Catalog;
use crate::cluster::Cluster;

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

    fn new(catalog: &Catalog, is_current: bool, now: u64) -> ShownAccess {
        let accounts = catalog.accounts().iter().filter_map(|record| {
            let account = record.account.as_ref()?;
            Some((account.token.1, Arc::new(account_view(&record.name, account, now))))
        });
        let access = Access {
            is_current,
            accounts: accounts.gather(),
            revoked: catalog
                .revocations
                .iter()
                .map(|revoked| revoked.serial.clone())
                .gather(),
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
            self.shown = ShownAccess::new(self, is_current, now_ms);
        }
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
            && (!cluster.is_cut_off() || planted(Mutant::TokenTrustedAlone))
            && (self.shown_access().is_current || self.has_compared_access(cluster));
        self.show_access(is_current, cluster.wall_millis());
    }

    /// Whether a majority has shown that it has no other accounts and revocations, or the node has waited long enough for that. One member is not enough:
    /// it may have missed the same removal.
    fn has_compared_access(&self, cluster: &Cluster) -> bool {
        let has_no_others = |member: NodeId| {
            let said = cluster.advertised(member).zip(self.revocations_of_peers.get(&member));
            said.is_some_and(|(said, revocations)| {
                cluster.generations.lineage().includes(said.edition)
                    && [0, self.revocations.fingerprint()].contains(revocations)
            })
        };
        let heard = cluster
            .ring
            .count_members(|member| member == cluster.me() || has_no_others(member));
        heard >= cluster.ring.majority() || cluster.has_waited_for_peers()
    }

    pub(crate) fn hear_revocations(&mut self, peer: NodeId, fingerprint: u64) {
        self.revocations_of_peers.insert(peer, fingerprint);
    }

    /// Nodes with the same accounts and revocations have the same one.
    pub(crate) fn access_fingerprint(&self) -> u64 {
        self.accounts().fingerprint() ^ self.revocations.fingerprint()
    }
}
