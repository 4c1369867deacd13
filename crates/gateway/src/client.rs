//! One connection of a client. It checks the client's rights and limits each time the node is asked: also for each line of a batch, and for each
//! page of a feed.

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    ops::Deref,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use annulus_api::SecurityReport;
use annulus_coordinator::{AccountView, Answer, Failure, Outcome, Reply, Request, Serial, Timeline};
use annulus_security::{HandshakeError, Port, Stream};
use tokio::{net::TcpStream, sync::oneshot};

use crate::{
    Gateway, Held, Refusal, Shown,
    account_usage::{AccountUsage, ConnectionPermit, Reached},
    audit::Noted,
    caller::{Caller, Identity},
    refusal::{REFUSAL_DELAY, overloaded},
};

/// A batch or feed that waits for its account's limits looks at them again after this time. They may have been raised.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// What the gateway needs from a listener for one connection.
pub trait Transport: 'static {
    /// The bytes that have arrived since the last call. They count for the client's account.
    fn take_received(&self) -> u64;

    /// Likewise, the bytes that were sent.
    fn take_sent(&self) -> u64;

    /// Identifies the present request in the audit log.
    fn request_id(&self) -> String;

    /// The connection must close after the present request.
    fn cut_short(&self);

    /// Called before each request to the node. Returns whether the listener wants the steps that the node takes for it.
    fn on_request(&self) -> bool;

    /// Receives the steps that the node has taken for a request.
    fn on_steps(&self, timeline: Timeline);

    /// Waits for a reply that may take minutes. Returns `None` as soon as the listener begins to stop.
    fn wait_for(&self, reply: impl Future<Output = Reply>) -> impl Future<Output = Option<Reply>>;
}

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Keys and their changes.
    Data,
    /// Everything else. A few more of these are admitted, so that operators can see why a node is overloaded.
    Operating,
}

/// Counts a request in progress, or one that waits for changes, until this is dropped.
#[derive(Debug)]
pub struct Entered {
    _held: Held,
    _of_client: Rc<()>,
}

/// One connection, with the listener's own state of it.
pub struct Client<T: Transport> {
    transport: T,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) caller: Caller,
    pub(crate) noted: RefCell<Noted>,
    /// The account that the connection counts for.
    permit: RefCell<Option<ConnectionPermit>>,
    /// Whether the next call is the first of its request, which was counted when it arrived.
    is_counted: Cell<bool>,
    was_refused: Cell<bool>,
    /// Each [`Entered`] of this client has a clone.
    entered: Rc<()>,
    _connected: Held,
}

impl<T: Transport> Deref for Client<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.transport
    }
}

impl<T: Transport> Client<T> {
    /// `connected` comes from [`Gate::connect`](crate::Gate::connect).
    pub fn new(gateway: &Arc<Gateway>, connected: Held, from: SocketAddr, transport: T) -> Rc<Self> {
        Rc::new(Client {
            transport,
            gateway: Arc::clone(gateway),
            caller: Caller::new(from, &gateway.security),
            noted: RefCell::default(),
            permit: RefCell::default(),
            is_counted: Cell::new(false),
            was_refused: Cell::new(false),
            entered: Rc::default(),
            _connected: connected,
        })
    }

    /// Does the TLS handshake, if the client wants one. `None` if it fails.
    pub async fn handshake(&self, socket: TcpStream) -> Option<Stream> {
        let from = self.caller.address().ip();
        match self.gateway.security.accept(socket, Port::Clients, from).await {
            Ok(opened) => return Some(self.caller.on_opened(opened)),
            Err(HandshakeError::Io(_)) => {}
            Err(error) => self.log_refusal(None, None, error.to_string()),
        }
        None
    }

    /// Notes the credentials of a new request. If they are refused, `describe` names the request in the audit log.
    pub async fn begin(&self, shown: Shown, describe: impl FnOnce() -> String) -> Result<(), Refusal> {
        let Err(refusal) = self.caller.begin(shown, &self.gateway.security) else {
            return Ok(());
        };
        self.cut_short();
        Err(self.turn_away(refusal, describe).await)
    }

    /// Refuses a request without valid credentials, or beyond the limits of its account, before the listener does any work for it.
    pub async fn admit(&self, describe: impl FnOnce() -> String) -> Result<(), Refusal> {
        let identity = match self.identify() {
            Ok(identity) => identity,
            Err(failure) => {
                // Only a new connection can have another certificate.
                if self.caller.check_certificate(&self.gateway.security).is_err() {
                    self.cut_short();
                }
                return Err(self.turn_away(failure.into(), describe).await);
            }
        };
        let Some(account) = identity.account() else {
            self.release_permit();
            return Ok(());
        };
        let usage = self.take_permit(account).inspect_err(|_| self.cut_short());
        let taken = usage.and_then(|usage| self.take_request(&usage, account));
        self.is_counted.set(taken.is_ok());
        taken.map_err(|reached| reached.refusal(&account.name))
    }

