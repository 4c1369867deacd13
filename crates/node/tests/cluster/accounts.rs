//! All nodes agree on the accounts, and nothing that has ended comes back.

use std::num::NonZeroU64;

use annulus_coordinator::{
    AccessAnswer, AccessChanged, AccessRequest, AccountName, AccountSettings, Answer, ConsumerName, ConsumerSpec,
    Failure, May, Outcome, Reply, Request, Right, Rights, Serial, TokenHash,
};
use annulus_ring::NodeId;

use crate::testbed::DECISIONS;
use crate::testbed::{SECOND, World, YEAR_MILLIS, bucket, id};

fn name(text: &str) -> AccountName {
    AccountName::parse(text).unwrap()
}

fn access(request: AccessRequest) -> Request {
    Request::Access(Box::new(request))
}

/// Tokens and settings are told apart by small numbers.
pub(crate) fn put_request(account: &str, token: u8, number: u64) -> Request {
    let mut settings = AccountSettings::default();
    settings.limits.requests = NonZeroU64::new(number);
    access(AccessRequest::Put {
        name: name(account),
        settings,
        token: TokenHash([token; 32]),
        condition: None,
    })
}

fn new_token(token: u8) -> Request {
    access(AccessRequest::ReplaceToken(name("a"), TokenHash([token; 32])))
}

fn removal() -> Request {
    access(AccessRequest::Remove(name("a")))
}

