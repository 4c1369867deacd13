//! The only way from a route to the node. It checks the client's rights and limits each time: also for each line of a batch, and for each
//! page of a feed.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use annulus_coordinator::{AccountView, Failure, Outcome, Reply, Request};
use annulus_security::{Actor, Audit, AuditEvent, Port};
use bytes::Bytes;
use http::request::Parts;
use serde_json::Value;

use super::{Connection, Service};
use crate::{
    account_usage::{AccountUsage, ConnectionPermit, Reached},
    body::RequestBody,
    caller::Identity,
    limits::MAX_DECLARATION_BYTES,
    problem::{ACCOUNT_LIMIT, Problem},
    route::LONGEST_SILENCE,
    text,
};

/// The least time between two refusals on one connection, for credentials or for limits. So a client cannot keep the node busy with them.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// A batch or feed that waits for its account's limits looks at them again after this time. They may have been raised.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// The audit log shows at most this much of a path.
const SHOWN_BYTES: usize = 200;

/// What the checks remember about one connection.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The account that the connection counts for.
    permit: RefCell<Option<ConnectionPermit>>,
    /// Whether the next call is the first of its request, which was counted when it arrived.
    is_counted: Cell<bool>,
    was_refused: Cell<bool>,
    /// How long to read nothing from a client that has reached a limit.
    silence: Cell<Option<Duration>>,
    /// For the audit log: the method and path of the present request, unless it is about keys.
    line: RefCell<Option<String>>,
    /// For the audit log: its body.
    document: RefCell<Option<Bytes>>,
}

impl<S: Service> Connection<S> {
    /// Refuses a request without valid credentials, or beyond the limits of its account.
    pub(crate) async fn admit(&self, head: &Parts) -> Result<(), Problem> {
        let identity = match self.identify() {
            Ok(identity) => identity,
            Err(failure) => {
                // Only a new connection can have another certificate.
                if self.caller.check_certificate(&self.server.security).is_err() {
                    self.activity.cut_short();
                }
                return Err(self.turn_away(head, failure.into()).await);
            }
        };
        self.activity.note_known();
        let Some(account) = identity.account() else {
            self.release_permit();
            return Ok(());
        };
        let usage = self.take_permit(account).inspect_err(|_| self.activity.cut_short());
        let taken = usage.and_then(|usage| self.take_request(&usage, account));
        self.checks.is_counted.set(taken.is_ok());
        taken.map_err(|Reached { what, limit, wait }| {
            self.checks
                .silence
                .set(Some(wait.clamp(REFUSAL_DELAY, LONGEST_SILENCE)));
            let name = &account.name;
            ACCOUNT_LIMIT
                .because(format!(
                    "account {name} may have {limit} {what} at each node; nothing was done"
                ))
                .fact("limit", limit.get())
                .fact("outcome", "none")
                .retry_after(wait)
        })
    }

    /// Reads nothing more from a client that [`Connection::admit`] has told to wait. Call this after the body of its request.
    pub(crate) fn pause_if_limited(&self) {
        if let Some(silence) = self.checks.silence.take() {
            // If a refused request counted, it could be the reason to refuse each later attempt.
            self.activity.take_received();
            self.activity.pause(silence);
        }
    }

    /// Logs that a request was refused for its credentials.
    pub(crate) async fn turn_away(&self, head: &Parts, problem: Problem) -> Problem {
        if !problem.is_likely_to_pass() {
            self.log_refusal(Some(self.trace.id()), Some(line(head)), problem.detail().to_owned());
            if self.checks.was_refused.replace(true) {
                tokio::time::sleep(REFUSAL_DELAY).await;
            }
        }
        problem
    }

    pub(crate) fn identify(&self) -> Result<Identity, Failure> {
        self.caller.identify(&self.server.security)
    }

    /// Notes a request that is not about keys, for the audit log.
    pub(crate) fn note_request(&self, head: Option<&Parts>) {
        self.checks.line.replace(head.map(line));
        self.checks.document.take();
    }

