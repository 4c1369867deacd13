//! The commands for several regions, on real nodes.

use crate::support::{Cluster, eventually, run};

/// Runs a command that must succeed, and returns all that it has printed.
fn annulus(cluster: &Cluster, command: &str) -> String {
    let urls = cluster.urls();
    let arguments: Vec<&str> = command.split(' ').chain(["--url", &urls]).collect();
    let output = run(&arguments);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "annulus {command}: {text}");
    text
}

#[test]
fn the_advice_moves_a_bucket_to_its_readers() {
    let cluster = Cluster::start_with(3, &["--region", "eu"]);
    annulus(&cluster, "ring set n3 --region us --yes --wait");
    eventually("a warning", || {
        annulus(&cluster, "status").contains(r#"n3 is alone in region "us""#)
    });
    eventually("the declaration", || {
        cluster.put(0, "/v1/buckets/carts", br#"{"regions":{"eu":1}}"#).status == 200
    });
    assert_eq!(cluster.put(0, "/v1/kv/carts/eve", b"bread").status, 204);
    let mut far = cluster.connect(2);
    // A node begins to count up to a second after it has heard of a second region.
    eventually("enough traffic for advice", || {
        for _ in 0..550 {
            let read = far.request("GET", "/v1/kv/carts/eve", &[], b"").unwrap();
            assert_eq!(read.header("annulus-region"), Some("eu"));
        }
        !annulus(&cluster, "ring advise").contains("too little traffic")
    });
    let is_settled = |node| cluster.get(node, "/v1/cluster/changes").json()["changes"][0]["state"] == "settled";
    eventually("the ring to settle", || (0..cluster.count()).all(is_settled));

    let advice = annulus(&cluster, "ring advise");
    let row = advice.lines().find(|line| line.starts_with("carts")).unwrap();
    assert_eq!(
        row.split_whitespace().take(3).collect::<Vec<_>>(),
        ["carts", "eu=1", "us=1"]
    );
    annulus(&cluster, "ring advise --apply carts --yes --wait");
    let read = cluster.get(2, "/v1/kv/carts/eve");
    assert_eq!(
        (read.text().as_str(), read.header("annulus-region")),
        ("bread", Some("us"))
    );
}
