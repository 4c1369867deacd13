//! Says which records an input will read, in which lane it waits for them, and for how long.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{Action, Idempotency, KeyRequest, ListRequest, MAX_PAGE, Request, SourceAnswer, Transaction};
use annulus_protocol::{Caught, CaughtPart, Message, Question, WireKey, Wish};
use annulus_ring::{Address, Bucket, Group, Key, NodeId, Placement};
use annulus_storage::{Fetch, stream};

use super::Node;
use super::lanes::Lane;
use crate::control::inspect::sizes::fetch_own_sample;
use crate::data::request::peer_read::is_surely_same;
use crate::data::request::traffic::written_bytes;
use crate::data::strong::{answer_key, group_index_of};
use crate::io::{Input, Priority};

/// No more is fetched for one list of keys.
const MAX_FETCHED_BYTES: usize = 8 << 20;

/// What an input needs from the disk.
pub(super) struct Need<'a> {
    pub(super) lane: Lane,
    reads: Reads<'a>,
    /// A message is refused after this time, without a read.
    pub(super) deadline: Option<Instant>,
    /// About the size of its values.
    pub(super) bytes: usize,
}

enum Reads<'a> {
    /// It only has to keep its place in the lane.
    Nothing,
    Key(Address),
    Keys(Vec<Address>),
    /// A page of a bucket's keys from this one on.
    Listing(&'a Bucket, &'a [u8], usize),
    /// A sample of a placement's objects from this position on.
    Sample(Placement, u64),
    /// The parts of a page that this node has asked for.
    Page(Vec<&'a Caught>),
}

impl<'a> Reads<'a> {
    fn listing(list: &'a ListRequest) -> Reads<'a> {
        Reads::Listing(&list.bucket, (&list.start).max(&list.prefix), list.limit)
    }
}

impl<'a> Need<'a> {
    fn new(lane: Lane, reads: Reads<'a>) -> Need<'a> {
        Need {
            lane,
            reads,
            deadline: None,
            bytes: 0,
        }
    }

    fn of_key(address: Address) -> Need<'a> {
        Need::new(Lane::Key(address.position), Reads::Key(address))
    }

    fn until(self, deadline: Instant) -> Need<'a> {
        let deadline = Some(deadline);
        Need { deadline, ..self }
    }

    fn holding(self, bytes: usize) -> Need<'a> {
        Need { bytes, ..self }
    }

    /// Whether it reads nothing that the others in its lane do not read.
    pub(super) fn can_share_fetch(&self) -> bool {
        matches!((self.lane, &self.reads), (Lane::Key(_), Reads::Key(_) | Reads::Nothing))
    }

    pub(super) fn priority(&self) -> Priority {
        match self.lane {
            Lane::Key(_) | Lane::Asks(..) | Lane::Listings(_) | Lane::Batch(_) => Priority::Client,
            Lane::CatchUp(_) | Lane::Hints(_) | Lane::Page(_) => Priority::Background,
        }
    }
}