    /// Reads the JSON body of a request that is not about keys, and notes it for the audit log.
    pub(crate) async fn read_document(&self, body: RequestBody) -> Result<Bytes, Problem> {
        let (body, _held) = body.read(MAX_DECLARATION_BYTES, &self.server.gate).await?;
        let document = body.slice_ref(text::json(&body)?);
        self.checks.document.replace(Some(document.clone()));
        Ok(document)
    }

    /// Notes the parameters of a request without a body, for the audit log. They must contain no key and no secret.
    pub(crate) fn note_parameters(&self, parameters: &Value) {
        self.checks.document.replace(Some(parameters.to_string().into()));
    }

    /// Whether the node has too much to do, and this client is among those that cause it.
    pub(crate) fn is_overloaded(&self) -> bool {
        let is_modest = |permit: &ConnectionPermit| self.server.usages.is_modest(&permit.0);
        self.server.service.is_overloaded() && !self.checks.permit.borrow().as_ref().is_some_and(is_modest)
    }

    /// Passes a request to the node, if the client may send it.
    pub(crate) fn ask(self: &Rc<Self>, request: Request) -> impl Future<Output = Reply> + 'static {
        enum Way<D, C> {
            Direct(D),
            Checked(C),
        }
        let trace = Rc::clone(&self.trace);
        // Boxed, so that nodes without accounts do not pay for the size of the checks.
        let way = if self.caller.is_anybody() && !request.policy().is_audited {
            Way::Direct(self.call(request))
        } else {
            Way::Checked(Box::pin(Rc::clone(self).check_and_ask(request)))
        };
        async move {
            let mut reply = match way {
                Way::Direct(reply) => reply.await,
                Way::Checked(reply) => reply.await,
            };
            trace.on_reply(&mut reply);
            reply
        }
    }

    /// The reply may come with its steps. See [`Trace::on_reply`](crate::trace::Trace::on_reply).
    #[inline]
    fn call(&self, request: Request) -> impl Future<Output = Reply> + 'static {
        if self.trace.on_request() {
            self.server.service.call(Request::Explained(Box::new(request)))
        } else {
            self.server.service.call(request)
        }
    }

    async fn check_and_ask(self: Rc<Self>, request: Request) -> Reply {
        let reply = self.ask_within_rights(request).await;
        if let Err(failure @ (Failure::Forbidden { .. } | Failure::Unauthenticated { .. })) = &reply {
            self.log_failure(failure);
        }
        reply
    }

    async fn ask_within_rights(&self, request: Request) -> Reply {
        let identity = self.wait_for_limits().await?;
        let rights = identity.rights();
        let mut answer = match rights.permit(request)? {
            Request::Changes(request) if !request.wait.is_zero() => {
                let may_go_on = || {
                    self.identify()?
                        .rights()
                        .permit(Request::Changes(request.clone()))
                        .map(drop)
                };
                tokio::select! {
                    biased;
                    refusal = self.server.security.until_refused(may_go_on) => Err(refusal),
                    reply = self.call(Request::Changes(request.clone())) => reply,
                }
            }
            request if request.policy().is_audited => {
                let mut change = self.begin_change();
                let mut reply = self.call(request).await;
                self.trace.on_reply(&mut reply);
                change.reply = Some(reply.as_ref().map(drop).map_err(Failure::clone));
                reply
            }
            request => {
                let usage = self.usage();
                let _working = usage.as_ref().map(|usage| self.server.usages.begin(usage));
                self.call(request).await
            }
        };
        self.trace.on_reply(&mut answer);
        rights.filter_answer(answer?)
    }

    /// A batch or feed cannot be refused as a whole any more, so it is slowed down.
    async fn wait_for_limits(&self) -> Result<Identity, Failure> {
        loop {
            let identity = self.identify()?;
            let (Some(account), Some(usage)) = (identity.account(), self.usage()) else {
                return Ok(identity);
            };
            usage.add_bytes(self.activity.take_received());
            if self.checks.is_counted.take() {
                return Ok(identity);
            }
            match self.take_request(&usage, account) {
                Ok(()) => return Ok(identity),
                Err(reached) => tokio::time::sleep(reached.wait.min(LONGEST_WAIT)).await,
            }
        }
    }

    /// Whether the node is ready. Everybody may ask.
    pub(crate) async fn readiness(&self) -> Reply {
        self.server.service.call(Request::Ready).await
    }

    /// Fails unless the client may see metrics and the state of this node.
    pub(crate) fn need_monitor(&self) -> Result<(), Failure> {
        let checked = self.identify()?.rights().need_monitor();
        checked.inspect_err(|failure| self.log_failure(failure))
    }

    /// The metrics of the node, if the client may see them.
    pub(crate) async fn metrics(&self) -> Result<String, Failure> {
        self.need_monitor()?;
        Ok(self.server.service.metrics().await)
    }

    fn take_permit(&self, account: &AccountView) -> Result<Arc<AccountUsage>, Reached> {
        let limits = account.settings.limits;
        let permit = match self.checks.permit.take() {
            Some(permit) if permit.is_of(&account.name) => permit.check(limits).map(|()| permit)?,
            other => {
                self.checks.permit.replace(other);
                self.release_permit();
                self.server.usages.permit(&account.name, limits)?
            }
        };
        Ok(Arc::clone(&self.checks.permit.borrow_mut().insert(permit).0))
    }

    fn usage(&self) -> Option<Arc<AccountUsage>> {
        self.checks.permit.borrow().as_ref().map(|permit| Arc::clone(&permit.0))
    }

    /// The bytes of this request are counted later. Otherwise a request larger than one second's limit would never be accepted.
    fn take_request(&self, usage: &AccountUsage, account: &AccountView) -> Result<(), Reached> {
        usage.add_bytes(self.activity.take_sent());
        usage.take_request(account.settings.limits, Instant::now())
    }

    fn log_failure(&self, failure: &Failure) {
        self.log_refusal(
            Some(self.trace.id()),
            self.checks.line.borrow().clone(),
            failure.to_string(),
        );
    }

    /// A refused connection has no `request_id`. A request about keys has no `request`, because that would name the key.
    pub(crate) fn log_refusal(&self, request_id: Option<String>, request: Option<String>, reason: String) {
        let security = &self.server.security;
        security.audit().record(&AuditEvent::Refused {
            actor: self.caller.actor(security),
            port: Port::Clients.as_str(),
            request_id,
            request,
            reason,
        });
    }

    fn begin_change(&self) -> Change<'_> {
        let (security, document) = (&self.server.security, self.checks.document.take());
        Change {
            audit: security.audit(),
            actor: self.caller.actor(security),
            request: self.checks.line.borrow().clone().unwrap_or_default(),
            request_id: self.trace.id(),
            body: document
                .and_then(|body| serde_json::from_slice(&body).ok())
                .map(without_token)
                .unwrap_or_default(),
            reply: None,
        }
    }
}

