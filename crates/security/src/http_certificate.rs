//! A second certificate for the HTTP port, such as a public one. It proves who the node is, and makes the node trust nobody.

use std::net::IpAddr;
use std::sync::Arc;

use annulus_pem::Parts;
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::certificate::Certificate;
use crate::credentials::{Credentials, CredentialsError, check_time};

#[derive(Debug)]
pub(crate) struct HttpCertificate {
    pub(crate) certificate: Certificate,
    key: Arc<SingleCertAndKey>,
}

impl HttpCertificate {
    pub(crate) fn of(parts: &Parts) -> Result<HttpCertificate, CredentialsError> {
        let all = parts.identity()?.cert;
        let mut others = all.into_iter().map(Certificate::parse).collect::<Result<Vec<_>, _>>()?;
        // After a renewal with the same key, a file may still have the earlier certificate too.
        let is_usable = |one: &Certificate| {
            parts.key_of(&one.der).is_ok() && !one.is_authority && check_time(one.begins, one.expires).is_ok()
        };
        let certificate = others.remove(others.iter().position(is_usable).unwrap_or(0));
        let key = parts.key_of(&certificate.der)?;
        check_time(certificate.begins, certificate.expires)?;
        // TLS 1.2 wants each certificate to be followed by the one that has signed it.
        let (mut chain, mut last) = (vec![certificate.der.clone()], certificate.clone());
        while let Some(index) = others.iter().position(|one| one.has_signed(&last)) {
            last = others.remove(index);
            chain.push(last.der.clone());
        }
        let key = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
        Ok(HttpCertificate { certificate, key })
    }

    /// The settings for a client that asks for this host name. A client that connects to an IP address sends none.
    ///
    /// It gets the node's own certificate only if that fits and this one does not. So commands and links still reach each node at its
    /// private address.
    pub(crate) fn config(&self, own: &Credentials, host: Option<&str>) -> Arc<ServerConfig> {
        let fits = |certificate: &Certificate| match host {
            Some(host) => certificate.is_valid_for(host),
            None => certificate.hosts.iter().any(|host| host.parse::<IpAddr>().is_ok()),
        };
        if !fits(&self.certificate) && fits(&own.certificate) {
            return Arc::clone(&own.for_clients);
        }
        let mut config = ServerConfig::clone(&own.for_clients);
        config.cert_resolver = self.key.clone();
        Arc::new(config)
    }
}
