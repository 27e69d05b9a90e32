//! The totals over all seeds, as text, JSON and JUnit XML.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::seed::{Report, count, printable};
use crate::verdict::Verdict;

#[derive(Debug, Default)]
pub(crate) struct Summary {
    failed: usize,
    /// The number of seeds that passed with a warning.
    warned: usize,
    /// The number of seeds that passed without any fault.
    skipped: usize,
    /// The number of injected faults of each kind.
    faults: BTreeMap<&'static str, usize>,
    /// The number of seeds that exercised each verdict. Ignored verdicts are absent.
    exercised: BTreeMap<Verdict, usize>,
    /// The JUnit test case of each seed.
    cases: BTreeMap<u64, String>,
}

impl Summary {
    pub(crate) fn add(&mut self, report: &Report) {
        let (outcome, seed) = (&report.outcome, report.plan.seed);
        for injection in outcome.trace.injected() {
            *self.faults.entry(injection.fault.kind.name()).or_default() += 1;
        }
        for &(verdict, is_exercised) in &outcome.exercised {
            *self.exercised.entry(verdict).or_default() += usize::from(is_exercised);
        }
        let text = escape(&report.text());
        let body = if outcome.has_failed() {
            self.failed += 1;
            let message = escape(&report.reasons());
            format!("<failure message=\"{message}\">{text}</failure>")
        } else if outcome.trace.injected().next().is_none() {
            self.skipped += 1;
            "<skipped message=\"no fault was injected\"/>".to_owned()
        } else {
            self.warned += usize::from(!outcome.findings.is_empty());
            format!("<system-out>{text}</system-out>")
        };
        let time = outcome.trace.end.as_secs_f64();
        let case = test_case(&format!("seed {seed}"), time, &body);
        self.cases.insert(seed, case);
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.failed > 0
    }

    pub(crate) fn has_faults(&self) -> bool {
        !self.faults.is_empty()
    }

    pub(crate) fn text(&self) -> String {
        let (seeds, failed) = (self.cases.len(), self.failed);
        let warned = match self.warned {
            0 => String::new(),
            warned => format!(" ({warned} with warnings)"),
        };
        let faults = self.faults.iter().map(|(kind, it)| format!("{it} {kind}"));
        let faults = match self.has_faults() {
            true => format!("Injected: {}.", faults.collect::<Vec<_>>().join(", ")),
            false => "No fault was injected, so no failure handling was tested.".to_owned(),
        };
        let (total, passed) = (count(seeds, "seed"), seeds - failed);
        let coverage = self.coverage();
        format!("{total}: {passed} passed{warned}, {failed} failed.\n{faults}\n{coverage}")
    }

    /// Lists the verdicts that the seeds exercised, and how to exercise the others.
    fn coverage(&self) -> String {
        let (mut tested, mut untested) = (Vec::new(), String::new());
        for (verdict, &seeds) in &self.exercised {
            let id = verdict.id();
            match seeds {
                0 => untested += &format!("\nNot tested: {id}. {}", verdict.how_to_exercise()),
                _ => tested.push(format!("{id} ({})", count(seeds, "seed"))),
            }
        }
        match tested.is_empty() {
            true => format!("Tested: no verdict.{untested}"),
            false => format!("Tested: {}.{untested}", tested.join(", ")),
        }
    }

    pub(crate) fn json(&self) -> Value {
        let exercised = self.exercised.iter().map(|(it, seeds)| (it.id(), *seeds));
        json!({"summary": {
            "seeds": self.cases.len(),
            "failed": self.failed,
            "warned": self.warned,
            "without_faults": self.skipped,
            "faults": self.faults,
            "exercised": Value::from_iter(exercised),
        }})
    }

    /// Formats all seeds as a JUnit test suite. `error` is the reason that the search was aborted.
    pub(crate) fn junit(&self, error: Option<&str>) -> String {
        let error =
            error.map(|it| test_case("setup", 0.0, &format!("<error>{}</error>", escape(it))));
        let errors = usize::from(error.is_some());
        let cases: String = self
            .cases
            .values()
            .chain(&error)
            .map(String::as_str)
            .collect();
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n<testsuite \
             name=\"quorate-sim chaos\" tests=\"{}\" failures=\"{}\" errors=\"{errors}\" \
             skipped=\"{}\">\n{cases}</testsuite>\n</testsuites>\n",
            self.cases.len() + errors,
            self.failed,
            self.skipped
        )
    }
}

fn test_case(name: &str, seconds: f64, body: &str) -> String {
    format!(
        "<testcase classname=\"chaos\" name=\"{name}\" time=\"{seconds:.3}\">{body}</testcase>\n"
    )
}

fn escape(text: &str) -> String {
    let text = text.lines().map(printable).collect::<Vec<_>>().join("\n");
    let entities = [
        ("&", "&amp;"),
        ("<", "&lt;"),
        (">", "&gt;"),
        ("\"", "&quot;"),
    ];
    entities
        .iter()
        .fold(text, |text, (from, to)| text.replace(from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_and_control_characters_stay_text_in_xml() {
        let escaped = escape("</failure>&\"\u{1b}[2J\0\nnext");
        assert_eq!(escaped, "&lt;/failure&gt;&amp;&quot;\\u{1b}[2J\\u{0}\nnext");
    }
}
