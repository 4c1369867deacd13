//! Operators' requests about the named consumers of change feeds. Every node stores all of them.

use annulus_coordinator::{
    Answer, Consumer, ConsumerName, ConsumerSpec, ConsumerView, Failure, Part, Reply, Request, Rights,
};
use annulus_protocol::ConsumerRecord;

use crate::catalog::Catalog;
use crate::catalog::origins::is_part_consumer;
use crate::cluster::Cluster;
use crate::cluster::token::open_feed_token;
use crate::control::Control;
use crate::control::gossiped::publish;
use crate::data::store::Store;
use crate::data::store::history::{place_of, position_of};
use crate::requester::Requester;

/// Maximum number of consumers in a cluster. Those of links for all buckets have a limit of their own.
const MAX_CONSUMERS: usize = 256;
/// An account adds no consumer if it may use this many already. So it leaves room for the others.
const MAX_CONSUMERS_OF_ACCOUNT: usize = MAX_CONSUMERS / 2;

pub(crate) fn put_consumer(control: &mut Control<'_>, requester: Requester, name: ConsumerName, spec: ConsumerSpec) {
    match new_consumer(control.cluster, control.catalog, &name, spec) {
        Ok(consumer) => declare_consumer(control, requester, name, Some(consumer)),
        Err(failure) => control.reply(requester, Err(failure)),
    }
}

pub(crate) fn delete_consumer(control: &mut Control<'_>, requester: Requester, name: ConsumerName) {
    match control.catalog.consumer(&name) {
        Some(_) => declare_consumer(control, requester, name, None),
        None => control.reply(requester, Err(no_such_consumer(&name))),
    }
}

fn declare_consumer(control: &mut Control<'_>, requester: Requester, name: ConsumerName, consumer: Option<Consumer>) {
    let known = control.catalog.consumers().get(&name).cloned();
    let record = ConsumerRecord {
        name,
        version: control.store.next_version(control.cluster, known.as_ref()),
        by: control.cluster.me(),
        consumer,
    };
    publish(control, requester, record.clone(), move |control, _| {
        Ok(consumer_view(control.cluster, control.store, &record).map_or(Answer::Dropped, Answer::Consumer))
    });
}

/// A client may change a consumer only if it may read the consumer's keys, both before and after the change.
pub(crate) fn check_consumer_rights(
    cluster: &Cluster,
    catalog: &Catalog,
    store: &Store,
    rights: &Rights,
    request: &Request,
) -> Result<(), Failure> {
    store.readiness(cluster)?;
    let (name, spec) = match request {
        Request::PutConsumer(name, spec) => (name, Some(spec)),
        Request::DeleteConsumer(name) => (name, None),
        _ => return rights.need_admin(),
    };
    let known = catalog.consumer(name);
    known.map_or(Ok(()), |known| rights.need_consumer(known))?;
    let Some(spec) = spec else { return Ok(()) };
    rights.need_consumer(&new_consumer(cluster, catalog, name, spec.clone())?)?;
    let counted = catalog
        .consumers()
        .iter()
        .filter(|record| !is_part_consumer(record.name.as_str()));
    let all = counted.filter_map(|record| record.consumer.as_ref());
    let usable = all.filter(|consumer| rights.need_consumer(consumer).is_ok());
    if known.is_none() && usable.count() >= MAX_CONSUMERS_OF_ACCOUNT {
        let detail = format!(
            "this account may use {MAX_CONSUMERS_OF_ACCOUNT} consumers already; delete one, or ask an administrator to add this one"
        );
        return Err(Failure::LimitReached { detail });
    }
    Ok(())
}

/// Checks what a client wants to store, and fills in the defaults.
fn new_consumer(
    cluster: &Cluster,
    catalog: &Catalog,
    name: &ConsumerName,
    spec: ConsumerSpec,
) -> Result<Consumer, Failure> {
    let known = catalog.consumer(name);
    if known.is_none() && catalog.consumers().live() - catalog.count_part_consumers() >= MAX_CONSUMERS {
        let detail = format!("there are {MAX_CONSUMERS} consumers, which is the limit; delete one that is not needed");
        return Err(Failure::LimitReached { detail });
    }
    let Some(token) = spec.token else {
        let new = Consumer {
            bucket: spec.bucket,
            prefix: spec.prefix.clone().unwrap_or_default(),
            part: spec.part.unwrap_or(Part::WHOLE),
            token: None,
        };
        let is_same = |known: &&Consumer| {
            known.bucket == new.bucket
                && spec.prefix.as_ref().is_none_or(|prefix| *prefix == known.prefix)
                && spec.part.is_none_or(|part| part == known.part)
        };
        return Ok(known.filter(is_same).cloned().unwrap_or(new));
    };
    let position = open_feed_token(cluster, &spec.bucket, &token)?;
    let differs = |parameter, detail: &str| {
        let detail = format!("the token belongs to a feed with another {parameter}; {detail}");
        Err(Failure::Invalid { parameter, detail })
    };
    if spec.prefix.is_some_and(|prefix| prefix != position.prefix) {
        return differs("prefix", "leave the prefix out, or send a token of the right feed");
    }
    if spec.part.is_some_and(|part| part != position.part) {
        return differs("part", "leave the part out, or send a token of the right feed");
    }
    Ok(Consumer {
        bucket: spec.bucket,
        prefix: position.prefix,
        part: position.part,
        token: Some(token),
    })
}

pub(crate) fn read_consumer(control: &Control<'_>, name: &ConsumerName) -> Reply {
    let view = control
        .catalog
        .consumers()
        .get(name)
        .and_then(|record| consumer_view(control.cluster, control.store, record));
    view.map(Answer::Consumer).ok_or_else(|| no_such_consumer(name))
}

/// All consumers, sorted by name.
pub(crate) fn consumer_views(cluster: &Cluster, catalog: &Catalog, store: &Store) -> Vec<ConsumerView> {
    let records = catalog.consumers().iter();
    records
        .filter_map(|record| consumer_view(cluster, store, record))
        .collect()
}

/// `None` if the consumer was deleted.
pub(super) fn consumer_view(cluster: &Cluster, store: &Store, record: &ConsumerRecord) -> Option<ConsumerView> {
    let consumer = record.consumer.clone()?;
    let position = place_of(&store.witness, cluster, &consumer).map(position_of);
    Some(ConsumerView {
        name: record.name.clone(),
        updated_ms: record.updated_ms(),
        behind_bytes: position.and_then(|position| store.replica().log().history_bytes_from(position)),
        consumer,
    })
}

fn no_such_consumer(name: &ConsumerName) -> Failure {
    Failure::NoSuchConsumer {
        name: name.as_str().to_owned(),
    }
}
