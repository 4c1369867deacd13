//! Finds out who has sent a request. Credentials are looked up again for each use, so a connection never outlasts a revocation.

use std::{
    cell::{Cell, OnceCell},
    net::SocketAddr,
    sync::{Arc, LazyLock},
    time::SystemTime,
};

use annulus_coordinator::{AccountView, Failure, May, Right, Rights, TokenHash};
use annulus_security::{Actor, Opened, Port, Presented, Security, Stream};

use crate::Refusal;

/// The credentials that come with a request, besides the certificate of its connection.
#[derive(Clone, Copy, Debug)]
pub enum Shown {
    /// None that annulus knows.
    Nothing,
    /// A token.
    Token(TokenHash),
    /// More than one set. It is unclear which should count.
    Several,
}

/// The other end of one connection.
#[derive(Debug)]
pub(crate) struct Caller {
    from: SocketAddr,
    /// Set after a TLS handshake.
    tls: OnceCell<Option<Presented>>,
    claim: Cell<Claim>,
}

/// How the present request says who has sent it.
#[derive(Clone, Copy, Debug)]
enum Claim {
    /// It does not, and must.
    Nothing,
    /// It need not, because the node serves everybody.
    Anybody,
    /// By the certificate of the connection.
    Certificate,
    Token(TokenHash),
    /// With [`Security::own_token`].
    OwnToken,
}

/// Who has sent a request.
#[derive(Clone, Debug)]
pub(crate) enum Identity {
    /// An administrator's certificate, or anybody at a node that serves everybody.
    Administrator,
    /// A node's certificate. Operators have it at hand on the node's machine.
    Node,
    /// The part of this process that copies buckets to Kafka.
    ThisProcess,
    Account(Arc<AccountView>),
}

impl Identity {
    pub(crate) fn rights(&self) -> &Rights {
        static ALL: Rights = Rights {
            keys: Vec::new(),
            is_monitor: true,
            is_admin: true,
        };
        static MONITOR: Rights = Rights {
            keys: Vec::new(),
            is_monitor: true,
            is_admin: false,
        };
        static READ_ALL: LazyLock<Rights> = LazyLock::new(|| Rights {
            keys: vec![Right {
                bucket: None,
                prefix: Default::default(),
                may: May::Read,
            }],
            ..Rights::default()
        });
        match self {
            Identity::Administrator => &ALL,
            Identity::Node => &MONITOR,
            Identity::ThisProcess => &READ_ALL,
            Identity::Account(account) => &account.settings.rights,
        }
    }

    pub(crate) fn account(&self) -> Option<&AccountView> {
        match self {
            Identity::Account(account) => Some(account),
            _ => None,
        }
    }
}

impl Caller {
    pub(crate) fn new(from: SocketAddr, security: &Security) -> Caller {
        let claim = if security.has_tls() {
            Claim::Nothing
        } else {
            Claim::Anybody
        };
        Caller {
            from,
            tls: OnceCell::new(),
            claim: Cell::new(claim),
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.from
    }

    /// Notes the result of the handshake.
    pub(crate) fn on_opened(&self, opened: Opened) -> Stream {
        if let Stream::Tls(_) = opened.stream {
            self.tls.get_or_init(|| opened.presented);
        }
        opened.stream
    }

    fn presented(&self) -> Option<&Presented> {
        self.tls.get()?.as_ref()
    }

    /// Whether the present request needs no checks.
    #[inline]
    pub(crate) fn is_anybody(&self) -> bool {
        matches!(self.claim.get(), Claim::Anybody)
    }

    /// Notes the credentials of a new request. If it has a certificate and a token, the token says who it is.
    pub(crate) fn begin(&self, shown: Shown, security: &Security) -> Result<(), Refusal> {
        self.claim.set(Claim::Nothing);
        let (has_tls, is_open) = (self.tls.get().is_some(), security.is_open(Port::Clients));
        if is_open && !has_tls {
            self.claim.set(Claim::Anybody);
            return Ok(());
        }
        self.claim.set(match shown {
            Shown::Several => return Err(Refusal::SeveralCredentials),
            Shown::Token(token) if security.is_own_token(token) => Claim::OwnToken,
            _ if !has_tls => return Err(Refusal::TlsRequired),
            Shown::Token(token) => Claim::Token(token),
            _ if is_open && !self.presented().is_some_and(|one| one.holders.have_rights()) => Claim::Anybody,
            _ if self.presented().is_some() => Claim::Certificate,
            Shown::Nothing => Claim::Nothing,
        });
        Ok(())
    }

    /// Who has sent the present request, by what the node knows now.
    pub(crate) fn identify(&self, security: &Security) -> Result<Identity, Failure> {
        let refuse = |detail: String| Failure::Unauthenticated { detail };
        self.check_certificate(security).map_err(refuse)?;
        match (self.claim.get(), self.presented().map(|presented| &presented.holders)) {
            (Claim::Anybody, _) => Ok(Identity::Administrator),
            (Claim::Certificate, Some(holders)) if holders.is_administrator() => Ok(Identity::Administrator),
            (Claim::Certificate, Some(holders)) if holders.are_nodes() => Ok(Identity::Node),
            (Claim::Certificate, Some(holders)) => Err(refuse(format!(
                "the certificate names {holders}; send `Authorization: Bearer TOKEN`, or use a certificate that names one administrator \
                 by the URI urn:annulus:admin:NAME"
            ))),
            (Claim::OwnToken, _) => Ok(Identity::ThisProcess),
            (Claim::Token(token), _) => security.with_access(|access| match access.accounts.get(&token) {
                _ if !access.is_current => Err(Failure::NotReady {
                    reason: "it has just started or reaches no other node, so it may not know the present accounts"
                        .to_owned(),
                }),
                Some(account) if account.is_expired => Err(refuse(format!("account {} has expired", account.name))),
                Some(account) => Ok(Identity::Account(Arc::clone(account))),
                None => Err(refuse(
                    "the token belongs to no account; it may have been replaced".to_owned(),
                )),
            }),
            (Claim::Nothing | Claim::Certificate, _) => Err(refuse(
                "send `Authorization: Bearer TOKEN`, or use a certificate; a token in the URL is never accepted"
                    .to_owned(),
            )),
        }
    }

    /// Says why the connection's certificate is no longer accepted.
    pub(crate) fn check_certificate(&self, security: &Security) -> Result<(), String> {
        let Some(presented) = self.presented() else {
            return Ok(());
        };
        security.check(presented).map_err(|why| why.to_string())?;
        if presented.expires < SystemTime::now() {
            return Err(format!("certificate {} or its authority has expired", presented.serial));
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn has_token(&self) -> bool {
        matches!(self.claim.get(), Claim::Token(_))
    }

    /// Who this is, for the audit log.
    pub(crate) fn actor(&self, security: &Security) -> Actor {
        let mut actor = Actor::new(self.from, self.presented());
        if let Claim::Token(token) = self.claim.get() {
            actor.account = security.with_access(|access| Some(access.accounts.get(&token)?.name.to_string()));
        }
        actor
    }
}
