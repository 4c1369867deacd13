//! What a certificate says: whose it is, for which addresses, and for how long. Reading one does not verify it.

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use annulus_coordinator::Serial;
use annulus_pem::{Flaw, Parts};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_parser::{extensions::GeneralName, time::ASN1Time};

use crate::holder::Holders;

/// Why a certificate cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The text around it is wrong.
    #[error(transparent)]
    Pem(#[from] Flaw),
    /// Its DER is broken.
    #[error("a certificate is damaged or incomplete: {0}")]
    Malformed(String),
    /// The certificate could not be revoked.
    #[error(
        "its certificate has a serial number that cannot be revoked; it must be above 0, and have at most 20 bytes"
    )]
    Serial,
}

/// An X.509 certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    /// Its serial number. `None` if that is 0, as for some authorities, or too long.
    serial: Option<Serial>,
    /// Whom it names.
    pub holders: Holders,
    /// The host names and IP addresses for which clients accept it.
    pub hosts: Vec<String>,
    /// It is not valid before this time.
    pub begins: SystemTime,
    /// It is not valid after this time.
    pub expires: SystemTime,
    /// Whether it may sign other certificates.
    pub is_authority: bool,
    /// The name of the authority that has signed it, as text.
    pub signed_by: String,
    /// Its own name, as text.
    pub(crate) name: String,
    pub(crate) subject: Vec<u8>,
    pub(crate) issuer: Vec<u8>,
}

impl Certificate {
    /// Reads the certificates in a PEM text, at least one. Everything else in it is ignored.
    pub fn all_in(pem: &[u8]) -> Result<Vec<Certificate>, CertificateError> {
        Certificate::all_of(&Parts::parse(pem)?)
    }

    /// Reads the certificates among these parts, at least one.
    pub fn all_of(parts: &Parts) -> Result<Vec<Certificate>, CertificateError> {
        parts.certificates()?.iter().cloned().map(Certificate::parse).collect()
    }

    /// Reads one certificate in DER.
    pub fn parse(der: CertificateDer<'static>) -> Result<Certificate, CertificateError> {
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).map_err(malformed)?;
        let names = parsed.subject_alternative_name().map_err(malformed)?;
        let names = names.map_or(&[][..], |names| &names.value.general_names);
        let uris = names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
        // `openssl x509 -signkey` makes roots that do not say what they are.
        let is_bare_root = parsed.subject().as_raw() == parsed.issuer().as_raw()
            && names.is_empty()
            && matches!(parsed.basic_constraints(), Ok(None));
        Ok(Certificate {
            serial: Serial::new(parsed.raw_serial()).ok(),
            holders: Holders::of_uris(uris),
            hosts: names.iter().filter_map(host).collect(),
            begins: time(parsed.validity().not_before),
            expires: time(parsed.validity().not_after),
            is_authority: parsed.is_ca() || is_bare_root,
            signed_by: parsed.issuer().to_string(),
            name: parsed.subject().to_string(),
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            der: der.clone(),
        })
    }

    /// The certificate alone, as PEM.
    pub fn to_pem(&self) -> String {
        annulus_pem::encode_certificate(&self.der)
    }

    /// Whether clients accept it at this host name or IP address.
    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        let host = ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']'));
        let own = ParsedCertificate::try_from(&self.der);
        matches!((own, host), (Ok(own), Ok(host)) if verify_server_name(&own, &host).is_ok())
    }

    /// The serial number, by which it can be revoked. `None` for an authority, and for a number that is invalid.
    pub fn serial(&self) -> Option<&Serial> {
        self.serial.as_ref().filter(|_| !self.is_authority)
    }

    /// Whether the other one names this one as its authority. Signatures are not checked.
    pub(crate) fn has_signed(&self, other: &Certificate) -> bool {
        // A root names itself. A node may have the same name as its authority.
        self.subject == other.issuer && (self.subject != other.subject || !other.is_authority)
    }

    /// When it expires, or one of these authorities that it depends on. An authority that was renewed counts with its later end.
    pub(crate) fn lasts_until(&self, authorities: &[Certificate]) -> SystemTime {
        let issuer = |signed: &&Certificate| {
            let issuers = authorities.iter().filter(|one| one.has_signed(signed));
            issuers.max_by_key(|one| one.expires)
        };
        // Authorities can sign each other.
        let chain = std::iter::successors(Some(self), issuer).take(authorities.len() + 1);
        chain.fold(self.expires, |end, one| end.min(one.expires))
    }
}

/// A time as people read it, such as `2027-01-31T18:00:00Z`.
pub(crate) fn shown(time: SystemTime) -> impl fmt::Display {
    humantime::format_rfc3339_seconds(time)
}

fn malformed(error: impl fmt::Display) -> CertificateError {
    CertificateError::Malformed(error.to_string())
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

/// Limited to the years 1970 to 9999, which [`shown`] can show.
fn time(time: ASN1Time) -> SystemTime {
    const END_OF_9999: i64 = 253_402_300_799;
    SystemTime::UNIX_EPOCH + Duration::from_secs(time.timestamp().clamp(0, END_OF_9999).unsigned_abs())
}
