//! Keeps strangers out of a node: certificates, TLS on both ports, tokens, and the audit log.
//!
//! This crate finds out *who* is at the other end of a connection. [`annulus_coordinator::Rights`] decides what they may do.
//! `docs/security.md` says what this protects against.

mod audit;
mod authority;
mod certificate;
mod credentials;
mod handshake;
mod holder;
mod http_certificate;
mod pace;
mod security;
mod stream;
mod token;
mod watched;

pub use annulus_api::AllowPlain;
pub use audit::{Actor, Audit, AuditEvent};
pub use authority::{Authority, AuthorityError};
pub use certificate::{Certificate, CertificateError};
pub use credentials::{Credentials, CredentialsError};
pub use handshake::{HandshakeError, Opened, Port, Presented};
pub use holder::{Holder, Holders};
pub use security::{Distrust, Security};
pub use stream::Stream;
pub use token::{Token, hash_idempotency_key};
