//! Plots the latency and the failures of one run over time, as SVG, with the faults shaded.

use crate::runtime::timeline::{Bucket, Timeline};

pub(super) const STYLE: &str = include_str!("timeline.css");

/// The layout, in the units of the SVG's view box.
const WIDTH: f64 = 1000.0;
const LEFT: f64 = 110.0;
const RIGHT: f64 = WIDTH - 20.0;
const LATENCY_TOP: f64 = 20.0;
const LATENCY_BOTTOM: f64 = 120.0;
const FAILURES_TOP: f64 = 134.0;
const FAILURES_BOTTOM: f64 = 174.0;
const HEIGHT: f64 = 194.0;
/// The approximate width of a character in a label.
const CHARACTER: f64 = 6.0;

/// The latency axis is logarithmic, with one line for each of these.
const DECADES: [&str; 6] = ["1 ms", "10 ms", "100 ms", "1 s", "10 s", "100 s"];

/// Returns a `figure` element with the chart.
pub(super) fn figure(timeline: &Timeline) -> String {
    let chart = Chart::new(timeline);
    let title = escape(&timeline.title);
    let legend = match timeline.is_of_leases {
        true => "the longest gap between two renewals, and the lost leases",
        false => "the slowest success and the share of failures, by the time of sending",
    };
    let parts = [chart.faults(), chart.axes(), chart.bars()].concat();
    format!(
        "<figure class=\"timeline\">\n<figcaption>{title} <span class=\"muted\">({legend})</span></figcaption>\n\
         <svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{title}: {legend}\">\n{parts}</svg>\n</figure>\n"
    )
}

struct Chart<'a> {
    timeline: &'a Timeline,
    end_ns: u64,
    /// The most failures in one bucket.
    failed_max: u64,
}

impl<'a> Chart<'a> {
    fn new(timeline: &'a Timeline) -> Self {
        let series = &timeline.series;
        let buckets_ns = series.buckets.len() as u64 * series.width_ns();
        Self {
            timeline,
            end_ns: timeline.end_ns.max(buckets_ns).max(1),
            failed_max: series.buckets.iter().map(|it| it.failed).fold(1, u64::max),
        }
    }

    fn x(&self, at_ns: u64) -> f64 {
        LEFT + (RIGHT - LEFT) * at_ns.min(self.end_ns) as f64 / self.end_ns as f64
    }

    fn faults(&self) -> String {
        let mut faults = self.timeline.faults.clone();
        // A fault on several members has a span for each.
        faults.sort_by_key(|it| (it.from_ns, it.label.clone()));
        faults.dedup_by_key(|it| (it.from_ns / 100_000_000, it.label.clone()));
        let (mut svg, mut free_from) = (String::new(), 0.0);
        for fault in &faults {
            let (left, right) = (
                self.x(fault.from_ns),
                self.x(fault.until_ns.unwrap_or(u64::MAX)),
            );
            let (width, height) = ((right - left).max(1.5), FAILURES_BOTTOM - LATENCY_TOP);
            let label = escape(&fault.label);
            svg += &format!(
                "<rect class=\"fault\" x=\"{left:.1}\" y=\"{LATENCY_TOP}\" width=\"{width:.1}\" \
                 height=\"{height}\"><title>{label}</title></rect>\n"
            );
            if left >= free_from {
                svg += &format!(
                    "<text class=\"fault-name\" x=\"{left:.1}\" y=\"13\">{label}</text>\n"
                );
                free_from = left + CHARACTER * (fault.label.len() + 2) as f64;
            }
        }
        svg
    }

    fn axes(&self) -> String {
        let mut svg = String::new();
        for (decade, label) in (0..).zip(DECADES) {
            svg += &grid_line(latency_y(1_000_000 * 10_u64.pow(decade)), label);
        }
        let top = match self.timeline.is_of_leases {
            true => format!("{} lost", self.failed_max),
            false => "100% failed".to_owned(),
        };
        svg += &grid_line(FAILURES_TOP, &top);
        svg += &grid_line(FAILURES_BOTTOM, "0");
        let end_seconds = self.end_ns / 1_000_000_000;
        let steps = [1, 2, 5, 10, 20, 30, 60, 120, 300, 600].into_iter();
        let step = steps.filter(|it| end_seconds / it <= 12).min();
        for second in (0..=end_seconds).step_by(step.unwrap_or(end_seconds / 10) as usize) {
            let (x, y) = (self.x(second * 1_000_000_000), HEIGHT - 4.0);
            svg +=
                &format!("<text x=\"{x:.1}\" y=\"{y}\" text-anchor=\"middle\">{second} s</text>\n");
        }
        svg
    }

    fn bars(&self) -> String {
        let series = &self.timeline.series;
        let width = self.x(series.width_ns()) - LEFT;
        let (mut latencies, mut failures) = (String::new(), String::new());
        for (index, bucket) in (0..).zip(&series.buckets) {
            let x = self.x(index * series.width_ns());
            if bucket.succeeded > 0 {
                let y = latency_y(bucket.slowest_ns) - 1.5;
                latencies += &format!("M{x:.1} {y:.1}h{width:.1}v3H{x:.1}z");
            }
            if bucket.failed > 0 {
                let height =
                    ((FAILURES_BOTTOM - FAILURES_TOP) * self.failed_share(bucket)).max(1.0);
                failures += &format!(
                    "M{x:.1} {FAILURES_BOTTOM}v-{height:.1}h{width:.1}V{FAILURES_BOTTOM}z"
                );
            }
        }
        format!(
            "<path class=\"latency\" d=\"{latencies}\"/>\n<path class=\"failures\" d=\"{failures}\"/>\n"
        )
    }

    fn failed_share(&self, bucket: &Bucket) -> f64 {
        let all = match self.timeline.is_of_leases {
            true => self.failed_max,
            false => bucket.failed + bucket.succeeded,
        };
        bucket.failed as f64 / all as f64
    }
}

fn latency_y(latency_ns: u64) -> f64 {
    let decades = (latency_ns as f64 / 1e6).log10();
    let share = (decades / (DECADES.len() - 1) as f64).clamp(0.0, 1.0);
    LATENCY_BOTTOM - (LATENCY_BOTTOM - LATENCY_TOP) * share
}

fn grid_line(y: f64, label: &str) -> String {
    let (x, baseline) = (LEFT - 6.0, y + 4.0);
    format!(
        "<line x1=\"{LEFT}\" x2=\"{RIGHT}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>\
         <text x=\"{x}\" y=\"{baseline:.1}\" text-anchor=\"end\">{label}</text>\n"
    )
}

/// Escapes text for an HTML element or a quoted attribute.
pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
