//! Sets up whom a node trusts, from its configuration.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;

use annulus_security::{AllowPlain, Audit, CredentialsError, Port, Security};
use clap::ValueEnum;
use serde::Serialize;

use crate::{Config, ConfigError};

/// Whom a node with a certificate still serves without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Plain {
    /// Nobody
    None,
    /// Clients
    Clients,
    /// Other nodes
    Peers,
    /// Clients and other nodes
    All,
}

/// Reads and checks the certificates, if the node has any.
pub fn load(config: &Config) -> Result<Security, ConfigError> {
    let Some(path) = &config.certificate else {
        return refuse_open_ports(config).map(|()| Security::default());
    };
    let allow_plain = AllowPlain {
        clients: matches!(config.allow_plain, Plain::Clients | Plain::All),
        peers: matches!(config.allow_plain, Plain::Peers | Plain::All),
    };
    // Client commands read this variable, too, so it may have been set for them.
    let variable = "ANNULUS_CERTIFICATE";
    let is_from_variable = std::env::var_os(variable).is_some_and(|value| value == *path);
    let place = if is_from_variable { variable } else { "certificate" };
    let security = Security::with_certificate(path, &config.name, allow_plain);
    let security = security.map_err(|why| unusable(place, path, &why))?;
    match &config.http_certificate {
        Some(path) => (security.with_http_certificate(path)).map_err(|why| unusable("http-certificate", path, &why)),
        None => Ok(security),
    }
}

/// A name that has no address is left to the attempt to listen on it.
fn refuse_open_ports(config: &Config) -> Result<(), ConfigError> {
    for (option, endpoint) in [("http", &config.http), ("peer", &config.peer)] {
        let mut addresses = endpoint.to_string().to_socket_addrs().into_iter().flatten();
        if config.insecure != Some(true) && addresses.any(is_exposed) {
            let detail = format!(
                "without a certificate, anybody who reaches {endpoint} could read and change everything; set --certificate \
                 (`annulus cert cluster` makes one), or --insecure if the network is protected in another way"
            );
            return Err(ConfigError::new(option, &detail));
        }
    }
    Ok(())
}

fn is_exposed(address: SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

fn unusable(place: &str, path: &Path, why: &CredentialsError) -> ConfigError {
    let mut error = ConfigError::new(place, &format!("cannot use {}: {why}", path.display()));
    error.may_pass = why.may_pass();
    error
}

/// For a node that listens for clients and for peers at these addresses.
pub fn start(config: &Config, listening: [(Port, SocketAddr); 2]) -> Result<Security, ConfigError> {
    let exposed = listening.into_iter().filter(|(_, address)| is_exposed(*address));
    let exposed = exposed.map(|(port, address)| (port, address.to_string())).collect();
    let security = load(config)?.listening(exposed, config.http_address().host());
    if config.certificate.is_none() && config.audit_log.is_none() {
        return Ok(security);
    }
    let file = config.audit_log.as_deref();
    let audit = Audit::new(config.name.as_str(), file).map_err(|error| {
        let path = file.unwrap_or("stderr".as_ref()).display();
        ConfigError::new("audit-log", &format!("cannot open {path}: {error}"))
    })?;
    Ok(security.with_audit(audit))
}