impl<S> Connection<S> {
    /// Counts the last bytes of the connection for its account.
    pub(super) fn release_permit(&self) {
        if let Some(permit) = self.checks.permit.take() {
            permit
                .0
                .add_bytes(self.activity.take_received() + self.activity.take_sent());
        }
    }
}

/// A change of the cluster. It is logged when this is dropped, so a client cannot avoid the log by closing its connection.
struct Change<'a> {
    audit: &'a Audit,
    actor: Actor,
    request: String,
    request_id: String,
    body: Value,
    reply: Option<Result<(), Failure>>,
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

/// The method, and the first three parts of the path. A key or a token may follow after them, or in the query.
fn line(head: &Parts) -> String {
    let path = head.uri.path();
    let parts = if path.starts_with("/v1/cluster/") { 4 } else { 3 };
    let end = path.match_indices('/').nth(parts).map_or(path.len(), |(at, _)| at);
    let mut line = format!("{} {}", head.method, &path[..end]);
    let secret = line
        .find(annulus_security::Token::PREFIX)
        .filter(|at| line.len() - at >= annulus_security::Token::BYTES);
    line.truncate(line.floor_char_boundary(secret.unwrap_or(SHOWN_BYTES).min(SHOWN_BYTES)));
    line
}

/// The declaration of a link has a secret of another cluster.
fn without_token(mut document: Value) -> Value {
    if let Some(token) = document.get_mut("token") {
        *token = "…".into();
    }
    document
}
