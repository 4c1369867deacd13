//! After a switch, exactly one side takes writes. If that is not so, the link says it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;

use super::differences::proxy;
use crate::support::{Cluster, eventually};

impl Cluster {
    fn await_warning(&self, name: &str, part: &str) {
        eventually(part, || self.link(name)["warning"].to_string().contains(part));
    }
}

#[test]
fn a_standby_of_a_standby_does_not_switch() {
    let [first, middle, last] = [(); 3].map(|()| Cluster::start(1));
    first.write("b/k", "v");
    middle.follow("near", "b", &first, json!({"standby": true}));
    last.follow("far", "b", &middle, json!({"standby": true}));
    last.await_following("far");
    assert!(
        last.command_ending(1, "link switch far")
            .contains("a standby of another cluster")
    );
    let statuses = [&first, &middle, &last].map(|cluster| cluster.put(0, "/v1/kv/b/k", b"w").status);
    assert_eq!(statuses, [204, 409, 409]);
}

#[test]
fn a_repair_that_is_ordered_before_the_source_answers_empties_no_bucket_that_it_lacks() {
    let (mut source, standby) = (Cluster::start(1), Cluster::start(1));
    standby.write("b/k", "v");
    source.kill(0);
    standby.follow("dr", "b", &source, json!({"standby": true}));
    let repair = standby.request(0, "POST", "/v1/links/dr?op=repair&keep=source", &[], b"");
    assert_eq!(repair.status, 202, "{}", repair.text());
    source.restart(0);
    eventually("the result", || !standby.link("dr")["verified"].is_null());
    assert_eq!(standby.link("dr")["verified"]["different"], 1);
    assert_eq!(standby.get(0, "/v1/kv/b/k").text(), "v");
}

#[test]
fn a_link_to_a_bucket_that_does_not_exist_warns_and_does_not_switch() {
    let (source, standby) = (Cluster::start(1), Cluster::start(1));
    source.write("carts/eve", "bread");
    standby.follow(
        "dr",
        "carts",
        &source,
        json!({"standby": true, "source_bucket": "cart"}),
    );
    standby.await_warning("dr", "has no bucket cart");
    standby.await_following("dr");
    assert!(
        standby
            .command_ending(1, "link switch dr")
            .contains("has no bucket cart")
    );
    source.write("cart/k", "v");
    eventually("the warning to end", || standby.link("dr")["warning"].is_null());
}

#[test]
fn two_standbys_of_each_other_warn_until_one_is_switched_to() {
    let (one, other) = (Cluster::start(1), Cluster::start(1));
    one.write("b/k", "v");
    other.follow("dr", "b", &one, json!({"standby": true}));
    other.await_following("dr");
    one.follow("dr", "b", &other, json!({"standby": true}));
    for cluster in [&one, &other] {
        cluster.await_warning("dr", "neither side takes writes");
    }
    assert!(one.command("overview").contains("neither side takes writes"));
    other.command("link switch dr");
    other.write("b/k", "w");
    one.command("link promote dr --force");
    other.await_warning("dr", "its source takes writes too");
}

#[test]
fn emptying_the_unlinked_old_primary_deletes_nothing_at_the_new_one() {
    let (old, new) = (Cluster::start(1), Cluster::start(1));
    old.write("b/k", "v");
    new.follow("move", "b", &old, json!({"standby": true}));
    new.await_following("move");
    new.command("link switch move");
    old.command("link remove move");
    old.remove("/v1/kv/b/k");
    // Nor does it if the old primary begins again as an empty standby.
    old.follow("move", "b", &new, json!({"standby": true}));
    new.await_error("move", "has removed that link");
    old.await_error("move", "differs from its source");
    new.follow("move", "b", &old, json!({}));
    new.await_error("move", "may differ from it");
    assert_eq!(new.get(0, "/v1/kv/b/k").text(), "v");
    old.command("link repair move --keep both");
    new.await_value("b/k", None);
}

