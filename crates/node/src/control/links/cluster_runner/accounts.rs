//! Copies the accounts of a source. Their records are joined with those here, so links in both directions agree.

use annulus_coordinator::{Answer, Failure, LinkName};
use annulus_metadata::{Table, Update};
use annulus_protocol::AccountRecord;

use crate::control::Control;
use crate::control::changes::{News, Next, Wish};
use crate::io::Severity;

/// The most accounts in one command.
const AT_ONCE: usize = 256;

/// The accounts of a link's source, until this cluster has them all.
#[derive(Debug)]
pub(super) struct CopiedAccounts(pub(super) Table<AccountRecord>);

impl CopiedAccounts {
    fn lacking<'a>(&'a self, own: &'a Table<AccountRecord>) -> impl Iterator<Item = AccountRecord> {
        self.0.iter().filter_map(|record| own.joined(record.clone()))
    }

    pub(super) fn are_known(&self, control: &Control<'_>) -> bool {
        self.lacking(control.catalog.accounts()).next().is_none()
    }

    /// Logs the accounts here that will be replaced. Returns a warning if some token of the source does not work here.
    pub(super) fn compare(&self, control: &mut Control<'_>, link: &LinkName) -> Option<String> {
        let mut warning = None;
        for AccountRecord { name, created, account } in self.0.iter() {
            let Some(own) = control.catalog.accounts().get(name) else {
                continue;
            };
            if own.created > *created && account.is_some() {
                warning = Some(format!(
                    "account {name} was added here later than at the source, so the source's token does not work here; remove it there, and add it again"
                ));
            } else if own.created < *created && own.account.is_some() {
                let text = format!(
                    "Link {link} replaces account {name}, because the source has added one of that name later. Its old token no longer works."
                );
                control.outbox.log(Severity::Warn, text);
            }
        }
        warning
    }
}

impl Wish for CopiedAccounts {
    fn next(&mut self, control: &mut Control<'_>, _: News) -> Result<Next, Failure> {
        let lacking = self.lacking(control.catalog.accounts()).take(AT_ONCE);
        let updates: Vec<Update> = lacking.map(|record| Update::Account(Box::new(record))).collect();
        Ok(if updates.is_empty() {
            Next::Answer(Answer::Dropped)
        } else {
            Next::Propose(updates)
        })
    }
}
