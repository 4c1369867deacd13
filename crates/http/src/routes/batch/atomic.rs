//! `POST /v1/batch?atomic=true`: lines about one strong bucket that take effect together, or not at all.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use annulus_coordinator::{
    Action, Answer, Condition, Failure, Line, LineResult, MAX_LINES, Request, Transacted, Transaction,
};
use annulus_ring::{Bucket, Key};
use http::{HeaderValue, StatusCode, request::Parts};

use super::{ResultLine, Revised, operation, respond};
use crate::{
    body::RequestBody,
    conditions, headers,
    idempotency::{Keyed, complete},
    limits::MAX_ATOMIC_BYTES,
    parameters::invalid,
    problem::{Handled, INVALID_CONTEXT, INVALID_PARAMETER, Problem, json_bytes},
    response::{self, Body, Response},
    routes::{kv, unexpected},
    siblings::Sibling,
    state::Connection,
    text, write_headers,
};

pub(super) async fn run(
    connection: &Rc<Connection>,
    head: Parts,
    body: RequestBody,
    timeout: Option<Duration>,
) -> Handled {
    write_headers::refuse_conditions(&head).map_err(|problem| problem.advise("give each line its own condition"))?;
    if head.headers.contains_key(response::CONTEXT) {
        return Err(INVALID_CONTEXT.because("a strong bucket has no Annulus-Context; give the lines an `if_match`"));
    }
    let session = headers::session(&head.headers)?;
    let keyed = Keyed::of(&head);
    drop(head);
    let (body, _held) = body.read(MAX_ATOMIC_BYTES, connection.gate()).await?;
    let (mut transaction, mut refusal) = parse(&body, connection.max_value_bytes())?;
    transaction.timeout = timeout;
    let idempotency = complete(keyed, connection, (&transaction.bucket, b""), &body).await?;
    transaction.idempotency = idempotency.as_deref().copied();
    drop(body);
    if let Some(refusal) = refusal.take_if(|_| transaction.idempotency.is_none()) {
        return Err(refusal);
    }
    let bucket = transaction.bucket.clone();
    let asked = |line: &Line| (line.key.clone(), line.condition.clone());
    let lines: Vec<_> = transaction.lines.iter().map(asked).collect();
    let first = |is_wanted: fn(&Action) -> bool| transaction.lines.iter().position(|line| is_wanted(&line.action));
    let first_put = first(|action| matches!(action, Action::Put(_)));
    let first_increment = first(|action| matches!(action, Action::Increment(_)));
    let writes = transaction.writes();
    if writes && first(|action| matches!(action, Action::Get)).is_some() {
        connection.gate().check_unsent()?;
    }
    let reply = connection.ask(Request::Transaction(Box::new(transaction))).await;
    match (reply, refusal) {
        (Ok(Answer::Transacted(transacted)), _) if transacted.results.len() == lines.len() => {
            let mut response = results(&transacted, &bucket, lines.iter().map(|(key, _)| key));
            if let Body::Full(answer) = response.body_mut() {
                let unsent = std::mem::take(answer);
                *answer = if writes {
                    connection.gate().unsent_anyway(unsent)
                } else {
                    connection.gate().unsent(unsent)?
                };
            }
            headers::echo(session, response.headers_mut());
            Ok(response)
        }
        (Ok(_), _) => Err(unexpected()),
        (Err(Failure::LineFailed { .. }), Some(refusal)) => Err(refusal),
        (Err(Failure::LineFailed { line, revision }), None) => {
            let (key, condition) = lines.get(line.wrapping_sub(1)).ok_or_else(unexpected)?;
            let condition = condition.as_ref().unwrap_or(&Condition::Exists);
            Err(conditions::failed(condition, revision.map(u128::from))
                .in_line(line)
                .fact("bucket", bucket.as_str())
                .fact("key", json_bytes(key.as_bytes())))
        }
        (Err(failure @ Failure::WrongOperation { .. }), _) => {
            let config = connection.declared(&bucket).await.ok().flatten();
            let at = match config.filter(|config| config.placement.is_strong()) {
                Some(config) if config.conflicts.is_typed() => first_put,
                Some(_) => first_increment,
                None => None,
            };
            Err(match at {
                Some(at) => Problem::from(failure).in_line(at + 1),
                None => failure.into(),
            })
        }
        (Err(failure), _) => Err(failure.into()),
    }
}

