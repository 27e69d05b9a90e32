//! The `table` output format, drawn as in etcdctl 3.7. The `simple` output format prints the same
//! rows, separated by commas, so it shares the `*_rows` functions.

use quorate_etcd_cli::table::{draw, size};
use quorate_proto::etcdserverpb as pb;

use super::{HashKv, Health, Output, Status};
use crate::failure::Failure;

const MEMBER_COLUMNS: &[&str] = &[
    "ID",
    "STATUS",
    "NAME",
    "PEER ADDRS",
    "CLIENT ADDRS",
    "IS LEARNER",
];
const HEALTH_COLUMNS: &[&str] = &["ENDPOINT", "HEALTH", "TOOK", "ERROR"];
const HASH_KV_COLUMNS: &[&str] = &["ENDPOINT", "HASH", "HASH REVISION"];
const STATUS_COLUMNS: &[&str] = &[
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

pub(super) fn render(output: &Output<'_>) -> Result<Vec<u8>, Failure> {
    let text = match output {
        Output::Members(response) => draw(MEMBER_COLUMNS, &member_rows(response)),
        Output::Health(list) => draw(HEALTH_COLUMNS, &health_rows(list)),
        Output::Status(list) => draw(STATUS_COLUMNS, &status_rows(list)),
        Output::HashKv(list) => draw(HASH_KV_COLUMNS, &hash_kv_rows(list)),
        _ => return Err(super::unsupported("table")),
    };
    Ok(text.into_bytes())
}

pub(super) fn member_rows(response: &pb::MemberListResponse) -> Vec<Vec<String>> {
    let row = |member: &pb::Member| {
        let status = if member.name.is_empty() {
            "unstarted"
        } else {
            "started"
        };
        vec![
            format!("{:x}", member.id),
            status.to_string(),
            member.name.clone(),
            member.peer_urls.join(","),
            member.client_urls.join(","),
            member.is_learner.to_string(),
        ]
    };
    response.members.iter().map(row).collect()
}

fn health_rows(list: &[Health]) -> Vec<Vec<String>> {
    let row = |health: &Health| {
        vec![
            health.endpoint.clone(),
            health.error.is_empty().to_string(),
            health.took.clone(),
            health.error.clone(),
        ]
    };
    list.iter().map(row).collect()
}

pub(super) fn status_rows(list: &[Status]) -> Vec<Vec<String>> {
    let row = |status: &Status| {
        let response = &status.response;
        let member = response.header.unwrap_or_default().member_id;
        let downgrade = response.downgrade_info.clone().unwrap_or_default();
        vec![
            status.endpoint.clone(),
            format!("{member:x}"),
            response.version.clone(),
            response.storage_version.clone(),
            format_size(response.db_size),
            format_size(response.db_size_in_use),
            format!(
                "{}%",
                unused_percent(response.db_size, response.db_size_in_use)
            ),
            format_size(response.db_size_quota),
            (response.leader == member).to_string(),
            response.is_learner.to_string(),
            response.raft_term.to_string(),
            response.raft_index.to_string(),
            response.raft_applied_index.to_string(),
            response.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    };
    list.iter().map(row).collect()
}

pub(super) fn hash_kv_rows(list: &[HashKv]) -> Vec<Vec<String>> {
    let row = |hash: &HashKv| {
        vec![
            hash.endpoint.clone(),
            hash.response.hash.to_string(),
            hash.response.hash_revision.to_string(),
        ]
    };
    list.iter().map(row).collect()
}

/// Formats a byte count, which the protocol represents as a signed integer.
fn format_size(bytes: i64) -> String {
    size(bytes.cast_unsigned())
}

/// Returns the percentage of the database that is unused. Returns 0 if `size` is 0. (etcdctl
/// divides by zero in that case.)
fn unused_percent(size: i64, used: i64) -> i64 {
    if size == 0 {
        return 0;
    }
    100 - used.saturating_mul(100) / size
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_percent_truncates_the_used_share() {
        assert_eq!(unused_percent(28_672, 20_480), 29);
        assert_eq!(unused_percent(28_672, 24_576), 15);
        assert_eq!(unused_percent(0, 0), 0);
    }
}
