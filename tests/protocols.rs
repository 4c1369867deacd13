//! Nodes of another protocol are refused, and both sides tell their operators how to upgrade.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use annulus_coordinator::UPGRADE_STEP;
use annulus_protocol::{MAGIC, Opening, Refused, append_frame};

use crate::support::{Cluster, eventually};

#[test]
fn a_caller_of_another_protocol_is_told_the_upgrade_step() {
    let cluster = Cluster::start(1);
    let mut hello = MAGIC.to_vec();
    append_frame(&mut hello, |frame| frame.extend([0, 9, 11])).unwrap();
    let mut stream = TcpStream::connect(cluster.flag(0, "--peer")).unwrap();
    stream.write_all(&hello).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    assert!(answer.ends_with(UPGRADE_STEP.as_bytes()), "{}", answer.escape_ascii());
    eventually("the line in the log", || cluster.log(0).contains(UPGRADE_STEP));
}

#[test]
fn a_node_that_all_refuse_for_its_protocol_exits_with_the_upgrade_step() {
    let mut cluster = Cluster::start(1);
    let other = TcpListener::bind((cluster.host(), 0)).unwrap();
    cluster.kill(0);
    cluster.set_flag(0, "--join", &other.local_addr().unwrap().to_string());
    let mut refusal = Vec::new();
    let reason = "n1 supports protocol versions 12 to 12, but this node 9 to 11: upgrade the older node";
    Opening::Refused(Refused::new(reason)).append(&mut refusal).unwrap();
    std::thread::spawn(move || {
        for mut stream in other.incoming().flatten() {
            let _ = stream.write_all(&refusal);
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    cluster.launch(0);
    assert_eq!(cluster.await_exit(0), Some(1));
    assert!(cluster.log(0).contains(UPGRADE_STEP), "{}", cluster.log(0));
}
