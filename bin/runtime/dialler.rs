//! Dials one contact: resolves its address, greets whoever answers, and keeps the connection only if that is a wanted node.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use annulus_membership::{Contact, Hello, HelloError};
use annulus_node::Input;
use annulus_protocol::{Handshake, HandshakeError, Opening, Refused};
use annulus_ring::NodeId;
use annulus_security::{HandshakeError as TlsError, Opened, Port, Stream};
use rand::RngExt;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::backoff::Backoff;
use super::connections::{Connections, Dialled, HANDSHAKE_TIMEOUT, are_far, prepare};
use super::outbox::send;
use super::trust::{self, Untrusted};

/// How often a node without a cluster dials the addresses of `--join` again, although nodes answer there. The next answer may come from
/// another node behind the same name.
const SEEK_AGAIN: Duration = Duration::from_secs(10);

/// Number of different failures that are logged once each, until a dial succeeds.
const MAX_LOGGED: usize = 16;

/// Why dialling a contact failed.
#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error("{0}")]
    Io(io::Error),
    /// This never stops the node, because a new certificate file may help.
    #[error(transparent)]
    Tls(TlsError),
    #[error(transparent)]
    Untrusted(#[from] Untrusted),
    #[error("no answer within {HANDSHAKE_TIMEOUT:?}")]
    Silent,
    #[error("the host name has no address")]
    NoAddress,
    #[error("the peer closed the connection during the handshake")]
    Closed,
    /// The answer is not from a node, or from one of another protocol.
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("the peer refuses this node: {0}")]
    Refused(Refused),
    #[error("this node refuses the peer: {0}")]
    Unwanted(Refused),
    /// The address leads to this node.
    #[error("this node itself answers there")]
    Myself { answer: Box<Hello> },
    /// The address leads to another node than the wanted one.
    #[error("{error}")]
    Elsewhere { error: HelloError, answer: Box<Hello> },
}

impl From<TlsError> for DialError {
    fn from(error: TlsError) -> DialError {
        match error {
            TlsError::Io(error) => DialError::Io(error),
            error => DialError::Tls(error),
        }
    }
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> DialError {
        TlsError::from(error).into()
    }
}

impl DialError {
    fn is_refusal(&self) -> bool {
        matches!(self, DialError::Refused(_) | DialError::Unwanted(_))
    }

    /// How much this failure says about the contact. If its host has several addresses, the most telling one is reported.
    fn weight(&self) -> u8 {
        match self {
            DialError::NoAddress | DialError::Myself { .. } => 0,
            DialError::Io(_) | DialError::Silent | DialError::Closed => 1,
            DialError::Tls(_) | DialError::Untrusted(_) | DialError::Handshake(_) | DialError::Elsewhere { .. } => 2,
            DialError::Refused(_) | DialError::Unwanted(_) => 3,
        }
    }

    /// Logs the failure. An unreachable peer is not a warning, because at a start some peers are not up yet.
    fn log(&self, contact: &Contact) {
        let address = contact.address.as_str();
        let to = contact.node.as_ref().map_or("any node", |name| name.as_str());
        match self {
            // Normal, because all founders can have the same join list.
            DialError::Myself { .. } => {}
            DialError::Io(_) | DialError::Silent | DialError::NoAddress | DialError::Closed => {
                tracing::info!(to, address, "not connected yet: {self}; retrying");
            }
            DialError::Tls(_)
            | DialError::Untrusted(_)
            | DialError::Handshake(_)
            | DialError::Refused(_)
            | DialError::Unwanted(_)
            | DialError::Elsewhere { .. } => {
                tracing::warn!(to, address, "cannot connect: {self}; retrying");
            }
        }
    }
}

/// Keeps a connection to a contact until the node no longer wants it.
pub(super) async fn keep_dialling(connections: Rc<Connections>, contact: Contact) {
    let mut backoff = Backoff::new();
    let mut logged = BTreeSet::new();
    while let Some(call) = connections.node.call(&contact) {
        match reach(&connections, &contact).await {
            Ok(peers) => {
                connections.note_refusal(&contact, None);
                backoff.reset();
                logged.clear();
                let is_seeking = contact.node.is_none() && call.cluster.is_none();
                let pause = if is_seeking { SEEK_AGAIN } else { Duration::MAX };
                // The time is over, or a connection is down.
                let _ = timeout(pause, connections.until_one_is_down(&peers)).await;
            }
            // The address in `--join` is this node's own. It knows a member already, and hears of the others from it.
            Err(DialError::Myself { .. }) if contact.node.is_none() && !connections.never_connected() => {
                let _ = timeout(SEEK_AGAIN, connections.nudged()).await;
            }
            Err(error) => on_failure(&connections, &contact, error, &mut logged),
        }
        tokio::select! {
            () = tokio::time::sleep(backoff.pause(rand::rng().random())) => {}
            () = connections.nudged() => backoff.reset(),
        }
    }
}

