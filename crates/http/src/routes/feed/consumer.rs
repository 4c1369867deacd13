//! Begins a feed where a named consumer has stored its position.

use std::rc::Rc;

use annulus_coordinator::{Answer, ChangesRequest, ConsumerName, Request, Since};

use crate::{
    parameters::invalid,
    problem::{FEED_TOKEN_TOO_OLD, Problem},
    routes::unexpected,
    state::Connection,
};

/// The nodes no longer know all changes since the consumer's position.
pub(super) fn too_old() -> Problem {
    FEED_TOKEN_TOO_OLD.because(
        "the nodes no longer know all changes since the position of this consumer; delete it and create it again. It then begins with the present \
         state. Remove the keys that do not appear before the end of the snapshot",
    )
}

/// Completes a request that names its consumer. `since` is [`Since::Now`] unless the client has a later position.
pub(super) async fn resolve(
    connection: &Rc<Connection>,
    name: ConsumerName,
    request: &mut ChangesRequest,
) -> Result<(), Problem> {
    let detail = format!("its bucket is not {}", request.bucket.as_str());
    let consumer = match connection.ask(Request::GetConsumer(name)).await? {
        Answer::Consumer(view) if view.consumer.bucket == request.bucket => view.consumer,
        Answer::Consumer(_) => return Err(invalid("consumer", &detail)),
        _ => return Err(unexpected()),
    };
    if request.since == Since::Now {
        request.since = consumer.token.map_or(Since::Beginning, Since::Token);
    }
    request.prefix = consumer.prefix;
    request.part = consumer.part;
    Ok(())
}
