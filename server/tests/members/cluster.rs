//! Test helpers that start a cluster, find its leader and add members.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

use crate::support::Member;

/// Transient error, returned until the peer connections have been up for five seconds.
pub(crate) const UNHEALTHY: &str = "etcdserver: unhealthy cluster";

pub(crate) fn start(members: &mut [Member]) {
    for member in members.iter_mut() {
        member.launch();
    }
    for member in members.iter() {
        member.wait_ready();
    }
}

pub(crate) async fn has(member: &Member, key: &str, serializable: bool) -> bool {
    let range = pb::RangeRequest {
        key: Bytes::from(key.to_owned()),
        serializable,
        ..Default::default()
    };
    member
        .kv()
        .await
        .range(range)
        .await
        .unwrap()
        .into_inner()
        .count
        == 1
}

/// Returns the index in `members` of the leader, as reported by the first member.
pub(crate) async fn leader(members: &[Member]) -> usize {
    let status = members[0]
        .maintenance()
        .await
        .status(pb::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    let list = members[0]
        .membership()
        .await
        .member_list(pb::MemberListRequest { linearizable: true })
        .await;
    let list = list.unwrap().into_inner().members;
    let leader = list
        .iter()
        .find(|member| member.id == status.leader)
        .unwrap();
    leader.name[1..].parse().unwrap()
}

/// Maximum time to retry a request that fails with a transient error.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Retries `attempt` while it fails with `transient_error`. Panics on an unexpected error or a
/// timeout.
pub(crate) async fn until_taken<T>(
    transient_error: &str,
    attempt: impl AsyncFn() -> Result<T, Status>,
) -> T {
    // A newly promoted member may still consider itself a learner, so retry that error too.
    let retryable = [transient_error, "etcdserver: rpc not supported for learner"];
    let mut attempts = tokio::time::interval(Duration::from_millis(50));
    let accepted = tokio::time::timeout(RETRY_TIMEOUT, async {
        loop {
            attempts.tick().await;
            match attempt().await {
                Ok(accepted) => return accepted,
                Err(error) => assert!(retryable.contains(&error.message()), "{error:?}"),
            }
        }
    });
    accepted
        .await
        .unwrap_or_else(|_| panic!("still rejected with: {transient_error}"))
}

/// Adds `joining` to the cluster, without starting it, and returns its member ID. Retries while the
/// cluster is unhealthy, which lasts until its peer connections are five seconds old.
pub(crate) async fn add(running: &Member, joining: &Member, is_learner: bool) -> u64 {
    let request = pb::MemberAddRequest {
        peer_urls: vec![joining.peer_url.clone()],
        is_learner,
    };
    let added = until_taken(UNHEALTHY, async || {
        running.membership().await.member_add(request.clone()).await
    });
    let added = added.await.into_inner();
    added.member.unwrap().id
}
