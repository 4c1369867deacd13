//! Opens connections with TLS, and finds out whose certificate the other side has.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::SystemTime;

use annulus_coordinator::Serial;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{AlertDescription, CertificateError as Flaw};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};

use crate::certificate::{Certificate, CertificateError};
use crate::credentials::Credentials;
use crate::holder::Holders;
use crate::security::Security;
use crate::stream::Stream;

/// The first byte of every TLS connection: the type of a handshake record (RFC 8446 §5.1). Neither HTTP nor a hello begins with it.
const HANDSHAKE_RECORD: u8 = 22;

/// A fatal alert `handshake_failure`. A node without a certificate answers with it, so that TLS clients do not report garbage.
const NO_TLS_HERE: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];

/// rustls reads 4 KiB at a time. With a buffer below it, a batch of a peer takes one system call.
const PEER_BUFFER_BYTES: usize = 64 << 10;

/// A port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The HTTP port. A certificate is optional.
    Clients,
    /// The peer port. A certificate is required.
    Peers,
}

impl Port {
    /// `http` or `peer`, like the options.
    pub fn as_str(self) -> &'static str {
        match self {
            Port::Clients => "http",
            Port::Peers => "peer",
        }
    }

    fn buffered(self, socket: TcpStream) -> BufReader<TcpStream> {
        match self {
            // Reads bypass a buffer that is smaller than they are.
            Port::Clients => BufReader::with_capacity(1, socket),
            Port::Peers => BufReader::with_capacity(PEER_BUFFER_BYTES, socket),
        }
    }
}

/// A connection after the TLS handshake, or one without TLS.
#[derive(Debug)]
pub struct Opened {
    /// The connection.
    pub stream: Stream,
    /// The certificate of the other side, if it has shown one. It may be revoked: see [`Security::check`].
    pub presented: Option<Presented>,
}

impl From<TcpStream> for Opened {
    fn from(socket: TcpStream) -> Opened {
        Opened {
            stream: Stream::Plain(socket),
            presented: None,
        }
    }
}

/// A certificate that an authority of this node has signed, and whose key the other side of a connection has.
#[derive(Debug)]
pub struct Presented {
    /// Whose it is. On the HTTP port, it may name nobody.
    pub holders: Holders,
    /// Its serial number.
    pub serial: Serial,
    /// When it or its authority expires.
    pub expires: SystemTime,
    chain: Vec<CertificateDer<'static>>,
    at: UnixTime,
    /// The last credentials that have accepted it.
    accepted_by: Mutex<Weak<Credentials>>,
}

impl Presented {
    /// Whether its authority is still among those of this node.
    pub(crate) fn is_accepted_by(&self, credentials: &Arc<Credentials>) -> bool {
        let mut last = self.accepted_by.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ptr() != Arc::as_ptr(credentials) {
            if !credentials.would_accept(&self.chain, self.at) {
                return false;
            }
            *last = Arc::downgrade(credentials);
        }
        true
    }
}

/// Why a connection could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The connection broke.
    #[error(transparent)]
    Io(io::Error),
    /// The other side wants TLS.
    #[error("the other side speaks TLS, but this node has no --certificate")]
    NoCertificate,
    /// The other side does not answer with TLS.
    #[error("it does not speak TLS; start it with --certificate, or this node with --allow-plain peers")]
    NoTls,
    /// One side does not accept the other.
    #[error("{}", explained(.0))]
    Tls(rustls::Error),
    /// The certificate is valid, but cannot be read.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The certificate has outlasted its authority.
    #[error("the authority of its certificate has expired")]
    AuthorityExpired,
    /// The certificate is valid, but not for annulus.
    #[error("its certificate names neither nodes nor one administrator")]
    NoHolder,
}

impl From<io::Error> for HandshakeError {
    /// Also for errors after the handshake: in TLS 1.3, a dialler learns only with its first read that it was refused.
    fn from(error: io::Error) -> HandshakeError {
        error.downcast().map_or_else(HandshakeError::Io, HandshakeError::Tls)
    }
}

fn explained(error: &rustls::Error) -> String {
    use AlertDescription as Alert;
    use rustls::Error;
    let text = match error {
        Error::InvalidCertificate(Flaw::UnknownIssuer | Flaw::BadSignature) => {
            "its certificate is from another authority"
        }
        Error::InvalidCertificate(Flaw::Expired | Flaw::ExpiredContext { .. }) => {
            "its certificate has expired, or this machine's clock is ahead"
        }
        Error::InvalidCertificate(Flaw::NotValidYet | Flaw::NotValidYetContext { .. }) => {
            "its certificate is not valid yet, or this machine's clock is behind"
        }
        Error::NoCertificatesPresented => "it has shown no certificate",
        Error::NoApplicationProtocol | Error::AlertReceived(Alert::NoApplicationProtocol) => {
            "one side has mixed up the port for clients and the port for peers"
        }
        Error::AlertReceived(Alert::UnknownCA) => "it does not know the authority of this node's certificate",
        Error::AlertReceived(Alert::CertificateExpired) => {
            "by its clock, this node's certificate has expired or is not valid yet"
        }
        error => return format!("TLS failed: {error}"),
    };
    text.to_owned()
}

