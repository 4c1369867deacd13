//! Routes for operators and orchestrators: health, readiness, metrics and the console.

use std::rc::Rc;

use annulus_api::{OPENAPI, Status, routes::Resource};
use annulus_coordinator::{Answer, Failure};
use http::{HeaderValue, StatusCode, header, request::Parts};

use super::{console, unexpected};
use crate::{
    parameters,
    problem::{Handled, NOT_READY, not_ready},
    response::{self, Body, Response},
    state::{Connection, Service},
    target::Target,
};

pub(crate) async fn handle<S: Service>(connection: &Rc<Connection<S>>, target: &Target, head: &Parts) -> Handled {
    target.verb(&head.method)?;
    if target.resource != Resource::Console {
        parameters::none(head.uri.query())?;
    }
    match target.resource {
        Resource::Health => Ok(status("alive", None)),
        Resource::Ready => ready(connection).await,
        Resource::Metrics => metrics(connection).await,
        Resource::OpenApi => {
            let mut response = response::new(StatusCode::OK, Body::full(OPENAPI));
            let content_type = HeaderValue::from_static("application/json");
            response.headers_mut().insert(header::CONTENT_TYPE, content_type);
            Ok(response)
        }
        Resource::Console => console::file(head),
        _ => Err(unexpected()),
    }
}

/// Strangers learn only the status.
async fn ready<S: Service>(connection: &Connection<S>) -> Handled {
    let is_known = connection.identify().is_ok();
    match connection.readiness().await {
        Ok(Answer::Ready { warning }) => Ok(status("ready", warning.filter(|_| is_known))),
        Ok(_) => Err(unexpected()),
        Err(Failure::NotReady { reason }) if is_known => {
            Err(not_ready(format!("this node does not serve: {reason}"), reason))
        }
        Err(failure) if is_known => Err(failure.into()),
        Err(_) => Err(NOT_READY.because("this node does not serve; the reason is told only to clients that it knows")),
    }
}

fn status(status: &str, warning: Option<String>) -> Response {
    let status = status.to_owned();
    response::json(StatusCode::OK, &Status { status, warning })
}

async fn metrics<S: Service>(connection: &Connection<S>) -> Handled {
    let server = &connection.server;
    let mut text = connection.metrics().await?;
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text.push_str(&server.metrics.render(&server.gate));
    text.push_str(&server.security.metrics());
    text.push_str(&server.usages.render());
    let mut response = response::new(StatusCode::OK, Body::full(text));
    let content_type = HeaderValue::from_static("text/plain; version=0.0.4");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    Ok(response)
}
