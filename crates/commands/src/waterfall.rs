//! `--explain`: prints the steps of a request to stderr, as a waterfall.

use annulus_client::{Client, Step, Timing};

use super::table::Table;

/// The width of the bar of the whole request, in characters.
const WIDTH: f64 = 30.0;

#[derive(clap::Args)]
pub(crate) struct Waterfall {
    /// Also print each step of the request with its time, to stderr
    #[arg(long)]
    explain: bool,
}

impl Waterfall {
    pub(crate) fn apply(&self, client: Client) -> Client {
        if self.explain {
            client.explaining(|timing| eprintln!("{}", text(&timing)))
        } else {
            client
        }
    }
}

fn text(timing: &Timing) -> String {
    let Some(total) = timing.steps.first() else {
        return "the answer has no steps: the node has refused the request at once".to_owned();
    };
    let mut table = Table::new(["STEP", "      TIME", "WHEN", "DETAIL"]);
    for (index, step) in timing.steps.iter().enumerate() {
        let indent = "  ".repeat(usize::from(step.depth) + usize::from(index > 0));
        let time = format!("{:7.2} ms", step.ms);
        table.row([
            format!("{indent}{}", step.name),
            time,
            bar(step, total.ms),
            step.detail.clone(),
        ]);
    }
    format!(
        "{table}\nrequest {}",
        timing.request_id.as_deref().unwrap_or("without an ID")
    )
}

fn bar(step: &Step, total_ms: f64) -> String {
    let column = |ms: f64| (ms / total_ms * WIDTH).round().clamp(0.0, WIDTH) as usize;
    let start = column(step.start_ms).min(WIDTH as usize - 1);
    let length = column(step.start_ms + step.ms).saturating_sub(start).max(1);
    " ".repeat(start) + &"━".repeat(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_has_a_bar_at_its_time() {
        let step = |name: &str, start_ms, ms, depth| Step {
            name: name.into(),
            detail: "n2".into(),
            start_ms,
            ms,
            depth,
        };
        let timing = Timing {
            request_id: Some("a1".into()),
            steps: vec![
                step("total", 0.0, 3.0, 0),
                step("forward", 1.0, 1.5, 0),
                step("sync", 3.0, 0.0, 1),
            ],
        };
        let expected = "\
STEP             TIME  WHEN                            DETAIL
total         3.00 ms  ━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━  n2
  forward     1.50 ms            ━━━━━━━━━━━━━━━       n2
    sync      0.00 ms                               ━  n2
request a1";
        assert_eq!(text(&timing), expected);
    }
}
