//! The report for people.

use std::fmt::Write as _;

use quorate_etcd_cli::table::size;

use super::plan::{Act, Step};
use super::{Report, Shown};

pub(super) fn of(report: &Report) -> String {
    let mut text = heading(report);
    for member in &report.members {
        text += &line_of(member);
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
                nobody if nobody.is_empty() => nobody,
                members => format!("{}: ", members.escape_debug()),
            };
            let what = obstacle.what.escape_debug();
            text += &format!("  {members}{what}\n    remedy: {}\n", obstacle.remedy);
        }
    }
    if !report.outcome.is_empty() {
        text += "\nExpected outcome:\n";
    }
    for prediction in &report.outcome {
        // Member names and v2 keys come from the cluster.
        text += &format!("  {}\n", prediction.replace(char::is_control, "?"));
    }
    let when = if report.ready {
        ""
    } else {
        " (after resolving the blockers)"
    };
    if report.there.is_empty() {
        text += "\nAll members already run Quorate.\n";
    } else {
        text += &format!("\nMigration steps{when}:\n{}", steps(&report.there, "etcd"));
    }
    if !report.there.is_empty() {
        text += "\n\
             Rollback while at least one member still runs etcd: restart the migrated members \
             with etcd.\n";
    }
    text += "\nRollback after all members run Quorate:\n";
    text + &steps(&report.back, "the member")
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

fn line_of(member: &Shown) -> String {
    let Shown {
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

/// Numbered; what belongs to the exchange of one member has one number.
fn steps(steps: &[Step], present: &str) -> String {
    let mut text = String::new();
    let mut number = 0;
    let mut is_inside = false;
    for step in steps {
        if !is_inside {
            number += 1;
        }
        let lead = match is_inside {
            true => "     ".to_owned(),
            false => format!("  {number}. "),
        };
        let line = step.line();
        text += &match step.act {
            Act::Run => format!("{lead}{line}\n"),
            Act::Stop => format!(
                "{lead}{}: stop {present} (systemctl stop, or SIGTERM), then restart its service \
                 with this command:\n",
                step.member.escape_debug()
            ),
            Act::Start if step.command.len() == 1 => {
                format!(
                    "{lead}  {line} (with the member's current flags, environment and \
                     configuration files)\n"
                )
            }
            Act::Start => format!("{lead}  {line}\n"),
            Act::Await => match step.shows {
                Some(shown) => format!("{lead}repeat until every member shows {shown}: {line}\n"),
                None => format!("{lead}repeat until it succeeds: {line}\n"),
            },
        };
        is_inside = matches!(step.act, Act::Stop | Act::Start);
    }
    text
}
