//! The steps of a request, from the header `Server-Timing`.

use std::sync::Arc;

use http::HeaderMap;
use serde::Serialize;

/// Gets the steps of each request. See [`Client::explaining`](crate::Client::explaining).
pub(crate) type Listener = Arc<dyn Fn(Timing) + Send + Sync>;

/// What the cluster did for one request.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Timing {
    /// The request's ID in the node's logs.
    pub request_id: Option<String>,
    /// The first step is `total`. Each step is followed by its parts.
    pub steps: Vec<Step>,
}

/// One step of a request.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Step {
    /// What was done, such as `forward`, or the name of the node that was asked.
    pub name: String,
    /// Where it was done, or with what result. May be empty.
    pub detail: String,
    /// When it began, in milliseconds after the request arrived.
    pub start_ms: f64,
    /// How long it took, in milliseconds.
    pub ms: f64,
    /// A step is a part of the last one before it that has a smaller depth.
    pub depth: u8,
}

impl Timing {
    pub(crate) fn of(headers: &HeaderMap) -> Timing {
        let lines = headers.get_all("server-timing").iter();
        let metrics = lines.flat_map(|line| line.to_str().unwrap_or_default().split(','));
        let id = headers.get("x-request-id").and_then(|id| id.to_str().ok());
        // A proxy may have added its own. Nodes put neither commas nor semicolons into descriptions.
        let steps = metrics.map(step).skip_while(|step| step.name != "total");
        Timing {
            request_id: id.map(str::to_owned),
            steps: steps.collect(),
        }
    }
}

fn step(metric: &str) -> Step {
    let mut parts = metric.split(';').map(str::trim);
    let mut step = Step {
        name: parts.next().unwrap_or_default().to_owned(),
        ..Step::default()
    };
    for (name, value) in parts.filter_map(|part| part.split_once('=')) {
        match name {
            "dur" => step.ms = value.parse().unwrap_or_default(),
            "start" => step.start_ms = value.parse().unwrap_or_default(),
            "depth" => step.depth = value.parse().unwrap_or_default(),
            "desc" => value.trim_matches('"').clone_into(&mut step.detail),
            _ => {}
        }
    }
    step
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn the_steps_begin_with_the_total() {
        let mut headers = HeaderMap::new();
        let ours = r#"total;dur=2.5;desc="n1", n3;dur=1.100;desc="has the same";start=0.050;depth=2"#;
        for line in [r#"cdn;desc="a, b""#, ours] {
            headers.append("server-timing", HeaderValue::from_static(line));
        }
        let steps = Timing::of(&headers).steps;
        let asked = Step {
            name: "n3".into(),
            detail: "has the same".into(),
            start_ms: 0.05,
            ms: 1.1,
            depth: 2,
        };
        assert_eq!((steps[0].ms, &steps[1..]), (2.5, &[asked][..]));
    }
}
