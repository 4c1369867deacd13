//! `/v1/backup`: what `annulus backup run` reads, and its consumer.

use std::rc::Rc;

use annulus_api::{self as api, routes::Verb};
use annulus_coordinator::{
    Access, Answer, BACKUP_CONSUMER_PREFIX, BACKUP_MEDIA_TYPE, BackupRequest, BucketsView, ConsumerName, Request,
};
use annulus_ring::Bucket;
use http::{StatusCode, request::Parts};

use super::{accounts, buckets, unexpected};
use crate::{
    body::RequestBody,
    parameters::{self, invalid},
    problem::{Handled, INVALID_JSON},
    response::{self, Body},
    state::Connection,
};

/// Room for a token of each of some thousand buckets.
const MAX_POSITION_BYTES: usize = 4 << 20;

/// `GET` and `PUT /v1/backup`.
pub(crate) async fn whole(connection: &Rc<Connection>, verb: Verb, head: Parts, body: RequestBody) -> Handled {
    if verb == Verb::Put {
        keep_log(connection, head, body).await
    } else {
        survey(connection, head).await
    }
}

async fn survey(connection: &Rc<Connection>, head: Parts) -> Handled {
    let [known] = parameters::parse(head.uri.query(), ["access_tag"])?;
    let Answer::Surveyed(survey) = connection.ask(request(BackupRequest::Survey)).await? else {
        return Err(unexpected());
    };
    let access_tag = format!("{:016x}", survey.access_fingerprint);
    let is_known = known.is_some_and(|known| *known == *access_tag.as_bytes());
    let listed = BucketsView {
        buckets: survey.buckets,
        is_complete: survey.complete_until_ms.is_some(),
    };
    let document = api::BackupSurvey {
        cluster: survey.cluster,
        time_ms: survey.wall_ms,
        replicas: survey.replicas,
        complete_until_ms: survey.complete_until_ms,
        buckets: buckets::list(&listed).buckets,
        access_tag,
        access: (!is_known).then(|| access(&survey.access)),
    };
    Ok(response::no_store(response::json(StatusCode::OK, &document)))
}

fn access(access: &Access) -> api::BackupAccess {
    let accounts = access.accounts.iter().map(|(hash, view)| {
        let api::Account { name, settings, .. } = accounts::document(view);
        let token_hash = hash.to_hex();
        (name, api::BackupAccount { settings, token_hash })
    });
    api::BackupAccess {
        accounts: accounts.collect(),
        revoked: access.revoked.iter().map(ToString::to_string).collect(),
    }
}

async fn keep_log(connection: &Rc<Connection>, head: Parts, body: RequestBody) -> Handled {
    parameters::none(head.uri.query())?;
    connection.need_monitor()?;
    buckets::accept_json(&head.headers)?;
    let (body, _held) = body.read(MAX_POSITION_BYTES, connection.gate()).await?;
    let position: api::BackupPosition = serde_json::from_slice(&body)
        .map_err(|error| INVALID_JSON.because(format!("the body must be the position of a backup: {error}")))?;
    if !(1..=32).contains(&position.id.len()) || !position.id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(invalid("id", "it must have 1 to 32 letters and digits"));
    }
    let name = ConsumerName::parse(&format!("{BACKUP_CONSUMER_PREFIX}{}", position.id));
    let name = name.map_err(|error| invalid("id", &error.to_string()))?;
    let tokens = position
        .tokens
        .into_iter()
        .map(|(bucket, token)| Bucket::parse(&bucket).map(|bucket| (bucket, token)));
    let tokens = tokens
        .collect::<Result<_, _>>()
        .map_err(|error| invalid("tokens", &error.to_string()))?;
    connection.ask(request(BackupRequest::KeepLog(name, tokens))).await?;
    Ok(response::new(StatusCode::NO_CONTENT, Body::empty()))
}

/// `GET /v1/backup/{bucket}`.
pub(crate) async fn page(connection: &Rc<Connection>, bucket: Bucket, head: Parts) -> Handled {
    let [since] = parameters::parse(head.uri.query(), ["since"])?;
    let since = since.map(|token| String::from_utf8_lossy(&token).into_owned());
    let memory = connection.gate().page()?;
    let Answer::BackedUp(answer) = connection.ask(request(BackupRequest::Page(bucket, since))).await? else {
        return Err(unexpected());
    };
    let keys = answer.page.as_ref().map_or(0, |page| page.keys.len());
    connection.server.metrics.feed_events(keys);
    let body = Body::full(memory.hold(answer.encode().into()));
    Ok(response::no_store(response::typed(
        StatusCode::OK,
        BACKUP_MEDIA_TYPE,
        body,
    )))
}

fn request(request: BackupRequest) -> Request {
    Request::Backup(Box::new(request))
}
