//! Finds the keys and certificates in PEM, in any order and among any other text, and tells which belong together.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SigningKey};

use crate::Flaw;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
/// The object identifier `prime-field` in DER. Only a curve that is given by its parameters has it.
const PRIME_FIELD: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01";

/// The keys and certificates of a file or a folder, in their order.
#[derive(Debug, Default)]
pub struct Parts {
    certificates: Vec<CertificateDer<'static>>,
    keys: Vec<PrivateKeyDer<'static>>,
    /// What is there instead of a certificate. It matters only to somebody who needs one.
    other_certificate: Option<Flaw>,
    /// The same for a key.
    other_key: Option<Flaw>,
}

impl Parts {
    /// Reads PEM. Line ends, indentation, byte order marks, and text between the blocks do not matter.
    pub fn parse(content: &[u8]) -> Result<Parts, Flaw> {
        let text = String::from_utf8_lossy(content);
        if !text.contains(BEGIN) {
            return other_format(content).map_or_else(|| Ok(Parts::default()), Err);
        }
        let mut parts = Parts::default();
        for block in text.split(BEGIN).skip(1) {
            let (label, rest) = block.split_once(DASHES).unwrap_or((block, ""));
            parts.add(label, rest)?;
        }
        // DER and UTF-16 have these bytes, and text has not.
        if content.iter().any(|byte| *byte < 4) {
            let flaw = |command| Flaw::Format {
                format: "partly DER or UTF-16",
                command,
            };
            (parts.other_key).get_or_insert(flaw("openssl pkey -inform DER -in PART -out NEW"));
            (parts.other_certificate).get_or_insert(flaw("openssl x509 -inform DER -in PART -out NEW"));
        }
        Ok(parts)
    }