/// An old primary that was unlinked and emptied after a switch by a link for this bucket, and the new one.
fn emptied_primary(bucket: &str) -> (Cluster, Cluster) {
    let (old, new) = (Cluster::start(1), Cluster::start(1));
    old.write("b/k", "v");
    new.follow("move", bucket, &old, json!({"standby": true}));
    new.await_following("move");
    new.command("link switch move");
    old.command("link remove move");
    new.command("link remove move");
    old.remove("/v1/kv/b/k");
    (old, new)
}

/// Like [`emptied_primary`], but the old primary is a standby again, and the new primary's link waits. The arguments are the buckets of their links.
fn emptied_standby(of_standby: &str, of_primary: &str) -> (Cluster, Cluster) {
    let (old, new) = emptied_primary(of_primary);
    old.follow("move", of_standby, &new, json!({"standby": true}));
    old.await_error("move", "differs from its source");
    new.follow("move", of_primary, &old, json!({}));
    new.await_error("move", "may differ from it");
    (old, new)
}

#[test]
fn a_new_link_waits_for_the_repair_of_an_emptied_standby() {
    for (of_standby, of_primary) in [("b", "b"), ("*", "*"), ("b", "*")] {
        let (old, new) = emptied_standby(of_standby, of_primary);
        old.command("link repair move --keep source --yes");
        if of_standby == of_primary {
            old.command("link switch move");
        }
        new.await_following("move");
        for cluster in [&old, &new] {
            assert_eq!(cluster.get(0, "/v1/kv/b/k").text(), "v");
        }
    }
}

/// Makes `standby` follow `source` through a line that is broken, and lets `follower` wait for it.
fn wait_for_cut_off_standby(bucket: &str, [source, standby, follower]: [&Cluster; 3]) {
    standby.follow(
        "move",
        bucket,
        source,
        json!({"from": [proxy(source, |_| false)], "standby": true}),
    );
    follower.follow("move", bucket, standby, json!({}));
    follower.await_error("move", "has not yet reached");
}

#[test]
fn a_new_link_waits_for_an_emptied_standby_that_has_not_reached_it() {
    for (bucket, is_promoted) in [("b", false), ("*", false), ("b", true)] {
        let (old, new) = emptied_primary(bucket);
        wait_for_cut_off_standby(bucket, [&new, &old, &new]);
        if is_promoted {
            old.command("link promote move --force");
            new.await_error("move", "while it may have differed");
        } else {
            old.follow("move", bucket, &new, json!({"standby": true}));
            new.await_error("move", "is a standby of this cluster and may differ");
        }
        assert_eq!(new.get(0, "/v1/kv/b/k").text(), "v");
    }
}

#[test]
fn a_link_that_has_waited_for_the_standby_of_a_third_cluster_follows_its_promotion() {
    let [first, middle, last] = [(); 3].map(|()| Cluster::start(1));
    first.write("b/k", "v");
    wait_for_cut_off_standby("b", [&first, &middle, &last]);
    middle.follow("move", "b", &first, json!({"standby": true}));
    last.await_value("b/k", Some("v"));
    middle.command("link promote move --force");
    middle.write("b/k", "later");
    last.await_value("b/k", Some("later"));
}

#[test]
fn a_link_that_waits_for_an_emptied_standby_stops_if_that_takes_writes_again() {
    for (bucket, command) in [("b", "link remove move"), ("*", "link promote move --force")] {
        let (old, new) = emptied_standby(bucket, bucket);
        old.command(command);
        new.await_error("move", "while it may have differed");
        assert_eq!(new.get(0, "/v1/kv/b/k").text(), "v");
    }
}

/// The link `move` of the new primary has not deleted `b/k`, although the old one has had time to hear of that link.
fn assert_still_waits(old: &Cluster, new: &Cluster, why: &str) {
    new.await_error("move", why);
    // Links ask each other every two seconds.
    std::thread::sleep(Duration::from_secs(6));
    assert_eq!(new.get(0, "/v1/kv/b/k").text(), "v", "{}", old.command("link list"));
    new.await_error("move", why);
}

