//! HTTP and TLS for servers that are not nodes: collectors of traces, S3 and Redis.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use rustls::RootCertStore;

/// A pool of connections.
pub(crate) type Connections = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// The certificate authorities that the system trusts. Fails if there is none.
pub(crate) fn system_authorities() -> Result<RootCertStore, String> {
    let (mut authorities, found) = (RootCertStore::empty(), rustls_native_certs::load_native_certs());
    authorities.add_parsable_certificates(found.certs);
    if authorities.is_empty() {
        let cause = found
            .errors
            .first()
            .map(|error| format!(" ({error})"))
            .unwrap_or_default();
        return Err(format!(
            "no authority is trusted{cause}; install ca-certificates, or set SSL_CERT_FILE"
        ));
    }
    Ok(authorities)
}

/// TLS without a certificate of the client.
pub(crate) fn tls(authorities: RootCertStore) -> rustls::ClientConfig {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let tls = tls.expect("the default provider has the default versions");
    tls.with_root_certificates(authorities).with_no_client_auth()
}

/// For `http` and `https`.
pub(crate) fn connections(authorities: RootCertStore) -> Connections {
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_nodelay(true);
    Client::builder(TokioExecutor::new()).build(HttpsConnector::from((connector, tls(authorities))))
}
