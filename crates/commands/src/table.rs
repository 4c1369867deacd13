//! Prints tables with aligned columns.

use std::fmt;

use super::{failure::Failure, output};

pub(crate) struct Table<const N: usize> {
    rows: Vec<[String; N]>,
    /// How many columns are shown.
    columns: usize,
}

impl<const N: usize> Table<N> {
    pub(crate) fn new(head: [&str; N]) -> Self {
        Self {
            rows: vec![head.map(str::to_owned)],
            columns: N,
        }
    }

    pub(crate) fn row(&mut self, row: [String; N]) {
        self.rows.push(row);
    }

    /// Leaves out the last column if it is empty in all rows.
    pub(crate) fn hide_last_if_empty(&mut self) {
        let is_empty = self.rows[1..].iter().all(|row| row[N - 1].is_empty());
        self.columns = N - usize::from(is_empty);
    }

    pub(crate) fn print(&self) -> Result<(), Failure> {
        output::line(self)
    }
}

impl<const N: usize> fmt::Display for Table<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |cell: &str| {
            if cell.is_empty() {
                "-".to_owned()
            } else {
                cell.to_owned()
            }
        };
        let width = |column: usize| {
            self.rows
                .iter()
                .map(|row| shown(&row[column]).chars().count())
                .max()
                .unwrap_or(0)
        };
        let widths: [usize; N] = std::array::from_fn(width);
        let lines = self.rows.iter().map(|row| {
            let cells: Vec<_> = row
                .iter()
                .zip(widths)
                .take(self.columns)
                .map(|(cell, width)| format!("{:width$}", shown(cell)))
                .collect();
            cells.join("  ").trim_end().to_owned()
        });
        f.write_str(&lines.collect::<Vec<_>>().join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn columns_are_aligned_and_empty_cells_show_a_dash() {
        let mut table = Table::new(["NAME", "ZONE", "STATE"]);
        table.row(["n1".into(), String::new(), "alive".into()]);
        table.row(["ü-node".into(), "b".into(), "down".into()]);
        assert_eq!(
            table.to_string(),
            "NAME    ZONE  STATE\nn1      -     alive\nü-node  b     down"
        );
    }
}
