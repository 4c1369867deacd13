//! Decides whether the other end of a connection may be a peer.
//!
//! **The rule.** A node with a certificate tells a peer nothing, and believes nothing, before it has checked the peer's certificate. That must be a
//! node's, not revoked, and name the node that the hello names. The connection ends as soon as the certificate is revoked.

use annulus_membership::Hello;
use annulus_security::{Distrust, Holders, Port, Presented, Security};

/// Why the other end cannot be a peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum Untrusted {
    #[error("a node that has --certificate accepts peers without one only with --allow-plain peers")]
    Plain,
    #[error("the certificate of {0} is not for the port of peers")]
    NoNode(Holders),
    #[error("the certificate belongs to {holders}, but its user says that it is {claimed}")]
    OtherName { holders: Holders, claimed: String },
    #[error(transparent)]
    Distrust(#[from] Distrust),
}

/// Call this before any hello is sent or read.
pub(super) fn check_certificate(security: &Security, presented: Option<&Presented>) -> Result<(), Untrusted> {
    match presented {
        None if security.is_open(Port::Peers) => Ok(()),
        None => Err(Untrusted::Plain),
        Some(presented) if presented.holders.are_nodes() => Ok(security.check(presented)?),
        Some(presented) => Err(Untrusted::NoNode(presented.holders.clone())),
    }
}

/// Call this before anything else is done with the hello.
pub(super) fn check_name(presented: Option<&Presented>, hello: &Hello) -> Result<(), Untrusted> {
    let name = &hello.record.member.name;
    match presented {
        Some(Presented { holders, .. }) if !holders.include(name) => Err(Untrusted::OtherName {
            holders: holders.clone(),
            claimed: name.to_string(),
        }),
        _ => Ok(()),
    }
}

/// Returns when the connection must end.
pub(super) async fn until_distrusted(security: &Security, presented: Option<&Presented>) -> Untrusted {
    match presented {
        Some(presented) => security.until_refused(|| security.check(presented)).await.into(),
        None => std::future::pending().await,
    }
}
