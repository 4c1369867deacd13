//! Routes for operators and orchestrators: health, readiness, metrics and the console.

use std::rc::Rc;

use annulus_api::{OPENAPI, Status, routes::Resource};
use annulus_coordinator::Failure;
use annulus_gateway::Refusal;
use http::{StatusCode, request::Parts};

use super::{console, unexpected};
use crate::{
    parameters,
    problem::{Handled, not_ready},
    response::{self, Body, Response},
    state::Connection,
    target::Target,
};

pub(crate) async fn handle(connection: &Rc<Connection>, target: &Target, head: &Parts) -> Handled {
    target.verb(&head.method)?;
    if target.resource != Resource::Console {
        parameters::none(head.uri.query())?;
    }
    match target.resource {
        Resource::Health => {
            // A node whose thread hangs must not look alive, so that its supervisor restarts it.
            if let Some(home) = &connection.server.home {
                let _ = home.spawn(async {}).await;
            }
            Ok(status("alive", None))
        }
        Resource::Ready => ready(connection).await,
        Resource::Metrics => metrics(connection).await,
        Resource::OpenApi => Ok(response::typed(StatusCode::OK, "application/json", Body::full(OPENAPI))),
        Resource::Console => console::file(head),
        _ => Err(unexpected()),
    }
}

async fn ready(connection: &Connection) -> Handled {
    match connection.readiness().await {
        Err(Refusal::Failed(Failure::NotReady { reason })) => {
            Err(not_ready(format!("this node does not serve: {reason}"), reason))
        }
        warning => Ok(status("ready", warning?)),
    }
}

fn status(status: &str, warning: Option<String>) -> Response {
    let status = status.to_owned();
    response::json(StatusCode::OK, &Status { status, warning })
}

async fn metrics(connection: &Connection) -> Handled {
    let text = connection.metrics().await? + &connection.server.metrics.render();
    let content_type = "text/plain; version=0.0.4";
    Ok(response::typed(StatusCode::OK, content_type, Body::full(text)))
}