#[test]
fn a_link_for_all_buckets_does_not_count_as_following_a_bucket_for_which_it_waits() {
    let (old, new) = emptied_standby("b", "*");
    assert_still_waits(&old, &new, "may differ from it");
}

#[test]
fn a_bucket_goes_on_waiting_when_its_standby_link_is_replaced_by_one_for_all_buckets() {
    let (old, new) = emptied_standby("b", "*");
    old.follow("all", "*", &new, json!({"standby": true}));
    old.await_following("all");
    old.command("link remove move");
    assert_still_waits(&old, &new, "may differ from it");
    old.command("link repair all --keep source --yes");
    new.await_following("move");
    assert_eq!(new.get(0, "/v1/kv/b/k").text(), "v");
}

#[test]
fn links_in_both_directions_are_replaced_by_links_for_all_buckets() {
    let (primary, standby) = (Cluster::start(1), Cluster::start(1));
    primary.write("b/k", "v");
    standby.follow("single", "b", &primary, json!({"standby": true}));
    primary.follow("single", "b", &standby, json!({}));
    primary.await_following("single");
    // The first attempt is taken back.
    standby.follow_all(&primary);
    std::thread::sleep(Duration::from_secs(3));
    standby.command("link remove dr");
    std::thread::sleep(Duration::from_secs(3));
    primary.await_following("single");
    standby.follow_all(&primary);
    primary.follow("dr", "*", &standby, json!({}));
    primary.await_error("dr", "remove the older one");
    for cluster in [&standby, &primary] {
        cluster.command("link remove single");
    }
    primary.await_following("dr");
    standby.command("link switch dr");
    standby.write("b/k", "later");
    primary.await_value("b/k", Some("later"));
}

#[test]
fn a_standby_is_compared_again_after_another_link_has_written_to_it() {
    let (primary, standby, copy) = (Cluster::start(1), Cluster::start(1), Cluster::start(1));
    let is_cut = Arc::new(AtomicBool::new(false));
    let cut = Arc::clone(&is_cut);
    let line = proxy(&primary, move |_| !cut.load(Ordering::Relaxed));
    primary.write("b/k", "v");
    standby.follow("dr", "*", &primary, json!({"from": [line], "standby": true}));
    standby.command("link verify dr");
    is_cut.store(true, Ordering::Relaxed);
    eventually("the line to fail", || standby.link("dr")["state"] == "failing");
    copy.write("b/test", "v");
    standby.follow("test", "b", &copy, json!({}));
    standby.await_value("b/test", Some("v"));
    standby.await_following("test");
    standby.command("link remove test");
    is_cut.store(false, Ordering::Relaxed);
    standby.await_error("dr", "differs from its source");
}

#[test]
fn a_new_link_does_not_believe_a_lone_node_that_has_missed_a_drill() {
    let (primary, mut standby) = (Cluster::start(1), Cluster::start(3));
    primary.write("b/k", "v");
    standby.follow("dr", "b", &primary, json!({"standby": true}));
    standby.await_following("dr");
    standby.kill(1);
    standby.command("link promote dr --drill");
    standby.remove("/v1/kv/b/k");
    standby.follow("dr", "b", &primary, json!({"standby": true}));
    standby.await_error("dr", "differs from its source");
    for node in [0, 2] {
        standby.kill(node);
    }
    standby.launch(1);
    primary.follow("move", "b", &standby, json!({"from": [standby.http(1)]}));
    primary.await_error("move", "may differ from it");
    for node in [0, 2] {
        standby.launch(node);
    }
    standby.await_ready(2);
    assert_still_waits(&standby, &primary, "may differ from it");
}

