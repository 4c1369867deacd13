//! A node's key, certificate and authorities, and the TLS settings that follow from them.

use std::sync::Arc;
use std::time::SystemTime;

use annulus_coordinator::Serial;
use annulus_pem::{Flaw, Parts};
use annulus_ring::NodeName;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

use crate::certificate::{Certificate, CertificateError, shown};
use crate::holder::{Holder, Holders};

/// Names the protocol of the peer port in the handshake (ALPN). So a client or node at the wrong port is refused at once.
const PEER_PROTOCOL: &[u8] = b"annulus";

/// Why a file cannot be a node's certificate.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CredentialsError {
    /// The file, its text or its key cannot be used.
    #[error(transparent)]
    Pem(#[from] Flaw),
    /// A certificate in it cannot be read.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// It has only authorities.
    #[error("it has no certificate of a node; a node's file has its key, its certificate, and that of the authority")]
    OnlyAuthorities,
    /// The node's own certificate could sign others.
    #[error(
        "its certificate is marked as an authority (CA:TRUE), which TLS refuses for a server; get one with basicConstraints=critical,CA:FALSE"
    )]
    IsAuthority,
    /// The authority with this name is missing.
    #[error(
        "it has no authority with the name \"{0}\", which has signed its certificate; add the certificate of that authority"
    )]
    NoAuthority(String),
    /// The certificate with this name has signed the node's, but may not.
    #[error(
        "\"{0}\" has signed its certificate, but is not marked as an authority; that needs basicConstraints=critical,CA:TRUE"
    )]
    SignerIsNoAuthority(String),
    /// The certificate does not name this node.
    #[error("{}", wrong_holders(holders, name))]
    WrongHolders {
        /// Whom it names.
        holders: Holders,
        /// The name of the node.
        name: NodeName,
    },
    /// The certificate begins at this time.
    #[error("it is not valid yet: it begins at {}; wait until then, or correct this machine's clock", shown(*.0))]
    TooEarly(SystemTime),
    /// The certificate or its authority has ended at this time.
    #[error(
        "it or its authority has expired at {}; renew it, for example with `annulus cert renew`, or correct this machine's clock",
        shown(*.0)
    )]
    Expired(SystemTime),
    /// The certificate with this number is revoked.
    #[error("certificate {0} is revoked")]
    Revoked(Serial),
    /// Other nodes would refuse it.
    #[error("{}", refusal(.0))]
    Unusable(#[from] rustls::Error),
}

impl CredentialsError {
    /// Whether it may be enough to wait.
    pub fn may_pass(&self) -> bool {
        match self {
            // The clock may be behind after a boot.
            Self::TooEarly(_) => true,
            // A new node may start before the certificate of all nodes has got its name.
            Self::WrongHolders { holders, .. } => holders.are_nodes() && holders.only().is_none(),
            _ => false,
        }
    }
}

fn wrong_holders(holders: &Holders, name: &NodeName) -> String {
    let uri = Holder::Node(name.clone()).uri();
    if holders.is_empty() {
        format!("its certificate names no node; it needs the URI {uri} among its alternative names")
    } else if holders.only().is_some() {
        format!("it belongs to {holders}, but this node is {name}; `annulus cert node {name}=ADDRESS` makes one for it")
    } else if holders.are_nodes() {
        format!("it belongs to {holders}, but this node is {name}; add the URI {uri} to its alternative names")
    } else {
        format!("it belongs to {holders}, but a node's certificate must name no administrator")
    }
}

fn refusal(error: &rustls::Error) -> String {
    use rustls::CertificateError::{BadSignature, InvalidPurpose, InvalidPurposeContext};
    match error {
        rustls::Error::InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. }) => {
            "its certificate must be for both servers and clients; get one with extendedKeyUsage=serverAuth,clientAuth"
                .to_owned()
        }
        rustls::Error::InvalidCertificate(BadSignature) => {
            "its authority has the right name, but another key has signed its certificate".to_owned()
        }
        error => format!("TLS refuses its certificate: {error}"),
    }
}