    /// `rest` is the text from the block's first line to the next block.
    fn add(&mut self, label: &str, rest: &str) -> Result<(), Flaw> {
        let decoded = || {
            let body = rest.split_once(&format!("{DASHES}END {label}{DASHES}"));
            let digits = body.map(|(body, _)| body.split_whitespace().collect::<String>());
            let der = digits.and_then(|digits| STANDARD.decode(digits).ok());
            der.ok_or_else(|| Flaw::Damaged(label.to_owned()))
        };
        let format = |format, command| Some(Flaw::Format { format, command });
        match label {
            "CERTIFICATE" | "X509 CERTIFICATE" => self.certificates.push(decoded()?.into()),
            "ENCRYPTED PRIVATE KEY" => self.other_key = Some(Flaw::Encrypted),
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" if rest.contains("Proc-Type: 4,ENCRYPTED") => {
                self.other_key = Some(Flaw::Encrypted);
            }
            // By the content, because some tools write the label of another format.
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => match PrivateKeyDer::try_from(decoded()?) {
                Ok(key) => self.keys.push(key),
                Err(_) => self.other_key = Some(Flaw::UnsupportedKey),
            },
            "OPENSSH PRIVATE KEY" => self.other_key = format("a key of OpenSSH", "ssh-keygen -p -m PKCS8 -f FILE"),
            "DSA PRIVATE KEY" => self.other_key = Some(Flaw::UnsupportedKey),
            "PKCS7" | "CMS" => {
                self.other_certificate = format("PKCS #7", "openssl pkcs7 -print_certs -in FILE -out NEW")
            }
            "TRUSTED CERTIFICATE" => {
                self.other_certificate = format("a trusted certificate of OpenSSL", "openssl x509 -in FILE -out NEW");
            }
            "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => self.other_certificate = Some(Flaw::Request),
            // The file ends in the middle of a first line.
            _ if rest.is_empty() => return Err(Flaw::Damaged("at the end".to_owned())),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn append(&mut self, other: Parts) {
        self.certificates.extend(other.certificates);
        self.keys.extend(other.keys);
        self.other_certificate = self.other_certificate.take().or(other.other_certificate);
        self.other_key = self.other_key.take().or(other.other_key);
    }

    /// All certificates, at least one.
    pub fn certificates(&self) -> Result<&[CertificateDer<'static>], Flaw> {
        match &self.certificates[..] {
            [] => Err(self.other_certificate.clone().unwrap_or(Flaw::NoCertificate)),
            all => Ok(all),
        }
    }

    /// Certificates that are there in a format that is not read. Ask this before you call an authority missing.
    pub fn unread_certificates(&self) -> Option<&Flaw> {
        let flaw = self.other_certificate.as_ref();
        flaw.filter(|flaw| matches!(flaw, Flaw::Format { .. }))
    }

    /// All keys, at least one.
    pub fn keys(&self) -> Result<&[PrivateKeyDer<'static>], Flaw> {
        match &self.keys[..] {
            [] => Err(self.other_key.clone().unwrap_or(Flaw::NoKey)),
            all => Ok(all),
        }
    }

    /// The key that belongs to this certificate.
    pub fn key_of(&self, certificate: &CertificateDer<'_>) -> Result<Arc<dyn SigningKey>, Flaw> {
        let mut flaw = self.other_key.clone().unwrap_or(Flaw::WrongKey);
        for key in self.keys()? {
            match signer_for(key, certificate) {
                Ok(key) => return Ok(key),
                Err(Flaw::WrongKey) => {}
                Err(other) => flaw = other,
            }
        }
        Err(flaw)
    }

    /// The first certificate whose key is there, followed by all other certificates, and that key.
    pub fn identity(&self) -> Result<CertifiedKey, Flaw> {
        let (all, mut flaw) = (self.certificates()?, Flaw::WrongKey);
        for own in all {
            match self.key_of(own) {
                Ok(key) => {
                    let chain = [own].into_iter().chain(all.iter().filter(|other| *other != own));
                    return Ok(CertifiedKey::new(chain.cloned().collect(), key));
                }
                Err(Flaw::WrongKey) => {}
                Err(other) => flaw = other,
            }
        }
        Err(flaw)
    }
}

/// One certificate as PEM.
pub fn encode_certificate(der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

fn signer_for(key: &PrivateKeyDer<'_>, certificate: &CertificateDer<'_>) -> Result<Arc<dyn SigningKey>, Flaw> {
    let signer = match any_supported_type(key) {
        Ok(signer) => signer,
        Err(_) if contains(key.secret_der(), PRIME_FIELD) => return Err(Flaw::ExplicitCurve),
        Err(_) => return Err(Flaw::UnsupportedKey),
    };
    let public = signer.public_key().ok_or(Flaw::UnsupportedKey)?.to_vec();
    let theirs = ParsedCertificate::try_from(certificate).map(|parsed| parsed.subject_public_key_info());
    // This only chooses the refusal. For each kind of key, these bytes lie in the number itself, whatever its encoding.
    let is_same_number = public.get(28..44).is_some_and(|bytes| contains(certificate, bytes));
    let why = match theirs {
        Ok(theirs) if *theirs == *public => return Ok(signer),
        _ if !is_same_number => return Err(Flaw::WrongKey),
        _ if contains(certificate, PRIME_FIELD) => return Err(Flaw::ExplicitCurve),
        Ok(_) => "it has the public key in an unusual form, such as a compressed point".to_owned(),
        Err(error) if error.to_string().contains("UnsupportedCertVersion") => {
            "it has version 1 of X.509; get one with alternative names, for example by `openssl x509 -req -extfile`"
                .to_owned()
        }
        Err(error) => error.to_string(),
    };
    Err(Flaw::UnsupportedCertificate(why))
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Recognises what people have instead of PEM.
fn other_format(content: &[u8]) -> Option<Flaw> {
    // What follows the head of a sequence in DER.
    let inner = match content {
        [0x30, length @ 0x80..=0x84, rest @ ..] => rest.get(usize::from(length & 0x7f)..),
        [0x30, _, rest @ ..] => Some(rest),
        _ => None,
    };
    let (format, command) = match (content, inner) {
        ([0xff, 0xfe, ..] | [0xfe, 0xff, ..], _) => ("UTF-16", "iconv -f UTF-16 -t UTF-8 FILE >NEW"),
        ([0xfe, 0xed, 0xfe, 0xed, ..], _) => (
            "a key store of Java",
            "keytool -importkeystore -srckeystore FILE -destkeystore P12 && openssl pkcs12 -in P12 -nodes -out NEW",
        ),
        (_, Some([2, 1, 3, ..])) => ("PKCS #12", "openssl pkcs12 -in FILE -nodes -out NEW"),
        (_, Some([2, 1, ..])) => ("a key in DER", "openssl pkey -inform DER -in FILE -out NEW"),
        (_, Some([6, ..])) => ("PKCS #7", "openssl pkcs7 -inform DER -print_certs -in FILE -out NEW"),
        (_, Some([0x30, 0x81 | 0x82, ..])) => ("a certificate in DER", "openssl x509 -inform DER -in FILE -out NEW"),
        (_, Some([0x30, _, 6, ..])) => ("an encrypted key in DER", "openssl pkey -inform DER -in FILE -out NEW"),
        // `-----BEGIN`, as `kubectl get secret` shows it.
        _ if content.trim_ascii_start().starts_with(b"LS0tLS1CRUdJT") => ("base64", "base64 -d FILE >NEW"),
        _ => return None,
    };
    Some(Flaw::Format { format, command })
}
