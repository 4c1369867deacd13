//! Copies the accounts of a source. Their records are joined like those of a peer, so links in both directions agree.

use annulus_causality::Reader;
use annulus_coordinator::LinkName;
use annulus_protocol::{AccessRecord, AccountRecord};
use bytes::Bytes;

use crate::control::Control;
use crate::control::merging::spread;
use crate::io::Severity;

/// Joins the records of [`Inventory::accounts`](annulus_coordinator::Inventory::accounts). Returns a warning if some token of the source does
/// not work here.
pub(super) fn copy_accounts(
    control: &mut Control<'_>,
    link: &LinkName,
    encoded: Bytes,
) -> Result<Option<String>, String> {
    let reader = &mut Reader::new(encoded);
    let records: Result<Vec<AccessRecord>, _> =
        std::iter::from_fn(|| (!reader.is_empty()).then(|| AccessRecord::decode(reader))).collect();
    let mut records = records.map_err(|error| format!("this version cannot read its accounts ({error})"))?;
    records.retain(|record| matches!(record, AccessRecord::Account(_)));
    let mut warning = None;
    for record in &records {
        let AccessRecord::Account(AccountRecord { name, created, account }) = record else {
            continue;
        };
        let Some(own) = control.catalog.access().account(name) else {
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
    spread(control, records);
    Ok(warning)
}
