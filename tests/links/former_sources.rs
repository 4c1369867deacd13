//! `link repair --keep source` withdraws what other sources have brought. That is no delete, so these values stay everywhere else.

use serde_json::json;

use crate::support::Cluster;

#[test]
fn a_hub_that_is_repaired_for_one_source_gets_the_keys_of_the_other_again() {
    for bucket in ["b", "*"] {
        let [hub, north, south] = [(); 3].map(|()| Cluster::start(1));
        for (name, shop) in [("north", &north), ("south", &south)] {
            shop.write(&format!("b/{name}"), "v");
            hub.follow(name, bucket, shop, json!({"standby": true}));
            hub.await_value(&format!("b/{name}"), Some("v"));
        }
        hub.command("link remove south");
        hub.command("link repair north --keep source");
        assert_eq!(hub.contents("b"), north.contents("b"));
        north.follow("hub", bucket, &hub, json!({}));
        north.await_following("hub");
        hub.follow("south", bucket, &south, json!({"standby": true}));
        north.await_value("b/south", Some("v"));
        south.remove("/v1/kv/b/south");
        north.await_value("b/south", None);
    }
}

#[test]
fn the_followers_of_a_standby_whose_source_was_rebuilt_count_nothing_twice() {
    let [old, rebuilt, standby, follower] = [(); 4].map(|()| Cluster::start(1));
    for cluster in [&old, &standby, &follower] {
        cluster.declare("stock", "counter");
    }
    old.increment_all(1, 100);
    standby.follow("old", "stock", &old, json!({"standby": true}));
    follower.follow("far", "stock", &standby, json!({}));
    follower.await_value("stock/0", Some("100"));
    let archive = old.path().join("archive");
    old.command(&format!("export {} --archive", archive.display()));
    rebuilt.command(&format!("import {}", archive.display()));
    standby.command("link remove old");
    standby.follow("dr", "stock", &rebuilt, json!({"standby": true}));
    for (cluster, name) in [(&standby, "dr"), (&follower, "far")] {
        cluster.await_difference(name);
        cluster.command_ending(1, &format!("link repair {name} --keep both"));
        cluster.command(&format!("link repair {name} --keep source"));
        assert_eq!([rebuilt.counts(1), cluster.counts(1)], [["100"]; 2]);
    }
    old.increment_all(1, 2);
    standby.follow("old", "stock", &old, json!({"standby": true}));
    standby.await_difference("old");
    assert_eq!(standby.counts(1), ["100"]);
}

#[test]
fn the_standby_of_a_repaired_hub_keeps_the_dropped_keys_and_stops() {
    let [hub, north, south, standby] = [3, 1, 1, 1].map(Cluster::start);
    standby.follow("dr", "b", &hub, json!({"standby": true}));
    for (name, shop) in [("north", &north), ("south", &south)] {
        shop.write(&format!("b/{name}"), "v");
        hub.follow(name, "b", shop, json!({"standby": true}));
        standby.await_value(&format!("b/{name}"), Some("v"));
    }
    hub.command("link remove south");
    hub.command("link repair north --keep source");
    standby.await_difference("dr");
    assert_eq!(standby.get(0, "/v1/kv/b/south").text(), "v");
    // With a link of its own, it would hear of a delete.
    standby.follow("south", "b", &south, json!({"standby": true}));
    standby.await_following("dr");
    standby.command("link remove south");
    standby.command("link repair dr --keep source");
    assert_eq!(standby.contents("b"), north.contents("b"));
}
