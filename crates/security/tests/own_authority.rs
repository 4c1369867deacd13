//! Certificates that another tool has made: with intermediate authorities, and with authorities that expire first.

#![allow(clippy::unwrap_used)]

use std::time::{Duration, SystemTime};

use annulus_ring::NodeName;
use annulus_security::{AllowPlain, Authority, Holder, Port, Security};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use tokio::net::{TcpListener, TcpStream};

type Signer = CertifiedIssuer<'static, KeyPair>;

fn in_days(days: i64) -> SystemTime {
    let span = Duration::from_secs(days.unsigned_abs() * 24 * 3600);
    if days < 0 {
        SystemTime::now() - span
    } else {
        SystemTime::now() + span
    }
}

fn parameters(name: &str, days: i64) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    (parameters.not_before, parameters.not_after) = (in_days(-100).into(), in_days(days).into());
    parameters
}

fn authority(name: &str, days: i64, above: Option<&Signer>) -> Signer {
    let (mut parameters, key) = (parameters(name, days), KeyPair::generate().unwrap());
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let signed = match above {
        Some(above) => Signer::signed_by(parameters, key, above),
        None => Signer::self_signed(parameters, key),
    };
    signed.unwrap()
}

/// A node whose certificate the first of these has signed, and whose file has all of them.
fn node(authorities: &[&Signer]) -> Result<Security, String> {
    let (mut parameters, key) = (parameters("n1", 365), KeyPair::generate().unwrap());
    parameters.subject_alt_names = vec![SanType::URI("urn:annulus:node:n1".try_into().unwrap())];
    let own = parameters.signed_by(&key, authorities[0]).unwrap();
    let above: String = authorities.iter().map(|one| one.pem()).collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, key.serialize_pem() + &own.pem() + &above).unwrap();
    Security::with_certificate(file.path(), &name(), AllowPlain::default()).map_err(|error| error.to_string())
}

fn name() -> NodeName {
    NodeName::parse("n1").unwrap()
}

async fn accepts(node: &Security, peer: &Security) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let dialled = TcpStream::connect(address).await.unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    let (opened, _) = tokio::join!(node.accept(accepted, Port::Peers, address.ip()), peer.dial(dialled));
    opened.is_ok()
}

#[tokio::test]
async fn a_root_in_the_file_admits_none_of_its_other_authorities() {
    let root = authority("root", 999, None);
    let [ours, theirs] = ["ours", "theirs"].map(|name| authority(name, 999, Some(&root)));
    let own = node(&[&ours, &root]).unwrap();
    assert!(accepts(&own, &node(&[&ours]).unwrap()).await);
    assert!(!accepts(&own, &node(&[&theirs, &ours, &root]).unwrap()).await);
}

#[tokio::test]
async fn nor_does_it_if_the_file_lacks_an_authority_below_it() {
    let root = authority("root", 999, None);
    let [middle, theirs] = ["middle", "theirs"].map(|name| authority(name, 999, Some(&root)));
    let ours = authority("ours", 999, Some(&middle));
    let own = node(&[&ours, &root]).unwrap();
    assert!(accepts(&own, &node(&[&ours, &middle, &root]).unwrap()).await);
    assert!(!accepts(&own, &node(&[&theirs, &ours]).unwrap()).await);
}

#[tokio::test]
async fn a_certificate_ends_with_the_first_authority_above_it() {
    let [soon, expired] = [2, -2].map(|days| authority("root", days, None));
    let [below_soon, below_expired] = [&soon, &expired].map(|root| authority("ours", 999, Some(root)));
    let warnings = node(&[&below_soon, &soon]).unwrap().view().security.warnings;
    assert!(warnings[0].starts_with("the authority expires at"), "{warnings:?}");
    assert!(node(&[&below_expired, &expired]).unwrap_err().contains("has expired"));
    let other = authority("other", 999, None);
    let peer = node(&[&below_expired, &other]).unwrap();
    assert!(accepts(&node(&[&other, &below_expired]).unwrap(), &peer).await);
    assert!(!accepts(&node(&[&other, &below_expired, &expired]).unwrap(), &peer).await);
}

#[test]
fn a_file_gets_one_key_that_all_clients_support() {
    let made = Authority::create(in_days(9)).unwrap();
    let both = made.key_pem() + made.certificate_pem();
    let authority = Authority::open(both.as_bytes(), both.as_bytes()).unwrap();
    let file = authority.issue(&Holder::Node(name()), &[], in_days(1)).unwrap();
    assert_eq!(file.matches("BEGIN PRIVATE KEY").count(), 1);
    for pem in [both, file] {
        assert_eq!(
            KeyPair::from_pem(&pem).unwrap().algorithm(),
            &rcgen::PKCS_ECDSA_P256_SHA256
        );
    }
}
