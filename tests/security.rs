//! No stranger is believed: certificates, TLS and accounts, on real nodes.

mod accounts;
mod certificates;
mod clients;
mod company;
mod operators;
mod peers;
mod switching;

use std::path::{Path, PathBuf};

use crate::support::{Cluster, Connection, Response, run};

impl Cluster {
    /// A file that `annulus cert cluster` has made, such as `admin.pem`.
    pub(crate) fn certificate(&self, name: &str) -> PathBuf {
        self.path().join("certs").join(name)
    }

    /// A connection with TLS, and without a certificate.
    fn connect_as_stranger(&self, node: usize) -> Connection {
        Connection::open_tls(self.http(node), &self.certificate("ca.pem"), None).unwrap()
    }

    /// Sends a request with a token. `line` is the method and the path.
    pub(crate) fn with_token(&self, node: usize, token: &str, line: &str, body: &str) -> Response {
        let (method, path) = line.split_once(' ').unwrap();
        let header = [("authorization", &*format!("Bearer {token}"))];
        let response = self
            .connect_as_stranger(node)
            .request(method, path, &header, body.as_bytes());
        response.unwrap()
    }

    /// Runs a client command as the administrator, and returns its output.
    pub(crate) fn administer(&self, node: usize, command: &str) -> String {
        let admin = self.certificate("admin.pem");
        succeed(&format!(
            "{command} --url {} --certificate {}",
            self.http(node),
            admin.display()
        ))
    }

    /// Creates an account with these flags, and returns its token.
    pub(crate) fn add_account(&self, flags: &str) -> String {
        self.administer(0, &format!("account add {flags}")).trim().to_owned()
    }

    /// Runs `annulus cert` in the directory of this cluster's certificates.
    fn cert(&self, command: &str) -> String {
        cert(&self.certificate(""), command)
    }

    /// The lines of a node's audit log.
    fn audit(&self, node: usize) -> Vec<serde_json::Value> {
        let log = self.log(node);
        let lines = log.lines().filter(|line| line.starts_with('{'));
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

pub(crate) fn cert(folder: &Path, command: &str) -> String {
    succeed(&format!("cert {command} --dir {}", folder.display()))
}

fn succeed(command: &str) -> String {
    let output = run(&command.split(' ').collect::<Vec<_>>());
    assert!(
        output.status.success(),
        "{command}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command that must fail, and returns what it says.
fn fail(command: &str) -> String {
    let output = run(&command.split(' ').collect::<Vec<_>>());
    assert!(!output.status.success(), "{command} has succeeded");
    String::from_utf8(output.stderr).unwrap()
}
