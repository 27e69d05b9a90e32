//! Checks a finished run: the members agree, no acknowledged write is lost, and the client history
//! is linearizable.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_sim::history::{CheckStats, History, HistoryError, Operation, Step, write_line};
use tonic::transport::Channel;

use super::load::{self, HistoryRecorder};
use super::{WriteHistory, WriteLog, watch_from, writes_from_events};
use quorate_sim_real::retry::{WAIT_TIMEOUT, until};

/// Runs all checks, and returns a summary or the first violation. All clients must have stopped.
///
/// Each member's write history is compared with `write_log`. Without a `write_log`, the first
/// member's history is the reference, so the store must not have been compacted. The client history
/// is saved to `file`, if given.
pub(crate) async fn check(
    urls: &[String],
    recorder: &HistoryRecorder,
    write_log: Option<&mut WriteLog>,
    file: Option<&Path>,
) -> Result<String, String> {
    // Add a final write, and a read of all keys from each member, to the history. Members are
    // compared at the revision of that write.
    let mut revision = 0;
    for url in urls {
        let mut member = load::connect(url)?;
        if revision == 0 {
            let end = load::final_write(recorder, &mut member).await;
            let end = end.map_err(|status| format!("{url}: {status}"))?;
            revision = end.answer.as_ref().map_or(0, |response| response.revision);
            recorder
                .history
                .lock()
                .expect("the lock is not poisoned")
                .push(end);
        }
        let all = load::read_all(recorder, &mut member).await;
        let all = all.map_err(|status| format!("{url}: {status}"))?;
        recorder
            .history
            .lock()
            .expect("the lock is not poisoned")
            .push(all);
    }
    let agreed = check_hashes_agree(urls, revision).await?;
    let log = match write_log {
        Some(write_log) => {
            write_log.wait_for_revision(revision).await?;
            write_log.writes_until(revision)
        }
        None => read_write_history(&urls[0], agreed.compacted.max(0) + 1, revision).await?,
    };
    for url in urls {
        let actual = read_write_history(url, agreed.compacted.max(0) + 1, revision).await?;
        let expected = log.iter().filter(|(at, ..)| *at > agreed.compacted);
        if !actual.iter().eq(expected) {
            return Err(format!(
                "Diverged members: {url} has a different write history than the other members"
            ));
        }
    }
    let history = History(std::mem::take(
        &mut *recorder.history.lock().expect("the lock is not poisoned"),
    ));
    if let Some(file) = file {
        let lines: String = history
            .0
            .iter()
            .map(|operation| write_line(operation) + "\n")
            .collect();
        std::fs::write(file, lines).map_err(|error| format!("{}: {error}", file.display()))?;
    }
    check_write_history(&history.0, &log)?;
    let verdict = check_linearizability(&history)?;
    Ok(format!(
        "{verdict}; {} members agree at revision {revision}, HashKV {:08x}",
        urls.len(),
        agreed.hash
    ))
}

fn check_linearizability(history: &History) -> Result<String, String> {
    let started = Instant::now();
    let CheckStats {
        writes,
        reads,
        unknown,
        unknown_seen,
        ..
    } = history.check().map_err(|fault| match fault {
        HistoryError::Violation { operation, .. } => {
            format!("{fault}\n  {:?}", history.0[operation])
        }
        fault => fault.to_string(),
    })?;
    if writes == 0 || reads == 0 {
        return Err("the history has no completed reads or no completed writes to check".into());
    }
    Ok(format!(
        "linearizable: {} operations ({writes} writes and {reads} reads completed; {unknown} writes had an \
         unknown outcome, and {unknown_seen} of those were observed), checked in {:.1?}",
        history.0.len(),
        started.elapsed()
    ))
}

/// A member's `HashKV` result, which must be the same on all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Agreed {
    pub(crate) hash: u32,
    /// The compaction revision.
    pub(crate) compacted: i64,
}

/// Waits until all members have reached `revision` and have the same compaction revision, then
/// checks that their hashes are equal.
pub(crate) async fn check_hashes_agree(urls: &[String], revision: i64) -> Result<Agreed, String> {
    let label = format!("requesting HashKV from all members at revision {revision}");
    let all = until(&label, async || {
        let mut all = Vec::new();
        for url in urls {
            let at = hash(url, revision).await;
            all.push(at.map_err(|error| format!("{url}: {error}"))?);
        }
        let compacted = all[0].compacted;
        if all.iter().any(|member| member.compacted != compacted) {
            return Err(format!(
                "the members have different compaction revisions: {all:?}"
            ));
        }
        Ok(all)
    })
    .await?;
    if all.iter().any(|member| member.hash != all[0].hash) {
        return Err(format!(
            "Diverged members: HashKV at revision {revision} differs: {:?}",
            urls.iter().zip(&all).collect::<Vec<_>>()
        ));
    }
    Ok(all[0])
}

