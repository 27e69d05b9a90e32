//! Encoder for the Prometheus text format, version 0.0.4. It matches the Go client's sort order and
//! number formatting, so that scrapes have the same form as etcd's.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

use super::value::{Counter, Gauge, HistogramSnapshot};

/// The HTTP `Content-Type` of the `/metrics` response.
pub(crate) const CONTENT_TYPE: &str =
    "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// Label (name, value) pairs, which must be sorted by name.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

/// Collects samples in any order, and renders them as sorted metric families.
#[derive(Default)]
pub(super) struct Exposition {
    families: BTreeMap<&'static str, Family>,
}

struct Family {
    /// The metric type on the `# TYPE` line.
    kind: &'static str,
    help: &'static str,
    /// The text lines of all samples in this family, in insertion order. The samples share one
    /// buffer, because a scrape has thousands of them, and allocating a string for each would
    /// double the cost of the scrape.
    lines: String,
    samples: Vec<Sample>,
}

/// The location of a sample in `Family::lines`. A histogram sample spans several lines.
struct Sample {
    /// The byte range of the labels on the sample's first line. Samples are sorted by this text.
    labels: Range<usize>,
    lines: Range<usize>,
}

/// A builder for one sample of a metric. Calling `counter`, `gauge` or `histogram` supplies the
/// value and adds the sample to the [`Exposition`].
#[must_use]
pub(super) struct SampleBuilder<'a> {
    exposition: &'a mut Exposition,
    name: &'static str,
    help: &'static str,
    labels: Labels<'a>,
}

/// The value of a counter or gauge sample.
pub(super) trait SampleValue {
    /// Returns the number to export, or `None` to omit the sample.
    fn number(self) -> Option<f64>;
}

/// Implements [`SampleValue`] for several types. Each row has the form `Type: |value| expression`,
/// where the expression converts `value` to an `Option<f64>`.
macro_rules! sample_values {
    ($($type:ty: |$value:ident| $number:expr,)*) => {$(
        impl SampleValue for $type {
            fn number(self) -> Option<f64> {
                let $value = self;
                $number
            }
        }
    )*};
}

sample_values! {
    f64: |value| Some(value),
    u64: |value| Some(value as f64),
    i64: |value| Some(value as f64),
    bool: |value| Some(f64::from(value)),
    &Counter: |counter| counter.value().number(),
    &Gauge: |gauge| gauge.value().number(),
    Option<f64>: |value| value,
    Option<u64>: |value| value?.number(),
}

impl<'a> SampleBuilder<'a> {
    pub(super) fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    pub(super) fn labels(self, labels: Labels<'a>) -> Self {
        Self { labels, ..self }
    }

    pub(super) fn counter(self, value: impl SampleValue) {
        self.add_number("counter", value.number());
    }

    pub(super) fn gauge(self, value: impl SampleValue) {
        self.add_number("gauge", value.number());
    }

    fn add_number(self, kind: &'static str, value: Option<f64>) {
        let Some(value) = value else { return };
        let family = self.exposition.family(self.name, kind, self.help);
        family.add(|out| {
            out.push_str(self.name);
            let labels = push_braced(out, self.labels);
            push_value(out, value);
            labels
        });
    }

    /// Adds the histogram's cumulative buckets, sum and count.
    pub(super) fn histogram(self, snapshot: &HistogramSnapshot) {
        let Self { name, labels, .. } = self;
        let family = self.exposition.family(name, "histogram", self.help);
        family.add(|out| {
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
}

impl Exposition {
    /// Starts a sample of the metric `name`.
    pub(super) fn metric(&mut self, name: &'static str) -> SampleBuilder<'_> {
        SampleBuilder {
            exposition: self,
            name,
            help: "",
            labels: &[],
        }
    }

    /// Renders all families, sorted by name, with each family's samples sorted by labels.
    pub(super) fn into_text(self) -> String {
        let bytes = self.families.iter().map(|(name, family)| {
            let head = "# HELP  \n# TYPE  histogram\n".len() + 2 * name.len() + family.help.len();
            head + family.lines.len()
        });
        let mut text = String::with_capacity(bytes.sum());
        for (name, mut family) in self.families {
            let Family { kind, help, .. } = family;
            text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
            let lines = &family.lines;
            let labels = |sample: &Sample| &lines[sample.labels.clone()];
            family.samples.sort_by(|a, b| labels(a).cmp(labels(b)));
            for sample in &family.samples {
                text.push_str(&lines[sample.lines.clone()]);
            }
        }
        text
    }

    fn family(
        &mut self,
        name: &'static str,
        kind: &'static str,
        help: &'static str,
    ) -> &mut Family {
        let family = self.families.entry(name).or_insert_with(|| {
            assert!(!help.contains(['\\', '\n']), "{name}: unescaped help text");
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
    /// Adds a sample. The callback `write` must append the sample's text to the given buffer, and
    /// return the byte range of the sample's labels in that buffer.
    fn add(&mut self, write: impl FnOnce(&mut String) -> Range<usize>) {
        let start = self.lines.len();
        let labels = write(&mut self.lines);
        let lines = start..self.lines.len();
        self.samples.push(Sample { labels, lines });
    }
}

/// Appends `{a="1",b="2"}`, or nothing if there are no labels. Returns the byte range in `out` of
/// the text between the braces.
fn push_braced(out: &mut String, labels: Labels<'_>) -> Range<usize> {
    if labels.is_empty() {
        return out.len()..out.len();
    }
    out.push('{');
    let written = push_labels(out, labels);
    out.push('}');
    written
}

/// Appends `labels` to `out` in the form `a="1",b="2"`. Returns the byte range of the appended text
/// in `out`.
fn push_labels(out: &mut String, labels: Labels<'_>) -> Range<usize> {
    debug_assert!(labels.is_sorted(), "unsorted labels: {labels:?}");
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
        let mut out = Exposition::default();
        out.metric("b").help("B.").gauge(1.5);
        out.metric("a_total")
            .help("A.")
            .labels(&[("c", "x\"y\n"), ("z", "1")])
            .counter(3.0);
        out.metric("a_total")
            .help("A.")
            .labels(&[("c", "a"), ("z", "0")])
            .counter(4.0);
        let histogram = Histogram::new(Buckets {
            bounds: &[0.5, 1.0],
            unit: 0.25,
        });
        for units in [1, 3, 9] {
            histogram.observe_units(units);
        }
        out.metric("h")
            .help("H.")
            .labels(&[("t", "v")])
            .histogram(&histogram.snapshot());
        assert_eq!(
            out.into_text(),
            "# HELP a_total A.\n# TYPE a_total counter\n\
             a_total{c=\"a\",z=\"0\"} 4\na_total{c=\"x\\\"y\\n\",z=\"1\"} 3\n\
             # HELP b B.\n# TYPE b gauge\nb 1.5\n\
             # HELP h H.\n# TYPE h histogram\n\
             h_bucket{t=\"v\",le=\"0.5\"} 1\nh_bucket{t=\"v\",le=\"1\"} 2\nh_bucket{t=\"v\",le=\"+Inf\"} 3\n\
             h_sum{t=\"v\"} 3.25\nh_count{t=\"v\"} 3\n"
        );
    }
}