#[test]
fn a_verification_that_has_found_a_difference_is_no_proof() {
    let (standby, primary) = (Cluster::start(1), Cluster::start(1));
    let is_cut = Arc::new(AtomicBool::new(false));
    let cut = Arc::clone(&is_cut);
    let line = proxy(&standby, move |_| !cut.load(Ordering::Relaxed));
    standby.write("b/k", "v");
    primary.follow("move", "*", &standby, json!({"from": [line]}));
    primary.await_value("b/k", Some("v"));
    primary.await_following("move");
    is_cut.store(true, Ordering::Relaxed);
    primary.await_error("move", "");
    standby.remove("/v1/kv/b/k");
    standby.follow_all(&primary);
    standby.command_ending(1, "link verify dr");
    primary.command("link remove move");
    primary.follow("move", "*", &standby, json!({}));
    assert_still_waits(&standby, &primary, "may differ from it");
}

#[test]
fn a_stopped_link_does_not_follow_an_emptied_standby_that_is_used_for_a_third_cluster() {
    let ((old, new), third) = (emptied_standby("b", "b"), Cluster::start(1));
    old.command("link remove move");
    old.follow("other", "b", &third, json!({"standby": true}));
    assert_still_waits(&old, &new, "while it may have differed");
}

#[test]
fn a_link_goes_on_waiting_when_its_emptied_standby_gets_a_second_source() {
    for bucket in ["b", "*"] {
        let ((old, new), third) = (emptied_standby(bucket, bucket), Cluster::start(1));
        old.follow("other", "b", &third, json!({"standby": true}));
        old.await_following("move");
        assert_still_waits(&old, &new, "if the source has other sources");
        old.command("link remove other");
        old.command("link repair move --keep source --yes");
        new.await_following("move");
        assert_eq!(new.get(0, "/v1/kv/b/k").text(), "v");
    }
}

#[test]
fn a_new_link_brings_the_deletes_that_a_hub_has_made_before_its_first_link() {
    let [hub, primary, third] = [(); 3].map(|()| Cluster::start(1));
    hub.write("b/k", "v");
    third.write("b/other", "v");
    primary.follow("move", "b", &hub, json!({}));
    primary.await_value("b/k", Some("v"));
    primary.await_following("move");
    primary.command("link remove move");
    hub.remove("/v1/kv/b/k");
    for (name, source) in [("other", &third), ("move", &primary)] {
        hub.follow(name, "b", source, json!({"standby": true}));
        hub.await_following(name);
    }
    primary.follow("move", "b", &hub, json!({}));
    primary.await_value("b/k", None);
    primary.await_value("b/other", Some("v"));
}

#[test]
fn sources_follow_a_hub_that_has_always_been_their_standby() {
    for bucket in ["b", "*"] {
        let [hub, north, south] = [(); 3].map(|()| Cluster::start(1));
        // North comes twice: neither declaring a link again, nor removing and adding the one back, makes it wait.
        for (name, shop) in [("north", &north), ("south", &south), ("north", &north)] {
            shop.write(&format!("b/{name}"), "v");
            hub.follow(name, bucket, shop, json!({"standby": true}));
            hub.await_following(name);
        }
        for (shop, of_other) in [(&north, "b/south"), (&south, "b/north"), (&north, "b/south")] {
            shop.follow("hub", bucket, &hub, json!({}));
            shop.await_following("hub");
            shop.await_value(of_other, Some("v"));
            shop.command("link remove hub");
        }
    }
}

#[test]
fn a_new_link_does_not_believe_a_lone_node_that_knows_no_link_back() {
    for bucket in ["b", "*"] {
        let (primary, mut standby) = (Cluster::start(1), Cluster::start(3));
        primary.write("b/k", "v");
        standby.follow("dr", bucket, &primary, json!({"standby": true}));
        standby.await_following("dr");
        standby.command("link remove dr");
        standby.remove("/v1/kv/b/k?w=all");
        standby.kill(1);
        standby.follow("dr", bucket, &primary, json!({"standby": true}));
        standby.await_error("dr", "differs from its source");
        for node in [0, 2] {
            standby.kill(node);
        }
        standby.launch(1);
        primary.follow("move", bucket, &standby, json!({"from": [standby.http(1)]}));
        primary.await_error("move", "too few of its nodes");
        for node in [0, 2] {
            standby.launch(node);
        }
        standby.await_ready(2);
        assert_still_waits(&standby, &primary, "may differ from it");
    }
}

