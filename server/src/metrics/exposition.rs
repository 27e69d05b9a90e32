//! Encoder for the Prometheus text format, version 0.0.4. It matches the Go client's sort order and
//! number formatting, so that scrapes have the same form as etcd's.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

use super::value::HistogramSnapshot;

/// The HTTP `Content-Type` of the `/metrics` response.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// The metric type on a family's `# TYPE` line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Counter,
    Gauge,
    Histogram,
}

impl Type {
    fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// Label (name, value) pairs, which must be sorted by name.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

/// Collects samples in any order, and renders them as sorted metric families.
#[derive(Default)]
pub(super) struct Exposition {
    families: BTreeMap<&'static str, Family>,
}

struct Family {
    kind: Type,
    help: &'static str,
    /// The lines of all samples, in insertion order. One shared buffer is used, because a scrape
    /// has thousands of samples and an allocation for each would double its cost.
    lines: String,
    samples: Vec<Sample>,
}

/// The location of a sample in `Family::lines`. A histogram sample spans several lines.
struct Sample {
    /// The labels on the sample's first line, which are the sort key.
    labels: Range<usize>,
    lines: Range<usize>,
}

impl Exposition {
    /// Adds a counter or gauge sample.
    pub(super) fn number(
        &mut self,
        name: &'static str,
        kind: Type,
        help: &'static str,
        labels: Labels<'_>,
        value: f64,
    ) {
        self.family(name, kind, help).add(|out| {
            out.push_str(name);
            let labels = push_braced(out, labels);
            push_value(out, value);
            labels
        });
    }

    /// Adds a histogram sample: its cumulative buckets, sum and count.
    pub(super) fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        snapshot: &HistogramSnapshot,
    ) {
        self.family(name, Type::Histogram, help).add(|out| {
            let mut first = None;
            let mut cumulative = 0;
            let bounds = snapshot.buckets.bounds.iter().copied();
            for (bound, count) in bounds.chain([f64::INFINITY]).zip(&snapshot.counts) {
                cumulative += count;
                out.push_str(name);
                out.push_str("_bucket{");
                first.get_or_insert(push_labels(out, labels));
                out.push_str(if labels.is_empty() { "le=\"" } else { ",le=\"" });
                push_number(out, bound);
                out.push_str("\"}");
                push_value(out, cumulative as f64);
            }
            let sum = snapshot.sum as f64 * snapshot.buckets.unit;
            for (part, value) in [("_sum", sum), ("_count", cumulative as f64)] {
                out.push_str(name);
                out.push_str(part);
                push_braced(out, labels);
                push_value(out, value);
            }
            first.expect("a histogram always has a +Inf bucket")
        });
    }

    /// Renders all families, sorted by name, with each family's samples sorted by labels.
    pub(super) fn into_text(self) -> String {
        let bytes = self.families.iter().map(|(name, family)| {
            let head = "# HELP  \n# TYPE  histogram\n".len() + 2 * name.len() + family.help.len();
            head + family.lines.len()
        });
        let mut text = String::with_capacity(bytes.sum());
        for (name, mut family) in self.families {
            let kind = family.kind.as_str();
            for part in [
                "# HELP ",
                name,
                " ",
                family.help,
                "\n# TYPE ",
                name,
                " ",
                kind,
                "\n",
            ] {
                text.push_str(part);
            }
            let lines = &family.lines;
            let labels = |sample: &Sample| &lines[sample.labels.clone()];
            family.samples.sort_by(|a, b| labels(a).cmp(labels(b)));
            text.extend(
                family
                    .samples
                    .iter()
                    .map(|sample| &lines[sample.lines.clone()]),
            );
        }
        text
    }

    fn family(&mut self, name: &'static str, kind: Type, help: &'static str) -> &mut Family {
        let family = self.families.entry(name).or_insert_with(|| {
            assert!(
                !help.contains(['\\', '\n']),
                "a help text must not contain newlines or backslashes"
            );
            Family {
                kind,
                help,
                lines: String::new(),
                samples: Vec::new(),
            }
        });
        assert_eq!(family.kind, kind, "{name} is used with two metric types");
        family
    }
}

impl Family {
    /// Adds a sample. `write` appends its lines to the buffer and returns the range of its labels.
    fn add(&mut self, write: impl FnOnce(&mut String) -> Range<usize>) {
        let start = self.lines.len();
        let labels = write(&mut self.lines);
        let lines = start..self.lines.len();
        self.samples.push(Sample { labels, lines });
    }
}

/// Appends `{a="1",b="2"}`, or nothing if there are no labels. Returns the range inside the braces.
fn push_braced(out: &mut String, labels: Labels<'_>) -> Range<usize> {
    if labels.is_empty() {
        return out.len()..out.len();
    }
    out.push('{');
    let written = push_labels(out, labels);
    out.push('}');
    written
}

