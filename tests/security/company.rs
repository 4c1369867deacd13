//! Certificates that other tools have made: their formats, folders, one for all nodes, and a public one for clients.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, SystemTime};

use annulus_client::Client;
use annulus_security::{Certificate, Holder};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, Issuer, KeyPair, SanType};

use super::{cert, fail, succeed};
use crate::support::{Cluster, Connection, eventually, run};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// `names` are URIs, host names and IP addresses.
fn parameters(subject: &str, names: &[&str]) -> CertificateParams {
    let (uris, hosts): (Vec<&str>, Vec<&str>) = names.iter().partition(|name| name.starts_with("urn:"));
    let mut parameters = CertificateParams::new(hosts.into_iter().map(str::to_owned).collect::<Vec<_>>()).unwrap();
    let uris = uris.into_iter().map(|uri| SanType::URI(uri.try_into().unwrap()));
    parameters.subject_alt_names.extend(uris);
    parameters.distinguished_name.push(DnType::CommonName, subject);
    parameters
}

fn as_authority(mut parameters: CertificateParams) -> CertificateParams {
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters
}

fn root(parameters: CertificateParams) -> CertifiedIssuer<'static, KeyPair> {
    CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
}

/// A new key and its certificate from the authority in this folder of `annulus cert`, and that authority.
fn signed(folder: &Path, names: &[&str]) -> [String; 3] {
    let [authority, key] = ["ca.pem", "ca.key"].map(|name| fs::read_to_string(folder.join(name)).unwrap());
    let issuer = Issuer::from_ca_cert_pem(&authority, KeyPair::from_pem(&key).unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let own = parameters("own", names).signed_by(&key, &issuer).unwrap();
    [key.serialize_pem(), own.pem(), authority]
}

/// Creates or renews a folder as Kubernetes does: its files are links through `..data`, which is replaced in one step.
fn mount(folder: &Path, version: &str, parts: &[String]) {
    fs::create_dir_all(folder.join(version)).unwrap();
    for (name, part) in ["tls.key", "tls.crt", "ca.crt"].iter().zip(parts) {
        fs::write(folder.join(version).join(name), part).unwrap();
        let _ = symlink(Path::new("..data").join(name), folder.join(name));
    }
    symlink(version, folder.join("..new")).unwrap();
    fs::rename(folder.join("..new"), folder.join("..data")).unwrap();
}

fn block(label: &str, der: &[u8]) -> String {
    format!(
        "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
        STANDARD.encode(der)
    )
}

/// The exit status and the error of `annulus config check` for node n1 with this file.
fn check(content: impl AsRef<[u8]>) -> (i32, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    let command = format!(
        "config check --name n1 --data-dir d --certificate {}",
        file.path().display()
    );
    let output = run(&command.split(' ').collect::<Vec<_>>());
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

fn client_of(content: impl AsRef<[u8]>) -> Result<Client, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    let client = Client::builder().certificate(file.path()).build(["127.0.0.1:1"]);
    client.map_err(|error| error.to_string())
}

const N1: &str = "urn:annulus:node:n1";

#[test]
fn nodes_and_clients_read_the_usual_keys_in_any_order() {
    let authority = root(as_authority(parameters("root", &[])));
    let [rsa, ec, edwards] = [
        &rcgen::PKCS_RSA_SHA256,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ED25519,
    ]
    .map(|kind| KeyPair::generate_for(kind).unwrap());
    // PKCS #8 wraps the older formats. That of SEC 1 must then name the curve itself.
    let (secret, public) = (&ec.serialized_der()[36..68], ec.public_key_raw());
    let curve = b"\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
    let sec1 = [
        b"\x30\x77\x02\x01\x01\x04\x20",
        secret,
        curve,
        b"\xa1\x44\x03\x42\x00",
        public,
    ]
    .concat();
    for (key, text) in [
        (&rsa, block("RSA PRIVATE KEY", &rsa.serialized_der()[26..])),
        (
            &ec,
            block("EC PARAMETERS", &curve[2..]) + &block("EC PRIVATE KEY", &sec1),
        ),
        (&edwards, edwards.serialize_pem()),
    ] {
        let own = parameters("n1", &[N1]).signed_by(key, &authority).unwrap().pem();
        let joined = format!(
            "\u{feff}{}Bag Attributes\n{}\u{feff}{text}",
            authority.pem(),
            own.trim_end()
        );
        let joined = joined.replace('\n', "\r\n");
        assert_eq!(check(&joined), (0, String::new()));
        assert_eq!(client_of(&joined).err(), None);
    }
}

#[test]
fn a_root_needs_no_extensions_and_no_name_of_its_own() {
    for authority in [parameters("root", &[]), as_authority(parameters("n1", &[]))].map(root) {
        let key = KeyPair::generate().unwrap();
        let own = parameters("n1", &[N1]).signed_by(&key, &authority).unwrap();
        assert_eq!(
            check(key.serialize_pem() + &own.pem() + &authority.pem()),
            (0, String::new())
        );
    }
}

#[test]
fn a_refusal_names_the_real_flaw_and_has_status_2_only_if_it_lasts() {
    let (authority, key) = (
        root(as_authority(parameters("root", &[]))),
        KeyPair::generate().unwrap(),
    );
    let sign = |parameters: CertificateParams| parameters.signed_by(&key, &authority).unwrap();
    let file = |parameters| (key.serialize_pem() + &sign(parameters).pem() + &authority.pem()).into_bytes();
    let own = || parameters("n1", &[N1]);
    let with_key = |text: String| (text + &sign(own()).pem() + &authority.pem()).into_bytes();
    // The start of a key of SEC 1 whose curve is given by its field, and not by a name.
    let explicit = b"\x30\x13\x02\x01\x01\x04\x01\x07\xa0\x0b\x30\x09\x06\x07\x2a\x86\x48\xce\x3d\x01\x01";
    for (content, says) in [
        (
            with_key(block("ENCRYPTED PRIVATE KEY", b"x")),
            "encrypted; `openssl pkey",
        ),
        (with_key(block("OPENSSH PRIVATE KEY", b"x")), "ssh-keygen"),
        (with_key(block("EC PRIVATE KEY", explicit)), "named_curve"),
        (sign(own()).der().to_vec(), "openssl x509 -inform DER"),
        (key.serialize_der(), "openssl pkey -inform DER"),
        (b"\x30\x82\x04\x00\x02\x01\x03".to_vec(), "openssl pkcs12"),
        (STANDARD.encode(file(own())).into_bytes(), "base64 -d"),
        (block("CERTIFICATE REQUEST", b"x").into_bytes(), "request"),
    ] {
        let (status, error) = check(&content);
        assert!(status == 2 && error.contains(says), "{says}: {status} {error}");
        let error = client_of(&content).err().unwrap();
        assert!(error.contains(says), "{says}: {error}");
    }
    let (mut early, mut late) = (own(), own());
    early.not_before = (SystemTime::now() + DAY).into();
    late.not_after = (SystemTime::now() - DAY).into();
    let others = ["urn:annulus:node:n2", "urn:annulus:node:n3"];
    let in_pkcs7 = key.serialize_pem() + &sign(own()).pem() + &block("PKCS7", b"x");
    for (content, expected, says) in [
        (file(as_authority(own())), 2, "CA:TRUE"),
        (file(parameters("n1", &["n1"])), 2, "needs the URI urn:annulus:node:n1"),
        (
            file(parameters("n1", &[N1, "urn:annulus:admin:a"])),
            2,
            "must name no administrator",
        ),
        (in_pkcs7.into_bytes(), 2, "openssl pkcs7"),
        (file(parameters("n1", &others)), 1, "nodes n2, n3, but this node is n1"),
        (file(early), 1, "not valid yet"),
        (file(late), 2, "has expired"),
        (file(own())[..400].to_vec(), 2, "incomplete"),
    ] {
        let (status, error) = check(content);
        assert!(status == expected && error.contains(says), "{says}: {status} {error}");
    }
    for command in [
        "config check --name n1 --data-dir d --certificate /not/mounted",
        "status --url https://127.0.0.1:1 --certificate /not/mounted",
    ] {
        assert_eq!(run(&command.split(' ').collect::<Vec<_>>()).status.code(), Some(2));
    }
}

#[test]
fn a_certificate_of_several_gives_no_more_than_the_rights_of_its_nodes() {
    let authority = root(as_authority(parameters("root", &[])));
    let holders = |names: &[&str]| {
        let own = parameters("x", names).signed_by(&KeyPair::generate().unwrap(), &authority);
        Certificate::parse(own.unwrap().der().clone()).unwrap().holders
    };
    let [n1, n9] = ["n1", "n9"].map(|name| annulus_ring::NodeName::parse(name).unwrap());
    let shared = holders(&["urn:annulus:node:n0", N1]);
    assert!(shared.include(&n1) && !shared.include(&n9) && !shared.is_administrator());
    assert!(!holders(&[N1, "urn:annulus:admin:a"]).have_rights());
    assert!(!holders(&["urn:annulus:admin:a", "urn:annulus:admin:b"]).have_rights());
    assert_eq!(holders(&[N1, N1]).only(), Some(&Holder::Node(n1)));
}

#[test]
fn all_nodes_share_one_folder_and_follow_its_renewal() {
    let mut cluster = Cluster::start_secure(2, &[]);
    let (certs, host) = (cluster.certificate(""), cluster.host().to_owned());
    let [nodes, admin] = ["nodes", "admin"].map(|name| cluster.path().join(name));
    let shared = || signed(&certs, &[&host, N1, "urn:annulus:node:n2"]);
    mount(&nodes, "..1", &shared());
    mount(&admin, "..1", &signed(&certs, &["urn:annulus:admin:ops"]));
    for node in 0..2 {
        cluster.kill(node);
        cluster.set_flag(node, "--certificate", nodes.to_str().unwrap());
        cluster.launch(node);
    }
    let (url, nodes_path) = (cluster.http(0), nodes.display());
    eventually("both store a write", || {
        let put = cluster.try_request(0, "PUT", "/v1/kv/b/k?w=all&sloppy=false", &[], b"v");
        put.is_ok_and(|response| response.status == 204)
    });
    succeed(&format!("status --url {url} --certificate {nodes_path}"));
    assert!(fail(&format!("get b k --url {url} --certificate {nodes_path}")).contains("403"));
    let as_admin = format!("--url {url} --certificate {}", admin.display());
    succeed(&format!("account list {as_admin} --authority {nodes_path}"));

    let serial = |node| cluster.get(node, "/v1/security").json()["serial"].clone();
    let first = serial(0);
    mount(&nodes, "..2", &shared());
    eventually("both have the new one", || serial(0) != first && serial(1) != first);
    let revoked = succeed(&format!("cert revoke {nodes_path}/..1 {as_admin}"));
    assert!(revoked.contains("of nodes n1, n2 is revoked"), "{revoked}");
}

#[test]
fn clients_get_the_public_certificate_whose_authority_admits_nobody() {
    let mut cluster = Cluster::start_secure(1, &[]);
    let [company, public] = ["company", "public"].map(|name| cluster.path().join(name));
    cert(&company, "cluster unused");
    let status = |cluster: &Cluster, authority: &Path, own: &Path| {
        let mut connection = Connection::open_tls(cluster.http(0), authority, Some(own)).ok()?;
        let response = connection.request("GET", "/v1/accounts", &[], b"");
        response.ok().map(|response| response.status)
    };
    let [ours, admin] = ["ca.pem", "admin.pem"].map(|name| cluster.certificate(name));
    let theirs = company.join("ca.pem");
    mount(&public, "..1", &signed(&company, &[cluster.host()]));
    cluster.kill(0);
    cluster.add_flag(0, "--http-certificate", public.to_str().unwrap());
    cluster.launch(0);
    eventually("it shows the public one", || {
        status(&cluster, &theirs, &admin) == Some(200)
    });
    assert_eq!(status(&cluster, &ours, &admin), None);
    assert_eq!(status(&cluster, &theirs, &company.join("admin.pem")), None);

    mount(&public, "..2", &signed(&company, &["db.example"]));
    eventually("its private address has its own one", || {
        status(&cluster, &ours, &admin) == Some(200)
    });
}

#[test]
fn the_public_certificate_is_the_renewed_one_and_that_of_an_authority_gets_a_warning() {
    let mut cluster = Cluster::start_secure(1, &[]);
    let (file, key) = (cluster.path().join("public"), KeyPair::generate().unwrap());
    let mut expired = parameters("old", &["db.example"]);
    expired.not_after = (SystemTime::now() - DAY).into();
    let [expired, renewed, authority] = [
        expired,
        parameters("new", &["db.example"]),
        as_authority(parameters("root", &["db.example"])),
    ]
    .map(|parameters| parameters.self_signed(&key).unwrap().pem());
    fs::write(&file, [key.serialize_pem(), expired, renewed].concat()).unwrap();
    cluster.kill(0);
    cluster.add_flag(0, "--http-certificate", file.to_str().unwrap());
    cluster.restart(0);
    let warns = || cluster.get(0, "/v1/overview").text().contains("that of an authority");
    assert!(!warns());
    fs::write(&file, key.serialize_pem() + &authority).unwrap();
    eventually("the warning", warns);
}

#[test]
fn a_certificate_that_names_nobody_gives_no_rights_and_takes_none() {
    let cluster = Cluster::start_secure(1, &[]);
    let (token, file) = (cluster.add_account("a --monitor"), cluster.path().join("scraper"));
    fs::write(&file, signed(&cluster.certificate(""), &["scraper.example"]).concat()).unwrap();
    let ask = |headers: &[(&str, &str)]| {
        let connection = Connection::open_tls(cluster.http(0), &cluster.certificate("ca.pem"), Some(&file));
        connection.unwrap().request("GET", "/metrics", headers, b"").unwrap()
    };
    assert_eq!(ask(&[("authorization", &format!("Bearer {token}"))]).status, 200);
    let alone = ask(&[]);
    assert!(
        alone.status == 401 && alone.text().contains("names nobody"),
        "{}",
        alone.text()
    );
}
