//! Certificates are made, checked, renewed and watched.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use super::{cert, fail, succeed};
use crate::support::{Cluster, Connection, eventually};

#[test]
fn no_command_overwrites_what_cannot_be_made_again() {
    let folder = tempfile::tempdir().unwrap();
    let (path, dir) = (folder.path(), folder.path().display());
    for (nodes, says) in [
        ("n1=10.0.0.1:8101", "leave out the scheme and the port"),
        ("n1=0.0.0.0", "cannot connect"),
        ("n1=a n1=b", "same name"),
        ("ca=a", "same name"),
        ("admin=a", "same name"),
    ] {
        assert!(
            fail(&format!("cert cluster {nodes} --dir {dir}")).contains(says),
            "{nodes}"
        );
        assert_eq!(fs::read_dir(path).unwrap().count(), 0, "{nodes}");
    }
    cert(path, "cluster n1=10.0.0.1,db1.example n2=[fd00::2]");
    for secret in ["ca.key", "n1.pem", "admin.pem"] {
        assert_eq!(
            fs::metadata(path.join(secret)).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }
    let authority = fs::read(path.join("ca.key")).unwrap();
    assert!(fail(&format!("cert cluster n1=a --dir {dir}")).contains("has an authority already"));
    assert!(fail(&format!("cert admin n1 --dir {dir}")).contains("same name"));
    assert!(fail(&format!("cert renew n7 --dir {dir}")).contains("n7"));
    assert!(cert(path, "renew n1").contains("10.0.0.1,db1.example"));
    assert!(cert(path, "list").contains("replaced/n1-"));
    assert_eq!(fs::read(path.join("ca.key")).unwrap(), authority);
}

#[test]
fn a_node_reads_its_file_as_people_save_it_or_says_what_is_wrong() {
    let folder = tempfile::tempdir().unwrap();
    let (path, other) = (folder.path(), folder.path().join("other"));
    cert(path, "cluster n1=a n2=b");
    cert(&other, "cluster n1=a");
    let read = |name: &str| fs::read_to_string(path.join(name)).unwrap();
    let blocks = |name| {
        read(name)
            .split("-----BEGIN")
            .skip(1)
            .map(|rest| format!("-----BEGIN{rest}"))
            .collect::<Vec<_>>()
    };
    let [own, of_n2, foreign] = ["n1.pem", "n2.pem", "other/n1.pem"].map(blocks);
    let file = path.join("given");
    let check = format!("config check --name n1 --data-dir d --certificate {}", file.display());
    for text in [
        format!("\u{feff}{}", read("n1.pem").replace('\n', "\r\n")),
        format!("a comment\n{}{}{}{}", foreign[2], own[2], own[1], own[0].trim_end()),
        own.iter().map(|block| block.trim_end()).collect(),
    ] {
        fs::write(&file, text).unwrap();
        succeed(&check);
    }
    for (name, block) in ["tls.key", "tls.crt", "ca.crt"].iter().zip(&own) {
        fs::write(other.join(name), block).unwrap();
    }
    succeed(&format!(
        "config check --name n1 --data-dir d --certificate {}",
        other.display()
    ));
    for (text, says) in [
        (String::new(), "PEM"),
        (read("n2.pem"), "belongs to node n2"),
        (read("admin.pem"), "belongs to administrator admin"),
        (read("ca.pem"), "no certificate of a node"),
        (own[1..].concat(), "no key"),
        (own[..2].concat(), "no authority"),
        ([&*own[0], &own[1], &foreign[2]].concat(), "no authority"),
        ([&*of_n2[0], &own[1], &own[2]].concat(), "key does not belong"),
        (read("n1.pem")[..500].to_owned(), "incomplete"),
        (
            read("n1.pem").replacen('\n', "\nProc-Type: 4,ENCRYPTED\n", 1),
            "encrypted",
        ),
    ] {
        fs::write(&file, text).unwrap();
        let error = fail(&check);
        assert!(error.contains(says), "{says}: {error}");
    }
}

#[test]
fn a_running_node_takes_a_new_file_and_warns_before_it_expires() {
    let cluster = Cluster::start_secure(1, &[]);
    let security = || cluster.get(0, "/v1/security").json();
    let (first, file) = (security(), cluster.certificate("n1.pem"));
    assert_eq!(first["warnings"], serde_json::json!([]));
    let expiry = cluster.metric(0, "annulus_certificate_expiry_timestamp_seconds");
    let whole = fs::read(&file).unwrap();
    fs::write(&file, &whole[..500]).unwrap();
    eventually("the node notices", || {
        cluster.metric(0, "annulus_certificate_file_unusable") == 1.0
    });
    assert_eq!(security()["serial"], first["serial"]);
    assert!(cluster.administer(0, "status").contains("keeps its certificate"));
    fs::write(&file, whole).unwrap();
    cluster.cert("renew n1 --valid-for 1h");
    eventually("the node has the new one", || security()["serial"] != first["serial"]);
    assert!(cluster.metric(0, "annulus_certificate_expiry_timestamp_seconds") < expiry);
    assert!(
        cluster
            .administer(0, "status")
            .contains("warning: n1: the certificate expires at")
    );
    eventually("it is in the log", || cluster.log(0).contains("annulus cert renew"));
}

#[test]
fn an_administrators_connection_ends_with_its_certificate() {
    let cluster = Cluster::start_secure(1, &[]);
    let foreign = cluster.path().join("foreign");
    cert(&foreign, "cluster n1=a");
    let open = |file: &std::path::Path| {
        Connection::open_tls(cluster.http(0), &cluster.certificate("ca.pem"), Some(file)).unwrap()
    };
    let status = |connection: &mut Connection| {
        connection
            .request("GET", "/v1/accounts", &[], b"")
            .map(|response| response.status)
    };
    assert!(status(&mut open(&foreign.join("admin.pem"))).is_err());
    cluster.cert("admin revoked");
    cluster.cert("admin brief --valid-for 10s");
    let [mut revoked, mut brief] = ["revoked.pem", "brief.pem"].map(|name| open(&cluster.certificate(name)));
    assert_eq!((status(&mut revoked).unwrap(), status(&mut brief).unwrap()), (200, 200));
    cluster.administer(
        0,
        &format!("cert revoke {}", cluster.certificate("revoked.pem").display()),
    );
    assert_eq!(status(&mut revoked).unwrap(), 401);
    assert!(revoked.closes());
    let wrong_directory = fail(&format!(
        "cert revoke {} --url {} --certificate {}",
        foreign.join("n1.pem").display(),
        cluster.http(0),
        cluster.certificate("admin.pem").display()
    ));
    assert!(wrong_directory.contains("another cluster"), "{wrong_directory}");
    eventually("the certificate has expired", || status(&mut brief).unwrap() == 401);
    std::thread::sleep(Duration::from_secs(1));
    let expired = fail(&format!(
        "put b k v --url {} --certificate {}",
        cluster.http(0),
        cluster.certificate("brief.pem").display()
    ));
    assert!(expired.contains("has expired"), "{expired}");
}