fn on_failure(connections: &Connections, contact: &Contact, error: DialError, logged: &mut BTreeSet<String>) {
    let reason = error.to_string();
    connections.note_refusal(contact, error.is_refusal().then(|| reason.clone()));
    if logged.len() < MAX_LOGGED && logged.insert(reason.clone()) {
        error.log(contact);
    }
    if let DialError::Refused(refused) = &error
        && let Some(address) = refused.duplicate()
    {
        let address = address.to_owned();
        connections.inbox.push(Input::DuplicateName { address });
    }
    let answer = match error {
        DialError::Elsewhere { answer, .. } | DialError::Myself { answer } => Some(answer),
        _ => None,
    };
    if contact.node.is_some() || answer.is_some() {
        let contact = contact.clone();
        connections.inbox.push(Input::Unreached {
            contact,
            reason,
            answer,
        });
    }
}

/// Dials the addresses behind the contact's host, and returns the peers that have a connection now: the wanted node, or all that answer.
async fn reach(connections: &Rc<Connections>, contact: &Contact) -> Result<Vec<NodeId>, DialError> {
    let mut failure = DialError::NoAddress;
    let mut peers = Vec::new();
    for address in addresses(connections, contact).await? {
        let dialled = timeout(HANDSHAKE_TIMEOUT, dial(connections, contact, address)).await;
        match dialled.unwrap_or(Err(DialError::Silent)) {
            Ok(dialled) => {
                peers.push(dialled.hello.record.id());
                connections.adopt(dialled).await;
                if contact.node.is_some() {
                    break;
                }
            }
            Err(error) if error.weight() >= failure.weight() => failure = error,
            Err(_) => {}
        }
    }
    if peers.is_empty() { Err(failure) } else { Ok(peers) }
}

/// The addresses behind the contact's host. If no name server knows it, this is where the peer was last seen. Some name servers know a node
/// only once it is ready, and it becomes ready only once it is connected. Another node may have that address now, but the handshake notices.
async fn addresses(connections: &Connections, contact: &Contact) -> Result<Vec<SocketAddr>, DialError> {
    let error = match resolve(&contact.address).await {
        Ok(found) if !found.is_empty() => return Ok(found),
        Ok(_) => DialError::NoAddress,
        Err(error) => error,
    };
    let last = contact
        .node
        .as_ref()
        .and_then(|name| connections.last_seen_at(NodeId::of(name)));
    let port = contact.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let (Some(last), Some(port)) = (last, port) else {
        return Err(error);
    };
    tracing::info!(
        address = contact.address,
        "{error}; connecting to {last}, where the node was last seen"
    );
    Ok(vec![SocketAddr::new(last, port)])
}

async fn resolve(address: &str) -> Result<Vec<SocketAddr>, DialError> {
    let found = timeout(HANDSHAKE_TIMEOUT, lookup_host(address)).await;
    Ok(found.map_err(|_| DialError::Silent)??.collect())
}

/// Connects with TLS if this node has a certificate. While the cluster switches, it connects again without if the peer has none.
async fn connect(connections: &Connections, address: SocketAddr) -> Result<Opened, DialError> {
    let plain = async || TcpStream::connect(address).await.inspect(prepare);
    match connections.security.dial(plain().await?).await {
        Err(TlsError::NoTls) if connections.security.is_open(Port::Peers) => Ok(plain().await?.into()),
        opened => Ok(opened?),
    }
}

async fn dial(connections: &Connections, contact: &Contact, address: SocketAddr) -> Result<Dialled, DialError> {
    let mut socket = connect(connections, address).await?;
    trust::check_certificate(&connections.security, socket.presented.as_ref())?;
    // Made now, because it contains the time.
    let mine = connections.node.call(contact).ok_or(DialError::Closed)?;
    let hello = greet(&mut socket.stream, &mine).await?;
    trust::check_name(socket.presented.as_ref(), &hello)?;
    match connections.node.check_answer(contact, &hello) {
        Ok(()) => {}
        Err(HelloError::Myself) => {
            let answer = Box::new(hello);
            return Err(DialError::Myself { answer });
        }
        // This node looks for the other process with its name.
        Err(error @ HelloError::MyName { .. }) if contact.node.is_some() => {
            let answer = Box::new(hello);
            return Err(DialError::Elsewhere { error, answer });
        }
        Err(error @ HelloError::AnotherAnswers { .. }) => {
            let answer = Box::new(hello);
            return Err(DialError::Elsewhere { error, answer });
        }
        Err(error) => return Err(DialError::Unwanted(Refused::new(error.to_string()))),
    }
    Ok(Dialled {
        socket,
        address,
        is_far: are_far(&mine, &hello),
        hello,
    })
}

/// Exchanges hellos. The caller must check the peer's.
async fn greet(socket: &mut Stream, mine: &Hello) -> Result<Hello, DialError> {
    let mut out = Vec::new();
    Opening::Hello(mine.clone())
        .append(&mut out)
        .map_err(HandshakeError::Frame)?;
    send(socket, &out).await?;
    let mut handshake = Handshake::new();
    loop {
        match handshake.opening()? {
            Some(Opening::Hello(theirs)) => return Ok(theirs),
            Some(Opening::Refused(refused)) => return Err(DialError::Refused(refused)),
            None => {}
        }
        if socket.read_buf(handshake.space()).await? == 0 {
            return Err(DialError::Closed);
        }
    }
}
