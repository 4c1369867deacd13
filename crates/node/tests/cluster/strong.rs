//! Strong buckets. Bucket `b` is one in all these tests.

mod declarations;
mod disks;
mod elections;
mod feeds;
mod moves;
mod requests;

use std::time::Duration;

use annulus_api as api;
use annulus_coordinator::{
    Action, Answer, BucketSpec, Condition, Consistency, Failure, Idempotency, Line, LineResult, NewValue, Outcome,
    Request, Transacted, Transaction,
};
use annulus_ring::{Group, Key, NodeId, Placement};

use crate::testbed::{SECOND, World, bucket, id};

/// Few groups make the tests quick.
const GROUPS: u16 = 8;

/// Tags in different groups, of which there is one for each.
fn tags() -> Vec<String> {
    let group = |tag: &String| {
        Group::of(
            Placement::anywhere(3).strong(),
            &bucket(),
            &Key::parse(tag.clone()).unwrap(),
        )
        .index
    };
    let in_group = |index| {
        (0..)
            .map(|number| format!("t{number}"))
            .find(|tag| group(tag) == index)
            .unwrap()
    };
    (0..=u8::MAX).step_by(256 / usize::from(GROUPS)).map(in_group).collect()
}

/// A key in the first group.
fn key(name: &str) -> String {
    format!("{{{}}}/{name}", tags()[0])
}

fn spec() -> BucketSpec {
    BucketSpec {
        consistency: Some(Consistency::Strong),
        ..BucketSpec::default()
    }
}

fn line(key: &str, action: Action) -> Line {
    Line {
        key: Key::parse(key.to_owned()).unwrap(),
        condition: None,
        action,
        ttl: None,
        expires: None,
    }
}

fn put(key: &str, value: &str) -> Line {
    line(
        key,
        Action::Put(NewValue {
            value: value.to_owned().into(),
            content_type: None,
            meta: Vec::new(),
        }),
    )
}

fn if_at(revision: u64, line: Line) -> Line {
    Line {
        condition: Some(Condition::Match(vec![revision.into()])),
        ..line
    }
}

fn lock(key: &str, ttl: Duration) -> Line {
    Line {
        condition: Some(Condition::Absent),
        ttl: Some(ttl),
        ..put(key, "held")
    }
}

fn transaction(lines: Vec<Line>) -> Transaction {
    Transaction {
        bucket: bucket(),
        lines,
        timeout: None,
        idempotency: None,
    }
}

fn request(lines: Vec<Line>) -> Request {
    Request::Transaction(Box::new(transaction(lines)))
}

fn once(key: u128, request: u128, lines: Vec<Line>) -> Request {
    let idempotency = Some(Idempotency {
        key,
        request,
        lifetime: 60 * SECOND,
    });
    Request::Transaction(Box::new(Transaction {
        idempotency,
        ..transaction(lines)
    }))
}

fn outcome<T: std::fmt::Debug>(result: Result<T, Failure>) -> Outcome {
    match result {
        Err(Failure::NoLeader { outcome, .. }) => outcome,
        other => panic!("{other:?}"),
    }
}

impl World {
    /// A cluster with a strong bucket, whose leaders are the preferred ones.
    fn strong(count: usize) -> World {
        World::strong_as(count, spec())
    }

    fn strong_as(count: usize, spec: BucketSpec) -> World {
        let mut world = World::with(count, |settings| settings.strong_groups = GROUPS);
        world.ask(id("n1"), crate::testbed::declaring(bucket(), spec)).unwrap();
        world.advance(4 * SECOND);
        world
    }

    fn run_request(&mut self, node: NodeId, request: Request) -> Result<Transacted, Failure> {
        match self.ask(node, request)? {
            Answer::Transacted(transacted) => Ok(*transacted),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the revision.
    fn write(&mut self, node: NodeId, line: Line) -> Result<u64, Failure> {
        Ok(self.run_request(node, request(vec![line]))?.revision.unwrap())
    }

    fn read(&mut self, node: NodeId, key: &str) -> Result<Option<String>, Failure> {
        Ok(
            match self
                .run_request(node, request(vec![line(key, Action::Get)]))?
                .results
                .remove(0)
            {
                LineResult::Found(version) => Some(String::from_utf8(version.value.to_vec()).unwrap()),
                _ => None,
            },
        )
    }

    /// Gives a key in each group this value.
    fn write_all(&mut self, node: NodeId, value: &str) {
        tags()
            .iter()
            .for_each(|tag| _ = self.write(node, put(tag, value)).unwrap());
    }

    fn assert_all(&mut self, node: NodeId, value: &str) {
        for tag in tags() {
            assert_eq!(self.read(node, &tag), Ok(Some(value.to_owned())), "{tag}");
        }
    }

    fn location(&mut self, node: NodeId, key: &str) -> api::Location {
        match self.look(node, Request::Locate(bucket(), Key::parse(key.to_owned()).unwrap())) {
            Ok(Answer::Located(location)) => location,
            other => panic!("{other:?}"),
        }
    }

    /// The leader of the first group, and its other owners.
    fn roles(&mut self) -> (NodeId, Vec<NodeId>) {
        let location = self.location(self.any_running().unwrap(), &key("any"));
        let leader = id(&location.group.unwrap().leader.unwrap());
        let owners = location.owners.iter().map(|name| id(name));
        (leader, owners.filter(|owner| *owner != leader).collect())
    }

    fn groups(&mut self, node: NodeId) -> api::Groups {
        match self.look(node, Request::Replication) {
            Ok(Answer::Replication(view)) => view.groups.unwrap(),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn isolate(&mut self, node: NodeId) {
        self.nodes()
            .into_iter()
            .filter(|other| *other != node)
            .for_each(|other| self.cut(node, other));
    }
}