fn changed(reply: Reply) -> AccessChanged {
    match reply {
        Ok(Answer::Access(answer)) => match *answer {
            AccessAnswer::Changed(change) => change,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

/// The tokens that a node accepts, with the numbers of their settings.
fn accepted(world: &World, node: NodeId) -> Vec<(u8, u64)> {
    let access = world.node(node).access();
    let valid = access
        .accounts
        .iter()
        .filter(|(_, view)| access.is_current && !view.is_expired);
    let number = |settings: &AccountSettings| settings.limits.requests.map_or(0, NonZeroU64::get);
    valid
        .map(|(token, view)| (token.0[0], number(&view.settings)))
        .collect()
}

#[track_caller]
fn assert_all_accept(world: &World, expected: &[(u8, u64)]) {
    for node in world.nodes() {
        assert_eq!(accepted(world, node), expected, "at {node}");
    }
}

/// n1 and n2 each take a request before they hear of the other one.
fn at_once(world: &mut World, first: Request, second: Request) -> [Reply; 2] {
    world.is_stepwise = true;
    let clients = [world.send(id("n1"), first), world.send(id("n2"), second)];
    world.is_stepwise = false;
    world.advance(SECOND);
    clients.map(|client| world.reply(client).unwrap())
}

fn with_account() -> World {
    let mut world = World::formed(3);
    changed(world.ask(id("n1"), put_request("a", 1, 10)));
    world
}

#[test]
fn a_change_applies_at_all_nodes_when_it_is_confirmed() {
    let mut world = World::formed(3);
    world.join("n4");
    world.advance(3 * SECOND);
    for (request, expected) in [
        (put_request("a", 1, 10), &[(1, 10)][..]),
        (put_request("a", 2, 20), &[(1, 20)]),
        (new_token(3), &[(3, 20)]),
        (removal(), &[]),
        (put_request("a", 4, 0), &[(4, 0)]),
    ] {
        assert_eq!(changed(world.ask(id("n2"), request)).unreached, [""; 0]);
        assert_all_accept(&world, expected);
    }
}

#[test]
fn an_edit_does_not_bring_back_the_token_of_a_removed_account() {
    for edit in [put_request("a", 2, 20), new_token(2)] {
        let mut world = with_account();
        world.ahead.insert(id("n2"), 20_000);
        let creates = edit == put_request("a", 2, 20);
        let [removed, edited] = at_once(&mut world, removal(), edit);
        changed(removed);
        // After the removal, a PUT adds another account, with the token that it brings.
        let is_added = creates && !world.node(id("n1")).access().accounts.is_empty();
        assert!(
            edited.is_ok() || matches!(edited, Err(Failure::NoSuchAccount { .. })),
            "{edited:?}"
        );
        assert_all_accept(&world, if is_added { &[(2, 20)] } else { &[] });
    }
}

#[test]
fn an_edit_does_not_restore_a_replaced_token() {
    let mut world = with_account();
    world.ahead.insert(id("n2"), 20_000);
    let replies = at_once(&mut world, new_token(2), put_request("a", 3, 20));
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    assert_all_accept(&world, &[(2, 20)]);
}

#[test]
fn of_two_administrators_who_add_the_same_account_only_one_gets_a_token() {
    let mut world = World::formed(3);
    let replies = at_once(&mut world, put_request("a", 2, 20), put_request("a", 3, 30));
    let [one, other] = replies.map(|reply| changed(reply).account.unwrap().1);
    assert_eq!(one, other);
    assert_all_accept(&world, &[if one.0[0] == 2 { (2, 30) } else { (3, 20) }]);
}

#[test]
fn changes_apply_in_their_order_whatever_the_clocks_show() {
    let mut world = World::formed(3);
    world.ahead.extend([(id("n1"), YEAR_MILLIS), (id("n2"), -YEAR_MILLIS)]);
    world.advance(2 * SECOND);
    changed(world.ask(id("n1"), put_request("a", 1, 10)));
    changed(world.ask(id("n2"), new_token(2)));
    assert_all_accept(&world, &[(2, 10)]);
    changed(world.ask(id("n2"), removal()));
    changed(world.ask(id("n2"), put_request("a", 3, 30)));
    assert_all_accept(&world, &[(3, 30)]);
}

#[test]
fn a_node_that_is_cut_off_judges_no_token_and_follows_when_it_returns() {
    let mut world = with_account();
    world.cut(id("n1"), id("n3"));
    world.cut(id("n2"), id("n3"));
    assert_eq!(changed(world.ask(id("n1"), removal())).unreached, ["n3"]);
    assert!(!world.node(id("n3")).access().is_current);
    let refused = world.ask(id("n3"), put_request("b", 2, 20)).unwrap_err();
    assert_eq!(refused.outcome(), Outcome::None);
    let serial: Serial = "ab".parse().unwrap();
    let alone = world.ask(id("n3"), access(AccessRequest::Revoke(serial.clone())));
    assert_eq!(alone.unwrap_err().outcome(), Outcome::Unknown);
    assert!(world.node(id("n3")).access().revoked.contains(&serial));
    world.heal();
    world.advance(SECOND);
    assert_all_accept(&world, &[]);
    assert!(world.node(id("n1")).access().revoked.contains(&serial));
}

#[test]
fn a_node_that_was_down_or_has_lost_its_disk_judges_no_token_before_it_has_compared() {
    for loses_disk in [false, true] {
        let mut world = with_account();
        world.kill(id("n3"));
        if loses_disk {
            world.wipe(id("n3"));
        }
        changed(world.ask(id("n1"), new_token(2)));
        world.watch.lose = vec![DECISIONS];
        world.start(id("n3"));
        world.advance(SECOND);
        assert!(!world.node(id("n3")).access().is_current);
        world.watch.lose.clear();
        world.advance(SECOND);
        assert_all_accept(&world, &[(2, 10)]);
    }
}

#[test]
fn accounts_survive_a_power_loss_of_all_nodes() {
    let mut world = with_account();
    world.nodes().into_iter().for_each(|node| world.kill(node));
    world.nodes().into_iter().for_each(|node| world.start(node));
    world.advance(3 * SECOND);
    assert_all_accept(&world, &[(1, 10)]);
}

#[test]
fn an_account_expires_by_the_clusters_time() {
    let mut world = World::formed(3);
    let settings = AccountSettings {
        expires: Some(world.time(id("n1")).wall_millis + 5000),
        ..AccountSettings::default()
    };
    let request = AccessRequest::Put {
        name: name("a"),
        settings,
        token: TokenHash([1; 32]),
        condition: None,
    };
    changed(world.ask(id("n1"), access(request)));
    world.ahead.insert(id("n2"), YEAR_MILLIS);
    world.advance(3 * SECOND);
    assert_all_accept(&world, &[(1, 0)]);
    world.ahead.insert(id("n2"), -YEAR_MILLIS);
    world.advance(3 * SECOND);
    assert_all_accept(&world, &[]);
}

#[test]
fn a_removal_can_be_repeated_until_it_is_confirmed() {
    let mut world = World::formed(3);
    let isolate = |world: &mut World| ["n1", "n2"].map(|other| world.cut(id(other), id("n3")));
    isolate(&mut world);
    changed(world.ask(id("n1"), put_request("a", 1, 10)));
    let ignorant = world.ask(id("n3"), removal());
    assert!(matches!(ignorant, Err(Failure::NoLeader { .. })), "{ignorant:?}");
    world.heal();
    world.advance(3 * SECOND);
    isolate(&mut world);
    world.ask(id("n3"), removal()).unwrap_err();
    world.heal();
    world.advance(3 * SECOND);
    assert_eq!(changed(world.ask(id("n3"), removal())).unreached, [""; 0]);
    assert_all_accept(&world, &[]);
}

#[test]
fn a_node_outside_the_ring_is_named_but_makes_no_majority() {
    let mut world = with_account();
    world.join("n4");
    world.advance(3 * SECOND);
    world.pause(id("n4"));
    assert_eq!(changed(world.ask(id("n1"), new_token(2))).unreached, ["n4"]);
    world.resume(id("n4"));
    world.advance(3 * SECOND);
    world.kill(id("n2"));
    world.kill(id("n3"));
    assert_eq!(world.ask(id("n1"), removal()).unwrap_err().outcome(), Outcome::None);
    assert_eq!(accepted(&world, id("n4")), [(2, 10)]);
}

#[test]
fn two_nodes_that_have_missed_a_removal_do_not_vouch_for_each_other() {
    let mut world = World::formed(5);
    changed(world.ask(id("n1"), put_request("a", 1, 10)));
    let late = [id("n4"), id("n5")];
    late.into_iter().for_each(|node| world.kill(node));
    changed(world.ask(id("n1"), removal()));
    world.watch.lose = vec![DECISIONS];
    late.into_iter().for_each(|node| world.start(node));
    world.advance(SECOND);
    assert_eq!(late.map(|node| accepted(&world, node)), [[], []]);
}

#[test]
fn an_account_leaves_room_for_the_consumers_of_others() {
    let mut world = World::formed(1);
    let mut add = |prefix: &'static str, number: usize| {
        let name = ConsumerName::parse(&format!("{prefix}{number}")).unwrap();
        let spec = ConsumerSpec {
            bucket: bucket(),
            prefix: Some(prefix.into()),
            part: None,
            token: None,
        };
        let request = reader_of(prefix).permit(Request::PutConsumer(name, spec));
        world.ask(id("n1"), request.unwrap()).is_ok()
    };
    assert_eq!((0..300).filter(|&number| add("greedy", number)).count(), 128);
    assert!(add("greedy", 0) && add("other", 0));
}

fn reader_of(prefix: &'static str) -> Rights {
    let right = Right {
        bucket: Some(bucket()),
        prefix: prefix.into(),
        may: May::Read,
    };
    Rights {
        keys: vec![right],
        ..Rights::default()
    }
}

#[test]
fn a_consumer_can_be_changed_only_by_those_who_may_read_its_keys() {
    let mut world = World::formed(3);
    let rights = reader_of("eu/");
    let consumer = |text| ConsumerName::parse(text).unwrap();
    let put = |name, prefix: Option<&'static str>| {
        let spec = ConsumerSpec {
            bucket: bucket(),
            prefix: prefix.map(Into::into),
            part: None,
            token: None,
        };
        Request::PutConsumer(consumer(name), spec)
    };
    world.ask(id("n1"), put("theirs", Some("us/"))).unwrap();
    for (request, is_allowed) in [
        (put("mine", None), false),
        (put("mine", Some("eu/de/")), true),
        (put("mine", None), true),
        (put("mine", Some("eu")), false),
        (put("theirs", Some("eu/")), false),
        (Request::DeleteConsumer(consumer("theirs")), false),
        (Request::DeleteConsumer(consumer("mine")), true),
    ] {
        let reply = world.ask(id("n2"), rights.permit(request.clone()).unwrap());
        assert_eq!(
            !matches!(reply, Err(Failure::Forbidden { .. })),
            is_allowed,
            "{request:?}: {reply:?}"
        );
    }
}
