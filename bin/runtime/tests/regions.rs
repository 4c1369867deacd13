//! Tests connections to other regions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_coordinator::Durability;
use annulus_membership::Gossip;
use annulus_protocol::{Delta, DeltaKind, PeerWrite, WireKey};
use annulus_ring::{Bucket, Key, Placement};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::*;

fn incompressible(bytes: usize) -> Bytes {
    let words = (0..bytes.div_ceil(8)).flat_map(|word| xxh3_64(&word.to_le_bytes()).to_le_bytes());
    words.take(bytes).collect()
}

#[test]
fn only_what_goes_to_another_region_is_delayed() {
    run(async {
        let regions = |latency| CrossRegionSettings {
            latency,
            ..CrossRegionSettings::default()
        };
        let short = Duration::from_millis(50);
        let a = Peer::run(Fake::new("a"), regions(short)).await;
        let b = Peer::run(Fake::in_another_region("b"), regions(short)).await;
        let began = Instant::now();
        a.connections.connect(anyone(format!("127.0.0.1:{}", b.port)));
        a.arrives(|inputs| ups(inputs) == 1).await;
        assert!(began.elapsed() >= 2 * short, "a handshake goes there and back");
        let sent = Instant::now();
        a.connections.send(b.id(), &Message::HintTaken { sequence: 1 });
        b.arrives(|inputs| messages(inputs) == 1).await;
        assert!(sent.elapsed() >= short);
        assert_eq!(a.connections.gauges(), (1, 0));

        let long = Duration::from_secs(60);
        let (c, d) = (
            Peer::run(Fake::in_another_region("c"), regions(long)).await,
            Peer::run(Fake::in_another_region("d"), regions(long)).await,
        );
        c.connections.connect(anyone(format!("127.0.0.1:{}", d.port)));
        c.arrives(|inputs| ups(inputs) == 1).await;
        c.connections.send(d.id(), &Message::HintTaken { sequence: 1 });
        d.arrives(|inputs| messages(inputs) == 1).await;
        assert!(began.elapsed() < long);
    });
}

fn gossip(sequence: u64) -> Message {
    let gossip = Gossip {
        clock: annulus_causality::Instant::from_nanos(sequence),
        incarnation: 1,
        cluster: None,
        hears_you: true,
        pace: annulus_membership::Pace::Regular,
        advertised: Default::default(),
        members_fingerprint: 0,
        members: None,
        formation: None,
    };
    Message::Gossip {
        wall_millis: sequence,
        gossip: Box::new(gossip),
        silent: Vec::new(),
        consumers_fingerprint: 0,
        is_epoch_confirmed: false,
        is_full: false,
        regions: None,
        revocations_fingerprint: 0,
        losses: Default::default(),
        has_hints: false,
        vouching: Default::default(),
    }
}

fn heartbeats(inputs: &[Input]) -> Vec<u64> {
    let heartbeats = inputs.iter().filter_map(|input| match input {
        Input::Heartbeat { heartbeat, .. } => Some(heartbeat.wall_millis),
        _ => None,
    });
    heartbeats.collect()
}

