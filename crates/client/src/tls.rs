//! The client's settings for TLS: its own certificate, and the authorities that it trusts.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use annulus_pem::{Files, Flaw, Wanted};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::CertificateDer,
    sign::{CertifiedKey, SingleCertAndKey},
};

use crate::credentials::{Given, unusable};

/// The least time between two looks at the system's authorities, which are hundreds of files.
const SYSTEM_INTERVAL: Duration = Duration::from_secs(2);

/// The settings for TLS, and what they were made from.
#[derive(Clone)]
pub(crate) struct Tls {
    pub(crate) config: Arc<ClientConfig>,
    sources: Sources,
    /// Present if the system's authorities are the trusted ones.
    system: Option<Arc<System>>,
}

#[derive(Clone, Default, PartialEq)]
struct Sources {
    authority: Option<Files>,
    certificate: Option<Files>,
}

struct System {
    authorities: Vec<CertificateDer<'static>>,
    looked: Mutex<Instant>,
}

impl Sources {
    fn read(given: &Given, read: fn(&Path, Wanted) -> Result<Files, Flaw>) -> Result<Sources, String> {
        let read = |path: &Option<PathBuf>, wanted| {
            let files = path
                .as_deref()
                .map(|path| read(path, wanted).map_err(|flaw| unusable(path, flaw)));
            files.transpose()
        };
        let authority = match &given.authority_pem {
            Some(pem) => Some(Files::from(pem.as_bytes())),
            None => read(&given.authority, Wanted::Authorities)?,
        };
        let certificate = read(&given.certificate, Wanted::All)?;
        Ok(Sources { authority, certificate })
    }
}

impl Tls {
    pub(crate) fn load(given: &Given) -> Result<Tls, String> {
        Tls::of(given, Sources::read(given, Files::read)?)
    }

    /// For nodes without TLS.
    pub(crate) fn trusting_nobody() -> Result<Tls, String> {
        Ok(Tls {
            config: config(RootCertStore::empty(), None)?,
            sources: Sources::default(),
            system: None,
        })
    }

    /// New settings, if what these were made from has changed, and is valid.
    pub(crate) fn renewed(&self, given: &Given) -> Option<Tls> {
        let sources = Sources::read(given, Files::read_regular).ok()?;
        let has_changed = sources != self.sources || self.system.as_ref().is_some_and(|system| system.has_changed());
        has_changed.then(|| Tls::of(given, sources).ok())?
    }

    /// Trusts the given authorities, or else those beside the client's certificate, or else those of the system.
    fn of(given: &Given, sources: Sources) -> Result<Tls, String> {
        let own_path = given.certificate.as_deref().unwrap_or(Path::new(""));
        let own = sources.certificate.as_ref().map(|files| identity(own_path, files));
        let own = own.transpose()?;
        let (path, trusted) = match &sources.authority {
            Some(files) => {
                let path = given.authority.as_deref().unwrap_or(Path::new("the authority"));
                let all = files.parts().and_then(|parts| Ok(parts.certificates()?.to_vec()));
                (path, all.map_err(|flaw| unusable(path, flaw))?)
            }
            None => (own_path, own.iter().flat_map(|own| &own.cert[1..]).cloned().collect()),
        };
        let mut roots = RootCertStore::empty();
        for certificate in trusted {
            roots.add(certificate).map_err(|error| unusable(path, error))?;
        }
        let system = roots.is_empty().then(System::read).transpose()?;
        roots.add_parsable_certificates(system.iter().flat_map(|system| &system.authorities).cloned());
        Ok(Tls {
            config: config(roots, own)?,
            sources,
            system: system.map(Arc::new),
        })
    }
}

impl System {
    /// `SSL_CERT_FILE` and `SSL_CERT_DIR` override the system's own.
    fn read() -> Result<System, String> {
        let found = rustls_native_certs::load_native_certs();
        if let ([], [error, ..]) = (&found.certs[..], &found.errors[..]) {
            return Err(format!("cannot read the authorities that this system trusts: {error}"));
        }
        Ok(System {
            authorities: found.certs,
            looked: Mutex::new(Instant::now()),
        })
    }

    fn has_changed(&self) -> bool {
        let mut looked = self.looked.lock().unwrap_or_else(PoisonError::into_inner);
        if looked.elapsed() < SYSTEM_INTERVAL {
            return false;
        }
        *looked = Instant::now();
        System::read().is_ok_and(|now| now.authorities != self.authorities)
    }
}

fn identity(path: &Path, files: &Files) -> Result<CertifiedKey, String> {
    files
        .parts()
        .and_then(|parts| parts.identity())
        .map_err(|flaw| match flaw {
            Flaw::NoKey => unusable(
                path,
                "it has no key; to trust a cluster without a certificate of one's own, name the file as the authority",
            ),
            flaw => unusable(path, flaw),
        })
}

fn config(roots: RootCertStore, own: Option<CertifiedKey>) -> Result<Arc<ClientConfig>, String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots);
    let mut config = match own {
        None => builder.with_no_client_auth(),
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
