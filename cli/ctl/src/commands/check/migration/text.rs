//! Renders the migration report as human-readable text.

use std::fmt::Write as _;

use quorate_etcd_cli::table::size;

use super::plan::{Action, Step};
use super::{MemberSummary, Report};

pub(super) fn render(report: &Report) -> String {
    let mut text = heading(report);
    for member in &report.members {
        text += &member_line(member);
    }
    for (title, blocks) in [("Blockers", true), ("Notes", false)] {
        let found = report.obstacles.iter();
        let mut found = found
            .filter(|obstacle| obstacle.blocks == blocks)
            .peekable();
        if found.peek().is_some() {
            text += &format!("\n{title}:\n");
        }
        for obstacle in found {
            let members = match obstacle.members.join(", ") {
                none if none.is_empty() => none,
                members => format!("{}: ", members.escape_debug()),
            };
            let problem = obstacle.problem.escape_debug();
            text += &format!("  {members}{problem}\n    remedy: {}\n", obstacle.remedy);
        }
    }
    if !report.outcome.is_empty() {
        text += "\nExpected outcome:\n";
    }
    for prediction in &report.outcome {
        // Member names and v2 keys are untrusted, so replace control characters.
        text += &format!("  {}\n", prediction.replace(char::is_control, "?"));
    }
    let when = if report.ready {
        ""
    } else {
        " (after resolving the blockers)"
    };
    if report.migration.is_empty() {
        text += "\nAll members already run Quorate.\n";
    } else {
        let steps = steps(&report.migration, "etcd");
        text += &format!("\nMigration steps{when}:\n{steps}");
        text += "\n\
             Rollback while at least one member still runs etcd: restart the migrated members \
             with etcd.\n";
    }
    text += "\nRollback after all members run Quorate:\n";
    text + &steps(&report.rollback, "the member")
}

fn heading(report: &Report) -> String {
    let version = report.cluster_version.as_deref().unwrap_or("unknown");
    let auth = match report.auth {
        Some(true) => "on",
        Some(false) => "off",
        None => "unknown",
    };
    let count = report.members.len();
    format!("{count} member(s), cluster version {version}, auth {auth}\n")
}

fn member_line(member: &MemberSummary) -> String {
    let MemberSummary {
        name,
        id,
        endpoint,
        role,
        server,
        version,
        ..
    } = member;
    let name = name.escape_debug();
    if member.version.is_empty() {
        return format!("  {name} ({id}, {endpoint}): unreachable\n");
    }
    let mut line = format!("  {name} ({id}, {role}, {endpoint}): {server} {version}");
    let _ = write!(line, ", {}", size(member.data_bytes.unsigned_abs()));
    if member.quota_bytes > 0 {
        let _ = write!(line, " of {}", size(member.quota_bytes.unsigned_abs()));
    }
    if let Some(keys) = member.keys {
        let _ = write!(line, ", {keys} keys");
    }
    if !member.features.is_empty() {
        let _ = write!(line, ", feature gates: {}", member.features.join(", "));
    }
    line + "\n"
}

/// Renders the steps as a numbered list. The three steps that stop, start and health-check one
/// member form a single item.
fn steps(steps: &[Step], current_server: &str) -> String {
    let mut text = String::new();
    let mut number = 0;
    let mut continues_item = false;
    for step in steps {
        if !continues_item {
            number += 1;
        }
        let prefix = match continues_item {
            true => "     ".to_owned(),
            false => format!("  {number}. "),
        };
        let line = step.shell_command();
        text += &match step.action {
            Action::Run => format!("{prefix}{line}\n"),
            Action::Stop => format!(
                "{prefix}{}: stop {current_server} (systemctl stop, or SIGTERM), then restart its service \
                 with this command:\n",
                step.member.escape_debug()
            ),
            Action::Start if step.command.len() == 1 => {
                format!(
                    "{prefix}  {line} (with the member's current flags, environment and \
                     configuration files)\n"
                )
            }
            Action::Start => format!("{prefix}  {line}\n"),
            Action::Await => match step.expected_output {
                Some(expected) => {
                    format!("{prefix}repeat until every member shows {expected}: {line}\n")
                }
                None => format!("{prefix}repeat until it succeeds: {line}\n"),
            },
        };
        continues_item = matches!(step.action, Action::Stop | Action::Start);
    }
    text
}