    /// Logs that a request was refused for its credentials.
    async fn turn_away(&self, refusal: Refusal, describe: impl FnOnce() -> String) -> Refusal {
        if let Some(reason) = refusal.of_credentials() {
            self.log_refusal(Some(self.request_id()), Some(describe()), reason);
            if self.was_refused.replace(true) {
                tokio::time::sleep(REFUSAL_DELAY).await;
            }
        }
        refusal
    }

    fn identify(&self) -> Result<Identity, Failure> {
        self.caller.identify(&self.gateway.security)
    }

    /// Whether the present request has valid credentials, or needs none.
    pub fn is_known(&self) -> bool {
        self.identify().is_ok()
    }

    /// Whether the present request has come with the token of an account, valid or not.
    pub fn has_token(&self) -> bool {
        self.caller.has_token()
    }

    /// Hashes an idempotency key, which the node remembers for retries. Equal keys of two accounts get different hashes.
    pub fn hash_idempotency_key(&self, key: &str) -> Result<u128, Failure> {
        let identity = self.identify()?;
        let account = identity.account().map(|account| account.name.as_str());
        Ok(annulus_security::hash_idempotency_key(account, key))
    }

    /// Whether the node has too much to do, and this client is among those that cause it.
    pub fn is_overloaded(&self) -> bool {
        let is_modest = |permit: &ConnectionPermit| self.gateway.usages.is_modest(&permit.0);
        self.gateway.service.is_overloaded() && !self.permit.borrow().as_ref().is_some_and(is_modest)
    }

    /// Waits for a moment if the node is overloaded. That costs less than to refuse a request that is already in progress.
    pub async fn give_way(&self) {
        if self.is_overloaded() {
            tokio::time::sleep(self.gateway.service.refuse()).await;
        }
    }

    /// Admits a request with all that it will ask of the node, unless too many are in progress.
    pub fn enter(&self, purpose: Purpose) -> Result<Entered, Refusal> {
        let held = match purpose {
            Purpose::Data if self.is_overloaded() => None,
            _ => self.gateway.gate.enter(purpose),
        };
        let held = held.ok_or_else(|| Refusal::Overloaded(self.gateway.service.refuse()))?;
        Ok(self.entered(held))
    }

    /// Admits a request that waits for changes. It does not count as in progress, because it costs the node nothing until there is a change.
    pub fn enter_feed(&self) -> Result<Entered, Refusal> {
        self.gateway.gate.feed().map(|held| self.entered(held))
    }

    fn entered(&self, held: Held) -> Entered {
        Entered {
            _held: held,
            _of_client: Rc::clone(&self.entered),
        }
    }

    fn has_entered(&self) -> bool {
        Rc::strong_count(&self.entered) > 1
    }

