//! Compares a saved plan with the cluster. A key keeps its action, or is skipped; none is added.

use futures_util::future::try_join_all;
use quorate_etcd_cli::internal::KeyFilter;
use quorate_net::client::Client;

use super::deletions::Deletions;
use super::error::UndoError;
use super::leases::Leases;
use super::plan::{Action, Plan, Version};
use crate::failure::print_stderr;
use crate::range::{key_request, read_header};

/// Returns the part of `saved` that remains to be written.
pub(super) async fn remaining<'c>(
    client: &'c Client,
    filter: &'c KeyFilter,
    mut saved: Plan,
) -> Result<(Plan, Deletions<'c>), UndoError> {
    let header = read_header(client, &filter.key).await?;
    let (own, since) = (saved.subject.cluster_id, saved.subject.unchanged_since);
    if header.cluster_id != own {
        return Err(UndoError::PlanFile(format!(
            "the plan is for cluster {own:x}, but this is cluster {:x}; check --endpoints",
            header.cluster_id
        )));
    }
    if header.revision < since {
        return Err(UndoError::PlanFile(format!(
            "the plan is from revision {since}, but the cluster is at {}, so it has been \
             restored; make a new plan",
            header.revision
        )));
    }
    let deletions = watch_uncompacted(client, filter, since).await?;
    let mut plan = Plan::new(saved.subject.clone());
    let mut leases = Leases::default();
    for (action, keys) in saved.writes() {
        for window in keys.read_windows()? {
            let window = window?;
            let reads = window.iter().map(|it| key_request(it.key.clone()));
            let responses = try_join_all(reads.map(|read| client.range(read))).await?;
            for (key, response) in window.into_iter().zip(responses) {
                let (write, current) = (key.to_write(), response.kvs.first());
                if write.is_applied_to(current) {
                    continue;
                }
                let action = if current.map(Version::of) != key.seen || deletions.contains(&key.key)
                {
                    Action::SkipChanged
                } else if leases.is_gone(client, write.lease.unwrap_or(0)).await? {
                    Action::SkipLeaseGone
                } else {
                    action
                };
                plan.missed_count += u64::from(!action.is_write());
                plan.add(action, key)?;
            }
        }
    }
    Ok((plan, deletions))
}

/// Tracks the deletions after `since`, or as many of them as the cluster still has.
async fn watch_uncompacted<'c>(
    client: &'c Client,
    filter: &'c KeyFilter,
    since: i64,
) -> Result<Deletions<'c>, UndoError> {
    let mut start = since;
    loop {
        let current = read_header(client, &filter.key).await?.revision;
        match Deletions::watch(client, filter, start, current).await {
            Err(UndoError::PlanCompacted(compacted)) if compacted > start => start = compacted,
            Ok(deletions) if start > since => {
                print_stderr(format_args!(
                    "Warning: revisions {} to {start} are compacted. If a key of the plan was \
                     created and deleted again in those, it returns.",
                    since + 1
                ));
                return Ok(deletions);
            }
            result => return result,
        }
    }
}
