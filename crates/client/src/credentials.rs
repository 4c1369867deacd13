//! How the client proves who it is, and how it recognises the nodes: a token, a certificate, and the authorities that it trusts.

use std::{
    error::Error as StdError,
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock},
};

use http::HeaderValue;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};

/// What the program has set. The environment fills in the rest.
#[derive(Clone, Debug, Default)]
pub(crate) struct Given {
    pub(crate) token: Option<TokenSource>,
    pub(crate) authority: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) is_network_private: bool,
}

#[derive(Clone)]
pub(crate) enum TokenSource {
    Text(String),
    File(PathBuf),
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenSource::Text(_) => f.write_str("Text(…)"),
            TokenSource::File(path) => f.debug_tuple("File").field(path).finish(),
        }
    }
}

impl Given {
    /// Adds what the environment says. A program that has set a token or a certificate gets neither from there, so it stays who it wants to be.
    pub(crate) fn or_environment(mut self) -> Given {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let from_environment = variable("ANNULUS_CERTIFICATE").map(PathBuf::from);
        self.authority = self
            .authority
            .or_else(|| variable("ANNULUS_AUTHORITY").map(PathBuf::from));
        if self.certificate.is_none() && self.token.is_none() {
            let text = variable("ANNULUS_TOKEN").map(|text| TokenSource::Text(text.to_string_lossy().into_owned()));
            self.token = text.or_else(|| variable("ANNULUS_TOKEN_FILE").map(|path| TokenSource::File(path.into())));
            self.certificate = from_environment;
        } else if self.certificate.is_none() {
            // The file has the authority, too.
            self.authority = self.authority.or(from_environment);
        }
        self
    }

    /// Whether an address without a scheme means `https`.
    pub(crate) fn wants_tls(&self) -> bool {
        self.authority.is_some() || self.certificate.is_some()
    }
}

/// The credentials of a client, read from their files.
pub(crate) struct Credentials {
    pub(crate) tls: Arc<ClientConfig>,
    /// Whether the token may travel without TLS.
    pub(crate) is_network_private: bool,
    source: Option<TokenSource>,
    authorization: RwLock<Option<HeaderValue>>,
}

impl Credentials {
    /// For nodes with TLS.
    pub(crate) fn load(given: &Given) -> Result<Credentials, String> {
        let trusted = given.authority.as_ref().or(given.certificate.as_ref());
        let roots = authorities(trusted.map(PathBuf::as_path), given.authority.is_none())?;
        Credentials::new(given, roots, given.certificate.as_deref())
    }

    /// For nodes without TLS. No certificate is read.
    pub(crate) fn load_token(given: &Given) -> Result<Credentials, String> {
        Credentials::new(given, RootCertStore::empty(), None)
    }

    fn new(given: &Given, roots: RootCertStore, certificate: Option<&Path>) -> Result<Credentials, String> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let mut tls = match certificate {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let pem = read(path)?;
                let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|_| {
                    unusable(path, "it has no unencrypted key; to trust a cluster without a certificate of one's own, name the file as the authority")
                })?;
                let with_key = builder.with_client_auth_cert(certificates(path, &pem)?, key);
                with_key.map_err(|error| unusable(path, error))?
            }
        };
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Credentials {
            tls: Arc::new(tls),
            authorization: RwLock::new(given.token.as_ref().map(authorization).transpose()?),
            is_network_private: given.is_network_private,
            source: given.token.clone(),
        })
    }

    /// The value of the `Authorization` header.
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        self.authorization
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Reads the token's file again after a node has refused `sent`. Returns whether there is another token now.
    pub(crate) fn renew(&self, sent: Option<&HeaderValue>) -> bool {
        let Some(Ok(now)) = self.source.as_ref().map(authorization) else {
            return false;
        };
        let is_new = sent.is_some_and(|sent| *sent != now);
        *self.authorization.write().unwrap_or_else(PoisonError::into_inner) = Some(now);
        is_new
    }
}

/// The authorities in a file, or else those of the system, which `SSL_CERT_FILE` and `SSL_CERT_DIR` override. A client's own certificate file
/// may have none.
fn authorities(file: Option<&Path>, is_own_certificate: bool) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    if let Some(path) = file {
        let all = certificates(path, &read(path)?)?;
        for certificate in all.into_iter().skip(usize::from(is_own_certificate)) {
            roots.add(certificate).map_err(|error| unusable(path, error))?;
        }
    }
    if roots.is_empty() {
        let found = rustls_native_certs::load_native_certs();
        if let ([], [error, ..]) = (&found.certs[..], &found.errors[..]) {
            return Err(format!("cannot read the authorities that this system trusts: {error}"));
        }
        roots.add_parsable_certificates(found.certs);
    }
    Ok(roots)
}

fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match all.map_err(|error| unusable(path, error))? {
        all if all.is_empty() => Err(unusable(path, "it has no certificate in the format PEM")),
        all => Ok(all),
    }
}

fn authorization(source: &TokenSource) -> Result<HeaderValue, String> {
    let (token, place) = match source {
        TokenSource::Text(text) => (text.clone().into_bytes(), String::new()),
        TokenSource::File(path) => (read(path)?, format!(" in {}", path.display())),
    };
    let token = token.trim_ascii();
    let is_one_word = !token.is_empty() && token.iter().all(u8::is_ascii_graphic);
    let value = HeaderValue::from_bytes(&[b"Bearer ", token].concat()).ok();
    let mut value = value
        .filter(|_| is_one_word)
        .ok_or_else(|| format!("the token{place} must be one word, which begins with annulus_"))?;
    value.set_sensitive(true);
    Ok(value)
}

/// Reads a text file, without the byte order mark that editors on Windows add.
fn read(path: &Path) -> Result<Vec<u8>, String> {
    match &std::fs::read(path).map_err(|error| unusable(path, error))?[..] {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err(unusable(path, "it is UTF-16; save it as ASCII or UTF-8")),
        [0xef, 0xbb, 0xbf, text @ ..] | text => Ok(text.to_vec()),
    }
}

fn unusable(path: &Path, why: impl fmt::Display) -> String {
    format!("cannot use {}: {why}", path.display())
}

/// Says why the TLS handshake has failed, if that is the cause of this error. No request has reached the node then. With TLS 1.3, a client
/// learns only after sending its request that its certificate was refused.
pub(crate) fn failed_handshake(error: &(dyn StdError + 'static)) -> Option<String> {
    // The source of an `io::Error` skips the error inside it.
    let chain = std::iter::successors(Some(error), |error| match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as _),
        None => (*error).source(),
    });
    Some(match chain.filter_map(|error| error.downcast_ref()).next()? {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "its certificate is from an unknown authority; trust the cluster's ca.pem, for example with ANNULUS_AUTHORITY".to_owned()
        }
        error @ rustls::Error::InvalidCertificate(_) => error.to_string(),
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            "it does not speak TLS; use http://, or start the node with --certificate".to_owned()
        }
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::UnknownCA => "it does not know the authority of this client's certificate",
            AlertDescription::CertificateExpired => "this client's certificate has expired, or is not valid yet",
            AlertDescription::NoApplicationProtocol => "it does not speak HTTP; is this the port for peers?",
            _ => return None,
        }
        .to_owned(),
        _ => return None,
    })
}
