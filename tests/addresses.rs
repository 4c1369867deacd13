//! An address is not an identity: nodes get the addresses of others, and advertise wrong ones.

use crate::support::{Cluster, eventually, free_ports, run};

#[test]
fn a_new_cluster_at_the_address_of_a_removed_node_stays_separate() {
    let mut old = Cluster::start(1);
    let left = old.join();
    let address = old.flag(left, "--peer");
    old.signal(left, "TERM");
    old.await_exit(left);
    assert_eq!(old.put(0, "/v1/kv/b/k", b"of the old cluster").status, 204);

    let new = Cluster::start_at(&address, 2);
    let id = |cluster: &Cluster, node| cluster.get(node, "/v1/cluster").json()["cluster"].clone();
    assert_ne!(id(&old, 0), id(&new, 0));
    assert_eq!(id(&new, 0), id(&new, 1));
    for node in 0..2 {
        assert_eq!(new.get(node, "/v1/kv/b/k").status, 404);
    }
    eventually("the old cluster says who answers there", || {
        old.log(0).contains("answers there")
    });
    let refusals = old.log(0).matches("answers there").count();
    assert!(refusals <= 3, "{}", old.log(0));
}

/// Others know what the lost node had on its disk. That says nothing about the node that has its address now.
#[test]
fn a_node_at_the_address_of_a_lost_one_serves_its_own_data() {
    let mut cluster = Cluster::start(3);
    for key in 0..20 {
        assert_eq!(cluster.put(0, &format!("/v1/kv/b/{key}?w=3"), b"v").status, 204);
    }
    // Long enough for the others to hear what is on the disks.
    std::thread::sleep(std::time::Duration::from_secs(2));
    let address = cluster.flag(2, "--peer");
    cluster.kill(2);
    cluster.kill(1);
    cluster.set_flag(1, "--peer", &address);
    cluster.restart(1);
    eventually("reads and deletes that need two owners", || {
        let none = cluster.get(0, "/v1/kv/b/none").status;
        let deleted = cluster.request(0, "DELETE", "/v1/kv/b/1", &[], b"").status;
        (none, deleted) == (404, 204)
    });
    assert!(!cluster.log(1).contains("later state"), "{}", cluster.log(1));
}

#[test]
fn members_that_swap_their_addresses_find_each_other() {
    let mut cluster = Cluster::start(3);
    let addresses = [0, 1].map(|node| cluster.flag(node, "--peer"));
    (0..2).for_each(|node| cluster.kill(node));
    cluster.set_flag(0, "--peer", &addresses[1]);
    cluster.set_flag(1, "--peer", &addresses[0]);
    (0..2).for_each(|node| cluster.launch(node));
    (0..2).for_each(|node| cluster.await_ready(node));
    eventually("a write to all owners", || {
        cluster.put(2, "/v1/kv/b/k?w=3&sloppy=false", b"v").status == 204
    });
}

/// The others still dial its old address, as they do until DNS has the new one.
#[test]
fn a_node_that_the_others_have_not_found_yet_is_not_ready() {
    let mut cluster = Cluster::start(3);
    let (old, host) = (cluster.flag(2, "--peer"), cluster.host().to_owned());
    cluster.kill(2);
    cluster.set_flag(2, "--peer", &format!("{host}:{}", free_ports(&host, 1)[0]));
    cluster.add_flag(2, "--advertise-peer", &old);
    cluster.launch(2);
    let ready = || cluster.try_request(2, "GET", "/ready", &[], b"").ok();
    eventually("the node no longer waits for the others", || {
        ready().is_some_and(|ready| {
            !["has just started", "opening"]
                .iter()
                .any(|why| ready.text().contains(why))
        })
    });
    let ready = cluster.get(2, "/ready");
    assert_eq!(ready.status, 503, "{}", ready.text());
    assert!(ready.text().contains("--advertise-peer"), "{}", ready.text());
}

