//! The chart of write latency and watch lag over time, for all servers at one size.

use std::collections::BTreeMap;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

use super::figures::{Outcome, Phase, Traffic};
use super::verdict::{WATCH_LAG_LIMIT_MS, WRITE_P99_LIMIT_MS};
use crate::benchmarks::output::ChartResult;

const COLORS: [RGBColor; 4] = [
    RGBColor(46, 125, 50),
    RGBColor(69, 90, 200),
    RGBColor(230, 120, 20),
    RGBColor(140, 60, 160),
];
/// The range of the logarithmic axis. Values outside it are drawn at its ends.
const MIN_MS: f64 = 0.5;
const MAX_MS: f64 = 60_000.0;

struct Panel {
    title: &'static str,
    limit_ms: f64,
    /// Returns `None` for a second without a measurement.
    value_ms: fn(&Traffic) -> Option<f64>,
}

const PANELS: [Panel; 2] = [
    Panel {
        title: "Write p99 per second",
        limit_ms: WRITE_P99_LIMIT_MS,
        value_ms: |it| (it.writes > 0).then_some(it.write_p99_ms),
    },
    Panel {
        title: "Longest watch lag per second",
        limit_ms: WATCH_LAG_LIMIT_MS,
        value_ms: |it| (it.lag_max_ms > 0.0).then_some(it.lag_max_ms),
    },
];

pub(super) fn draw(trials: &[Outcome], file: &Path) -> ChartResult {
    let area = SVGBackend::new(file, (1140, 700)).into_drawing_area();
    area.fill(&WHITE)?;
    let trials = select(trials);
    for (part, panel) in area.split_evenly((2, 1)).iter().zip(&PANELS) {
        panel.draw(part, &trials)?;
    }
    area.present()?;
    Ok(())
}

/// Returns each server's first trial at the largest of the sizes that the most servers ran.
fn select(trials: &[Outcome]) -> Vec<&Outcome> {
    let mut by_size = BTreeMap::<u64, Vec<&Outcome>>::new();
    for trial in trials {
        let selected = by_size.entry(trial.nodes).or_default();
        if selected.iter().all(|it| it.server != trial.server) {
            selected.push(trial);
        }
    }
    // Of several maxima, `max_by_key` returns the last.
    by_size
        .into_values()
        .max_by_key(Vec::len)
        .unwrap_or_default()
}

impl Panel {
    fn draw(&self, area: &DrawingArea<SVGBackend<'_>, Shift>, trials: &[&Outcome]) -> ChartResult {
        let points = trials.iter().flat_map(|it| &it.timeline);
        let end = points.map(|it| it.end_seconds).fold(1.0, f64::max);
        let nodes = trials.first().map_or(0, |it| it.nodes);
        let mut chart = ChartBuilder::on(area)
            .caption(format!("{}, {nodes} nodes", self.title), ("sans-serif", 18))
            .margin(12)
            .x_label_area_size(36)
            .y_label_area_size(56)
            .build_cartesian_2d(0.0..end, (MIN_MS..MAX_MS).log_scale())?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .disable_x_mesh()
            .x_label_formatter(&|it| format!("{it:.0}"))
            .y_label_formatter(&|it| format!("{it:.0}"))
            .x_desc("seconds")
            .y_desc("ms")
            .draw()?;
        chart.draw_series([PathElement::new(
            [(0.0, self.limit_ms), (end, self.limit_ms)],
            RED,
        )])?;

        let mut label_ms = MAX_MS;
        for (trial, color) in trials.iter().zip(COLORS.into_iter().cycle()) {
            let is_chore = |phase| !matches!(phase, Phase::Fill | Phase::Steady);
            for chore in trial.phases.iter().filter(|it| is_chore(it.phase)) {
                let (from, to) = (chore.start_seconds, chore.start_seconds + chore.seconds);
                let band = Rectangle::new([(from, MIN_MS), (to, MAX_MS)], color.mix(0.12).filled());
                chart.draw_series([band])?;
                let font = ("sans-serif", 14).into_font().color(&color);
                chart.draw_series([Text::new(chore.phase.name(), (from, label_ms), font)])?;
            }
            // Each server's labels get their own row.
            label_ms /= 2.0;
            chart
                .draw_series([PathElement::new(self.line(trial), color)])?
                .label(&trial.server)
                .legend(move |(x, y)| Circle::new((x + 10, y), 4, color.filled()));
        }
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::UpperLeft)
            .background_style(WHITE)
            .label_font(("sans-serif", 14))
            .draw()?;
        Ok(())
    }

    fn line(&self, trial: &Outcome) -> Vec<(f64, f64)> {
        let points = trial.timeline.iter().filter_map(|point| {
            let value = (self.value_ms)(&point.traffic)?;
            Some((point.end_seconds, value.clamp(MIN_MS, MAX_MS)))
        });
        points.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::figures::{PhaseFigures, Point};
    use super::*;

    fn trial(server: &str, nodes: u64, round: u32) -> Outcome {
        let point = |end_seconds, writes, write_p99_ms| Point {
            end_seconds,
            traffic: Traffic {
                writes,
                write_p99_ms,
                ..Traffic::default()
            },
        };
        Outcome {
            server: server.to_owned(),
            nodes,
            round,
            phases: vec![PhaseFigures {
                phase: Phase::Snapshot,
                ..PhaseFigures::default()
            }],
            timeline: vec![point(1.0, 9, 0.0), point(2.0, 0, 0.0), point(3.0, 9, 70.0)],
            ..Outcome::default()
        }
    }

    #[test]
    fn chart_shows_the_largest_size_that_all_servers_ran() {
        let trials = [
            ("a", 10, 1),
            ("b", 10, 1),
            ("a", 20, 1),
            ("b", 20, 1),
            ("a", 40, 1),
            ("a", 20, 2),
        ];
        let trials = trials.map(|(server, nodes, round)| trial(server, nodes, round));
        let selected = select(&trials).into_iter();
        let selected: Vec<_> = selected
            .map(|it| (&*it.server, it.nodes, it.round))
            .collect();
        assert_eq!(selected, [("a", 20, 1), ("b", 20, 1)]);
    }

    #[test]
    fn second_without_writes_is_not_drawn_as_a_fast_one() {
        assert_eq!(
            PANELS[0].line(&trial("a", 1, 1)),
            [(1.0, MIN_MS), (3.0, 70.0)]
        );
    }

    #[test]
    fn chart_names_servers_and_chores_even_if_a_trial_has_no_timeline() {
        let mut trials = [trial("quorate", 500, 1), trial("etcd", 500, 1)];
        trials[1].timeline.clear();
        let file = tempfile::NamedTempFile::new().unwrap();
        draw(&trials, file.path()).unwrap();
        let svg = std::fs::read_to_string(file.path()).unwrap();
        for text in ["quorate", "etcd", "snapshot", "500 nodes"] {
            assert!(svg.contains(text), "{text}");
        }
        let is_line = |it: &&str| it.starts_with("<polyline") && it.contains("#2E7D32");
        let first_line = svg.lines().find(is_line).unwrap();
        assert_eq!(first_line.matches(',').count(), 2, "{first_line}");
    }
}
