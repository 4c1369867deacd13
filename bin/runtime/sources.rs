//! Calls the clusters that this one's links follow. Each call ends in exactly one input, and has one attempt: the node decides what to retry.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use annulus_causality::DecodeError;
use annulus_client::{Cause, Client, Consumer, Error};
use annulus_coordinator::{
    FOLLOW_MEDIA_TYPE, Followed, Inventory, PROTOCOL, SourceAnswer, SourceCredentials, SourceRequest, UPGRADE_STEP,
};
use annulus_node::{Call, Input};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::inbox::Inbox;

/// A request fails if its source sends less than 1 KiB in this time. A healthy source may be silent for a heartbeat, plus its own timeout.
const SILENCE: Duration = Duration::from_secs(8);
/// A longer `Retry-After` counts as this.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Clients that are kept with their connections. A link uses one at a time.
const MAX_CLIENTS: usize = 256;
/// At most so much of what another cluster says is repeated to operators.
const SHOWN_CHARACTERS: usize = 400;

const NO_ANNULUS: &str = "this is not the HTTP port of an annulus node";

/// The calls in progress. They end when this is dropped.
pub(crate) struct Sources {
    inbox: Rc<Inbox>,
    /// The one that was used last is last.
    clients: Vec<(String, SourceCredentials, Rc<Source>)>,
    calls: JoinSet<()>,
}

/// One address of a source.
struct Source {
    client: Client,
    /// When each `Retry-After` ends, by bucket: a node may refuse one bucket and serve the others. `None` stands for the inventory.
    pauses: RefCell<BTreeMap<Option<String>, Instant>>,
}

impl Source {
    async fn follow(&self, bucket: Option<&str>, body: Vec<u8>) -> Result<Vec<u8>, String> {
        let key = bucket.map(str::to_owned);
        self.pauses.borrow_mut().retain(|_, until| *until > Instant::now());
        if self.pauses.borrow().contains_key(&key) {
            // The link tries its other addresses meanwhile.
            return Err("it has asked for a pause with `Retry-After`".to_owned());
        }
        let on_pause = |pause: Duration| {
            _ = self
                .pauses
                .borrow_mut()
                .insert(key, Instant::now() + pause.min(LONGEST_PAUSE))
        };
        let answer = self
            .client
            .follow_as_link(bucket, FOLLOW_MEDIA_TYPE, body.into(), SILENCE, on_pause);
        answer.await.map(Vec::from).map_err(|error| reason(&error))
    }
}

impl Sources {
    pub(crate) fn new(inbox: Rc<Inbox>) -> Sources {
        Sources {
            inbox,
            clients: Vec::new(),
            calls: JoinSet::new(),
        }
    }

    pub(crate) fn call(&mut self, call: Call) {
        while self.calls.try_join_next().is_some() {}
        let Call {
            number,
            address,
            credentials,
            request,
        } = call;
        let (source, inbox) = (self.source(address, credentials), Rc::clone(&self.inbox));
        self.calls.spawn_local(async move {
            let result = match source {
                Ok(source) => send(&source, request).await,
                Err(error) => Err(reason(&error)),
            };
            inbox.push(Input::Called { number, result });
        });
    }

    fn source(&mut self, address: String, credentials: SourceCredentials) -> Result<Rc<Source>, Error> {
        let clients = &mut self.clients;
        let known = clients
            .iter()
            .position(|known| known.0 == address && known.1 == credentials);
        let source = match known {
            Some(index) => clients.remove(index).2,
            None => {
                let builder = Client::builder().attempts(1).attempt_limit(SILENCE);
                let builder = builder.only_credentials(credentials.token.as_deref(), credentials.authority.as_deref());
                Rc::new(Source {
                    client: builder.build([&address])?,
                    pauses: RefCell::default(),
                })
            }
        };
        if clients.len() == MAX_CLIENTS {
            clients.remove(0);
        }
        clients.push((address, credentials, Rc::clone(&source)));
        Ok(source)
    }
}

