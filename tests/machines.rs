//! A cluster with data gets a second node on each machine, and then loses a machine.

use crate::support::{Cluster, run};

#[test]
fn machines_are_added_shown_and_given_up_by_the_commands() {
    let mut cluster = Cluster::start_with(3, &["--partitions", "64"]);
    let url = cluster.http(0).to_owned();
    let annulus = |command: &str| {
        let output = run(&[command.split(' ').collect(), vec!["--url", &url]].concat());
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let keys = || (0..50).map(|key| format!("/v1/kv/b/{key}"));
    for key in keys() {
        assert!(cluster.put(0, &key, key.as_bytes()).status < 300);
    }
    assert!(!annulus("status").contains("MACHINE"));

    for number in 1..=3 {
        cluster.join_with(&["--machine", &format!("m{number}")]);
        let printed = annulus(&format!("ring set n{number} --machine m{number} --yes --wait"));
        assert!(printed.starts_with("moves no data"), "{printed}");
    }
    annulus("ring add machine:m1 machine:m2 machine:m3 --yes --wait");
    let status = annulus("status");
    let on_m3 = status.lines().filter(|line| line.ends_with(" m3"));
    assert!(on_m3.map(|line| &line[..2]).eq(["n3", "n6"]), "{status}");
    assert!(!status.contains("several copies"), "{status}");

    [2, 5].into_iter().for_each(|index| cluster.kill(index));
    annulus("ring remove --lost machine:m3 --yes --wait");
    for key in keys() {
        assert_eq!(cluster.get(0, &format!("{key}?r=all&sloppy=false")).text(), key);
    }
    assert!(annulus("status").contains("warning: machine m1 has several copies of some keys"));
    assert!(cluster.get(0, "/v1/overview").text().contains("machine-risk"));
}
