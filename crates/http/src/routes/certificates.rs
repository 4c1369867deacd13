//! This node's certificate, and the certificates that are revoked.

use std::rc::Rc;

use annulus_api as api;
use annulus_coordinator::{AccessAnswer, AccessRequest, Revocation, Serial};
use http::{StatusCode, request::Parts};

use super::{accounts, unexpected};
use crate::{parameters, problem::Handled, response, state::Connection};

/// `GET /v1/security`.
pub(crate) fn own(connection: &Connection, head: &Parts) -> Handled {
    parameters::none(head.uri.query())?;
    Ok(response::json(StatusCode::OK, &connection.security_report()?))
}

/// `GET /v1/revocations`.
pub(crate) async fn revoked(connection: &Rc<Connection>, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    let AccessAnswer::Revocations(all) = accounts::ask(connection, AccessRequest::Revocations).await? else {
        return Err(unexpected());
    };
    let shown = |one: &Revocation| api::Revocation {
        serial: one.serial.to_string(),
        revoked: response::time(one.at_ms),
    };
    let revocations = all.iter().map(shown).collect();
    Ok(response::json(StatusCode::OK, &api::Revocations { revocations }))
}

/// `PUT /v1/revocations/{serial}`.
pub(crate) async fn revoke(connection: &Rc<Connection>, serial: Serial, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    connection.check_revocation(&serial)?;
    match accounts::ask(connection, AccessRequest::Revoke(serial)).await? {
        AccessAnswer::Changed(change) => Ok(accounts::changed(&change, None)),
        _ => Err(unexpected()),
    }
}
