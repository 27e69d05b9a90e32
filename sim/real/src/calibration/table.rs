//! Compares the figures of simulated and real runs, and formats them as the guide's table.

use std::time::Duration;

use quorate_sim::report::comparison::{Figures, GroupFigures, duration, percent};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Measure {
    Outage,
    FailedRequests,
    LostLeases,
}

/// The heading, the index of the `[[traffic]]` table and the measure of each column.
const COLUMNS: [(&str, usize, Measure); 7] = [
    ("All endpoints", 0, Measure::Outage),
    ("One endpoint", 1, Measure::Outage),
    ("Puts, all endpoints", 0, Measure::FailedRequests),
    ("Puts, one endpoint", 1, Measure::FailedRequests),
    ("Gets, all endpoints", 2, Measure::FailedRequests),
    ("All endpoints", 3, Measure::LostLeases),
    ("One endpoint", 4, Measure::LostLeases),
];

/// How well the simulator predicts one figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Agreement {
    /// The means differ by at most 25 % or 200 ms for an outage, and five points for a share.
    Close,
    /// The means differ by more, but a few real runs can do that by chance: their mean is that close
    /// to the range of the simulated runs.
    WithinSpread,
    Different,
    /// No simulated run loses anything, and a real one does.
    MissedLoss,
}

/// The runs of one case.
pub(super) struct Line {
    pub(super) title: String,
    pub(super) simulated: Vec<Figures>,
    pub(super) real: Vec<Figures>,
}

impl Measure {
    /// Returns the figure of one run, in seconds or as a share.
    fn of(self, figures: &GroupFigures) -> f64 {
        let value = match self {
            Self::Outage => figures.outage().map(|[_, worst]| worst.as_secs_f64()),
            Self::FailedRequests => figures.failed_share(),
            Self::LostLeases => figures.lost_lease_share(),
        };
        value.unwrap_or_default()
    }

    fn format(self, value: f64) -> String {
        match self {
            Self::Outage => duration(Duration::from_secs_f64(value)),
            Self::FailedRequests | Self::LostLeases => percent(value),
        }
    }

    fn compare(self, simulated: &[f64], real: &[f64]) -> Agreement {
        let (predicted, seen) = (mean(simulated), mean(real));
        let tolerance = match self {
            Self::Outage => f64::max(0.2, seen / 4.0),
            _ if predicted == 0.0 && seen > 0.0 => return Agreement::MissedLoss,
            Self::FailedRequests | Self::LostLeases => 0.05,
        };
        let has_lower = simulated.iter().any(|it| *it <= seen + tolerance);
        let has_higher = simulated.iter().any(|it| *it >= seen - tolerance);
        if (predicted - seen).abs() <= tolerance {
            Agreement::Close
        } else if has_lower && has_higher {
            Agreement::WithinSpread
        } else {
            Agreement::Different
        }
    }
}

impl Line {
    /// Returns the text and the agreement of each column.
    pub(super) fn cells(&self) -> [(String, Agreement); COLUMNS.len()] {
        COLUMNS.map(|(_, group, measure)| {
            let values = |runs: &[Figures]| {
                Vec::from_iter(runs.iter().map(|it| measure.of(&it.groups[group])))
            };
            let (simulated, real) = (values(&self.simulated), values(&self.real));
            let text = [&simulated, &real]
                .map(|it| measure.format(mean(it)))
                .join(" / ");
            (text, measure.compare(&simulated, &real))
        })
    }
}

/// Formats the columns of one measure. It leaves out the lines in which nothing was lost.
fn table(lines: &[Line], title: &str, measure: Measure) -> String {
    let columns = Vec::from_iter((0..COLUMNS.len()).filter(|it| COLUMNS[*it].2 == measure));
    let headings = Vec::from_iter(columns.iter().map(|it| COLUMNS[*it].0)).join(" | ");
    let alignments = "--:|".repeat(columns.len());
    let mut text = format!("### {title}\n\n| Fault | {headings} |\n|---|{alignments}\n");
    for line in lines {
        let all = line.cells().map(|(text, agreement)| match agreement {
            Agreement::Close => text,
            Agreement::WithinSpread => format!("*{text}*"),
            Agreement::Different | Agreement::MissedLoss => format!("**{text}**"),
        });
        let cells = Vec::from_iter(columns.iter().map(|it| all[*it].as_str()));
        if cells.iter().any(|it| *it != "0% / 0%") {
            text += &format!("| {} | {} |\n", line.title, cells.join(" | "));
        }
    }
    text
}

/// Formats the lines in Markdown, with the totals below them.
pub(super) fn markdown(lines: &[Line]) -> String {
    let tables = [
        table(lines, "Outages", Measure::Outage),
        table(lines, "Failed requests", Measure::FailedRequests),
        table(lines, "Lost leases", Measure::LostLeases),
    ];
    let text = tables.join("\n");
    let count = |wanted: Agreement| {
        lines
            .iter()
            .flat_map(Line::cells)
            .filter(|(_, it)| *it == wanted)
            .count()
    };
    text + &format!(
        "\nOf {} figures, {} meet the goal, {} miss it within the simulator's spread (italic), and {} differ (bold).\n\
         In {} more (bold), the simulator loses nothing and real clients do.\n",
        lines.len() * COLUMNS.len(),
        count(Agreement::Close),
        count(Agreement::WithinSpread),
        count(Agreement::Different),
        count(Agreement::MissedLoss),
    )
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

#[cfg(test)]
mod tests {
    use super::Agreement::*;
    use super::Measure::*;

    #[test]
    fn figures_agree_only_within_the_goal_or_the_spread() {
        for (measure, simulated, real, expected) in [
            (Outage, [0.01, 0.01], 0.2, Close),
            (Outage, [3.0, 3.2], 4.0, Close),
            (Outage, [1.0, 2.0], 2.4, WithinSpread),
            (Outage, [1.0, 2.0], 3.0, Different),
            (Outage, [1.0, 2.0], 0.7, Different),
            (LostLeases, [0.3, 0.4], 0.31, Close),
            (LostLeases, [0.3, 0.4], 0.2, Different),
            (FailedRequests, [0.0, 0.0], 0.0, Close),
            (FailedRequests, [0.0, 0.0], 0.001, MissedLoss),
        ] {
            assert_eq!(
                measure.compare(&simulated, &[real]),
                expected,
                "{simulated:?} {real}"
            );
        }
    }
}