impl Node {
    /// `None` if the input never waits.
    pub(super) fn need_of<'a>(&self, input: &'a Input) -> Option<Need<'a>> {
        match input {
            Input::Client { id, request } => self.need_of_request(id.0, request),
            Input::Message { from, message } => self.need_of_message(*from, message),
            Input::Called {
                number,
                result: Ok(SourceAnswer::Page(followed)),
            } => {
                let (bucket, page) = (self.plane.links.bucket_of_call(*number)?, followed.page.as_ref().ok()?);
                let keys = page.keys.iter().map(|(key, _)| key);
                Some(Need::new(
                    Lane::Page(*number),
                    Reads::Keys(self.addresses_of(bucket, keys)),
                ))
            }
            _ => None,
        }
    }

    fn need_of_request<'a>(&self, number: u64, request: &'a Request) -> Option<Need<'a>> {
        match request {
            Request::Key(request) | Request::InSession { request, .. } => self.need_of_key(request),
            Request::Transaction(transaction) => Some(self.need_of_transaction(Lane::Batch(number), transaction)),
            Request::List(list) => Some(Need::new(Lane::Listings(self.cluster.me()), Reads::listing(list))),
            Request::ExplainKey(bucket, key) => self.address_of(bucket, key).map(Need::of_key),
            Request::WithRights(both) => self.need_of_request(number, &both.1),
            Request::Explained(request) => self.need_of_request(number, request),
            _ => None,
        }
    }

    fn need_of_message<'a>(&self, from: NodeId, message: &'a Message) -> Option<Need<'a>> {
        let address = |at: &WireKey| self.store.address_of(&self.cluster, at);
        Some(match message {
            Message::Write(write) | Message::Relayed { write, .. } => Need::of_key(address(&write.delta.at)?)
                .until(write.deadline)
                .holding(write.delta.object.value_bytes()),
            Message::Relay(relay) => Need::of_key(address(&relay.write.delta.at)?)
                .until(relay.write.deadline)
                .holding(relay.write.delta.object.value_bytes()),
            Message::Read(read) => {
                let address = address(&read.at)?;
                let need = if is_surely_same(&self.cluster, &self.store, &address, read) {
                    Need::new(Lane::Key(address.position), Reads::Nothing)
                } else {
                    Need::of_key(address)
                };
                need.until(read.deadline)
            }
            Message::Inspect {
                question: Question::Key(at),
                ..
            } => Need::of_key(address(at)?),
            Message::Inspect {
                question: Question::Sample { placement, from: start },
                ..
            } => Need::new(Lane::Listings(from), Reads::Sample(*placement, *start)),
            Message::Forward(forward) => self.need_of_key(&forward.request)?.until(forward.start_by),
            Message::List(list) => {
                let reads = Reads::Listing(&list.bucket, (&list.start).max(&list.prefix), list.limit as usize);
                Need::new(Lane::Listings(from), reads).until(list.deadline)
            }
            Message::Ask(ask) => {
                let lane = Lane::Asks(from, group_index_of(ask));
                let need = match &ask.wish {
                    Wish::Transaction(transaction) => self.need_of_transaction(lane, transaction),
                    Wish::Stale { bucket, key } => Need::new(lane, Reads::Keys(self.addresses_of(bucket, [key]))),
                    Wish::List { page, .. } => Need::new(lane, Reads::listing(page)),
                    Wish::Dots { .. } => Need::new(lane, Reads::Nothing),
                };
                need.until(ask.deadline)
            }
            Message::HintsWait { offers } => {
                let addresses = offers.iter().filter_map(|offer| address(&offer.at));
                Need::new(Lane::Hints(from), Reads::Keys(addresses.collect()))
            }
            Message::Hint { delta, .. } => {
                let reads = address(&delta.at).map_or(Reads::Nothing, Reads::Key);
                Need::new(Lane::Hints(from), reads).holding(delta.object.value_bytes())
            }
            Message::CaughtUp { request, caught } => {
                let parts = self.data.catch_up.requested_parts(from, *request, caught);
                Need::new(Lane::CatchUp(from), Reads::Page(parts))
            }
            Message::ClockHashes { .. }
            | Message::ClocksWanted(_)
            | Message::Clocks { .. }
            | Message::CatchUp { .. }
            | Message::Closing { .. } => Need::new(Lane::CatchUp(from), Reads::Nothing),
            _ => return None,
        })
    }

    fn address_of(&self, bucket: &Bucket, key: &Key) -> Option<Address> {
        let placement = self.catalog.bucket_config(&self.cluster, bucket).placement;
        self.cluster.address(bucket, key, placement).ok()
    }

    fn need_of_key<'a>(&self, request: &KeyRequest) -> Option<Need<'a>> {
        let address = self.address_of(&request.bucket, &request.key)?;
        let need = match self.address_of_answer(&address, request.idempotency.as_deref()) {
            Some(answer) => Need::new(Lane::Key(address.position), Reads::Keys(vec![answer, address])),
            None => Need::of_key(address),
        };
        Some(need.holding(written_bytes(&request.operation)))
    }

    /// Where a strong bucket remembers the answer to a write of this key.
    fn address_of_answer(&self, written: &Address, idempotency: Option<&Idempotency>) -> Option<Address> {
        let placement = written.partition.placement;
        let idempotency = idempotency.filter(|_| placement.is_strong())?;
        let group = Group::at(placement, written.position);
        let key = answer_key(group, &written.bucket, &written.key, *idempotency);
        let answer = self.cluster.address(&Bucket::internal(), &key, placement).ok()?;
        debug_assert_eq!(
            Group::at(placement, answer.position),
            group,
            "an answer is stored with its write"
        );
        Some(answer)
    }

    fn need_of_transaction<'a>(&self, lane: Lane, transaction: &Transaction) -> Need<'a> {
        let lines = &transaction.lines;
        let bytes = lines.iter().map(|line| match &line.action {
            Action::Put(new) => new.value.len(),
            _ => 0,
        });
        let mut addresses = self.addresses_of(&transaction.bucket, lines.iter().map(|line| &line.key));
        let idempotency = transaction.idempotency.as_ref();
        let answer = addresses
            .first()
            .and_then(|first| self.address_of_answer(first, idempotency));
        addresses.extend(answer);
        Need::new(lane, Reads::Keys(addresses)).holding(bytes.sum())
    }

    fn addresses_of<'k>(&self, bucket: &Bucket, keys: impl IntoIterator<Item = &'k Key>) -> Vec<Address> {
        let placement = self.catalog.bucket_config(&self.cluster, bucket).placement;
        let address = |key| self.cluster.address(bucket, key, placement).ok();
        keys.into_iter().filter_map(address).collect()
    }

    /// The records of a need that are not in memory.
    pub(super) fn fetches_for(&self, need: &Need<'_>) -> Vec<Fetch> {
        let (cluster, replica) = (&self.cluster, self.store.replica());
        let is_here = |address: &&Address| cluster.ring.holds(address.partition);
        match &need.reads {
            Reads::Nothing => Vec::new(),
            Reads::Key(address) => {
                Vec::from_iter(is_here(&address).then(|| replica.disk().fetch_key(address)).flatten())
            }
            Reads::Keys(addresses) => replica
                .disk()
                .fetch_keys(addresses.iter().filter(is_here).cloned(), MAX_FETCHED_BYTES),
            Reads::Listing(bucket, start, limit) => {
                let placement = self.catalog.bucket_config(cluster, bucket).placement;
                replica
                    .disk()
                    .fetch_listing(bucket, placement, start, MAX_PAGE.min(*limit) + 1)
            }
            Reads::Sample(placement, from) => fetch_own_sample(cluster, &self.store, *placement, *from),
            Reads::Page(caught) => caught.iter().flat_map(|part| self.fetches_for_part(part)).collect(),
        }
    }

    fn fetches_for_part(&self, Caught { partition, part, .. }: &Caught) -> Vec<Fetch> {
        let replica = self.store.replica();
        match part {
            CaughtPart::Objects { objects, .. } => {
                let address = |bucket, key| self.cluster.address(bucket, key, partition.placement).ok();
                let addresses = objects.iter().filter_map(|object| address(&object.bucket, &object.key));
                replica.disk().fetch_keys(addresses, MAX_FETCHED_BYTES)
            }
            CaughtPart::Streamed { from, until, .. } if self.cluster.ring.holds(*partition) => {
                stream::fetch_piece(replica, *partition, from, until.as_deref())
            }
            _ => Vec::new(),
        }
    }
}

/// Whether this is a request about one key, or one of its usual messages. These never scan.
pub(super) fn is_about_one_key(input: &Input) -> bool {
    use Message::{Forward, Forwarded, Read, ReadDone, Write, WriteDone};
    match input {
        Input::Client { request, .. } => matches!(request, Request::Key(_) | Request::InSession { .. }),
        Input::Message { message, .. } => matches!(
            message,
            Read(_) | ReadDone { .. } | Write(_) | WriteDone { .. } | Forward(_) | Forwarded { .. }
        ),
        _ => false,
    }
}

/// The time that a request may take, for those that can wait for the disk.
pub(super) fn timeout_of(request: &mut Request) -> Option<&mut Option<Duration>> {
    match request {
        Request::Key(request) | Request::InSession { request, .. } => Some(&mut request.options.timeout),
        Request::Transaction(transaction) => Some(&mut transaction.timeout),
        Request::List(list) => Some(&mut list.options.timeout),
        Request::WithRights(both) => timeout_of(&mut both.1),
        Request::Explained(request) => timeout_of(request),
        _ => None,
    }
}
