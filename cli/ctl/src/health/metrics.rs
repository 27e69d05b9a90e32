//! A minimal parser for the Prometheus text exposition format.

/// The body of a `/metrics` response.
pub(crate) struct Metrics<'a>(pub(crate) &'a str);

/// The `(name, value)` label pairs of a sample.
pub(crate) type Labels = Vec<(String, String)>;

impl Metrics<'_> {
    /// Returns the value of the first sample of the metric `name` whose label text contains
    /// `label`.
    pub(crate) fn value(&self, name: &str, label: &str) -> Option<f64> {
        let found = self
            .lines(name)
            .find(|(labels, _)| labels.contains(label))?;
        found.1.parse().ok()
    }

    /// Returns whether the metric `name` is present and positive.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.value(name, "").is_some_and(|it| it > 0.0)
    }

    /// Returns the labels and value of every well-formed sample of the metric `name`.
    pub(crate) fn series(&self, name: &str) -> impl Iterator<Item = (Labels, f64)> {
        self.lines(name)
            .filter_map(|(text, value)| Some((parse_labels(text)?, value.parse().ok()?)))
    }

    /// Returns `label` of the first nonzero sample of `name`, as for an info or state metric.
    pub(crate) fn label(&self, name: &str, label: &str) -> Option<String> {
        let (labels, _) = self.series(name).find(|(_, value)| *value > 0.0)?;
        Some(labels.into_iter().find(|it| it.0 == label)?.1)
    }

    /// Returns the unparsed labels (with braces) and value of every sample of the metric `name`.
    fn lines(&self, name: &str) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(move |line| {
            let rest = line.strip_prefix(name)?;
            let (labels, value) = rest.rsplit_once(' ')?;
            let is_exact_name = labels.is_empty() || labels.starts_with('{');
            is_exact_name.then_some((labels, value))
        })
    }
}

/// Parses a label set such as `{a="1",b="\"2\""}`. Returns `None` if it is malformed.
fn parse_labels(text: &str) -> Option<Labels> {
    let mut labels = Labels::new();
    let mut rest = text.strip_prefix('{').unwrap_or("}");
    while rest != "}" {
        let (name, value) = rest.trim_start_matches(',').split_once("=\"")?;
        let mut unescaped = String::new();
        let mut characters = value.char_indices();
        let end = loop {
            match characters.next()? {
                (end, '"') => break end,
                (_, '\\') => unescaped.push(match characters.next()?.1 {
                    'n' => '\n',
                    other => other,
                }),
                (_, other) => unescaped.push(other),
            }
        };
        labels.push((name.to_owned(), unescaped));
        rest = &value[end + 1..];
    }
    Some(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_may_contain_special_characters() {
        let metrics =
            Metrics("a_b{x=\"9\"} 1\na{b=\"1\",c=\"} \\\"\\\\n\\n,\"} 2.5\na 3\na{b=\"cut 4\n");
        let expected = [("b", "1"), ("c", "} \"\\n\n,")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let series: Vec<_> = metrics.series("a").collect();
        assert_eq!(series, [(expected.to_vec(), 2.5), (Labels::new(), 3.0)]);
        assert_eq!(metrics.value("a", "b=\"1\""), Some(2.5));
    }
}
