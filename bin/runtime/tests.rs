//! Tests connections and acceptors over real loopback sockets, with a fake node.

#![allow(clippy::unwrap_used)]

mod panic;
mod regions;

use std::rc::Rc;

use annulus_membership::{Addressee, ClusterId, Contact, Hello, HelloError, MemberRecord, WallClock};
use annulus_node::{Input, MetricsSnapshot};
use annulus_protocol::{Handshake, MAX_FRAME_BYTES, Message, Opening, append_frame};
use annulus_ring::{Capacity, Member, NodeId, NodeName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::NodeView;
use super::acceptor::Acceptor;
use super::connections::{Connections, CrossRegionSettings};
use super::inbox::Inbox;

struct Fake {
    name: NodeName,
    region: &'static str,
    incarnation: u64,
    cluster: ClusterId,
}

impl NodeView for Fake {
    fn call(&self, contact: &Contact) -> Option<Hello> {
        let to = contact.node.clone().map(|name| Addressee { name, is_in_ring: true });
        Some(Hello { to, ..self.hello() })
    }

    fn answer(&self, _: &Hello) -> Hello {
        self.hello()
    }

    fn check_call(&self, call: &Hello) -> Result<(), HelloError> {
        match &call.to {
            Some(to) if to.name != self.name => Err(HelloError::ForAnother {
                sought: to.name.clone(),
            }),
            _ => self.check(call),
        }
    }

    fn check_answer(&self, contact: &Contact, answer: &Hello) -> Result<(), HelloError> {
        let name = answer.record.member.name.clone();
        match &contact.node {
            Some(wanted) if *wanted != name => Err(HelloError::AnotherAnswers { name, cluster: None }),
            _ => self.check(answer),
        }
    }

    fn needs(&self, _: &Contact) -> bool {
        true
    }

    fn metrics_snapshot(&self) -> MetricsSnapshot {
        MetricsSnapshot::default()
    }
}

impl Fake {
    fn new(name: &str) -> Fake {
        Fake {
            name: NodeName::parse(name).unwrap(),
            region: "here",
            incarnation: 1,
            cluster: ClusterId([1; 16]),
        }
    }

    fn in_another_region(name: &str) -> Fake {
        Fake {
            region: "there",
            ..Fake::new(name)
        }
    }

    fn hello(&self) -> Hello {
        let member = Member {
            name: self.name.clone(),
            region: self.region.to_owned(),
            zone: "z".to_owned(),
            machine: None,
            capacity: Capacity::default(),
        };
        let (http, peer, version) = ("h:1".to_owned(), "p:1".to_owned(), "0".to_owned());
        Hello {
            cluster: Some(self.cluster),
            record: MemberRecord {
                member,
                http,
                peer,
                version,
                incarnation: self.incarnation,
            },
            machine: None,
            seen: None,
            witnessed: None,
            clock: annulus_causality::Instant::ZERO,
            wall: WallClock::default(),
            to: None,
        }
    }

    fn check(&self, hello: &Hello) -> Result<(), HelloError> {
        let (name, theirs) = (hello.record.member.name.clone(), hello.cluster.unwrap());
        if name == self.name {
            return Err(HelloError::Myself);
        }
        let address = hello.record.peer.clone();
        let ours = self.cluster;
        if theirs == ours {
            Ok(())
        } else {
            Err(HelloError::OtherCluster {
                name,
                address,
                theirs,
                ours,
            })
        }
    }
}

fn anyone(address: String) -> Contact {
    Contact { address, node: None }
}

fn node(name: &str, address: String) -> Contact {
    let node = Some(NodeName::parse(name).unwrap());
    Contact { address, node }
}

/// A fake node with its connections and its peer port.
struct Peer {
    node: Rc<Fake>,
    inbox: Rc<Inbox>,
    connections: Rc<Connections>,
    port: u16,
    _acceptor: Rc<Acceptor>,
}

impl Peer {
    async fn start(name: &str, cluster: u8) -> Peer {
        Peer::restart(name, cluster, 1).await
    }

    async fn restart(name: &str, cluster: u8, incarnation: u64) -> Peer {
        let node = Fake {
            incarnation,
            cluster: ClusterId([cluster; 16]),
            ..Fake::new(name)
        };
        Peer::run(node, CrossRegionSettings::default()).await
    }

    async fn run(node: Fake, regions: CrossRegionSettings) -> Peer {
        let node = Rc::new(node);
        let inbox = Rc::new(Inbox::default());
        let connections = Connections::new(Rc::clone(&inbox), node.clone(), regions, std::sync::Arc::default());
        // The wildcard address, so that the tests can reach this peer at several loopback addresses.
        let listener = Rc::new(TcpListener::bind("0.0.0.0:0").await.unwrap());
        let port = listener.local_addr().unwrap().port();
        let _acceptor = Acceptor::start(listener, Rc::clone(&connections));
        Peer {
            node,
            inbox,
            connections,
            port,
            _acceptor,
        }
    }

    fn id(&self) -> NodeId {
        NodeId::of(&self.node.name)
    }

    /// Collects inputs until `enough` accepts them.
    async fn arrives(&self, enough: impl Fn(&[Input]) -> bool) -> Vec<Input> {
        let mut inputs = Vec::new();
        while !enough(&inputs) {
            self.inbox.arrived().await;
            self.inbox.take(&mut inputs);
        }
        inputs
    }

    /// Connects to this peer as `who`.
    async fn opened_by(&self, who: &Fake) -> (TcpStream, Opening) {
        let mut socket = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        let mut out = Vec::new();
        Opening::Hello(who.hello()).append(&mut out).unwrap();
        socket.write_all(&out).await.unwrap();
        let mut handshake = Handshake::new();
        loop {
            if let Some(opening) = handshake.opening().unwrap() {
                return (socket, opening);
            }
            assert_ne!(socket.read_buf(handshake.space()).await.unwrap(), 0, "it answers");
        }
    }
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test);
}

