//! The result of a drill, and whether it was passed.

use std::fmt::Write as _;
use std::time::Duration;

/// How a region has served its own clients.
#[derive(Debug)]
pub(super) struct Served {
    pub(super) region: String,
    pub(super) requests: usize,
    /// Without those that were under way when the other region went away.
    pub(super) failed: usize,
    pub(super) under_way: usize,
    /// The longest time without a successful request since then.
    pub(super) longest: Duration,
    /// The 99th percentile of the latency before.
    pub(super) before: Duration,
    /// The same while the other region was away.
    pub(super) meanwhile: Duration,
}

/// What was acknowledged in the region before it went away, and is missing elsewhere meanwhile.
#[derive(Debug, Default)]
pub(super) struct Missing {
    /// Of the writes with `local_quorum`.
    pub(super) local: usize,
    /// How long before the region went away the oldest of them was acknowledged.
    pub(super) oldest: Duration,
    /// Of the writes with `each_quorum`.
    pub(super) each: usize,
}

#[derive(Debug)]
pub(super) struct Verdict<'a> {
    pub(super) away: &'a str,
    pub(super) regions: Vec<Served>,
    pub(super) missing: Missing,
    /// How long after its return the region served its clients again. `None` if it had written nothing before.
    pub(super) served: Option<Duration>,
    /// How long after its return all regions were equal.
    pub(super) equal: Duration,
    /// Acknowledged writes that some region lacks at the end.
    pub(super) lost: usize,
}

impl Verdict<'_> {
    fn failed_elsewhere(&self) -> usize {
        let others = self.regions.iter().filter(|served| served.region != self.away);
        others.map(|served| served.failed).sum()
    }

    pub(super) fn is_passed(&self) -> bool {
        self.failed_elsewhere() == 0 && self.missing.each == 0 && self.lost == 0
    }

    /// One table, also valid as Markdown.
    pub(super) fn show(&self) -> String {
        let away = self.away;
        let mut rows = Vec::new();
        for served in self.regions.iter().filter(|served| served.region != away) {
            let region = &served.region;
            rows.push((format!("requests in {region}"), served.requests.to_string()));
            rows.push((
                format!("failed in {region} while {away} was away"),
                served.failed.to_string(),
            ));
            rows.push((
                format!("failed in {region} that were under way when it went"),
                served.under_way.to_string(),
            ));
            rows.push((
                format!("longest time without service in {region} (RTO)"),
                seconds(served.longest),
            ));
            let latency = format!(
                "{} before, {} meanwhile",
                seconds(served.before),
                seconds(served.meanwhile)
            );
            rows.push((format!("99th percentile in {region}"), latency));
        }
        let Missing { local, oldest, each } = &self.missing;
        let local = match local {
            0 => "0 writes".to_owned(),
            _ => format!("{local} writes, from the last {}", seconds(*oldest)),
        };
        rows.push((
            format!("missing elsewhere while {away} was away, with local_quorum (RPO)"),
            local,
        ));
        rows.push((
            format!("missing elsewhere while {away} was away, with each_quorum"),
            format!("{each} writes"),
        ));
        if let Some(served) = self.served {
            rows.push((format!("until {away} served again after its return"), seconds(served)));
        }
        rows.push(("until all regions were equal".to_owned(), seconds(self.equal)));
        rows.push(("acknowledged writes lost in the end".to_owned(), self.lost.to_string()));
        table(rows, self.is_passed())
    }
}

/// Figures with their names, and the verdict below them.
pub(super) fn table(rows: Vec<(String, String)>, is_passed: bool) -> String {
    let width = rows.iter().map(|(what, _)| what.len()).max().unwrap_or(0);
    let mut table = String::new();
    let _ = writeln!(table, "\n| {:<width$} | |\n|-{:-<width$}-|-|", "", "");
    for (what, figure) in rows {
        let _ = writeln!(table, "| {what:<width$} | {figure} |");
    }
    let verdict = if is_passed { "passed" } else { "FAILED" };
    let _ = write!(table, "\nverdict: {verdict}");
    table
}

pub(super) fn seconds(time: Duration) -> String {
    format!("{:.3} s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn served(region: &str, failed: usize) -> Served {
        Served {
            region: region.to_owned(),
            requests: 1000,
            failed,
            under_way: 1,
            longest: Duration::from_millis(30),
            before: Duration::from_millis(2),
            meanwhile: Duration::from_millis(3),
        }
    }

    #[test]
    fn only_failures_elsewhere_and_lost_writes_count() {
        let verdict = |elsewhere, each, lost| Verdict {
            away: "us",
            regions: vec![served("eu", elsewhere), served("us", 500)],
            missing: Missing {
                local: 7,
                oldest: Duration::from_millis(80),
                each,
            },
            served: None,
            equal: Duration::from_secs(2),
            lost,
        };
        assert!(verdict(0, 0, 0).is_passed());
        assert!(verdict(0, 0, 0).show().ends_with("verdict: passed"));
        for failed in [verdict(1, 0, 0), verdict(0, 1, 0), verdict(0, 0, 1)] {
            assert!(!failed.is_passed());
            assert!(failed.show().ends_with("verdict: FAILED"));
        }
    }
}