/// An address that leads to this port. What is sent there arrives at 160 kB per second.
async fn thin_path_to(port: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::task::spawn_local(async move {
        let (from, _) = listener.accept().await.unwrap();
        let (mut from, mut back) = from.into_split();
        let (mut answers, mut onward) = TcpStream::connect(("127.0.0.1", port)).await.unwrap().into_split();
        tokio::task::spawn_local(async move { tokio::io::copy(&mut answers, &mut back).await });
        let mut part = [0; 1600];
        loop {
            let length = from.read(&mut part).await.unwrap();
            onward.write_all(&part[..length]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    address.to_string()
}

#[test]
fn heartbeats_to_another_region_do_not_wait_behind_values() {
    run(async {
        let a = Peer::start("a", 1).await;
        let b = Peer::run(Fake::in_another_region("b"), CrossRegionSettings::default()).await;
        a.connections.connect(anyone(thin_path_to(b.port).await));
        b.connections.connect(anyone(format!("127.0.0.1:{}", a.port)));
        a.arrives(|inputs| ups(inputs) == 1).await;
        b.arrives(|inputs| ups(inputs) == 1).await;
        let value = Message::Metadata(incompressible(1 << 20));
        (0..32).for_each(|_| _ = a.connections.send(b.id(), &value));
        let mut arrived = Vec::new();
        for sequence in 1..=10 {
            a.connections.send(b.id(), &gossip(sequence));
            let next = b.arrives(|inputs| !heartbeats(inputs).is_empty());
            arrived.extend(tokio::time::timeout(Duration::from_secs(5), next).await.unwrap());
        }
        assert_eq!(heartbeats(&arrived), Vec::from_iter(1..=10));
        assert_eq!(messages(&arrived), 0, "the gossip itself is behind the values");
    });
}

fn write(hint_for: Option<NodeId>) -> Message {
    let at = WireKey {
        placement: Placement::anywhere(3),
        divisions: 0,
        bucket: Bucket::parse("b").unwrap(),
        key: Key::parse("k").unwrap(),
    };
    let delta = Delta {
        kind: DeltaKind::Write,
        at,
        dots: Default::default(),
        object: Default::default(),
    };
    Message::Write(PeerWrite {
        request: 1,
        deadline: annulus_causality::Instant::ZERO,
        epoch: 1,
        durability: Durability::Disk,
        hint_for,
        delta: Arc::new(delta),
        abridged: None,
        inquiry: None,
    })
}

#[test]
fn a_full_connection_to_another_region_stays_up_and_leaves_out_copies() {
    run(async {
        let regions = CrossRegionSettings {
            bandwidth: 1 << 20,
            ..CrossRegionSettings::default()
        };
        let a = Peer::run(Fake::new("a"), regions.clone()).await;
        let b = Peer::start("b", 1).await;
        let c = Peer::run(Fake::in_another_region("c"), CrossRegionSettings::default()).await;
        a.connections.connect(anyone(format!("127.0.0.1:{}", b.port)));
        a.connections.connect(anyone(thin_path_to(c.port).await));
        a.arrives(|inputs| ups(inputs) == 2).await;
        let value = Message::Metadata(incompressible(1 << 20));
        let begun = std::time::Instant::now();
        for _ in 0..40 {
            a.connections.send(b.id(), &value);
            a.connections.send(c.id(), &value);
        }
        let told = a.arrives(|inputs| !inputs.is_empty()).await;
        let is_about_c = |input: &Input| matches!(input, Input::ConnectionFull { peer, pause } if *peer == c.id() && *pause > Duration::from_millis(500));
        // The node is told again if the pause ends while this test still sends.
        let pauses = 1 + begun.elapsed().as_millis() as usize / 500;
        assert!(told.iter().all(is_about_c) && told.len() <= pauses, "{told:?}");
        assert!(
            a.connections.send(b.id(), &write(None)) > 0,
            "only connections to other regions do this"
        );
        assert_eq!(a.connections.send(c.id(), &write(None)), 0);
        assert!(
            a.connections.send(c.id(), &write(Some(b.id()))) > 0,
            "nobody else has a hint"
        );
        let traffic = regions.cross_region.to("there");
        assert_eq!(traffic.left_out.get(), 1);
        assert!(traffic.queued.get() > 40 << 20);
        assert_eq!(a.connections.gauges().0, 2);
    });
}

#[test]
fn values_for_another_region_are_compressed() {
    run(async {
        let regions = CrossRegionSettings::default();
        let a = Peer::run(Fake::new("a"), regions.clone()).await;
        let b = Peer::run(Fake::in_another_region("b"), CrossRegionSettings::default()).await;
        a.connections.connect(anyone(format!("127.0.0.1:{}", b.port)));
        a.arrives(|inputs| ups(inputs) == 1).await;
        let text = Bytes::from("so much depends upon ".repeat(50_000));
        let sent = [text, incompressible(1_000_000), Bytes::from_static(b"short")].map(Message::Metadata);
        sent.iter().for_each(|message| _ = a.connections.send(b.id(), message));
        let arrived = b.arrives(|inputs| messages(inputs) == 3).await;
        let received = arrived.into_iter().filter_map(|input| match input {
            Input::Message { message, .. } => Some(message),
            _ => None,
        });
        assert!(received.eq(sent));
        let traffic = regions.cross_region.to("there");
        assert!(traffic.queued.get() > 2_000_000);
        assert!(traffic.sent.get() < 1_100_000, "{traffic:?}");
    });
}