fn messages(inputs: &[Input]) -> usize {
    inputs
        .iter()
        .filter(|input| matches!(input, Input::Message { .. }))
        .count()
}

fn ups(inputs: &[Input]) -> usize {
    inputs
        .iter()
        .filter(|input| matches!(input, Input::ConnectionUp { .. }))
        .count()
}

fn accepted(inputs: &[Input]) -> usize {
    inputs
        .iter()
        .filter(|input| matches!(input, Input::Accepted { .. }))
        .count()
}

/// Whether the other side has closed the connection, cleanly or not.
async fn is_closed(socket: &mut TcpStream) -> bool {
    matches!(socket.read(&mut [0; 64]).await, Ok(0) | Err(_))
}

async fn send(socket: &mut TcpStream, message: &Message) {
    let mut out = Vec::new();
    append_frame(&mut out, |payload| message.encode(payload)).unwrap();
    socket.write_all(&out).await.unwrap();
}

#[test]
fn two_addresses_of_one_peer_give_one_connection() {
    run(async {
        let (a, b) = (Peer::start("a", 1).await, Peer::start("b", 1).await);
        a.connections.connect(anyone(format!("127.0.0.1:{}", b.port)));
        a.connections.connect(anyone(format!("127.0.0.2:{}", b.port)));
        assert_eq!(ups(&a.arrives(|inputs| ups(inputs) == 1).await), 1);
        let sent: Vec<_> = (0..1000).map(|sequence| Message::HintTaken { sequence }).collect();
        sent.iter().for_each(|message| _ = a.connections.send(b.id(), message));
        let both = b
            .arrives(|inputs| messages(inputs) == sent.len() && accepted(inputs) == 2)
            .await;
        let received = both.into_iter().filter_map(|input| match input {
            Input::Message { from, message } if from == a.id() => Some(message),
            _ => None,
        });
        assert!(received.eq(sent));
        assert_eq!(
            (a.connections.gauges().0, a.inbox.len()),
            (1, 0),
            "the second address changed nothing"
        );
    });
}

