//! What the audit log says about one client.

use annulus_coordinator::{Failure, Outcome, Reply};
use annulus_security::{Actor, Audit, AuditEvent, Port};
use bytes::Bytes;
use serde_json::Value;

use crate::{Client, Transport};

/// How the listener has described the present request.
#[derive(Debug, Default)]
pub(crate) struct Noted {
    request: Option<String>,
    document: Option<Bytes>,
}

impl<T: Transport> Client<T> {
    /// Describes a new request for the audit log. One about keys has no description, because that would name the key.
    pub fn note_request(&self, request: Option<String>) {
        self.noted.replace(Noted {
            request,
            document: None,
        });
    }

    /// Adds the request's JSON document, or its parameters. They must contain no key, and no secret but `token`.
    pub fn note_document(&self, document: Bytes) {
        self.noted.borrow_mut().document = Some(document);
    }

    pub(crate) fn log_failure(&self, failure: &Failure) {
        let request = self.noted.borrow().request.clone();
        self.log_refusal(Some(self.request_id()), request, failure.to_string());
    }

    /// A refused connection has no `request_id`.
    pub(crate) fn log_refusal(&self, request_id: Option<String>, request: Option<String>, reason: String) {
        let security = &self.gateway.security;
        security.audit().record(&AuditEvent::Refused {
            actor: self.caller.actor(security),
            port: Port::Clients.as_str(),
            request_id,
            request,
            reason,
        });
    }

    /// `name` stands for a request that the listener has not described.
    pub(crate) fn begin_change(&self, name: &str) -> Change<'_> {
        let (security, mut noted) = (&self.gateway.security, self.noted.borrow_mut());
        let document = noted.document.take();
        Change {
            audit: security.audit(),
            actor: self.caller.actor(security),
            request: noted.request.as_deref().unwrap_or(name).to_owned(),
            request_id: self.request_id(),
            body: document
                .and_then(|body| serde_json::from_slice(&body).ok())
                .map(without_token)
                .unwrap_or_default(),
            reply: None,
        }
    }
}

/// A change of the cluster. It is logged when this is dropped, so a client cannot avoid the log by closing its connection.
pub(crate) struct Change<'a> {
    audit: &'a Audit,
    actor: Actor,
    request: String,
    request_id: String,
    body: Value,
    reply: Option<Result<(), Failure>>,
}

impl Change<'_> {
    pub(crate) fn end(mut self, reply: &Reply) {
        self.reply = Some(reply.as_ref().map(drop).map_err(Failure::clone));
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        let outcome = match &self.reply {
            Some(Ok(())) => "done",
            Some(Err(failure)) if failure.outcome() == Outcome::None => "none",
            Some(Err(_)) | None => "unknown",
        };
        self.audit.record(&AuditEvent::Change {
            actor: self.actor.clone(),
            request: std::mem::take(&mut self.request),
            request_id: std::mem::take(&mut self.request_id),
            body: self.body.take(),
            outcome,
            error: self
                .reply
                .take()
                .and_then(Result::err)
                .map(|failure| failure.to_string()),
        });
    }
}

/// The declaration of a link has a secret of another cluster.
fn without_token(mut document: Value) -> Value {
    if let Some(token) = document.get_mut("token") {
        *token = "…".into();
    }
    document
}
