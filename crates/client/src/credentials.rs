//! How the client proves who it is, and how it recognises the nodes: a token, a certificate, and the authorities that it trusts.

use std::{
    error::Error as StdError,
    fmt, io,
    io::Read as _,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use http::HeaderValue;
use rustls::{AlertDescription, CertificateError};

use crate::tls::Tls;

/// If a token that has worked is refused, the client waits this long for another one in its file. `annulus account token` ends the old token
/// before anybody can store the new one.
const REPLACEMENT_TIME: Duration = Duration::from_secs(10);
/// How often it reads the file meanwhile.
const READ_AGAIN: Duration = Duration::from_millis(100);

/// What the program has set. The environment fills in the rest.
#[derive(Clone, Debug, Default)]
pub(crate) struct Given {
    pub(crate) token: Option<TokenSource>,
    pub(crate) authority: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) is_network_private: bool,
    /// The text of an authority, instead of its file.
    pub(crate) authority_pem: Option<String>,
    pub(crate) ignores_environment: bool,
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
        if self.ignores_environment {
            return self;
        }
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
        self.authority.is_some() || self.authority_pem.is_some() || self.certificate.is_some()
    }
}

/// The credentials of a client, read from their files.
pub(crate) struct Credentials {
    /// As it was at the start.
    pub(crate) tls: Tls,
    pub(crate) given: Given,
    token: Option<Mutex<Token>>,
}

struct Token {
    authorization: HeaderValue,
    has_worked: bool,
    /// When it was first refused.
    refused: Option<Instant>,
}

impl Credentials {
    /// For nodes with TLS.
    pub(crate) fn load(given: Given) -> Result<Credentials, String> {
        Credentials::new(Tls::load(&given)?, given)
    }

    /// For nodes without TLS. No certificate is read.
    pub(crate) fn load_token(mut given: Given) -> Result<Credentials, String> {
        (given.authority, given.certificate) = (None, None);
        Credentials::new(Tls::trusting_nobody()?, given)
    }

    fn new(tls: Tls, given: Given) -> Result<Credentials, String> {
        let token = given.token.as_ref().map(authorization).transpose()?;
        let token = token.map(|authorization| {
            Mutex::new(Token {
                authorization,
                has_worked: false,
                refused: None,
            })
        });
        Ok(Credentials { tls, given, token })
    }

    /// New settings, if the files differ from those of `used`, and are valid.
    pub(crate) fn newer_tls(&self, used: &Tls) -> Option<Tls> {
        used.renewed(&self.given)
    }

    fn token(&self) -> Option<MutexGuard<'_, Token>> {
        Some(self.token.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The value of the `Authorization` header.
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        Some(self.token()?.authorization.clone())
    }

    pub(crate) fn on_accepted(&self) {
        if let Some(mut token) = self.token() {
            (token.has_worked, token.refused) = (true, None);
        }
    }

    /// Whether the token's file has another token than the one that a node has refused. Waits until `end` at most.
    pub(crate) async fn finds_another_token(&self, refused: &HeaderValue, end: Instant) -> bool {
        let Some(file @ TokenSource::File(_)) = &self.given.token else {
            return false;
        };
        let since = self.token().filter(|token| token.has_worked);
        let until = since.map(|mut token| end.min(*token.refused.get_or_insert_with(Instant::now) + REPLACEMENT_TIME));
        loop {
            let another = authorization(file).ok().filter(|now| now != refused);
            if let Some((another, mut token)) = another.zip(self.token()) {
                token.authorization = another;
                return true;
            }
            if until.is_none_or(|until| until <= Instant::now() + READ_AGAIN) {
                return false;
            }
            tokio::time::sleep(READ_AGAIN).await;
        }
    }
}

fn authorization(source: &TokenSource) -> Result<HeaderValue, String> {
    let (token, place) = match source {
        TokenSource::Text(text) if Path::new(text).is_file() => {
            return Err(
                "the token is the name of a file; give it as the token file, for example in ANNULUS_TOKEN_FILE"
                    .to_owned(),
            );
        }
        TokenSource::Text(text) => (text.clone().into_bytes(), String::new()),
        TokenSource::File(path) => (read(path)?, format!(" in {}", path.display())),
    };
    let token = token.trim_ascii();
    if token.is_empty() {
        return Err(format!("the token{place} is empty"));
    }
    let is_one_word = token.iter().all(u8::is_ascii_graphic);
    let value = HeaderValue::from_bytes(&[b"Bearer ", token].concat()).ok();
    let mut value = value
        .filter(|_| is_one_word)
        .ok_or_else(|| format!("the token{place} must be one word, which begins with annulus_"))?;
    value.set_sensitive(true);
    Ok(value)
}

/// A larger file has no token.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// Reads a text file, without the byte order mark that editors on Windows add.
fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|error| unusable(path, error))? as u64 > MAX_FILE_BYTES {
        return Err(unusable(path, "it is too large for a token"));
    }
    match &bytes[..] {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err(unusable(path, "it is UTF-16; save it as ASCII or UTF-8")),
        [0xef, 0xbb, 0xbf, text @ ..] | text => Ok(text.to_vec()),
    }
}

pub(crate) fn unusable(path: &Path, why: impl fmt::Display) -> String {
    format!("cannot use {}: {why}", path.display())
}

/// Says why the TLS handshake has failed, if that is the cause of this error. No request has reached the node then. With TLS 1.3, a client
/// learns only after sending its request that its certificate was refused.
pub(crate) fn failed_handshake(error: &hyper_util::client::legacy::Error) -> Option<String> {
    let is_connect = error.is_connect();
    let error: &(dyn StdError + 'static) = error;
    // The source of an `io::Error` skips the error inside it.
    let chain = std::iter::successors(Some(error), |error| match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as _),
        None => (*error).source(),
    });
    Some(match chain.filter_map(|error| error.downcast_ref()).next()? {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "its certificate is from an unknown authority; trust the cluster's ca.pem, or the authority of its proxy or --http-certificate, for example with ANNULUS_AUTHORITY".to_owned()
        }
        error @ rustls::Error::InvalidCertificate(_) => error.to_string(),
        // A damaged answer causes the same error.
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) if is_connect => {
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
