//! What a certificate says: whose it is, for which addresses, and for how long. Reading one does not verify it.

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use annulus_coordinator::{AccountName, Serial, SerialError};
use annulus_ring::NodeName;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use x509_parser::{extensions::GeneralName, time::ASN1Time};

const NODE: &str = "urn:annulus:node:";
const ADMINISTRATOR: &str = "urn:annulus:admin:";

/// Whom a certificate names, in a URI among its alternative names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// `urn:annulus:node:NAME`.
    Node(NodeName),
    /// `urn:annulus:admin:NAME`.
    Administrator(AccountName),
}

impl Holder {
    /// The name of the node or administrator.
    pub fn name(&self) -> &str {
        match self {
            Holder::Node(name) => name.as_str(),
            Holder::Administrator(name) => name.as_str(),
        }
    }

    pub(crate) fn uri(&self) -> String {
        match self {
            Holder::Node(name) => format!("{NODE}{name}"),
            Holder::Administrator(name) => format!("{ADMINISTRATOR}{name}"),
        }
    }

    fn of_uri(uri: &str) -> Option<Holder> {
        match uri.strip_prefix(NODE) {
            Some(name) => NodeName::parse(name).ok().map(Holder::Node),
            None => AccountName::parse(uri.strip_prefix(ADMINISTRATOR)?)
                .ok()
                .map(Holder::Administrator),
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Node(name) => write!(f, "node {name}"),
            Holder::Administrator(name) => write!(f, "administrator {name}"),
        }
    }
}

/// Why a certificate cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The text has no certificate.
    #[error("it has no line `-----BEGIN CERTIFICATE-----`; the format must be PEM")]
    Missing,
    /// The text is UTF-16, as Windows PowerShell writes it.
    #[error("it is UTF-16; save it as ASCII or UTF-8")]
    Utf16,
    /// The text has a key that needs a password.
    #[error("its key is encrypted; `openssl pkey` can decrypt it")]
    Encrypted,
    /// PEM or DER is broken.
    #[error("a certificate is damaged or incomplete: {0}")]
    Malformed(String),
    /// The certificate could not be revoked.
    #[error("a certificate has an invalid serial number: {0}")]
    Serial(#[from] SerialError),
}

/// An X.509 certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    /// Its serial number. `None` only for an authority: some have the number 0.
    serial: Option<Serial>,
    /// Whom it names. `None` if it names nobody, or several.
    pub holder: Option<Holder>,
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
        if pem.starts_with(b"\xff\xfe") || pem.starts_with(b"\xfe\xff") {
            return Err(CertificateError::Utf16);
        }
        let pem = tidy(pem);
        if pem.contains("Proc-Type: 4,ENCRYPTED") {
            return Err(CertificateError::Encrypted);
        }
        let all = CertificateDer::pem_slice_iter(pem.as_bytes()).map(|der| Certificate::parse(der.map_err(malformed)?));
        let all: Vec<Certificate> = all.collect::<Result<_, _>>()?;
        if all.is_empty() {
            return Err(CertificateError::Missing);
        }
        Ok(all)
    }

    /// Reads one certificate in DER.
    pub fn parse(der: CertificateDer<'static>) -> Result<Certificate, CertificateError> {
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).map_err(malformed)?;
        let names = parsed.subject_alternative_name().map_err(malformed)?;
        let names = names.map_or(&[][..], |names| &names.value.general_names);
        let mut holders = names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) => Holder::of_uri(uri),
            _ => None,
        });
        let serial = match Serial::new(parsed.raw_serial()) {
            Err(_) if parsed.is_ca() => None,
            serial => Some(serial?),
        };
        Ok(Certificate {
            serial,
            holder: holders.next().filter(|_| holders.next().is_none()),
            hosts: names.iter().filter_map(host).collect(),
            begins: time(parsed.validity().not_before),
            expires: time(parsed.validity().not_after),
            is_authority: parsed.is_ca(),
            signed_by: parsed.issuer().to_string(),
            name: parsed.subject().to_string(),
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            der: der.clone(),
        })
    }

    /// The certificate alone, as PEM.
    pub fn to_pem(&self) -> String {
        let lines = self.der.chunks(48).map(|line| STANDARD.encode(line) + "\n");
        format!(
            "-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n",
            lines.collect::<String>()
        )
    }

    /// The serial number, by which it can be revoked. `None` for an authority, which cannot be.
    pub fn serial(&self) -> Option<&Serial> {
        self.serial.as_ref().filter(|_| !self.is_authority)
    }

    /// Whether the other one names this one as its authority. Signatures are not checked.
    pub(crate) fn has_signed(&self, other: &Certificate) -> bool {
        self.subject == other.issuer && self.subject != other.subject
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

/// Repairs what happens to PEM files: editors on Windows add a byte order mark, and `cat` joins files that end without a line break.
pub(crate) fn tidy(pem: &[u8]) -> String {
    let text = String::from_utf8_lossy(pem).replace('\u{feff}', "");
    text.replace("----------BEGIN", "-----\n-----BEGIN")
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