impl Security {
    /// Opens a connection that somebody has made to this node. Its first byte tells whether it has TLS. The caller limits the time, and decides
    /// what a connection without TLS may do.
    pub async fn accept(&self, socket: TcpStream, port: Port, from: IpAddr) -> Result<Opened, HandshakeError> {
        let mut first = [0];
        socket.peek(&mut first).await?;
        if first != [HANDSHAKE_RECORD] {
            return Ok(socket.into());
        }
        let Some(credentials) = self.credentials() else {
            // Unread bytes would make the system reset the connection, and the alert could be lost.
            let _ = socket.try_read(&mut [0; 4096]);
            let _ = socket.try_write(&NO_TLS_HERE);
            return Err(HandshakeError::NoCertificate);
        };
        let handshake = async {
            let hello = LazyConfigAcceptor::new(Default::default(), port.buffered(socket)).await?;
            self.paces[port as usize].turn(from).await;
            let config = match (port, self.http_certificate()) {
                (Port::Clients, Some(http)) => http.config(&credentials, hello.client_hello().server_name()),
                (Port::Clients, None) => Arc::clone(&credentials.for_clients),
                (Port::Peers, _) => Arc::clone(&credentials.for_peers),
            };
            opened(hello.into_stream(config).await?.into(), port, &credentials)
        };
        let opened = Box::pin(handshake).await;
        self.handshakes[port as usize][usize::from(opened.is_err())].fetch_add(1, Relaxed);
        opened
    }

    /// Opens a connection that this node has made to a peer: with TLS, if this node has a certificate.
    pub async fn dial(&self, socket: TcpStream) -> Result<Opened, HandshakeError> {
        let Some(credentials) = self.credentials() else {
            return Ok(socket.into());
        };
        let address = ServerName::from(socket.peer_addr()?.ip());
        let connector = TlsConnector::from(Arc::clone(&credentials.for_dialling));
        match connector.connect(address, Port::Peers.buffered(socket)).await {
            Ok(stream) => opened(stream.into(), Port::Peers, &credentials),
            Err(error) => Err(match error.into() {
                // A node without a certificate sends an alert and closes the connection. The alert can be lost if that causes a reset.
                HandshakeError::Io(_)
                | HandshakeError::Tls(
                    rustls::Error::AlertReceived(AlertDescription::HandshakeFailure) | rustls::Error::InvalidMessage(_),
                ) => HandshakeError::NoTls,
                error => error,
            }),
        }
    }
}

fn opened(
    stream: TlsStream<BufReader<TcpStream>>,
    port: Port,
    credentials: &Arc<Credentials>,
) -> Result<Opened, HandshakeError> {
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    if credentials.has_gap && chain.len() > 1 && !credentials.would_accept(chain, UnixTime::now()) {
        return Err(HandshakeError::Tls(rustls::CertificateError::UnknownIssuer.into()));
    }
    let presented = chain.first().map(|first| {
        let certificate = Certificate::parse(first.clone())?;
        let holders = certificate.holders.clone();
        // A client may show its certificate to every server, and send a token.
        let counts = holders.have_rights();
        let serial = match certificate.serial() {
            _ if !counts && port == Port::Peers => return Err(HandshakeError::NoHolder),
            Some(serial) => serial.clone(),
            None if counts => return Err(CertificateError::Serial.into()),
            None => return Ok(None),
        };
        Ok(Some(Presented {
            holders,
            serial,
            expires: certificate.lasts_until(&credentials.authorities),
            chain: chain.to_vec(),
            at: UnixTime::now(),
            accepted_by: Mutex::new(Arc::downgrade(credentials)),
        }))
    });
    let presented = presented.transpose()?.flatten();
    // rustls does not look at the dates of the authorities that it trusts. Clients are told so in the answer to their request.
    if port == Port::Peers && presented.as_ref().is_some_and(|one| one.expires < SystemTime::now()) {
        return Err(HandshakeError::AuthorityExpired);
    }
    Ok(Opened {
        presented,
        stream: Stream::Tls(Box::new(stream)),
    })
}
