//! Accounts as JSON. The answer to a GET is also a valid PUT.
//!
//! Tokens are made here, and shown once. The node gets only their hashes.

use std::{num::NonZeroU64, rc::Rc};

use annulus_api::{self as api, routes::Verb};
use annulus_coordinator::{
    AccessAnswer, AccessChanged, AccessRequest, AccountLimits, AccountName, AccountSettings, AccountView, Answer,
    Failure, May, Request, Right, Rights, TokenHash,
};
use annulus_gateway::WriteCondition;
use annulus_ring::{Bucket, MAX_KEY_BYTES};
use annulus_security::Token;
use http::{StatusCode, header, request::Parts};

use super::{consumers, unexpected};
use crate::{
    body::RequestBody,
    conditions, expiry,
    parameters::{self, invalid},
    problem::{CONDITION_FAILED, Handled, INVALID_BUCKET, INVALID_JSON, Problem, invalid_header},
    response::{self, Body, Response},
    state::Connection,
};

/// Stands for all buckets in a right.
const ALL_BUCKETS: &str = "*";

/// `GET /v1/accounts`.
pub(crate) async fn all(connection: &Rc<Connection>, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    let AccessAnswer::Accounts(views) = ask(connection, AccessRequest::List).await? else {
        return Err(unexpected());
    };
    let accounts = views.iter().map(document).collect();
    Ok(response::json(StatusCode::OK, &api::Accounts { accounts }))
}

/// `PUT`, `POST`, `GET` and `DELETE /v1/accounts/{name}`.
pub(crate) async fn one(
    connection: &Rc<Connection>,
    name: AccountName,
    verb: Verb,
    head: Parts,
    body: RequestBody,
) -> Handled {
    let otherwise = "POST to an account needs `op=token`, which gives it a new token";
    parameters::op_if_post(verb, head.uri.query(), "token", otherwise)?;
    let token = Token::random();
    let request = match verb {
        Verb::Put => {
            let WriteCondition::Node(condition) = conditions::of_write(&head.headers)? else {
                return Err(invalid_header(
                    "if-unmodified-since",
                    "an account has no date; use If-Match",
                ));
            };
            let (settings, restored) = parse(&name, &body.document(connection, &head).await?)?;
            AccessRequest::Put {
                settings,
                name,
                token: restored.unwrap_or(token.hash()),
                condition,
            }
        }
        Verb::Post => AccessRequest::ReplaceToken(name, token.hash()),
        Verb::Delete => AccessRequest::Remove(name),
        _ => AccessRequest::Get(name),
    };
    match ask(connection, request).await? {
        AccessAnswer::Account(view) => Ok(show(&view, None)),
        AccessAnswer::Changed(change) => Ok(changed(&change, Some(&token))),
        _ => Err(unexpected()),
    }
}

pub(super) async fn ask(connection: &Rc<Connection>, request: AccessRequest) -> Result<AccessAnswer, Problem> {
    match connection.ask(Request::Access(Box::new(request))).await {
        Ok(Answer::Access(answer)) => Ok(*answer),
        Ok(_) => Err(unexpected()),
        Err(Failure::ConditionFailed { etag: None, .. }) => Err(CONDITION_FAILED.because("the account does not exist")),
        Err(Failure::ConditionFailed { etag: Some(etag), .. }) => Err(CONDITION_FAILED
            .because("the account exists already, or somebody has changed it; nothing was changed")
            .header(header::ETAG, response::etag(etag))),
        Err(failure) => Err(failure.into()),
    }
}

/// The response to a change. It has `offered` if that has become the account's token.
pub(super) fn changed(change: &AccessChanged, offered: Option<&Token>) -> Response {
    let mut response = match &change.account {
        Some((view, hash)) => show(view, offered.filter(|token| token.hash() == *hash)),
        None => response::new(StatusCode::NO_CONTENT, Body::empty()),
    };
    response.headers_mut().extend(response::unreached(&change.unreached));
    response
}

fn show(view: &AccountView, token: Option<&Token>) -> Response {
    let change = api::AccountChange {
        account: document(view),
        token: token.map(|token| token.reveal().to_owned()),
        unreached: Vec::new(),
    };
    let mut response = response::no_store(response::json(StatusCode::OK, &change));
    response.headers_mut().insert(header::ETAG, response::etag(view.etag));
    response
}

/// Also returns the hash of the token that a restored account had.
fn parse(name: &AccountName, body: &[u8]) -> Result<(AccountSettings, Option<TokenHash>), Problem> {
    // serde would also take a list for the members, in their order.
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(INVALID_JSON.because("the body must be a JSON object that describes an account"));
    }
    let given: api::AccountSpec = serde_json::from_slice(body)
        .map_err(|error| INVALID_JSON.because(format!("the body must describe an account: {error}")))?;
    if given.account.is_some_and(|given| given != name.as_str()) {
        return Err(invalid("account", "it must be the account in the path"));
    }
    let (keys, limits) = (given.rights.into_iter().flatten(), given.limits.unwrap_or_default());
    let hash = |text: String| {
        TokenHash::from_hex(&text).ok_or_else(|| invalid("token_hash", "it must have 64 hexadecimal digits"))
    };
    let restored = given.token_hash.map(hash).transpose()?;
    let settings = AccountSettings {
        rights: Rights {
            keys: keys.map(parse_right).collect::<Result<_, _>>()?,
            is_monitor: given.monitor.unwrap_or(false),
            is_admin: given.admin.unwrap_or(false),
        },
        limits: AccountLimits {
            requests: limits.requests,
            bytes: limits.bytes,
            connections: limits.connections,
        },
        expires: given.expires.as_deref().map(expiry::time).transpose()?,
    };
    Ok((settings, restored))
}

fn parse_right(given: api::RightSpec) -> Result<Right, Problem> {
    let bucket = (given.bucket != ALL_BUCKETS).then(|| Bucket::parse(&given.bucket));
    let bucket = bucket.transpose().map_err(|error| {
        let detail = format!("{error}; a right names one bucket, or `*` for all");
        INVALID_BUCKET.because(detail).fact("bucket", given.bucket)
    })?;
    let prefix = consumers::prefix(given.prefix)?;
    if prefix.len() > MAX_KEY_BYTES {
        return Err(invalid(
            "prefix",
            &format!("no key has more than {MAX_KEY_BYTES} bytes"),
        ));
    }
    let may = [May::Read, May::Write]
        .into_iter()
        .find(|may| may.as_str() == given.may);
    let may = may.ok_or_else(|| invalid("may", "it must be `read` or `write`, which includes reading"))?;
    Ok(Right { bucket, prefix, may })
}

pub(super) fn document(view: &AccountView) -> api::Account {
    let AccountSettings {
        rights,
        limits,
        expires,
    } = &view.settings;
    let right = |right: &Right| api::Right {
        bucket: right.bucket.as_ref().map_or(ALL_BUCKETS, Bucket::as_str).to_owned(),
        prefix: api::JsonKey(right.prefix.to_vec()),
        may: match right.may {
            May::Read => api::May::Read,
            May::Write => api::May::Write,
        },
    };
    api::Account {
        name: view.name.as_str().to_owned(),
        settings: api::AccountSettings {
            rights: rights.keys.iter().map(right).collect(),
            admin: rights.is_admin,
            monitor: rights.is_monitor,
            limits: api::AccountLimits {
                requests: limits.requests.map(NonZeroU64::get),
                bytes: limits.bytes.map(NonZeroU64::get),
                connections: limits.connections.map(NonZeroU64::get),
            },
            expires: expires.map(response::time),
        },
        expired: view.is_expired,
        etag: String::new(),
    }
}