/// The old process hangs, so nothing closes its connections.
#[test]
fn a_peer_that_was_replaced_at_another_address_gets_the_connection() {
    run(async {
        let (a, old) = (Peer::start("a", 1).await, Peer::start("b", 1).await);
        a.connections.connect(anyone(format!("127.0.0.1:{}", old.port)));
        a.arrives(|inputs| ups(inputs) == 1).await;
        let new = Peer::restart("b", 1, 2).await;
        a.connections.connect(anyone(format!("127.0.0.1:{}", new.port)));
        let inputs = a.arrives(|inputs| ups(inputs) == 1).await;
        assert!(
            matches!(inputs[0], Input::ConnectionDown { peer } if peer == old.id()),
            "{inputs:?}"
        );
        a.connections.send(new.id(), &Message::HintTaken { sequence: 1 });
        assert_eq!(messages(&new.arrives(|inputs| messages(inputs) == 1).await), 1);
    });
}

#[test]
fn own_addresses_are_ignored_and_a_closing_peer_is_noticed() {
    run(async {
        let (a, b) = (Peer::start("a", 1).await, Peer::start("b", 1).await);
        a.connections.connect(anyone(format!("127.0.0.1:{}", a.port)));
        a.connections.connect(anyone(format!("127.0.0.1:{}", b.port)));
        let up = a.arrives(|inputs| ups(inputs) == 1).await;
        assert!(
            matches!(up.last(), Some(Input::ConnectionUp { hello }) if hello.record.id() == b.id()),
            "{up:?}"
        );
        b._acceptor.close().await;
        let down = a.arrives(|inputs| !inputs.is_empty()).await;
        assert!(
            matches!(&down[..], [Input::ConnectionDown { peer }] if *peer == b.id()),
            "{down:?}"
        );
        a.connections.close().await;
        assert_eq!(
            Rc::strong_count(&a.connections),
            2,
            "only the test and the acceptor still hold the links"
        );
    });
}

/// The port of `b` leads to `c` for a while, as after a container has got the address of another one.
#[test]
fn an_address_that_leads_to_another_node_is_dialled_again_until_the_wanted_one_answers() {
    run(async {
        let (a, b, c) = (
            Peer::start("a", 1).await,
            Peer::start("b", 1).await,
            Peer::start("c", 1).await,
        );
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let leads_to = Rc::new(std::cell::Cell::new(c.port));
        let to = Rc::clone(&leads_to);
        tokio::task::spawn_local(async move {
            loop {
                let (mut from, _) = listener.accept().await.unwrap();
                let mut onward = TcpStream::connect(("127.0.0.1", to.get())).await.unwrap();
                tokio::task::spawn_local(async move { tokio::io::copy_bidirectional(&mut from, &mut onward).await });
            }
        });
        a.connections.connect(node("b", address.to_string()));
        let failed = a.arrives(|inputs| !inputs.is_empty()).await;
        assert!(
            matches!(&failed[0], Input::Unreached { reason, answer: Some(answer), .. }
                if reason == "c answers there" && answer.record.id() == c.id()),
            "{failed:?}"
        );
        assert_eq!(c.inbox.len(), 0, "c learns nothing from a call for b");
        leads_to.set(b.port);
        a.arrives(|inputs| ups(inputs) == 1).await;
        a.connections.send(b.id(), &Message::HintTaken { sequence: 1 });
        assert_eq!(messages(&b.arrives(|inputs| messages(inputs) == 1).await), 1);
    });
}

/// No name server knows `b`, as in a cluster manager that publishes only nodes that are ready.
#[test]
fn a_peer_without_a_name_is_reached_where_it_called_from() {
    run(async {
        let (a, b) = (Peer::start("a", 1).await, Peer::start("b", 1).await);
        a.connections.connect(node("b", format!("b.invalid:{}", b.port)));
        b.connections.connect(node("a", format!("127.0.0.1:{}", a.port)));
        a.arrives(|inputs| ups(inputs) == 1).await;
    });
}

