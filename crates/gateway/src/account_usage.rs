//! Counts how much of this node each account uses, and limits it.

use std::{
    collections::BTreeMap,
    num::NonZeroU64,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use annulus_coordinator::{AccountLimits, AccountName};
use annulus_metrics::Text;

use crate::Refusal;

/// The use of all accounts that have sent a request to this node.
#[derive(Debug, Default)]
pub(crate) struct AccountUsages {
    accounts: Mutex<BTreeMap<AccountName, Arc<AccountUsage>>>,
    /// Requests of accounts that the node is working on.
    working: AtomicU64,
    /// Accounts that have such requests.
    busy: AtomicU64,
}

/// The use of one account.
#[derive(Debug)]
pub(crate) struct AccountUsage {
    name: AccountName,
    connections: AtomicU64,
    working: AtomicU64,
    requests: AtomicU64,
    bytes: AtomicU64,
    limited: AtomicU64,
    debts: Mutex<Debts>,
}

/// What an account has used, less what its limits have allowed since. It may owe as much as they allow in one second.
#[derive(Debug)]
struct Debts {
    at: Instant,
    requests: f64,
    bytes: f64,
}

/// A limit that an account has reached, and how long it must wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reached {
    pub(crate) what: &'static str,
    pub(crate) limit: NonZeroU64,
    pub(crate) wait: Duration,
}

impl Reached {
    pub(crate) fn refusal(self, name: &AccountName) -> Refusal {
        let (Reached { what, limit, wait }, name) = (self, name.clone());
        Refusal::AccountLimit {
            name,
            limit,
            what,
            wait,
        }
    }
}

/// Counts a connection for an account, until this is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit(pub(crate) Arc<AccountUsage>);

/// Counts a request that the node is working on, until this is dropped.
#[derive(Debug)]
pub(crate) struct Working<'a>(&'a AccountUsages, &'a AccountUsage);

impl AccountUsages {
    /// Counts a connection, unless the account has too many.
    pub(crate) fn permit(&self, name: &AccountName, limits: AccountLimits) -> Result<ConnectionPermit, Reached> {
        let mut accounts = lock(&self.accounts);
        let usage = accounts.entry(name.clone()).or_insert_with(|| AccountUsage::new(name));
        let permit = ConnectionPermit(Arc::clone(usage));
        permit.0.connections.fetch_add(1, Relaxed);
        permit.check(limits).map(|()| permit)
    }

    pub(crate) fn begin<'a>(&'a self, usage: &'a AccountUsage) -> Working<'a> {
        self.working.fetch_add(1, Relaxed);
        if usage.working.fetch_add(1, Relaxed) == 0 {
            self.busy.fetch_add(1, Relaxed);
        }
        Working(self, usage)
    }

    /// Whether the account has fewer requests in progress than its equal part. An overloaded node refuses only the others.
    pub(crate) fn is_modest(&self, usage: &AccountUsage) -> bool {
        let parts = self.busy.load(Relaxed).saturating_add(1);
        usage.working.load(Relaxed).saturating_mul(parts) < self.working.load(Relaxed)
    }

    pub(crate) fn render(&self) -> String {
        let accounts = lock(&self.accounts);
        let mut text = Text::default();
        let mut counter = |name, help, count: fn(&AccountUsage) -> &AtomicU64| {
            let mut samples = text.counter(name, help);
            for (account, usage) in &*accounts {
                samples.labelled(&[("account", account.as_str())], count(usage).load(Relaxed));
            }
        };
        counter("account_requests_total", "Requests of an account.", |of| &of.requests);
        let help = "Bytes received from and sent to an account.";
        counter("account_bytes_total", help, |of| &of.bytes);
        let help = "Requests that the limits of an account have refused or delayed.";
        counter("account_limited_total", help, |of| &of.limited);
        let mut samples = text.gauge("account_connections", "Open connections of an account.");
        for (account, usage) in &*accounts {
            samples.labelled(&[("account", account.as_str())], usage.connections.load(Relaxed));
        }
        text.finish()
    }
}

impl AccountUsage {
    fn new(name: &AccountName) -> Arc<AccountUsage> {
        Arc::new(AccountUsage {
            name: name.clone(),
            connections: AtomicU64::new(0),
            working: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            limited: AtomicU64::new(0),
            debts: Mutex::new(Debts {
                at: Instant::now(),
                requests: 0.0,
                bytes: 0.0,
            }),
        })
    }

    pub(crate) fn is_of(&self, name: &AccountName) -> bool {
        self.name == *name
    }

    /// Counts bytes after they were transferred. Only later requests wait for them.
    pub(crate) fn add_bytes(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
        lock(&self.debts).bytes += bytes as f64;
    }

