//! The output of `check health`, as JSON or as text.

use serde::Serialize;

use crate::health::{Examination, Finding, Member, Unchecked, Verdict};

/// One member's entry in the report.
#[derive(Debug, Serialize)]
pub(super) struct MemberHealth {
    id: String,
    name: String,
    endpoint: String,
    role: &'static str,
    pub(super) verdict: Verdict,
    problems: Vec<Problem>,
    warnings: Vec<Problem>,
    unchecked: Vec<Unchecked>,
}

#[derive(Debug, Serialize)]
struct Problem {
    cause: String,
    /// The prefix that holds the most data, for a lack of space.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<String>,
    remedy: String,
}

impl MemberHealth {
    /// `largest_prefix` is shown with each finding about a lack of space.
    pub(super) fn new(
        member: &Member,
        examination: Examination,
        largest_prefix: Option<&str>,
    ) -> Self {
        let problem = |finding: Finding| Problem {
            keys: largest_prefix
                .filter(|_| finding.is_about_space)
                .map(str::to_owned),
            cause: finding.problem,
            remedy: finding.remedy,
        };
        let verdict = examination.verdict();
        let findings = examination.findings.into_iter();
        let (warnings, problems): (Vec<_>, Vec<_>) = findings.partition(|it| it.is_warning);
        // Through a proxy, a finding can come from another member than the ID did.
        let (id, role) = if member.is_proxy {
            (0, "unknown")
        } else {
            (member.id, examination.role)
        };
        Self {
            id: format!("{id:x}"),
            name: member.name.clone(),
            endpoint: member.endpoint(),
            role,
            verdict,
            problems: problems.into_iter().map(problem).collect(),
            warnings: warnings.into_iter().map(problem).collect(),
            unchecked: examination.unchecked,
        }
    }

    fn heading(&self) -> String {
        let name = match self.name.as_str() {
            "" => "member",
            name => name,
        };
        let id = match self.id.as_str() {
            "0" => "ID unknown",
            id => id,
        };
        let verdict = match self.verdict {
            Verdict::Healthy => "healthy",
            Verdict::Unverified => "NOT FULLY CHECKED",
            Verdict::Warning => "WARNING",
            Verdict::Unhealthy => "NOT HEALTHY",
        };
        let (name, role, endpoint) = (name.escape_debug(), self.role, &self.endpoint);
        format!("{name} ({id}, {role}, {endpoint}): {verdict}\n")
    }

    /// Returns the lines of each problem, warning and check that could not be made.
    fn details(&self) -> Vec<String> {
        let problems = self.problems.iter().map(|it| it.format("cause: "));
        let warnings = self.warnings.iter().map(|it| it.format("warning:"));
        let unchecked = self.unchecked.iter().map(format_unchecked);
        problems.chain(warnings).chain(unchecked).collect()
    }
}

impl Problem {
    fn format(&self, label: &str) -> String {
        let mut text = format!("  {label} {}\n", printable(&self.cause));
        if let Some(keys) = &self.keys {
            text += &format!("  keys:   {}\n", printable(keys));
        }
        text + &format!("  remedy: {}\n", self.remedy)
    }
}

/// Formats the report as text. A detail that all members share appears only once, at the end.
pub(super) fn format_report(members: &[MemberHealth]) -> String {
    let details: Vec<_> = members.iter().map(MemberHealth::details).collect();
    let shared = shared_details(&details);
    let mut text = String::new();
    for (member, details) in members.iter().zip(details) {
        text += &member.heading();
        text.extend(details.into_iter().filter(|it| !shared.contains(it)));
    }
    if !shared.is_empty() {
        text += "all of these members:\n";
        text.extend(shared);
    }
    text
}

/// Returns the details that every member has. A single member shares none.
fn shared_details(details_by_member: &[Vec<String>]) -> Vec<String> {
    let [first, _, ..] = details_by_member else {
        return Vec::new();
    };
    let mut shared = first.clone();
    shared.retain(|detail| details_by_member.iter().all(|it| it.contains(detail)));
    shared
}

fn format_unchecked(unchecked: &Unchecked) -> String {
    let reason = printable(&unchecked.reason);
    format!("  not checked: {} ({reason})\n", unchecked.check)
}

/// Escapes text that can hold key or client names, except for apostrophes.
fn printable(text: &str) -> String {
    let parts: Vec<_> = text
        .split('\'')
        .map(|it| it.escape_debug().to_string())
        .collect();
    parts.join("'")
}
