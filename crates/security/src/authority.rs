//! Makes certificates. A cluster has an authority of its own, which signs those of its nodes and administrators.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use annulus_pem::{Flaw, Parts};
use rand::RngExt as _;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData as _, SanType, SerialNumber,
};
use rustls::pki_types::DnsName;

use crate::certificate::{Certificate, CertificateError, shown};
use crate::holder::Holder;

/// A certificate is valid since this long before it was made, because other machines' clocks may be behind, also by a time zone.
const BACKDATED: Duration = Duration::from_secs(24 * 3600);

/// Why a certificate cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The authority's certificate cannot be read.
    #[error("the authority's certificate cannot be read: {0}")]
    Certificate(#[from] CertificateError),
    /// The authority's key cannot be read.
    #[error("the authority's key cannot be read: {0}")]
    Key(#[from] Flaw),
    /// The key is that of another authority.
    #[error("the authority's key does not belong to its certificate")]
    WrongKey,
    /// Nobody would accept what it signs.
    #[error("the authority expired at {}; replace it, as docs/security.md describes", shown(*.0))]
    Expired(SystemTime),
    /// The library keeps only one value for each kind of attribute, so nobody would find the authority by the name that it writes.
    #[error(
        "annulus cannot sign for an authority whose name repeats an attribute, such as DC; use the tool that has made it"
    )]
    Name,
    /// A text is no host.
    #[error("{0:?} is neither an IP address nor a host name; leave out the scheme and the port")]
    Host(String),
    /// The library has failed.
    #[error("cannot make a certificate: {0}")]
    Library(#[from] rcgen::Error),
}

/// An authority with its key. Keys are ECDSA on P-256, which all clients support.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// This authority, and others that its holders trust while one replaces the other.
    pem: String,
    subject: Vec<u8>,
    expires: SystemTime,
}

impl Authority {
    /// A new authority that is valid until this time.
    pub fn create(expires: SystemTime) -> Result<Authority, AuthorityError> {
        // Clients find an authority by its name, so no two may have the same.
        let name = format!("annulus authority {:08x}", rand::random::<u32>());
        let mut parameters = parameters(&name, expires);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let pem = parameters.self_signed(&key)?.pem();
        Authority::open(pem.as_bytes(), key.serialize_pem().as_bytes())
    }

    /// Reads an authority from PEM. Of several certificates, the one that belongs to the key signs.
    pub fn open(certificates: &[u8], key: &[u8]) -> Result<Authority, AuthorityError> {
        let key = KeyPair::try_from(&Parts::parse(key)?.keys()?[0]).map_err(|_| Flaw::UnsupportedKey)?;
        let has_key = |certificate: &Certificate| {
            let parsed = x509_parser::parse_x509_certificate(&certificate.der);
            parsed.is_ok_and(|(_, parsed)| parsed.public_key().raw == key.subject_public_key_info())
        };
        let all = Certificate::all_in(certificates)?;
        let own = all.iter().find(|one| has_key(one)).ok_or(AuthorityError::WrongKey)?;
        Ok(Authority {
            issuer: Issuer::from_ca_cert_der(&own.der, key)?,
            // Not the text itself, which may have the key too.
            pem: all.iter().map(Certificate::to_pem).collect(),
            subject: own.subject.clone(),
            expires: own.lasts_until(&all),
        })
    }

    /// The certificate, which everybody may see.
    pub fn certificate_pem(&self) -> &str {
        &self.pem
    }

    /// The key. Whoever has it can enter the cluster.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// All that a node or an administrator needs, as PEM: a new key, its certificate, and the authority. The certificate does not outlast the
    /// authority.
    pub fn issue(&self, holder: &Holder, hosts: &[String], expires: SystemTime) -> Result<String, AuthorityError> {
        if self.expires < SystemTime::now() {
            return Err(AuthorityError::Expired(self.expires));
        }
        let mut parameters = parameters(holder.name(), expires.min(self.expires));
        let hosts = hosts.iter().map(|host| host_name(host));
        parameters.subject_alt_names = hosts.collect::<Result<_, _>>()?;
        parameters
            .subject_alt_names
            .push(SanType::URI(holder.uri().try_into()?));
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if let Holder::Node(_) = holder {
            parameters.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = parameters.signed_by(&key, &self.issuer)?;
        if Certificate::parse(certificate.der().clone())?.issuer != self.subject {
            return Err(AuthorityError::Name);
        }
        Ok([&key.serialize_pem(), &certificate.pem(), self.certificate_pem()].concat())
    }
}

fn parameters(name: &str, expires: SystemTime) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = (SystemTime::now().min(expires) - BACKDATED).into();
    parameters.not_after = expires.into();
    let mut serial: [u8; 16] = rand::rng().random();
    // Positive, and always of the same length.
    serial[0] = serial[0] & 0x3f | 0x40;
    parameters.serial_number = Some(SerialNumber::from_slice(&serial));
    parameters
}

fn host_name(host: &str) -> Result<SanType, AuthorityError> {
    if let Ok(address) = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    match DnsName::try_from(name.strip_prefix("*.").unwrap_or(&name)) {
        Ok(_) => Ok(SanType::DnsName(name.try_into()?)),
        Err(_) => Err(AuthorityError::Host(host.to_owned())),
    }
}
