//! Checks a finished run: the members agree, no acknowledged write is lost, and the client history
//! is linearizable.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use quorate_sim::oracle::history::{
    CheckStats, History, HistoryError, Operation, Step, write_line,
};
use quorate_sim_clients::black_box;
use quorate_sim_clients::history::{Outcome, Request};
use quorate_sim_clients::kv_clients::send;
use quorate_sim_clients::recorder::{HistoryRecorder, member_client};
use quorate_testkit::requests;
use quorate_testkit::retry::{WAIT_TIMEOUT, until};

use super::write_log::{CHECKED_KEYS, WriteHistory, WriteLog, read_writes};
use crate::error::Context as _;

/// Runs all checks, and returns a summary or the first violation. Call this function only after all
/// clients have stopped.
///
/// Every member must report the expected writes. These come from `write_log`, which a watch filled
/// during the run. If `write_log` is `None`, the expected writes are read from the first member,
/// which requires that the store was never compacted.
///
/// If `file` is given, the clients' requests and responses are saved there.
pub(super) async fn check(
    urls: &[String],
    recorder: &HistoryRecorder,
    write_log: Option<&mut WriteLog>,
    file: Option<&Path>,
) -> Result<String, String> {
    // Add two final steps to the client history: one write, and then a read of all checked keys
    // from each member. The members' hashes are compared at the revision of that write.
    let record = async |url: &str, request| match send(
        recorder,
        u64::MAX,
        &member_client(url, WAIT_TIMEOUT),
        request,
    )
    .await
    {
        Outcome::Answered(response) => Ok(response.revision()),
        failure => Err(format!("{url}: {failure:?}")),
    };
    let revision = record(&urls[0], Request::Put(requests::put("k00", "end"))).await?;
    for url in urls {
        let all = requests::range(CHECKED_KEYS.0, CHECKED_KEYS.1);
        record(url, Request::Range(all)).await?;
    }
    let agreed = check_hashes_agree(urls, revision).await?;
    let first_kept = agreed.compacted.max(0) + 1;
    let writes = match write_log {
        Some(write_log) => write_log.writes_until(revision).await?,
        None => read_writes(&urls[0], first_kept, revision).await?,
    };
    for url in urls {
        let actual = read_writes(url, first_kept, revision).await?;
        let expected = writes.iter().filter(|(at, ..)| *at > agreed.compacted);
        if !actual.iter().eq(expected) {
            return Err(format!(
                "Diverged members: {url} has a different write history than the other members"
            ));
        }
    }
    let history = black_box::history(&recorder.history().calls);
    if let Some(file) = file {
        let lines: String = history.0.iter().map(|it| write_line(it) + "\n").collect();
        std::fs::write(file, lines).context(file.display())?;
    }
    check_write_history(&history.0, &writes)?;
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
pub(super) struct Agreed {
    pub(super) hash: u32,
    /// The compaction revision.
    pub(super) compacted: i64,
}

/// Waits until all members have reached `revision` and have the same compaction revision, then
/// checks that their hashes are equal.
pub(super) async fn check_hashes_agree(urls: &[String], revision: i64) -> Result<Agreed, String> {
    let label = format!("requesting HashKV from all members at revision {revision}");
    let all = until(&label, async || {
        let mut all = Vec::new();
        for url in urls {
            let response = member_client(url, WAIT_TIMEOUT).hash_kv(revision).await;
            let response = response.context(url)?;
            all.push(Agreed {
                hash: response.hash,
                compacted: response.compact_revision,
            });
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

/// Checks the clients' operations against `writes`, the committed writes that a watch reported.
/// This check is separate because the linearizability checker does not see the watch's events.
///
/// Each value must be written at most once. If a put got a response, it must appear in `writes` at
/// the revision in that response. The exception is a conditional put whose comparison failed, which
/// must not appear at all.
fn check_write_history(history: &[Operation], writes: &WriteHistory) -> Result<(), String> {
    let puts = writes.iter().filter(|(_, _, value)| !value.is_empty());
    let mut revisions: BTreeMap<&str, i64> = BTreeMap::new();
    for (revision, _, value) in puts {
        if let Some(first) = revisions.insert(value, *revision) {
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
        let found = revisions.get(value.as_str()).copied();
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

#[cfg(test)]
mod tests {
    use quorate_sim::oracle::history::StepResult;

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
