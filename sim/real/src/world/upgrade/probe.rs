//! Verifies that two members serve clients together. Each member accepts a write, the other then
//! serves a linearizable read of it, and both return the same `HashKV`.
//!
//! The writes and reads enter the run's history, so the linearizability checkers verify them. The
//! hashes are compared right away, because a later compaction or snapshot can erase a difference.

use std::time::Duration;

use quorate_sim::engine::check::Violation;
use quorate_sim_clients::convergence::MemberClient;
use quorate_sim_clients::history::{Outcome, Request};
use quorate_sim_clients::kv_clients::send;
use quorate_sim_clients::recorder::HistoryRecorder;
use quorate_testkit::requests;
use tokio::time::{Instant, sleep};

/// The probe's client ID in the history. It is above those of the workload.
const CLIENT: u64 = 600;
/// The black-box checker covers the keys that start with `k`. No workload client deletes this one.
const KEY: &str = "k-probe";
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Retries the probe until `deadline`. Dropping the future can lose a write from the history.
pub(super) async fn run(
    recorder: &HistoryRecorder,
    members: &[MemberClient; 2],
    deadline: Instant,
) -> Result<(), Violation> {
    let [first, second] = members.each_ref().map(|member| &member.name);
    loop {
        match hashes_after_writes(recorder, members).await {
            Ok((_, [left, right])) if left == right => return Ok(()),
            Ok((revision, [left, right])) => {
                let detail = format!(
                    "HashKV differs at revision {revision}: {first} has {left:08x}, but {second} \
                     has {right:08x}"
                );
                return Err(Violation::new("converge.equal", detail));
            }
            Err(error) if Instant::now() >= deadline => {
                let detail = format!(
                    "{first} and {second} do not serve clients together, although all faults \
                     have healed; last attempt: {error}"
                );
                return Err(Violation::new("converge.live", detail));
            }
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Makes one attempt. Returns the revision of the last write, and each member's hash at it.
async fn hashes_after_writes(
    recorder: &HistoryRecorder,
    [first, second]: &[MemberClient; 2],
) -> Result<(i64, [u32; 2]), String> {
    let call = async |member: &MemberClient, request| match send(
        recorder,
        CLIENT,
        &member.client,
        request,
    )
    .await
    {
        Outcome::Answered(response) => Ok(response.revision()),
        Outcome::NotSent => Err(format!("{}: cannot connect", member.name)),
        Outcome::Refused(error) | Outcome::Unknown(error) => {
            Err(format!("{}: {error}", member.name))
        }
    };
    let get = || Request::Range(requests::get(KEY));
    // The checkers identify a write by its value.
    let put = || Request::Put(requests::put(KEY, recorder.now_ns().to_string()));
    // Start with a read, because each write without a response slows the black-box checker.
    call(first, get()).await?;
    call(second, put()).await?;
    call(first, get()).await?;
    let revision = call(first, put()).await?;
    call(second, get()).await?;

    let hash = async |member: &MemberClient| {
        let response = member.client.hash_kv(revision).await;
        response.map_err(|error| format!("{}: {error}", member.name))
    };
    let (left, right) = tokio::try_join!(hash(first), hash(second))?;
    if left.compact_revision != right.compact_revision {
        return Err("the members were compacted at different revisions".to_owned());
    }
    Ok((revision, [left.hash, right.hash]))
}

#[cfg(test)]
mod tests {
    use quorate_sim_clients::recorder::member_client;
    use quorate_testkit::{Cluster, Member, TIMEOUT, assert_contains};

    use super::*;

    async fn probe(members: [&Member; 2], timeout: Duration) -> (Result<(), Violation>, usize) {
        let recorder = HistoryRecorder::new(0, [], TIMEOUT, |_| {});
        let members = members.map(|member| MemberClient {
            name: member.name.clone(),
            client: member_client(&member.client_url, timeout),
        });
        let result = run(&recorder, &members, Instant::now() + timeout).await;
        (result, recorder.history().calls.len())
    }

    #[tokio::test]
    async fn members_pass_only_while_both_serve() {
        let mut cluster = Cluster::temporary(3).started();
        let (result, recorded) = probe([&cluster[0], &cluster[1]], TIMEOUT).await;
        result.unwrap();
        assert!(recorded >= 5, "{recorded}");

        cluster[1].kill();
        let (result, _) = probe([&cluster[1], &cluster[0]], RETRY_DELAY).await;
        let violation = result.unwrap_err();
        assert_eq!(violation.property(), "converge.live");
        assert_contains(&violation.detail, "last attempt: m1");
    }

    #[tokio::test]
    async fn members_with_different_data_fail() {
        let members = [0, 1].map(|number| Member::temporary(number).started());
        let (result, _) = probe(members.each_ref(), TIMEOUT).await;
        let violation = result.unwrap_err();
        assert_eq!(violation.property(), "converge.equal");
        assert_contains(&violation.detail, "HashKV differs at revision 2");
    }
}