/// The contents of a node's certificate file, checked.
#[derive(Debug)]
pub struct Credentials {
    pub(crate) certificate: Certificate,
    pub(crate) serial: Serial,
    pub(crate) authorities: Vec<Certificate>,
    /// When the certificate or its authority expires.
    pub(crate) expires: SystemTime,
    pub(crate) is_limited_by_authority: bool,
    /// Whether a trusted root may be above the node's authority, with a missing one between them. Then only what the authorities
    /// themselves have signed counts.
    pub(crate) has_gap: bool,
    pub(crate) for_clients: Arc<ServerConfig>,
    pub(crate) for_peers: Arc<ServerConfig>,
    pub(crate) for_dialling: Arc<ClientConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl Credentials {
    /// Reads a key, a certificate and one or more authorities from PEM, in any order. Checks what peers will check.
    pub fn parse(pem: &[u8], name: &NodeName) -> Result<Credentials, CredentialsError> {
        Credentials::of(&Parts::parse(pem)?, name)
    }

    pub(crate) fn of(parts: &Parts, name: &NodeName) -> Result<Credentials, CredentialsError> {
        let all = Certificate::all_of(parts)?;
        let certificate = own_certificate(&all, parts, name)?.clone();
        let key = parts.key_of(&certificate.der)?;
        if certificate.is_authority {
            return Err(CredentialsError::IsAuthority);
        }
        let serial = certificate.serial().cloned().ok_or(CertificateError::Serial)?;
        let authorities = authorities_of(&certificate, all, parts)?;
        let expires = certificate.lasts_until(&authorities);
        check_time(certificate.begins, expires)?;

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let intermediate = authorities.iter().filter(|one| one.subject != one.issuer);
        let chain = [&certificate]
            .into_iter()
            .chain(intermediate)
            .map(|one| one.der.clone());
        let key = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain.collect(), key)));
        let mut roots = RootCertStore::empty();
        // A company's root has signed other authorities too, which must not make administrators of this cluster.
        let is_lowest =
            |one: &&Certificate| one.has_signed(&certificate) || !authorities.iter().any(|other| one.has_signed(other));
        let mut trusted = authorities.iter().filter(is_lowest);
        let lacks_signer =
            |one: &Certificate| one.subject != one.issuer && !authorities.iter().any(|above| above.has_signed(one));
        let has_gap = authorities.iter().any(lacks_signer) && trusted.clone().any(|one| one.subject == one.issuer);
        trusted.try_for_each(|one| roots.add(one.der.clone()))?;
        let roots = Arc::new(roots);
        let verifier = || WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let no_authority = |_| CredentialsError::NoAuthority(certificate.signed_by.clone());
        let required = verifier().build().map_err(no_authority)?;
        let optional = verifier().allow_unauthenticated().build().map_err(no_authority)?;
        let any_node = Arc::new(AnyHost {
            roots,
            algorithms: provider.signature_verification_algorithms,
        });
        required.verify_client_cert(&certificate.der, &[], UnixTime::now())?;
        any_node.verify(&certificate.der, &[], UnixTime::now())?;

        let server = |versions, verifier, protocols: &[&[u8]]| {
            let builder =
                ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(versions)?;
            let mut config = builder
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(key.clone());
            // A resumed session would skip the check of its certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
            Ok::<_, rustls::Error>(Arc::new(config))
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13])?;
        let builder = builder.dangerous().with_custom_certificate_verifier(any_node);
        let mut for_dialling = builder.with_client_cert_resolver(key.clone());
        for_dialling.resumption = Resumption::disabled();
        for_dialling.alpn_protocols = vec![PEER_PROTOCOL.to_vec()];
        Ok(Credentials {
            for_clients: server(&[&TLS13, &TLS12], optional, &[b"http/1.1", b"http/1.0"])?,
            for_peers: server(&[&TLS13], Arc::clone(&required), &[PEER_PROTOCOL])?,
            for_dialling: Arc::new(for_dialling),
            verifier: required,
            is_limited_by_authority: authorities.iter().any(|one| one.expires == expires),
            has_gap,
            expires,
            authorities,
            serial,
            certificate,
        })
    }

    /// Whether these authorities would have accepted a chain of certificates at that time.
    pub(crate) fn would_accept(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> bool {
        let Some((first, rest)) = chain.split_first() else {
            return false;
        };
        let intermediates = if self.has_gap { &[] } else { rest };
        self.verifier.verify_client_cert(first, intermediates, at).is_ok()
    }
}

/// The certificate that names this node. After a renewal, a file may still have the earlier one too.
fn own_certificate<'a>(
    all: &'a [Certificate],
    parts: &Parts,
    name: &NodeName,
) -> Result<&'a Certificate, CredentialsError> {
    let has_key = |one: &Certificate| parts.key_of(&one.der).is_ok();
    let named = all.iter().filter(|one| one.holders.include(name));
    if let Some(own) = named.min_by_key(|one| (!has_key(one), check_time(one.begins, one.expires).is_err())) {
        return Ok(own);
    }
    match all.iter().find(|one| !one.is_authority || !one.holders.is_empty()) {
        Some(other) => Err(CredentialsError::WrongHolders {
            holders: other.holders.clone(),
            name: name.clone(),
        }),
        None if all.iter().any(has_key) => Err(CredentialsError::IsAuthority),
        None => Err(unread(parts).unwrap_or(CredentialsError::OnlyAuthorities)),
    }
}

/// The authorities among `all`. One of them must have signed the certificate.
fn authorities_of(
    own: &Certificate,
    mut all: Vec<Certificate>,
    parts: &Parts,
) -> Result<Vec<Certificate>, CredentialsError> {
    let signer = own.signed_by.clone();
    let is_there = all.iter().any(|one| one.has_signed(own) && !one.holders.are_nodes());
    all.retain(|one| one.is_authority);
    if all.iter().any(|one| one.has_signed(own)) {
        Ok(all)
    } else if is_there {
        Err(CredentialsError::SignerIsNoAuthority(signer))
    } else {
        Err(unread(parts).unwrap_or(CredentialsError::NoAuthority(signer)))
    }
}

fn unread(parts: &Parts) -> Option<CredentialsError> {
    parts.unread_certificates().cloned().map(CredentialsError::Pem)
}

pub(crate) fn check_time(begins: SystemTime, expires: SystemTime) -> Result<(), CredentialsError> {
    match SystemTime::now() {
        now if now > expires => Err(CredentialsError::Expired(expires)),
        now if now < begins => Err(CredentialsError::TooEarly(begins)),
        _ => Ok(()),
    }
}

/// Accepts each server whose certificate an authority has signed, whatever its address. An address is not an identity: the caller compares
/// the name in the certificate with the one in the hello.
#[derive(Debug)]
struct AnyHost {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AnyHost {
    fn verify(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &self.roots, rest, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for AnyHost {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(own, rest, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
