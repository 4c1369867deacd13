//! Administrators' requests about accounts and certificates. A change goes to all nodes at once, like a bucket's declaration.

use std::collections::BTreeSet;

use annulus_coordinator::{
    AccessAnswer, AccessChanged, AccessRequest, AccountName, AccountSettings, AccountView, Answer, Condition, Failure,
    Reply, Revocation, Serial, TokenHash,
};
use annulus_protocol::{AccessRecord, Account, AccountRecord, Edit};
use annulus_ring::NodeId;
use rand::RngExt;

use crate::catalog::{Catalog, account_view, latest_edit};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::declare::{Declaration, declare};
use crate::requester::Requester;
use crate::stored::encoded;

/// No account is added or grows while all records together are larger than this. Every node keeps them in memory, and stores all with each
/// change. An account with one right takes about 130 bytes, and a removed one 30.
const MAX_BYTES: usize = 4 << 20;

/// Most revoked certificates. They have a limit of their own, so that accounts cannot prevent a revocation.
const MAX_REVOKED: usize = 16_384;

/// A change of an account, or a revocation.
#[derive(Clone, Debug)]
pub(crate) struct AccessChange {
    /// The record after the change.
    pub(crate) record: AccessRecord,
    /// What the change has written. `None` if it ends something.
    edit: Option<Edit>,
}

pub(crate) fn on_access(control: &mut Control<'_>, requester: Requester, request: AccessRequest) {
    // An overloaded node still takes these: revoking an account may be what ends the overload.
    if let Err(failure) = control.store.readiness(control.cluster) {
        return control.reply(requester, Err(failure));
    }
    let change = match request {
        AccessRequest::Put {
            name,
            settings,
            token,
            condition,
        } => put_account(control, name, settings, token, condition.as_ref()),
        AccessRequest::ReplaceToken(name, token) => replace_token(control, &name, token),
        AccessRequest::Remove(name) => remove_account(control.cluster, control.catalog, &name),
        AccessRequest::Revoke(serial) => revoke(control.cluster, control.catalog, serial),
        AccessRequest::Get(name) => {
            let view = view_of_account(control.cluster, control.catalog, &name).ok_or_else(|| no_such_account(&name));
            return control.reply(requester, view.map(AccessAnswer::Account).map(answer));
        }
        AccessRequest::List => {
            let names = control.catalog.access().accounts().map(|record| &record.name);
            let views = names
                .filter_map(|name| view_of_account(control.cluster, control.catalog, name))
                .collect();
            return control.reply(requester, Ok(answer(AccessAnswer::Accounts(views))));
        }
        AccessRequest::Revocations => {
            let all = AccessAnswer::Revocations(control.catalog.access().revocations().cloned().collect());
            return control.reply(requester, Ok(answer(all)));
        }
    };
    match change {
        Ok(change) => declare(control, requester, Declaration::Access(change)),
        Err(failure) => control.reply(requester, Err(failure)),
    }
}

fn put_account(
    control: &mut Control<'_>,
    name: AccountName,
    settings: AccountSettings,
    token: TokenHash,
    condition: Option<&Condition>,
) -> Result<AccessChange, Failure> {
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
    control.cluster.check_majority_is_reachable()?;
    let known = control.catalog.access().account(&name).cloned();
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
    let record = AccessRecord::Account(AccountRecord {
        name,
        created,
        account: Some(Account { settings, token }),
    });
    let before = known.map_or(0, |known| size(&AccessRecord::Account(known)));
    if size(&record) > before && control.catalog.access().encoded().len() - before + size(&record) > MAX_BYTES {
        let detail =
            format!("all accounts together may have {MAX_BYTES} bytes; remove accounts or rights that are not needed");
        return Err(Failure::LimitReached { detail });
    }
    let edit = Some(edit);
    Ok(AccessChange { record, edit })
}

fn replace_token(control: &mut Control<'_>, name: &AccountName, token: TokenHash) -> Result<AccessChange, Failure> {
    control.cluster.check_majority_is_reachable()?;
    let record = control
        .catalog
        .access()
        .account(name)
        .filter(|record| record.account.is_some());
    let mut record = record.cloned().ok_or_else(|| no_such_account(name))?;
    let edit = edit_of(control, Some(&record));
    if let Some(account) = &mut record.account {
        account.token = (edit, token);
    }
    Ok(AccessChange {
        record: AccessRecord::Account(record),
        edit: Some(edit),
    })
}

/// A removal can be repeated, to learn whether all nodes have it.
fn remove_account(cluster: &Cluster, catalog: &Catalog, name: &AccountName) -> Result<AccessChange, Failure> {
    let Some(known) = catalog.access().account(name) else {
        // The others may know the account.
        cluster.check_majority_is_reachable()?;
        return Err(no_such_account(name));
    };
    let record = AccessRecord::Account(AccountRecord {
        account: None,
        ..known.clone()
    });
    Ok(AccessChange { record, edit: None })
}

fn revoke(cluster: &Cluster, catalog: &Catalog, serial: Serial) -> Result<AccessChange, Failure> {
    if catalog.access().revocations().count() >= MAX_REVOKED {
        let detail = format!("{MAX_REVOKED} certificates are revoked, which is the limit; replace the authority");
        return Err(Failure::LimitReached { detail });
    }
    let at_ms = cluster.wall_millis();
    let record = AccessRecord::Revoked(Revocation { serial, at_ms });
    Ok(AccessChange { record, edit: None })
}

fn view_of_account(cluster: &Cluster, catalog: &Catalog, name: &AccountName) -> Option<AccountView> {
    let account = catalog.access().account(name)?.account.as_ref()?;
    Some(account_view(name, account, cluster.wall_millis()))
}

/// A change that wins over all in the known record.
fn edit_of(control: &mut Control<'_>, known: Option<&AccountRecord>) -> Edit {
    Edit {
        version: control
            .store
            .version_after(control.cluster, known.map_or(0, latest_edit)),
        random: control.rng.random(),
    }
}

/// The reply after these nodes have stored the change.
pub(super) fn access_reply(
    cluster: &Cluster,
    catalog: &Catalog,
    change: &AccessChange,
    stored: &BTreeSet<NodeId>,
) -> Reply {
    let account = match &change.record {
        AccessRecord::Revoked(_) => None,
        AccessRecord::Account(AccountRecord { name, .. }) => {
            let record = catalog.access().account(name);
            let account = record.and_then(|record| record.account.as_ref());
            let holds = match (change.edit, account) {
                (Some(edit), Some(account)) => edit == account.settings.0 || edit == account.token.0,
                (edit, account) => edit.is_none() && account.is_none(),
            };
            if !holds {
                let name = name.to_string();
                return Err(Failure::AccountConflict { name });
            }
            account.map(|account| (account_view(name, account, cluster.wall_millis()), account.token.1))
        }
    };
    let unreached = cluster.names_outside(stored);
    Ok(answer(AccessAnswer::Changed(AccessChanged { account, unreached })))
}

fn size(record: &AccessRecord) -> usize {
    encoded(|out| record.encode(out)).len()
}

fn answer(answer: AccessAnswer) -> Answer {
    Answer::Access(Box::new(answer))
}

fn no_such_account(name: &AccountName) -> Failure {
    Failure::NoSuchAccount { name: name.to_string() }
}