/// Appends `a="1",b="2"`, and returns the range that it occupies.
fn push_labels(out: &mut String, labels: Labels<'_>) -> Range<usize> {
    debug_assert!(
        labels.is_sorted(),
        "labels must be sorted by name: {labels:?}"
    );
    let start = out.len();
    for (name, value) in labels {
        if out.len() > start {
            out.push(',');
        }
        out.push_str(name);
        out.push_str("=\"");
        let is_plain = !value.contains(['\\', '"', '\n']);
        if is_plain {
            out.push_str(value);
        } else {
            let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
            out.push_str(&escaped.replace('\n', "\\n"));
        }
        out.push('"');
    }
    start..out.len()
}

/// Ends a sample line with a space, the value and a newline.
fn push_value(out: &mut String, value: f64) {
    out.push(' ');
    push_number(out, value);
    out.push('\n');
}

/// Appends `value` in Go's shortest `%g` format: `0.001`, `20000`, `1.048576e+06`, `+Inf`.
fn push_number(out: &mut String, value: f64) {
    let magnitude = value.abs();
    let written = if value.is_infinite() {
        out.write_str(if value > 0.0 { "+Inf" } else { "-Inf" })
    } else if magnitude < 1e6 && value.fract() == 0.0 {
        // Fast path: most values are small counts, and integers format several times faster than
        // floats.
        write!(out, "{}", value as i32)
    } else if value.is_nan() || (1e-4..1e6).contains(&magnitude) {
        write!(out, "{}", value)
    } else {
        let start = out.len();
        let written = write!(out, "{value:e}");
        let exponent = out[start..].find('e').expect("the format has an exponent") + start + 1;
        let digits = out.split_off(exponent);
        let (sign, digits) = match digits.strip_prefix('-') {
            Some(digits) => ('-', digits),
            None => ('+', digits.as_str()),
        };
        written.and_then(|()| write!(out, "{sign}{digits:0>2}"))
    };
    written.expect("writing to a `String` cannot fail");
}

#[cfg(test)]
mod tests {
    use super::super::value::{Buckets, Histogram};
    use super::*;

    #[test]
    fn numbers_print_as_go_prints_them() {
        for (value, text) in [
            (0.0, "0"),
            (1.0, "1"),
            (0.001, "0.001"),
            (0.0001, "0.0001"),
            (5.2e-05, "5.2e-05"),
            (20000.0, "20000"),
            (819_200.0, "819200"),
            (1_048_576.0, "1.048576e+06"),
            (29_200_384.0, "2.9200384e+07"),
            (1_795_415_781.11, "1.79541578111e+09"),
            (18_446_744_073_709_551_615.0, "1.8446744073709552e+19"),
            (0.096_111_691, "0.096111691"),
            (123_456.5, "123456.5"),
            (-2.0, "-2"),
            (999_999.5, "999999.5"),
            (1_234_567.5, "1.2345675e+06"),
            (f64::INFINITY, "+Inf"),
            (f64::NEG_INFINITY, "-Inf"),
            (f64::NAN, "NaN"),
        ] {
            let mut out = String::new();
            push_number(&mut out, value);
            assert_eq!(out, text);
        }
    }

    #[test]
    fn families_and_samples_are_sorted() {
        let mut exposition = Exposition::default();
        exposition.number("b", Type::Gauge, "B.", &[], 1.5);
        exposition.number(
            "a_total",
            Type::Counter,
            "A.",
            &[("c", "x\"y\n"), ("z", "1")],
            3.0,
        );
        exposition.number(
            "a_total",
            Type::Counter,
            "A.",
            &[("c", "a"), ("z", "0")],
            4.0,
        );
        let histogram = Histogram::new(Buckets {
            bounds: &[0.5, 1.0],
            unit: 0.25,
        });
        for units in [1, 3, 9] {
            histogram.observe_units(units);
        }
        exposition.histogram("h", "H.", &[("t", "v")], &histogram.snapshot());
        assert_eq!(
            exposition.into_text(),
            "# HELP a_total A.\n# TYPE a_total counter\n\
             a_total{c=\"a\",z=\"0\"} 4\na_total{c=\"x\\\"y\\n\",z=\"1\"} 3\n\
             # HELP b B.\n# TYPE b gauge\nb 1.5\n\
             # HELP h H.\n# TYPE h histogram\n\
             h_bucket{t=\"v\",le=\"0.5\"} 1\nh_bucket{t=\"v\",le=\"1\"} 2\nh_bucket{t=\"v\",le=\"+Inf\"} 3\n\
             h_sum{t=\"v\"} 3.25\nh_count{t=\"v\"} 3\n"
        );
    }
}
