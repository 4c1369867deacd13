//! Draws latency over throughput, in one panel for each workload. All colours can be read on light and on dark pages.

use std::fmt::Write as _;

use super::report::{Curve, Point, Report};

const COLOURS: [&str; 6] = ["#e5534b", "#57ab5a", "#2f81f7", "#b083f0", "#c69026", "#39c5cf"];
const COLUMNS: usize = 3;
/// The width and the height of a panel, and of the area in it that has the curves.
const PANEL: (f64, f64) = (270.0, 220.0);
const AREA: (f64, f64) = (200.0, 150.0);
/// Where that area begins.
const LEFT: f64 = 45.0;
const TOP: f64 = 32.0;
const LINE: f64 = 20.0;

impl Report {
    pub(crate) fn plot(&self) -> String {
        let panels: Vec<&[Curve]> = self
            .curves
            .chunk_by(|one, next| one.workload == next.workload)
            .collect();
        let mut body = format!(
            r#"<text y="{LINE}" class="title">p99 latency in ms over operations per second, with more and more clients</text>"#
        );
        let mut y = LINE;
        // Each panel has the same systems, in the same order.
        for (curve, colour) in panels
            .first()
            .into_iter()
            .copied()
            .flatten()
            .zip(COLOURS.iter().cycle())
        {
            y += LINE;
            let title = curve.title.replace('`', "");
            let _ = write!(
                body,
                r#"<circle cx="6" cy="{}" r="5" fill="{colour}"/><text x="18" y="{y}">{title}</text>"#,
                y - 4.0
            );
        }
        for row in panels.chunks(COLUMNS) {
            for (column, curves) in row.iter().enumerate() {
                let x = column as f64 * PANEL.0;
                let _ = write!(
                    body,
                    "\n<g transform=\"translate({x} {})\">{}</g>",
                    y + LINE / 2.0,
                    panel(curves)
                );
            }
            y += PANEL.1;
        }
        let (width, height) = (COLUMNS as f64 * PANEL.0, y + LINE);
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}">
<style>
text {{ font: 12px system-ui, sans-serif; fill: #768390 }}
.title {{ font-weight: bold; font-size: 15px }}
.heading {{ font-weight: bold }}
line {{ stroke: #768390; stroke-opacity: 0.3 }}
polyline {{ fill: none; stroke-width: 2 }}
</style>
{body}
</svg>
"#
        )
    }
}

fn panel(curves: &[Curve]) -> String {
    let points = || curves.iter().flat_map(|curve| &curve.points);
    let across = Scale::of(points().map(|point| point.operations_per_second));
    let up = Scale::of(points().map(|point| point.p99_ms));
    let (right, bottom) = (LEFT + AREA.0, TOP + AREA.1);
    let (x_of, y_of) = (
        |value| LEFT + across.share(value) * AREA.0,
        |value| bottom - up.share(value) * AREA.1,
    );
    let mut text = format!(
        r#"<text x="{LEFT}" y="{LINE}" class="heading">{}: {}</text>"#,
        curves[0].workload, curves[0].description
    );
    for tick in across.ticks() {
        let (x, below) = (x_of(tick), bottom + 16.0);
        let _ = write!(
            text,
            r#"<line x1="{x:.1}" x2="{x:.1}" y1="{TOP}" y2="{bottom}"/><text x="{x:.1}" y="{below}" text-anchor="middle">{tick}</text>"#
        );
    }
    for tick in up.ticks() {
        let (y, before) = (y_of(tick), LEFT - 6.0);
        let _ = write!(
            text,
            r#"<line x1="{LEFT}" x2="{right}" y1="{y:.1}" y2="{y:.1}"/><text x="{before}" y="{y:.1}" dy="4" text-anchor="end">{tick}</text>"#
        );
    }
    for (curve, colour) in curves.iter().zip(COLOURS.iter().cycle()) {
        let mut line = String::new();
        for Point {
            clients,
            operations_per_second,
            p99_ms,
            ..
        } in &curve.points
        {
            let (x, y) = (x_of(*operations_per_second), y_of(*p99_ms));
            let _ = write!(line, "{x:.1},{y:.1} ");
            let _ = write!(
                text,
                r#"<circle cx="{x:.1}" cy="{y:.1}" r="3" fill="{colour}"><title>clients: {clients}</title></circle>"#
            );
        }
        let _ = write!(text, r#"<polyline points="{line}" stroke="{colour}"/>"#);
    }
    text
}

/// A logarithmic axis between two powers of ten, by their exponents.
struct Scale {
    first: i32,
    last: i32,
}

impl Scale {
    fn of(values: impl Iterator<Item = f64>) -> Scale {
        let exponents: Vec<i32> = values.map(|value| exponent(value).floor() as i32).collect();
        Scale {
            first: exponents.iter().copied().min().unwrap_or(0),
            last: exponents.iter().copied().max().unwrap_or(0) + 1,
        }
    }

    /// From 0 to 1.
    fn share(&self, value: f64) -> f64 {
        (exponent(value) - f64::from(self.first)) / f64::from(self.last - self.first)
    }

    fn ticks(&self) -> impl Iterator<Item = f64> {
        (self.first..=self.last).map(|exponent| 10_f64.powi(exponent))
    }
}

fn exponent(value: f64) -> f64 {
    value.max(0.001).log10()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_axis_spans_the_powers_of_ten_around_its_values() {
        let scale = Scale::of([0.4, 25.0].into_iter());
        assert_eq!(Vec::from_iter(scale.ticks()), [0.1, 1.0, 10.0, 100.0]);
        assert_eq!([0.1, 100.0].map(|value| scale.share(value)), [0.0, 1.0]);
        assert_eq!(Vec::from_iter(Scale::of([10.0].into_iter()).ticks()), [10.0, 100.0]);
    }
}