/// Also returns the refusal of the first line whose time of expiry has passed. That line gets a condition that never holds, so only a retry of a
/// batch that was done can succeed.
fn parse(body: &[u8], max_value_bytes: usize) -> Result<(Transaction, Option<Problem>), Problem> {
    text::check(body)?;
    let texts = body.split(|&byte| byte == b'\n').map(text::without_mark);
    let texts: Vec<_> = texts
        .filter(|text| !text.trim_ascii().is_empty())
        .take(MAX_LINES + 1)
        .collect();
    let wrong_count =
        || invalid("atomic", &format!("an atomic batch must have 1 to {MAX_LINES} lines")).fact("limit", MAX_LINES);
    if texts.len() > MAX_LINES {
        return Err(wrong_count().in_line(texts.len()));
    }
    let (mut first_bucket, mut lines, mut refusal) = (None, Vec::new(), None);
    for (number, text) in (1..).zip(texts) {
        let parsed = operation::parse_atomic(text, max_value_bytes);
        let (bucket, mut line, late) = parsed.map_err(|problem| bad_line(problem).in_line(number))?;
        if *first_bucket.get_or_insert_with(|| bucket.clone()) != bucket {
            return Err(invalid("bucket", "all lines of an atomic batch must have the same one").in_line(number));
        }
        if let Some(late) = late {
            line.condition = Some(Condition::Match(Vec::new()));
            refusal.get_or_insert(Problem::from(late).in_line(number));
        }
        lines.push(line);
    }
    let transaction = Transaction {
        bucket: first_bucket.ok_or_else(wrong_count)?,
        lines,
        timeout: None,
        idempotency: None,
    };
    match transaction.check() {
        Ok(()) => Ok((transaction, refusal)),
        Err(failure) => Err(Problem::from(failure).fact("line", first_misfit(&transaction.lines))),
    }
}

/// Other statuses would speak of the headers of the whole request.
fn bad_line(problem: Problem) -> Problem {
    match problem.status() {
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => problem,
        _ => INVALID_PARAMETER.because(problem.detail().to_owned()),
    }
}

/// The number of the first line that has another tag than the first one, or repeats a key.
fn first_misfit(lines: &[Line]) -> Option<usize> {
    let mut keys = BTreeSet::new();
    let mut all = lines.iter().map(|line| &line.key);
    let at = all.position(|key| key.tag() != lines[0].key.tag() || !keys.insert(key));
    at.map(|at| at + 1)
}

fn results<'k>(transacted: &Transacted, bucket: &Bucket, keys: impl Iterator<Item = &'k Key>) -> Response {
    let mut body = Vec::new();
    for (result, key) in transacted.results.iter().zip(keys) {
        let absent = matches!(result, LineResult::Absent).then(|| kv::no_such_key(bucket, key));
        let written = || ResultLine {
            status: 204,
            revised: transacted.revision.map(Revised::at),
            ..ResultLine::default()
        };
        let line = match result {
            LineResult::Found(version) => ResultLine {
                status: 200,
                value: Some(Sibling::from(&**version)),
                revised: version.revision.map(|revision| Revised::at(revision.get())),
                ..ResultLine::default()
            },
            LineResult::Absent => ResultLine {
                status: 404,
                problem: absent.as_ref(),
                revised: Some(Revised::at(0)),
                ..ResultLine::default()
            },
            LineResult::Checked => ResultLine {
                status: 204,
                ..ResultLine::default()
            },
            LineResult::Written { .. } => written(),
            LineResult::Counted(count) => ResultLine {
                count: Some(count.value),
                expires: count.expires.map(response::time),
                ..written()
            },
        };
        body.extend_from_slice(&line.to_bytes());
    }
    let mut response = respond(Body::full(body));
    if let Some(revision) = transacted.revision {
        let headers = response.headers_mut();
        headers.insert(response::REVISION, HeaderValue::from(revision));
    }
    response
}