#[test]
fn a_new_link_waits_for_a_standby_with_two_links_from_it() {
    let (old, new) = emptied_primary("*");
    old.follow("move", "*", &new, json!({"standby": true}));
    old.follow("single", "b", &new, json!({"standby": true}));
    old.await_following("move");
    old.await_following("single");
    old.command("link verify move");
    new.follow("move", "*", &old, json!({}));
    new.await_error("move", "may differ from it");
    old.command("link remove single");
    assert_still_waits(&old, &new, "may differ from it");
    old.command("link repair move --keep source --yes");
    new.await_following("move");
    assert_eq!(new.get(0, "/v1/kv/b/k").text(), "v");
}

#[test]
fn a_new_link_waits_for_a_standby_that_has_had_a_drill_while_it_was_cut_off() {
    let (standby, primary) = (Cluster::start(1), Cluster::start(1));
    standby.write("b/k", "v");
    let is_cut = Arc::new(AtomicBool::new(false));
    let cut = Arc::clone(&is_cut);
    let through_line = json!({"from": [proxy(&primary, move |_| !cut.load(Ordering::Relaxed))], "standby": true});
    primary.follow("move", "b", &standby, json!({}));
    primary.await_value("b/k", Some("v"));
    standby.follow("move", "b", &primary, through_line.clone());
    standby.await_following("move");
    is_cut.store(true, Ordering::Relaxed);
    eventually("the line to fail", || standby.link("move")["state"] == "failing");
    primary.command("link remove move");
    standby.command("link promote move --force");
    standby.remove("/v1/kv/b/k");
    standby.follow("move", "b", &primary, through_line);
    primary.follow("move", "b", &standby, json!({}));
    primary.await_error("move", "may differ from it");
    assert_eq!(primary.get(0, "/v1/kv/b/k").text(), "v");
}

#[test]
fn adding_a_failing_link_says_so_and_fails_only_with_check() {
    let (mut source, follower) = (Cluster::start(1), Cluster::start(1));
    let add = format!("link add l --bucket b --from {}", source.urls());
    follower.command(&format!("{add} --check"));
    source.kill(0);
    follower.await_error("l", "cannot connect");
    assert!(
        follower
            .command(&add)
            .contains("annulus: link l is added, but is failing")
    );
    follower.command_ending(1, &format!("{add} --check"));
    assert_eq!(follower.link("l")["link"], "l");
}

#[test]
fn a_new_link_does_not_fail_because_its_source_has_just_changed_a_link() {
    let (source, follower) = (Cluster::start(3), Cluster::start(1));
    follower.write("b/k", "v");
    for round in 0..4 {
        source.follow("other", "c", &follower, json!({}));
        follower.command(&format!(
            "link add l{round} --bucket b --from {} --check",
            source.urls()
        ));
    }
}

#[test]
fn a_switch_finishes_if_nobody_reads_its_output() {
    let (old, new) = (Cluster::start(1), Cluster::start(1));
    old.write("b/k", "v");
    new.follow("dr", "b", &old, json!({"standby": true}));
    new.await_following("dr");
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut switch = std::process::Command::new(env!("CARGO_BIN_EXE_annulus"));
    switch.args(["link", "switch", "dr", "--url", &new.urls()]);
    assert!(switch.stdout(writer).status().unwrap().success());
    assert_eq!(
        [&old, &new].map(|side| side.put(0, "/v1/kv/b/k", b"w").status),
        [409, 204]
    );
}
