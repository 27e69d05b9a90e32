//! Members together: they start, one of them leads, others join.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use tonic::Status;

use crate::support::Member;

/// What passes when links are five seconds old.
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
        .expect("there is a leader")
        .into_inner()
        .count
        == 1
}

/// The index of the leader, once one member knows it.
pub(crate) async fn leader(members: &[Member]) -> usize {
    let status = members[0]
        .maintenance()
        .await
        .status(pb::StatusRequest {})
        .await
        .expect("it is local")
        .into_inner();
    let list = members[0]
        .membership()
        .await
        .member_list(pb::MemberListRequest { linearizable: true })
        .await;
    let list = list.expect("there is a leader").into_inner().members;
    let leader = list
        .iter()
        .find(|member| member.id == status.leader)
        .expect("a member leads");
    leader.name[1..]
        .parse()
        .expect("members are called m0, m1, m2")
}

/// How long a refusal that passes by itself may last.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Tries something until it is no longer refused for a reason that passes by itself.
pub(crate) async fn until_taken<T>(
    transient_error: &str,
    attempt: impl AsyncFn() -> Result<T, Status>,
) -> T {
    // A learner that was just promoted may not have heard of it.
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
        .unwrap_or_else(|_| panic!("still refused: {transient_error}"))
}

/// Adds a member that will start then; gives its id. Links that are younger than five seconds do not count, so that the
/// first tries may be refused.
pub(crate) async fn add(running: &Member, joining: &Member, is_learner: bool) -> u64 {
    let request = pb::MemberAddRequest {
        peer_urls: vec![joining.peer_url.clone()],
        is_learner,
    };
    let added = until_taken(UNHEALTHY, async || {
        running.membership().await.member_add(request.clone()).await
    });
    let added = added.await.into_inner();
    added.member.expect("it was added").id
}
