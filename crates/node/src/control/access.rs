//! Administrators' requests about accounts and certificates. The log decides changes of accounts. A revocation needs no majority.

use std::collections::BTreeSet;

use annulus_coordinator::{
    AccessAnswer, AccessChanged, AccessRequest, AccountName, AccountSettings, AccountView, Answer, Condition, Failure,
    Revocation, Serial, TokenHash,
};
use annulus_metadata::{Record, Update};
use annulus_protocol::{Account, AccountRecord, Edit};
use annulus_ring::NodeId;
use rand::RngExt as _;

use crate::catalog::{Catalog, account_view};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::changes::{self, News, Next, Wish};
use crate::control::gossiped::publish;
use crate::requester::Requester;
use crate::stored::encoded;

/// No account is added or grows while all records together are larger than this. Every node keeps them in memory, and stores all with each
/// change. An account with one right takes about 130 bytes, and a removed one 30.
const MAX_BYTES: usize = 4 << 20;

/// Most revoked certificates. They have a limit of their own, so that accounts cannot prevent a revocation.
const MAX_REVOKED: usize = 16_384;

#[derive(Debug)]
struct AccountWish {
    name: AccountName,
    change: AccountChange,
    /// What it has proposed last.
    proposed: Option<Account>,
}

#[derive(Clone, Debug)]
enum AccountChange {
    Put(AccountSettings, TokenHash, Option<Condition>),
    ReplaceToken(TokenHash),
    /// It can be repeated, to learn whether all nodes have it.
    Remove,
}

impl Wish for AccountWish {
    fn next(&mut self, control: &mut Control<'_>, news: News) -> Result<Next, Failure> {
        let name = &self.name;
        if let News::Decided(_, stored) = news {
            let view = |account: &Account| {
                (
                    account_view(name, account, control.cluster.wall_millis()),
                    account.token.1,
                )
            };
            return Ok(Next::Answer(changed(
                control.cluster,
                self.proposed.as_ref().map(view),
                &stored,
            )));
        }
        let known = control.catalog.accounts().get(name).cloned();
        let record = match self.change.clone() {
            AccountChange::Put(settings, token, condition) => {
                put_account(control, name.clone(), settings, token, condition.as_ref())?
            }
            AccountChange::ReplaceToken(token) => {
                let mut record = known.ok_or_else(|| no_such_account(name))?;
                let edit = edit_of(control, Some(&record));
                record.account.as_mut().ok_or_else(|| no_such_account(name))?.token = (edit, token);
                record
            }
            AccountChange::Remove => AccountRecord {
                account: None,
                ..known.ok_or_else(|| no_such_account(name))?
            },
        };
        self.proposed.clone_from(&record.account);
        Ok(Next::Propose(vec![Update::Account(Box::new(record))]))
    }
}

pub(crate) fn on_access(control: &mut Control<'_>, requester: Requester, request: AccessRequest) {
    // An overloaded node still takes these: revoking an account may be what ends the overload.
    if let Err(failure) = control.store.readiness(control.cluster) {
        return control.reply(requester, Err(failure));
    }
    let (name, change) = match request {
        AccessRequest::Put {
            name,
            settings,
            token,
            condition,
        } => (name, AccountChange::Put(settings, token, condition)),
        AccessRequest::ReplaceToken(name, token) => (name, AccountChange::ReplaceToken(token)),
        AccessRequest::Remove(name) => (name, AccountChange::Remove),
        AccessRequest::Revoke(serial) => return revoke(control, requester, serial),
        AccessRequest::Get(name) => {
            let view = view_of_account(control.cluster, control.catalog, &name).ok_or_else(|| no_such_account(&name));
            return control.reply(requester, view.map(AccessAnswer::Account).map(answer));
        }
        AccessRequest::List => {
            let names = control.catalog.accounts().iter().map(|record| &record.name);
            let views = names
                .filter_map(|name| view_of_account(control.cluster, control.catalog, name))
                .collect();
            return control.reply(requester, Ok(answer(AccessAnswer::Accounts(views))));
        }
        AccessRequest::Revocations => {
            let all = AccessAnswer::Revocations(control.catalog.revocations().iter().cloned().collect());
            return control.reply(requester, Ok(answer(all)));
        }
    };
    let proposed = None;
    changes::begin(control, requester, AccountWish { name, change, proposed });
}

fn put_account(
    control: &mut Control<'_>,
    name: AccountName,
    settings: AccountSettings,
    token: TokenHash,
    condition: Option<&Condition>,
) -> Result<AccountRecord, Failure> {
    let etag = view_of_account(control.cluster, control.catalog, &name).map(|view| view.etag);
    let holds = match condition {
        None => true,
        Some(Condition::Absent) => etag.is_none(),
        Some(Condition::Touched(_)) => false,
        Some(Condition::Exists) => etag.is_some(),
        Some(Condition::Match(etags)) => etag.is_some_and(|etag| etags.contains(&etag)),
    };
    if !holds {
        return Err(Failure::ConditionFailed { etag, region: None });
    }
    let known = control.catalog.accounts().get(&name).cloned();
    let edit = edit_of(control, known.as_ref());
    let (created, token) = match &known {
        Some(AccountRecord {
            created,
            account: Some(account),
            ..
        }) => (*created, account.token),
        _ => (edit, (edit, token)),
    };
    let settings = (edit, settings);
    let record = AccountRecord {
        name,
        created,
        account: Some(Account { settings, token }),
    };
    let before = known.as_ref().map_or(0, size);
    if size(&record) > before && control.catalog.accounts().encoded().len() - before + size(&record) > MAX_BYTES {
        let detail =
            format!("all accounts together may have {MAX_BYTES} bytes; remove accounts or rights that are not needed");
        return Err(Failure::LimitReached { detail });
    }
    Ok(record)
}

fn revoke(control: &mut Control<'_>, requester: Requester, serial: Serial) {
    if control.catalog.revocations().names() >= MAX_REVOKED {
        let detail = format!("{MAX_REVOKED} certificates are revoked, which is the limit; replace the authority");
        return control.reply(requester, Err(Failure::LimitReached { detail }));
    }
    let at_ms = control.cluster.wall_millis();
    publish(control, requester, Revocation { serial, at_ms }, |control, stored| {
        Ok(changed(control.cluster, None, stored))
    });
}

fn view_of_account(cluster: &Cluster, catalog: &Catalog, name: &AccountName) -> Option<AccountView> {
    let account = catalog.accounts().get(name)?.account.as_ref()?;
    Some(account_view(name, account, cluster.wall_millis()))
}

/// A change that wins over all in the known record.
fn edit_of(control: &mut Control<'_>, known: Option<&AccountRecord>) -> Edit {
    Edit {
        version: control.store.next_version(control.cluster, known),
        random: control.rng.random(),
    }
}

/// The answer after these nodes have stored a change.
fn changed(cluster: &Cluster, account: Option<(AccountView, TokenHash)>, stored: &BTreeSet<NodeId>) -> Answer {
    let unreached = cluster.names_outside(stored);
    answer(AccessAnswer::Changed(AccessChanged { account, unreached }))
}

fn size(record: &AccountRecord) -> usize {
    encoded(|out| record.store(out)).len()
}

fn answer(answer: AccessAnswer) -> Answer {
    Answer::Access(Box::new(answer))
}

fn no_such_account(name: &AccountName) -> Failure {
    Failure::NoSuchAccount { name: name.to_string() }
}