/// Checks the client history against the write history, which the linearizability checker does not
/// see. Each value must be written at most once, and every put with a response must appear at the
/// reported revision, or not at all if its comparison failed.
fn check_write_history(history: &[Operation], log: &WriteHistory) -> Result<(), String> {
    let puts = log.iter().filter(|(_, _, value)| !value.is_empty());
    let mut at: BTreeMap<&str, i64> = BTreeMap::new();
    for (revision, _, value) in puts {
        if let Some(first) = at.insert(value, *revision) {
            return Err(format!(
                "Duplicate write: {value} was written at revision {first} and again at {revision}"
            ));
        }
    }
    for operation in history {
        let (Step::Put { value, .. }, Some(response)) = (&operation.success[0], &operation.answer)
        else {
            continue;
        };
        let expected = response.succeeded.then_some(response.revision);
        let found = at.get(value.as_str()).copied();
        if found != expected {
            let watched = match found {
                Some(revision) => format!("it at revision {revision}"),
                None => "no such write".to_owned(),
            };
            return Err(format!(
                "The response to a write contradicts the watch history, which has {watched}:\n  {operation:?}"
            ));
        }
    }
    Ok(())
}

/// Watches a member to read its writes from revision `from` through `until`. There must be a write
/// at `until`, or the watch times out.
async fn read_write_history(url: &str, from: i64, until: i64) -> Result<WriteHistory, String> {
    let mut client: WatchClient<Channel> = WatchClient::connect(url.to_string())
        .await
        .map_err(|error| error.to_string())?;
    let requests = tokio_stream::StreamExt::chain(
        tokio_stream::once(watch_from(from)),
        tokio_stream::pending(),
    );
    let fail = |status: tonic::Status| format!("{url}: {status}");
    let mut stream = client.watch(requests).await.map_err(fail)?.into_inner();
    let mut writes = WriteHistory::new();
    while writes.last().is_none_or(|(last, ..)| *last < until) {
        let next = tokio::time::timeout(WAIT_TIMEOUT, stream.message()).await;
        let response = next
            .map_err(|_| {
                format!("{url}: timed out waiting for watch events up to revision {until}")
            })?
            .map_err(fail)?;
        let response = response.ok_or("the watch stream closed unexpectedly")?;
        if response.canceled {
            return Err(format!("{url}: {}", response.cancel_reason));
        }
        writes.extend(writes_from_events(response.events));
    }
    writes.retain(|(at, ..)| *at <= until);
    Ok(writes)
}

async fn hash(url: &str, revision: i64) -> Result<Agreed, String> {
    let mut client = MaintenanceClient::connect(url.to_string())
        .await
        .map_err(|error| error.to_string())?;
    let response = client
        .hash_kv(pb::HashKvRequest { revision })
        .await
        .map_err(|status| status.to_string())?
        .into_inner();
    Ok(Agreed {
        hash: response.hash,
        compacted: response.compact_revision,
    })
}

#[cfg(test)]
mod tests {
    use quorate_sim::history::StepResult;

    use super::*;

    fn put(value: &str, revision: i64) -> Operation {
        Operation::put(0, 0, "k", value).with_response(1, revision, vec![StepResult::Put])
    }

    fn log(values: &[(i64, &str)]) -> WriteHistory {
        let row = |(revision, value): &(i64, &str)| (*revision, "k".into(), (*value).into());
        values.iter().map(row).collect()
    }

    #[test]
    fn detects_lost_duplicate_and_rejected_writes() {
        let valid = log(&[(2, "a"), (3, ""), (4, "")]);
        check_write_history(&[put("a", 2)], &valid).unwrap();
        assert!(check_write_history(&[put("b", 3)], &valid).is_err());
        assert!(check_write_history(&[put("a", 3)], &valid).is_err());
        assert!(check_write_history(&[], &log(&[(2, "a"), (3, "a")])).is_err());
        let mut rejected = put("a", 2);
        rejected.answer.as_mut().unwrap().succeeded = false;
        assert!(check_write_history(&[rejected], &valid).is_err());
    }
}