/// n3 has moved and advertises the address of n2, so nobody else knows where it is.
#[test]
fn a_wrong_advertised_address_is_reported_with_what_answers_there() {
    let mut cluster = Cluster::start(3);
    let [one, two] = [0, 1].map(|node| cluster.flag(node, "--peer"));
    (0..3).for_each(|node| cluster.kill(node));
    for node in 0..2 {
        cluster.set_flag(node, "--join", &format!("{one},{two}"));
        cluster.set_flag(node, "--bootstrap-expect", "2");
    }
    let host = two.split(':').next().unwrap();
    cluster.set_flag(2, "--peer", &format!("{host}:{}", free_ports(host, 1)[0]));
    cluster.add_flag(2, "--advertise-peer", &two);
    (0..3).for_each(|node| cluster.launch(node));

    let problem = |node: usize, with: usize| {
        let seen = cluster.try_request(node, "GET", "/v1/cluster", &[], b"");
        let problem = seen.map(|seen| seen.json()["nodes"][with]["problem"].clone());
        problem
            .ok()
            .and_then(|problem| problem.as_str().map(str::to_owned))
            .unwrap_or_default()
    };
    let expected = format!("n1 cannot connect to n3 at {two}, the address that n3 advertises: n2 answers there");
    eventually("n1 says what answers at the address of n3", || {
        problem(0, 2).contains(&expected)
    });
    eventually("n1 logs it", || cluster.log(0).contains(&expected));
    let expected = format!("it cannot connect to n3 at {two}, the address that n3 advertises");
    eventually("n3 says that its address may be wrong", || {
        problem(2, 0).contains(&expected)
    });
    let status = run(&["status", "--url", &format!("http://{}", cluster.http(0))]);
    let status = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(status.contains("n2 answers there"), "{status}");
}

/// A founder waits for its cofounder, while a cluster dials it because its address is in a join list.
#[test]
fn a_founder_does_not_enter_a_cluster_that_it_does_not_look_for() {
    let mut old = Cluster::start(2);
    let host = old.http(0).split(':').next().unwrap().to_owned();
    let founder = format!("{host}:{}", free_ports(&host, 1)[0]);
    old.kill(1);
    old.set_flag(1, "--join", &founder);
    old.restart(1);
    let lone = Cluster::start_lone_founder(&founder);
    eventually("both say why they stay apart", || {
        let told = "which this node was not told to join";
        old.log(1).contains(told) && lone.log(0).contains(told)
    });
    assert_eq!(lone.get(0, "/ready").status, 503);
    assert_eq!(old.get(0, "/v1/cluster").json()["nodes"].as_array().unwrap().len(), 2);
}

/// A node that is frozen is replaced by another process with its name. When it runs again, it must not go on as if it were still the node.
#[test]
fn a_node_that_was_replaced_while_it_was_frozen_stops() {
    let mut cluster = Cluster::start(5);
    let old = [3, 4];
    let new = old.map(|_| cluster.join());
    new.iter().for_each(|&node| cluster.kill(node));
    old.iter().for_each(|&node| cluster.signal(node, "STOP"));
    for (node, new) in old.into_iter().zip(new) {
        // At other addresses, and on an empty disk.
        let directory = cluster.path().join(format!("replacement-{node}"));
        cluster.set_flag(new, "--name", &cluster.flag(node, "--name"));
        cluster.set_flag(new, "--data-dir", directory.to_str().unwrap());
        cluster.launch(new);
    }
    cluster.accept_loss(0);
    new.iter().for_each(|&node| cluster.await_ready(node));
    old.iter().for_each(|&node| cluster.signal(node, "CONT"));
    for node in old {
        assert_eq!(cluster.await_exit(node), Some(1));
        let log = cluster.log(node);
        assert!(
            log.contains("has replaced it, at") && log.contains("--archive --data-dir"),
            "{log}"
        );
    }
    for node in [0, 5, 6] {
        assert_eq!(cluster.put(node, "/v1/kv/b/k?w=all", b"v").status, 204);
    }
}
