//! Derives the configuration of a further node of a machine from that of the first one, so that one file serves them all.

use std::path::{Path, PathBuf};

use annulus_ring::NodeName;

use super::{Config, ConfigError, Endpoint};

impl Config {
    /// The configuration of the node with this number. `self` is that of node 1.
    pub(crate) fn of_instance(self, number: u16) -> Result<Config, ConfigError> {
        let refuse = |detail: &str| ConfigError::new("instance", detail);
        if self.machine.is_none() {
            return Err(refuse(
                "needs the option `machine`, so that the nodes of this machine do not get copies of the same keys",
            ));
        }
        let shifted = |address: &Endpoint| match address.port() {
            0 => Ok(address.clone()),
            port => (port.checked_add(number - 1).map(|port| address.with_port(port))).ok_or_else(|| {
                refuse(&format!(
                    "node {number} would have a port above 65535, counted from {address}"
                ))
            }),
        };
        let name = NodeName::parse(&format!("{}-{number}", self.name)).map_err(|error| refuse(&error.to_string()))?;
        let data_dir = self.data_dir.file_name().map(|last| {
            let mut last = last.to_owned();
            last.push(format!("-{number}"));
            self.data_dir.with_file_name(last)
        });
        let mut join = self.join.clone();
        if !join.contains(self.peer_address()) && self.peer_address().port() != 0 {
            join.push(self.peer_address().clone());
        }
        let config = Config {
            name,
            data_dir: data_dir.ok_or_else(|| refuse("needs a `data-dir` that ends with a name"))?,
            http: shifted(&self.http)?,
            peer: shifted(&self.peer)?,
            advertise_http: self.advertise_http.as_ref().map(shifted).transpose()?,
            advertise_peer: self.advertise_peer.as_ref().map(shifted).transpose()?,
            certificate: self.certificate.as_deref().map(|file| numbered(file, number)),
            audit_log: self.audit_log.as_deref().map(|file| numbered(file, number)),
            join,
            // Otherwise the nodes of one machine could form a cluster of their own.
            bootstrap_expect: None,
            // Only one node may copy a bucket.
            kafka_buckets: Vec::new(),
            kafka_brokers: Vec::new(),
            ..self
        };
        config.check().map(|()| config)
    }
}

/// `node-2.pem` for `node.pem`. A device such as `/dev/stderr` serves all nodes.
fn numbered(file: &Path, number: u16) -> PathBuf {
    let Some(stem) = file.file_stem().filter(|_| !file.starts_with("/dev")) else {
        return file.to_owned();
    };
    let mut name = stem.to_owned();
    name.push(format!("-{number}"));
    if let Some(extension) = file.extension() {
        name.push(".");
        name.push(extension);
    }
    file.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use crate::tests::load;

    #[test]
    fn a_further_node_has_its_own_name_ports_and_files() {
        let first = "--name n1 --machine m1 --data-dir /srv/annulus/ --http 0.0.0.0:8101 --advertise-http a:80 --peer a:7101 --join b:7101 \
                     --certificate /etc/node.pem --audit-log /dev/stderr --kafka-buckets b --kafka-brokers k:9092 --bootstrap-expect 2";
        let third = "--name n1-3 --machine m1 --data-dir /srv/annulus-3 --http 0.0.0.0:8103 --advertise-http a:82 --peer a:7103 \
                     --join b:7101,a:7101 --certificate /etc/node-3.pem --audit-log /dev/stderr";
        let printed = |flags: &str| load(flags).expect("a valid configuration").to_toml();
        assert_eq!(printed(&format!("{first} --instance 3")), printed(third));
    }

    #[test]
    fn a_further_node_that_cannot_be_derived_is_refused() {
        for (flags, says) in [
            ("--data-dir d", "needs the option `machine`"),
            ("--data-dir . --machine m", "ends with a name"),
            ("--data-dir d --machine m --http a:65535", "above 65535"),
        ] {
            let error = load(&format!("--name n1 --instance 2 {flags}"))
                .expect_err(flags)
                .to_string();
            assert!(error.starts_with("instance: ") && error.contains(says), "{error}");
        }
    }
}
