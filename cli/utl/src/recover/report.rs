//! The text that `recover` prints: the table of members, the reasons for refusing to recover, and
//! the operator's next steps.

use std::time::Duration;

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal::Metadata;
use quorate_core::maintenance::offline::{DiskSummary, Evidence, ProbeResult, Refusal, Survivor};
use quorate_core::primitives::types::{Index, MemberId, Revision, Term};
use quorate_etcd_cli::go::duration;
use quorate_etcd_cli::table::draw;

const COLUMNS: [&str; 8] = [
    "ID",
    "NAME",
    "ROLE",
    "STATE",
    "TERM",
    "LAST ENTRY",
    "COMMITTED",
    "REVISION",
];

/// Renders a table with one row per member, including its Raft log position where that is known.
pub(super) fn table(survivor: &Survivor, others: &[ProbeResult]) -> String {
    let summary = survivor.summary();
    let log_state = (
        (summary.last_term, summary.last),
        summary.committed,
        summary.revision,
    );
    let mut rows = vec![row(
        survivor.own(),
        "this member".to_owned(),
        Some(log_state),
    )];
    for other in others {
        let (state, log_state) = match &other.evidence {
            Evidence::Running(status) => {
                let log_state = (status.last, status.committed, status.revision);
                ("running", Some(log_state))
            }
            Evidence::Down => ("down", None),
            Evidence::Unreachable => ("unreachable", None),
            _ => ("running, status unknown", None),
        };
        let state = format!("{state}: {}", other.detail.replace(char::is_control, " "));
        rows.push(row(&other.record, state, log_state));
    }
    draw(&COLUMNS, &rows)
}

fn row(
    record: &MemberRecord,
    state: String,
    log_state: Option<((Term, Index), Index, Revision)>,
) -> Vec<String> {
    let role = if record.is_learner {
        "learner"
    } else {
        "voter"
    };
    let id = format!("{:x}", record.id.0);
    let mut row = vec![id, name(record), role.to_owned(), state];
    match log_state {
        Some(((term, last), committed, revision)) => {
            row.extend([term.0, last.0, committed.0].map(|number| number.to_string()));
            row.push(revision.0.to_string());
        }
        None => row.resize(COLUMNS.len(), "?".to_owned()),
    }
    row
}

fn name(record: &MemberRecord) -> String {
    match record.name.as_str() {
        "" => record.peer_urls.join(",").escape_debug().to_string(),
        name => name.escape_debug().to_string(),
    }
}

/// Explains why the recovery was rejected and what the operator should do next.
pub(super) fn refusal(refusal: &Refusal, others: &[ProbeResult]) -> String {
    let member = |id: &MemberId| match others.iter().find(|other| other.record.id == *id) {
        Some(other) => format!("{:x} ({})", id.0, name(&other.record)),
        None => format!("{:x}", id.0),
    };
    let members = |ids: &[MemberId]| ids.iter().map(member).collect::<Vec<_>>().join(", ");
    let reason = match refusal {
        Refusal::Replaced(id, found) => format!(
            "the address of member {} now belongs to member {:x} of cluster {:x}, so the cluster \
             was already recovered or has changed since this member last ran. Add this machine \
             to that cluster as a new member",
            member(id),
            found.member.0,
            found.cluster.0
        ),
        Refusal::QuorumIntact { available, quorum } => format!(
            "the quorum is not lost: with this member, {available} voters are available and \
             {quorum} are needed. Start this member again"
        ),
        Refusal::HasLeader(id) => format!(
            "the cluster still has a leader, {}. If it lost its quorum just now, it steps down \
             within two election timeouts: run the command again then",
            member(id)
        ),
        Refusal::Unidentified(ids) => format!(
            "a process is running at the address of {}, and may be serving clients. If the \
             cluster works, start this member again. Otherwise stop that process, or pass \
             --cacert, --cert and --key so that its status can be read",
            members(ids)
        ),
        Refusal::NewerLog(id, (term, index)) => format!(
            "member {} has a more up-to-date Raft log (last entry {}, term {}). Run the command \
             on that member",
            member(id),
            index.0,
            term.0
        ),
        Refusal::Unreachable(ids) => {
            let hex: Vec<String> = ids.iter().map(|id| format!("{:x}", id.0)).collect();
            format!(
                "cannot reach {}, which may be serving clients behind a network partition. Make \
                 sure that each is powered off or destroyed, then add --assume-down={}",
                members(ids),
                hex.join(",")
            )
        }
        other => format!("recovery is not safe: {other:?}"),
    };
    format!("{reason}; nothing was changed")
}

/// Describes the acknowledged writes that the recovery may lose.
pub(super) fn loss(disk_summary: &DiskSummary, others: &[ProbeResult]) -> String {
    let down = others.iter().map(|other| &other.evidence);
    match down.filter(|evidence| **evidence == Evidence::Down).count() {
        0 => "nothing, because no other member has a more up-to-date Raft log.".to_owned(),
        down => format!(
            "any writes that reached only the {down} member(s) that are down. This member has \
             every committed entry up to index {}.",
            disk_summary.committed.0
        ),
    }
}

pub(super) fn next_steps(new: Metadata, elapsed: Duration) -> String {
    format!(
        "\n\
         Recovered in {}: cluster {:x} with member {:x}. Do not run this command on another \
         member.\n\
         Next steps:\n\
         1. On each other machine, stop the old member and move its data and WAL directories \
         away.\n   Otherwise the old cluster can resume next to the new one.\n\
         2. Start this member with the same flags as before. It can serve clients immediately.\n\
         3. Add the other members one at a time: run `quoratectl member add NAME --peer-urls URL \
         --learner`,\n   start the member with --initial-cluster-state=existing, then run \
         `quoratectl member promote ID`.\n",
        duration::format(elapsed),
        new.cluster.0,
        new.member.0
    )
}
