//! Compares a saved plan with the cluster. A key keeps its action, or is skipped; none is added.

use futures_util::future::try_join_all;
use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb::ResponseHeader;

use super::deletions::Deletions;
use super::error::UndoError;
use super::plan::{Action, Plan, Subject, Version};
use super::plan_file::Saved;
use super::progress::Progress;
use crate::failure::print_stderr;
use crate::leased::Leases;
use crate::range::key_request;

/// Returns the part of `saved` that remains to be written, and notes the other keys as settled.
pub(super) async fn remaining<'c>(
    client: &'c Client,
    filter: &'c KeyFilter,
    header: &ResponseHeader,
    saved: &mut Saved,
    restores_again: bool,
) -> Result<(Plan, Deletions<'c>), UndoError> {
    let since = saved.plan.subject.unchanged_since.min(header.revision);
    let mut deletions = Deletions::watch_uncompacted(client, filter, since).await?;
    let compacted = deletions.since();
    if compacted > since {
        print_stderr(format_args!(
            "Warning: revisions {} to {compacted} are compacted. If another client created a key \
             of the plan and deleted it again in those, it returns.",
            since + 1
        ));
    }
    let mut progress = std::mem::take(&mut saved.progress);
    if restores_again {
        progress = Progress::default();
        deletions.forget();
    }
    let mut plan = Plan::new(Subject {
        cluster_id: header.cluster_id,
        ..saved.plan.subject.clone()
    });
    let (mut leases, mut in_doubt) = (Leases::default(), Vec::new());
    // The revisions of the writes with an unknown outcome that have taken effect.
    let mut own_revisions: Vec<i64> = Vec::new();
    let mut deleted_again = 0;
    for (action, keys) in saved.plan.writes() {
        for window in keys.read_windows()? {
            let window = window?;
            let reads = window.iter().map(|it| key_request(it.key.clone()));
            let responses = try_join_all(reads.map(|read| client.range(read))).await?;
            for (key, response) in window.into_iter().zip(responses) {
                let (write, current) = (key.to_write(), response.kvs.first());
                let was_settled = progress.settled.contains(&key.id);
                let sent_after = progress.in_doubt.get(&key.id).copied();
                let is_applied = write.is_applied_to(current);
                let is_changed =
                    current.map(Version::of) != key.seen || deletions.contains(&key.key);
                if !was_settled && (is_applied || is_changed) {
                    saved.file.settle(key.id);
                }
                if is_applied {
                    own_revisions.extend(sent_after.and(current).map(|kv| kv.mod_revision));
                } else if is_changed || was_settled {
                    deleted_again += u64::from(was_settled && current.is_none());
                    plan.add_missed(Action::SkipChanged, key)?;
                } else if leases.is_gone(client, write.lease.unwrap_or(0)).await? {
                    plan.add_missed(Action::SkipLeaseGone, key)?;
                } else if let (Some(sent_after), None) = (sent_after, current) {
                    in_doubt.push((key, sent_after));
                } else {
                    plan.add(action, key)?;
                }
            }
        }
    }
    if deleted_again > 0 {
        print_stderr(format_args!(
            "Keys that came back after the plan was made, and were deleted again: {deleted_again}. \
             They stay deleted, unless you pass --plan with --restore-again."
        ));
    }
    for (key, sent_after) in in_doubt {
        let is_hidden = |revision: &&i64| (sent_after + 1..=compacted).contains(*revision);
        let explained = own_revisions.iter().filter(is_hidden).count() as i64;
        // The key's write and its deletion would have taken a revision each.
        if compacted - sent_after - explained >= 2 {
            plan.add_missed(Action::SkipInDoubt, key)?;
        } else {
            plan.add(key.action(), key)?;
        }
    }
    Ok((plan, deletions))
}

/// Fails if the cluster is not the one for which the plan was made.
pub(super) fn check_cluster(subject: &Subject, header: &ResponseHeader) -> Result<(), UndoError> {
    let (own, since) = (subject.cluster_id, subject.unchanged_since);
    let problem = if header.cluster_id != own {
        format!(
            "the plan is for cluster {own:x}, but this is cluster {:x}; check --endpoints. After \
             `recover` or a restore",
            header.cluster_id
        )
    } else if header.revision < since {
        format!(
            "the plan is from revision {since}, but the cluster is at {}, so it has been \
             restored. To apply the plan anyway",
            header.revision
        )
    } else {
        return Ok(());
    };
    Err(UndoError::PlanFile(format!(
        "{problem}, add --allow-other-cluster"
    )))
}