    /// Counts a request, unless the account must wait.
    pub(crate) fn take_request(&self, limits: AccountLimits, now: Instant) -> Result<(), Reached> {
        let taken = lock(&self.debts).take_request(limits, now);
        let count = if taken.is_ok() { &self.requests } else { &self.limited };
        count.fetch_add(1, Relaxed);
        taken
    }
}

impl Debts {
    fn take_request(&mut self, limits: AccountLimits, now: Instant) -> Result<(), Reached> {
        let seconds = now.saturating_duration_since(self.at).as_secs_f64();
        self.at = self.at.max(now);
        let pay = |debt: &mut f64, limit: Option<NonZeroU64>, more: f64, what| {
            *debt = limit.map_or(0.0, |limit| (*debt - seconds * limit.get() as f64).max(0.0));
            let limit = limit?;
            let too_much = (*debt + more) / limit.get() as f64 - 1.0;
            let wait = Duration::try_from_secs_f64(too_much)
                .ok()
                .filter(|wait| !wait.is_zero())?;
            Some(Reached { what, limit, wait })
        };
        let requests = pay(&mut self.requests, limits.requests, 1.0, "requests per second");
        let bytes = pay(&mut self.bytes, limits.bytes, 0.0, "bytes per second");
        if let Some(reached) = requests.into_iter().chain(bytes).max_by_key(|reached| reached.wait) {
            return Err(reached);
        }
        self.requests += 1.0;
        Ok(())
    }
}

impl ConnectionPermit {
    /// Fails if the account has too many connections. Its limit may have been lowered.
    pub(crate) fn check(&self, limits: AccountLimits) -> Result<(), Reached> {
        match limits.connections {
            Some(limit) if self.0.connections.load(Relaxed) > limit.get() => {
                self.0.limited.fetch_add(1, Relaxed);
                Err(Reached {
                    what: "connections",
                    limit,
                    wait: Duration::from_secs(1),
                })
            }
            _ => Ok(()),
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Relaxed);
    }
}

impl Drop for Working<'_> {
    fn drop(&mut self) {
        self.0.working.fetch_sub(1, Relaxed);
        if self.1.working.fetch_sub(1, Relaxed) == 1 {
            self.0.busy.fetch_sub(1, Relaxed);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(text: &str) -> AccountName {
        AccountName::parse(text).expect("a valid name")
    }

    proptest! {
        #[test]
        fn an_account_gets_its_rate_and_one_second_more(rate in 1..500u64, pauses in prop::collection::vec(0..20u64, 1..2000)) {
            let limits = AccountLimits { requests: NonZeroU64::new(rate), ..AccountLimits::default() };
            let (usage, began) = (AccountUsage::new(&name("a")), Instant::now());
            let (mut millis, mut taken) = (0, 0);
            for pause in pauses {
                millis += pause;
                match usage.take_request(limits, began + Duration::from_millis(millis)) {
                    Ok(()) => taken += 1,
                    Err(reached) => prop_assert!(taken >= rate && reached.wait <= Duration::from_secs(1)),
                }
                prop_assert!(taken * 1000 <= rate * (millis + 1000));
            }
        }
    }

    #[test]
    fn a_higher_limit_shortens_the_wait_for_bytes_that_were_sent() {
        let limit = |bytes| AccountLimits {
            bytes: NonZeroU64::new(bytes),
            ..AccountLimits::default()
        };
        let (usage, now) = (AccountUsage::new(&name("a")), Instant::now());
        assert_eq!(usage.take_request(limit(1), now), Ok(()));
        usage.add_bytes(1001);
        let wait = |bytes| {
            usage
                .take_request(limit(bytes), now)
                .map_err(|reached| reached.wait.as_secs())
        };
        assert_eq!((wait(1), wait(100), wait(1001)), (Err(1000), Err(9), Ok(())));
    }

    #[test]
    fn only_accounts_with_less_than_their_part_are_modest() {
        let usages = AccountUsages::default();
        let (greedy, modest) = (AccountUsage::new(&name("greedy")), AccountUsage::new(&name("modest")));
        let many: Vec<_> = (0..300).map(|_| usages.begin(&greedy)).collect();
        assert!(!usages.is_modest(&greedy) && usages.is_modest(&modest));
        let few: Vec<_> = (0..20).map(|_| usages.begin(&modest)).collect();
        assert!(!usages.is_modest(&greedy) && usages.is_modest(&modest));
        drop(many);
        assert!(usages.is_modest(&greedy) && !usages.is_modest(&modest));
        drop(few);
    }
}