/// The first connection to this address leads back to `a`, as through the address of a service with several nodes.
#[test]
fn an_address_that_leads_to_the_node_itself_is_dialled_again() {
    run(async {
        let (a, b) = (Peer::start("a", 1).await, Peer::start("b", 1).await);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let ports = [a.port, a.port, b.port];
        tokio::task::spawn_local(async move {
            for port in ports.into_iter().cycle() {
                let (mut from, _) = listener.accept().await.unwrap();
                let mut onward = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                tokio::task::spawn_local(async move { tokio::io::copy_bidirectional(&mut from, &mut onward).await });
            }
        });
        a.connections.connect(anyone(address.to_string()));
        let up = a.arrives(|inputs| ups(inputs) == 1).await;
        assert!(
            matches!(up.last(), Some(Input::ConnectionUp { hello }) if hello.record.id() == b.id()),
            "{up:?}"
        );
    });
}

#[test]
fn a_leaving_node_still_hears_what_its_peers_have_sent() {
    run(async {
        let (a, b) = (Peer::start("a", 1).await, Peer::start("b", 1).await);
        a.connections.connect(anyone(format!("127.0.0.1:{}", b.port)));
        a.arrives(|inputs| ups(inputs) == 1).await;
        let send = |sequence| a.connections.send(b.id(), &Message::HintTaken { sequence });
        send(0);
        let first = b.arrives(|inputs| messages(inputs) == 1).await;
        assert_eq!(messages(&first), 1);
        (1..1000).for_each(|sequence| _ = send(sequence));
        b._acceptor.leave().await;
        assert_eq!(messages(&b.arrives(|inputs| !inputs.is_empty()).await), 999);
        let down = a.arrives(|inputs| !inputs.is_empty()).await;
        assert!(
            matches!(&down[..], [Input::ConnectionDown { peer }] if *peer == b.id()),
            "{down:?}"
        );
    });
}

#[test]
fn a_node_of_another_cluster_is_told_why_it_is_refused() {
    run(async {
        let a = Peer::start("a", 1).await;
        let stranger = Fake {
            cluster: ClusterId([2; 16]),
            ..Fake::new("x")
        };
        let (mut socket, opening) = a.opened_by(&stranger).await;
        assert!(matches!(opening, Opening::Refused(refused) if refused.reason().contains("they do not mix")));
        assert!(is_closed(&mut socket).await);
        assert_eq!(a.inbox.len(), 0, "a refused peer must not reach the node");
    });
}

#[test]
fn garbage_closes_only_its_own_connection() {
    run(async {
        let (a, b) = (Peer::start("a", 1).await, Peer::start("b", 1).await);
        let (mut good, _) = a.opened_by(&b.node).await;
        let mut stranger = TcpStream::connect(("127.0.0.1", a.port)).await.unwrap();
        stranger.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        assert!(is_closed(&mut stranger).await);
        let other = Fake::new("c");
        for garbage in [
            &(MAX_FRAME_BYTES + 1).to_le_bytes()[..],
            &[0; 8],
            &[1, 0, 0, 0, 9, 9, 9, 9, 9],
        ] {
            let (mut bad, _) = a.opened_by(&other).await;
            bad.write_all(garbage).await.unwrap();
            bad.write_all(&[0; 8]).await.unwrap();
            assert!(is_closed(&mut bad).await, "{garbage:?}");
        }
        send(&mut good, &Message::HintTaken { sequence: 1 }).await;
        assert_eq!(messages(&a.arrives(|inputs| messages(inputs) > 0).await), 1);
    });
}

#[test]
fn a_message_on_a_new_connection_closes_the_peers_older_one() {
    run(async {
        let (a, b) = (Peer::start("a", 1).await, Peer::start("b", 1).await);
        let (mut older, _) = a.opened_by(&b.node).await;
        send(&mut older, &Message::HintTaken { sequence: 1 }).await;
        a.arrives(|inputs| messages(inputs) == 1).await;
        let (mut newer, _) = a.opened_by(&b.node).await;
        send(&mut newer, &Message::HintTaken { sequence: 2 }).await;
        assert!(is_closed(&mut older).await);
        send(&mut newer, &Message::HintTaken { sequence: 3 }).await;
        assert_eq!(messages(&a.arrives(|inputs| messages(inputs) == 2).await), 2);
    });
}
