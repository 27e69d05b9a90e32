//! Puts the figures of the real processes next to the simulator's, in the simulator's table.

use std::path::Path;

use quorate_sim::report::comparison::{self, Figures, Row};
use quorate_sim::scenario::Scenario;

use crate::child::checks_bounds;

/// The figures of the scenarios that have `[[traffic]]`.
#[derive(Default)]
pub(crate) struct Comparison(Vec<Entry>);

struct Entry {
    file: String,
    /// 0 for the simulator, and then one for each server.
    column: usize,
    row: Row,
    runs: u64,
    failed: u64,
}

impl Comparison {
    /// Adds one run of `scenario` on the simulator or server with this column number and name.
    pub(crate) fn add(
        &mut self,
        scenario: &Scenario,
        (column, server): (usize, &str),
        figures: &Figures,
        has_failed: bool,
    ) {
        let is_own = |it: &Entry| it.file == scenario.file && it.column == column;
        let index = self.0.iter().position(is_own).unwrap_or_else(|| {
            let mut row = Row::new(scenario);
            row.server = Some(server.to_owned());
            self.0.push(Entry {
                file: scenario.file.clone(),
                column,
                row,
                runs: 0,
                failed: 0,
            });
            self.0.len() - 1
        });
        let entry = &mut self.0[index];
        entry.row.figures.merge(figures);
        entry.runs += 1;
        entry.failed += u64::from(has_failed);
        entry.row.result = match entry.failed {
            0 if scenario.has_bounds() && !checks_bounds(scenario, None) => {
                "bounds not checked".to_owned()
            }
            0 => "passed".to_owned(),
            failed => format!("{failed} of {} failed", entry.runs),
        };
    }

    /// Writes the table's files into `out`, and returns its text if it has rows.
    pub(crate) fn write(self, out: &Path) -> Result<Option<String>, String> {
        let rows = Vec::from_iter(self.0.into_iter().map(|it| it.row));
        if rows.is_empty() {
            return Ok(None);
        }
        let files = comparison::write(out, &rows)?;
        Ok(Some(format!("{}\n{files}", comparison::text(&rows))))
    }
}
