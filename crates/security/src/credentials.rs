//! A node's key, certificate and authorities, and the TLS settings that follow from them.

use std::sync::Arc;
use std::time::SystemTime;

use annulus_coordinator::Serial;
use annulus_ring::NodeName;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

use crate::certificate::{Certificate, CertificateError, Holder, shown, tidy};

/// Names the protocol of the peer port in the handshake (ALPN). So a client or node at the wrong port is refused at once.
const PEER_PROTOCOL: &[u8] = b"annulus";

/// Why a file cannot be a node's certificate.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CredentialsError {
    /// A certificate in it cannot be read.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// One of its three parts is missing.
    #[error("it has no {0}; a node's file has its unencrypted key, its certificate, and that of the authority")]
    Missing(&'static str),
    /// The key belongs to another certificate.
    #[error("its key does not belong to its certificate")]
    WrongKey,
    /// TLS cannot sign with the key.
    #[error("its key is too weak, damaged, or of an unknown kind; use ECDSA, Ed25519, or RSA with at least 2048 bits")]
    UnsupportedKey,
    /// The certificate is somebody else's.
    #[error("it belongs to {holder}, but this node is {name}; `annulus cert node {name}=ADDRESS` makes one for it")]
    WrongHolder {
        /// Whose it is.
        holder: String,
        /// The name of the node.
        name: NodeName,
    },
    /// The certificate has expired, or is not valid yet.
    #[error(
        "it or its authority has expired or is not valid yet: it lasts from {} until {}; run `annulus cert renew`, or correct this machine's clock",
        shown(*begins), shown(*expires)
    )]
    OutOfTime {
        /// Its first moment.
        begins: SystemTime,
        /// Its last moment.
        expires: SystemTime,
    },
    /// Other nodes would refuse it.
    #[error("its authority must have signed it for both servers and clients, and TLS says: {0}")]
    Unusable(#[from] rustls::Error),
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
    /// The hash of the text that these were read from.
    pub(crate) source: blake3::Hash,
    pub(crate) for_clients: Arc<ServerConfig>,
    pub(crate) for_peers: Arc<ServerConfig>,
    pub(crate) for_dialling: Arc<ClientConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl Credentials {
    /// Reads a key, a certificate and one or more authorities from PEM, in any order. Checks what peers will check.
    pub fn parse(pem: &[u8], name: &NodeName) -> Result<Credentials, CredentialsError> {
        let (authorities, own): (Vec<_>, Vec<_>) =
            Certificate::all_in(pem)?.into_iter().partition(|one| one.is_authority);
        let certificate = own.into_iter().next();
        let certificate = certificate.ok_or(CredentialsError::Missing("certificate of a node"))?;
        check_holder(&certificate, name)?;
        let serial = certificate.serial().cloned();
        let serial = serial.ok_or(CredentialsError::Missing("serial number"))?;
        if !authorities.iter().any(|one| one.has_signed(&certificate)) {
            return Err(CredentialsError::Missing("authority that has signed it"));
        }
        let (begins, expires) = (certificate.begins, certificate.lasts_until(&authorities));
        if !(begins..=expires).contains(&SystemTime::now()) {
            return Err(CredentialsError::OutOfTime { begins, expires });
        }

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = Arc::new(SingleCertAndKey::from(certified_key(
            pem,
            &certificate,
            &authorities,
            &provider,
        )?));
        let mut roots = RootCertStore::empty();
        // A company's root has signed other authorities too, which must not make administrators of this cluster.
        let is_lowest =
            |one: &&Certificate| one.has_signed(&certificate) || !authorities.iter().any(|other| one.has_signed(other));
        let mut trusted = authorities.iter().filter(is_lowest);
        trusted.try_for_each(|one| roots.add(one.der.clone()))?;
        let roots = Arc::new(roots);
        let verifier = || WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let no_authority = |_| CredentialsError::Missing("authority");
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
            expires,
            authorities,
            source: blake3::hash(pem),
            serial,
            certificate,
        })
    }

    /// Whether clients accept the certificate at this host name or IP address.
    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        let host = ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']'));
        let own = ParsedCertificate::try_from(&self.certificate.der);
        matches!((own, host), (Ok(own), Ok(host)) if verify_server_name(&own, &host).is_ok())
    }

    /// Whether these authorities would have accepted a chain of certificates at that time.
    pub(crate) fn would_accept(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> bool {
        let verify = |(first, rest)| self.verifier.verify_client_cert(first, rest, at).is_ok();
        chain.split_first().is_some_and(verify)
    }
}

fn check_holder(certificate: &Certificate, name: &NodeName) -> Result<(), CredentialsError> {
    let holder = match &certificate.holder {
        Some(Holder::Node(node)) if node == name => return Ok(()),
        Some(holder) => holder.to_string(),
        None => format!("no node (it needs the URI {})", Holder::Node(name.clone()).uri()),
    };
    let name = name.clone();
    Err(CredentialsError::WrongHolder { holder, name })
}

/// The key, with the certificates that the node shows: its own, and those of intermediate authorities.
fn certified_key(
    pem: &[u8],
    certificate: &Certificate,
    authorities: &[Certificate],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, CredentialsError> {
    let key = PrivateKeyDer::from_pem_slice(tidy(pem).as_bytes()).map_err(|_| CredentialsError::Missing("key"))?;
    let intermediate = authorities.iter().filter(|one| one.subject != one.issuer);
    let chain = [certificate].into_iter().chain(intermediate).map(|one| one.der.clone());
    CertifiedKey::from_der(chain.collect(), key, provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => CredentialsError::WrongKey,
        _ => CredentialsError::UnsupportedKey,
    })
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
