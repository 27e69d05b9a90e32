//! Test results as JUnit XML, which CI systems display.

use std::time::Duration;

use crate::output::printable;

/// One test of a suite.
#[derive(Clone, Debug)]
pub struct TestCase {
    /// The seed or the scenario.
    pub name: String,
    /// The time that the test took.
    pub time: Duration,
    /// The verdict.
    pub status: Status,
    /// The reason, in one line, why the test did not pass.
    pub message: String,
    /// The full report.
    pub text: String,
}

/// The verdict of a test. `Error` means that the test could not be run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variant names are self-explanatory")]
pub enum Status {
    Passed,
    Failed,
    Skipped,
    Error,
}

/// Formats `cases` as the test suite of the simulator's subcommand `command`.
pub fn format(command: &str, cases: &[TestCase]) -> String {
    let [failures, errors, skipped] = [Status::Failed, Status::Error, Status::Skipped]
        .map(|status| cases.iter().filter(|it| it.status == status).count());
    let mut xml = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n<testsuite name=\"quorate-sim {command}\" \
         tests=\"{}\" failures=\"{failures}\" errors=\"{errors}\" skipped=\"{skipped}\">\n",
        cases.len()
    );
    for case in cases {
        let [name, message, text] = [&case.name, &case.message, &case.text].map(|it| escape(it));
        let body = match case.status {
            Status::Passed => format!("<system-out>{text}</system-out>"),
            Status::Failed => format!("<failure message=\"{message}\">{text}</failure>"),
            Status::Skipped => format!("<skipped message=\"{message}\"/>"),
            Status::Error => format!("<error>{message}</error>"),
        };
        xml += &format!(
            "<testcase classname=\"{command}\" name=\"{name}\" time=\"{:.3}\">{body}</testcase>\n",
            case.time.as_secs_f64()
        );
    }
    xml + "</testsuite>\n</testsuites>\n"
}

fn escape(text: &str) -> String {
    let text = Vec::from_iter(text.lines().map(printable)).join("\n");
    let text = text.replace('&', "&amp;").replace('"', "&quot;");
    text.replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    #[test]
    fn markup_and_control_characters_stay_text_in_xml() {
        let escaped = super::escape("</failure>&\"\u{1b}[2J\0\nnext");
        assert_eq!(escaped, "&lt;/failure&gt;&amp;&quot;\\u{1b}[2J\\u{0}\nnext");
    }
}
