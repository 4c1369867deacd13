//! Copies with a lineage, as data format 6 has stored them. Each line of `format_6.txt` has a value that a node of that format has shown, and
//! the counter. In many of them, two owners have stored a copy and its original at the same time.

use annulus_causality::{Object, Reader};

use super::Node;

#[test]
fn stored_counters_keep_their_values_and_no_follower_shows_another() {
    let (mut refused, mut taken) = (0, 0);
    for line in include_str!("format_6.txt").lines() {
        let (value, hex) = line.split_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes = Vec::from_iter((0..hex.len()).step_by(2).map(byte));
        let [mut hub, mut follower] = [9, 10].map(|cluster| Node::new(cluster, 1));
        hub.object = Object::decode(&mut Reader::new(bytes.into())).unwrap();
        assert_eq!(hub.value().to_string(), value, "{:?}", hub.object);
        if follower.hear(&hub) {
            assert_eq!(follower.value(), hub.value(), "{:?}", hub.object);
            taken += 1;
        } else {
            refused += 1;
        }
    }
    assert!(refused > 0 && taken > 0);
}