async fn send(source: &Source, request: SourceRequest) -> Result<SourceAnswer, String> {
    let client = &source.client;
    let done = match request {
        SourceRequest::Page(request) => {
            let followed = Followed::decode(
                source
                    .follow(Some(request.bucket.as_str()), request.encode())
                    .await?
                    .into(),
            );
            return Ok(SourceAnswer::Page(Box::new(followed.map_err(unreadable)?)));
        }
        SourceRequest::Inventory(request) => {
            // A link that leaves gets no inventory. That is an error here, but nobody waits for it.
            let inventory = Inventory::decode(source.follow(None, request.encode()).await?.into());
            return Ok(SourceAnswer::Inventory(Box::new(inventory.map_err(unreadable)?)));
        }
        SourceRequest::Confirm {
            consumer,
            bucket,
            token,
        } => {
            let position = Consumer {
                token: Some(token),
                ..Consumer::new(bucket.as_str())
            };
            client.put_consumer(consumer.as_str(), &position).await.map(drop)
        }
        SourceRequest::Leave(consumer) => client.delete_consumer(consumer.as_str()).await,
    };
    done.map(|()| SourceAnswer::Done).map_err(|error| reason(&error))
}

fn unreadable(error: DecodeError) -> String {
    format!("its answer cannot be read ({error})")
}

/// Why a call has failed, and what to do. It never repeats what another server than a node has sent.
fn reason(error: &Error) -> String {
    let text = match (error.cause(), error.problem()) {
        (_, Some(problem)) => {
            let detail = problem.detail.as_deref().unwrap_or(&problem.title);
            match (problem.kind.rsplit_once(':').filter(|_| problem.kind.contains("annulus")), problem.status) {
                (None, status @ (401 | 403 | 407 | 413 | 429)) => {
                    format!("a proxy refuses the request ({status}); it must pass on POST /v1/follow/… and /v1/follow, with bodies of up to 1 MiB")
                }
                (None, status @ (502..=504)) => format!("a proxy answers {status}; check the nodes behind it"),
                (None, status) => format!("it answers {status}; {NO_ANNULUS}"),
                (Some(_), 404) if problem.kind.ends_with("no-such-route") => {
                    "it has no route for such links; it may be a backup, the URL may have a wrong path, or it may run another version of annulus".to_owned()
                }
                (Some(_), 400) if problem.facts.get("parameter").is_some_and(|name| name == "body") => {
                    format!("it does not speak protocol {PROTOCOL}, and the link waits until both clusters run the same version; {UPGRADE_STEP}")
                }
                (Some(_), 401) => format!("it refuses the link's credentials ({detail}); add the link again with a valid token"),
                (Some(_), 403) => format!("it answers 403: {detail}; add the link again with the token of an account that has this right"),
                (Some(_), status) => format!("it answers {status}: {detail}"),
            }
        }
        (Cause::Unreachable(why), _) => {
            format!(
                "cannot connect: {}",
                why.replace(", for example with ANNULUS_AUTHORITY", " as the link's authority")
            )
        }
        (Cause::Lost(why), _) => format!("the connection broke ({why}); if that goes on, {NO_ANNULUS}"),
        (Cause::TimedOut(limit), _) => format!(
            "it has sent nothing, or almost nothing, for {} seconds",
            limit.as_secs()
        ),
        (Cause::Unreadable(why), _) if why.starts_with("unexpected status 3") => {
            "it redirects, which a link does not follow; use the final URL, perhaps with https://".to_owned()
        }
        (Cause::Unreadable(_), _) => format!("its answer is not what a node sends; {NO_ANNULUS}"),
        (Cause::Invalid(why), _) => why.clone(),
        _ => error.to_string(),
    };
    text.chars()
        .filter(|character| !character.is_control())
        .take(SHOWN_CHARACTERS)
        .collect()
}