    /// Passes a request to the node, if the client may send it. It counts as one in progress, unless the client has [entered](Client::enter).
    pub fn ask(self: &Rc<Self>, request: Request) -> impl Future<Output = Reply> + 'static {
        enum Way<T: Transport, C> {
            Direct(oneshot::Receiver<Reply>, Rc<Client<T>>),
            Checked(C),
        }
        // Boxed, so that nodes without accounts do not pay for the size of the checks.
        let way = if self.caller.is_anybody() && self.has_entered() && !request.policy().is_audited {
            Way::Direct(self.send(request), Rc::clone(self))
        } else {
            Way::Checked(Box::pin(Rc::clone(self).check_and_ask(request)))
        };
        async move {
            match way {
                Way::Direct(reply, client) => client.without_steps(reply.await),
                Way::Checked(reply) => reply.await,
            }
        }
    }

    #[inline]
    fn send(&self, request: Request) -> oneshot::Receiver<Reply> {
        if self.on_request() {
            self.gateway.service.call(Request::Explained(Box::new(request)))
        } else {
            self.gateway.service.call(request)
        }
    }

    /// A reply comes with its steps if they were wanted, or if the request was slow.
    #[inline]
    fn without_steps(&self, received: Result<Reply, oneshot::error::RecvError>) -> Reply {
        match received {
            Ok(Ok(Answer::Explained(both))) => {
                self.on_steps(both.0);
                both.1
            }
            Ok(reply) => reply,
            Err(_) => Err(Failure::TimedOut {
                required: 1,
                answered: 0,
                outcome: Outcome::Unknown,
            }),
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
        let entered = (!self.has_entered()).then(|| self.enter(Purpose::Data)).transpose();
        let _entered = entered.map_err(|_| overloaded("too many requests are in progress"))?;
        let rights = identity.rights();
        let answer = match rights.permit(request)? {
            Request::Changes(request) if !request.wait.is_zero() => {
                let may_go_on = || {
                    self.identify()?
                        .rights()
                        .permit(Request::Changes(request.clone()))
                        .map(drop)
                };
                tokio::select! {
                    biased;
                    refusal = self.gateway.security.until_refused(may_go_on) => Err(refusal),
                    reply = self.send(Request::Changes(request.clone())) => self.without_steps(reply),
                }
            }
            request if request.policy().is_audited => {
                let change = self.begin_change(request.policy().name);
                let reply = self.without_steps(self.send(request).await);
                change.end(&reply);
                reply
            }
            request => {
                let usage = self.usage();
                let _working = usage.as_ref().map(|usage| self.gateway.usages.begin(usage));
                self.without_steps(self.send(request).await)
            }
        };
        rights.filter_answer(answer?)
    }

    /// A batch or feed cannot be refused as a whole any more, so it is slowed down.
    async fn wait_for_limits(&self) -> Result<Identity, Failure> {
        loop {
            let identity = self.identify()?;
            let Some(account) = identity.account() else {
                return Ok(identity);
            };
            let admitted = self.usage().filter(|usage| usage.is_of(&account.name));
            let taken = admitted
                .map_or_else(|| self.take_permit(account), Ok)
                .and_then(|usage| {
                    usage.add_bytes(self.take_received());
                    if self.is_counted.take() {
                        return Ok(());
                    }
                    self.take_request(&usage, account)
                });
            match taken {
                Ok(()) => return Ok(identity),
                Err(reached) => tokio::time::sleep(reached.wait.min(LONGEST_WAIT)).await,
            }
        }
    }

    /// Whether the node is ready, and what its operator should know. Everybody may ask, but clients without credentials learn only yes or no.
    pub async fn readiness(&self) -> Result<Option<String>, Refusal> {
        let is_known = self.is_known();
        match self.without_steps(self.gateway.service.call(Request::Ready).await) {
            Ok(Answer::Ready { warning }) => Ok(warning.filter(|_| is_known)),
            Ok(_) => Err(Refusal::Unexpected),
            Err(failure) if is_known => Err(failure.into()),
            Err(_) => Err(Refusal::NotServing),
        }
    }

    /// Fails unless the client may see metrics and the state of this node.
    pub fn need_monitor(&self) -> Result<(), Failure> {
        let checked = self.identify()?.rights().need_monitor();
        checked.inspect_err(|failure| self.log_failure(failure))
    }

    /// The metrics of the node and of the gateway as Prometheus text, if the client may see them.
    pub async fn metrics(&self) -> Result<String, Failure> {
        self.need_monitor()?;
        let all = &self.gateway;
        let of_node = all.service.metrics().await.unwrap_or_default();
        Ok([of_node, all.gate.metrics(), all.security.metrics(), all.usages.render()].concat())
    }

    /// The node's certificate and warnings, if the client may see them.
    pub fn security_report(&self) -> Result<SecurityReport, Failure> {
        self.need_monitor().map(|()| self.gateway.security.view())
    }

    /// Fails if an administrator wants to revoke the certificate of this node. Others are refused when they ask the node.
    pub fn check_revocation(&self, serial: &Serial) -> Result<(), Refusal> {
        let is_own = self.identify()?.rights().is_admin && self.gateway.security.own_serial().as_ref() == Some(serial);
        (!is_own).ok_or(Refusal::CertificateInUse)
    }

    fn take_permit(&self, account: &AccountView) -> Result<Arc<AccountUsage>, Reached> {
        let limits = account.settings.limits;
        let permit = match self.permit.take() {
            Some(permit) if permit.0.is_of(&account.name) => permit.check(limits).map(|()| permit)?,
            other => {
                self.permit.replace(other);
                self.release_permit();
                self.gateway.usages.permit(&account.name, limits)?
            }
        };
        Ok(Arc::clone(&self.permit.borrow_mut().insert(permit).0))
    }

    fn usage(&self) -> Option<Arc<AccountUsage>> {
        self.permit.borrow().as_ref().map(|permit| Arc::clone(&permit.0))
    }

    /// The bytes of this request are counted later. Otherwise a request larger than one second's limit would never be accepted.
    fn take_request(&self, usage: &AccountUsage, account: &AccountView) -> Result<(), Reached> {
        usage.add_bytes(self.take_sent());
        usage.take_request(account.settings.limits, Instant::now())
    }

    /// Counts the last bytes of the connection for its account.
    fn release_permit(&self) {
        if let Some(permit) = self.permit.take() {
            permit.0.add_bytes(self.take_received() + self.take_sent());
        }
    }
}

impl<T: Transport> Drop for Client<T> {
    fn drop(&mut self) {
        self.release_permit();
    }
}
