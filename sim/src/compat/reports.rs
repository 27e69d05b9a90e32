//! The released reports, which take a failure without a diagnosis.

use super::copy;
use super::run::Failure;
use crate::report::evidence::Evidence;
use crate::runtime::record::Record;
use crate::search::cause::Headline;

#[rustfmt::skip]
impl Record {
    #[doc(hidden)] pub fn evidence(&self, failure: &Failure) -> Evidence { self.evidence_of(&copy(failure)) }
}

#[rustfmt::skip]
impl Headline {
    #[doc(hidden)] pub fn new(failure: &Failure, record: &Record, command: impl Into<String>) -> Self { Self::of(&copy(failure), record, command) }
}

#[doc(hidden)]
#[rustfmt::skip]
pub mod page {
    use std::{io, path::Path};

    use super::{Evidence, Failure, Headline, Record, copy};
    use crate::report::page as internal;
    pub use crate::report::page::{Fault, FaultRole, FaultRole as Need, Findings, PassingRun, PassingRun as Other};
    pub use HtmlReport as Page;

    #[derive(Clone, Debug)]
    pub struct HtmlReport<'a> {
        pub title: &'a str,
        pub command: &'a str,
        pub schedule: &'a str,
        pub record: &'a Record,
        pub failure: Option<&'a Failure>,
        pub findings: Findings<'a>,
    }

    fn with<T>(report: &HtmlReport<'_>, render: impl FnOnce(&internal::HtmlReport<'_>) -> T) -> T {
        let HtmlReport { title, command, schedule, record, failure, findings } = report.clone();
        render(&internal::HtmlReport { title, command, schedule, record, failure: failure.map(copy).as_ref(), findings })
    }

    pub fn html(report: &HtmlReport<'_>) -> String { with(report, internal::html) }
    pub fn write(path: &Path, report: &HtmlReport<'_>) -> io::Result<()> { with(report, |it| internal::write(path, it)) }
    pub fn write_with_headline(path: &Path, report: &HtmlReport<'_>, headline: &Headline) -> io::Result<()> { with(report, |it| internal::write_with_headline(path, it, headline)) }
    pub fn write_with_evidence(path: &Path, report: &HtmlReport<'_>, headline: &Headline, evidence: Evidence) -> io::Result<()> { with(report, |it| internal::write_with_evidence(path, it, headline, evidence)) }
    pub fn write_with_output(path: &Path, report: &HtmlReport<'_>, headline: &Headline, evidence: Evidence, output: &str) -> io::Result<()> { with(report, |it| internal::write_with_output(path, it, headline, evidence, output)) }
}
