//! Tests that many, large or unread calls do not block the gRPC proxy.

use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt as _};
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::lease_client::LeaseClient;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_net::grpc::v3electionpb::election_client::ElectionClient;
use quorate_proto::{etcdserverpb as pb, v3electionpb as epb};
use quorate_testkit::requests::{get, open_watch, put, watch};
use quorate_testkit::{Cluster, Member, TIMEOUT};

use crate::grpc_proxy::{proxy, wait_for_watchers};

/// Awaits a call, and panics if it fails or hangs.
pub(crate) async fn succeed<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> T {
    tokio::time::timeout(TIMEOUT, call).await.unwrap().unwrap()
}

fn member_with_streams(limit: usize) -> Member {
    Member::single()
        .with_flag("--max-concurrent-streams", limit)
        .started()
}

#[tokio::test]
async fn watches_share_one_upstream_stream() {
    let member = member_with_streams(2);
    let proxy = proxy(&member, &[]);
    let mut other = open_watch(proxy.channel(), "other", 0).await;
    succeed(other.message()).await;
    // Every second watch starts in the past, and the member rejects the last one.
    let creates = (0..20).map(|id| watch(&id.to_string(), "", id % 2));
    let creates = stream::iter(creates.chain([watch("b", "a", 0)])).chain(stream::pending());
    let mut client = WatchClient::new(proxy.channel());
    let mut responses = succeed(client.watch(creates)).await.into_inner();
    for id in 0..=20 {
        let response = succeed(responses.message()).await.unwrap();
        assert_eq!((response.created, response.canceled), (true, id == 20));
    }
    let mut kv = KvClient::new(proxy.channel());
    for id in 0..20 {
        succeed(kv.put(put(&id.to_string(), "v"))).await;
        assert_eq!(succeed(responses.message()).await.unwrap().watch_id, id);
    }
    // Each watch that has caught up is canceled, while the stream stays open.
    wait_for_watchers(&member, 21.0).await;
}

#[tokio::test]
async fn long_lived_calls_overflow_to_another_connection() {
    let member = member_with_streams(1010);
    let proxy = proxy(&member, &[]);
    let client = ElectionClient::new(proxy.channel());
    let observe = async |_| client.clone().observe(epb::LeaderRequest::default()).await;
    let _observers = succeed(try_join_all((0..1020).map(observe))).await;
    succeed(KvClient::new(proxy.channel()).range(get("k"))).await;
}

#[tokio::test]
async fn unread_observers_do_not_block_other_calls() {
    let member = Member::single().started();
    let proxy = proxy(&member, &[]);
    let mut observers = Vec::new();
    for _ in 0..4 {
        let mut client = ElectionClient::new(proxy.channel());
        observers.push(succeed(client.observe(epb::LeaderRequest { name: "E".into() })).await);
    }
    let mut kv = KvClient::new(proxy.channel());
    for _ in 0..12 {
        succeed(kv.put(put("E/a", vec![0; 1 << 20]))).await;
        succeed(kv.range(get("E/a"))).await;
    }
}

#[tokio::test]
async fn slow_watcher_blocks_no_other_and_misses_nothing() {
    let member = Member::single().with_args(&["--unsafe-no-fsync"]).started();
    let proxy = proxy(&member, &[]);
    let mut slow = open_watch(proxy.channel(), "k", 0).await;
    let mut fast = open_watch(proxy.channel(), "k", 0).await;
    succeed(slow.message()).await;
    succeed(fast.message()).await;
    // These events overflow the broadcast's queue, so `slow` has to catch up on its own.
    let (mut kv, revisions) = (KvClient::new(proxy.channel()), 2..600);
    for _ in revisions.clone() {
        succeed(kv.put(put("k", vec![0; 16 << 10]))).await;
        succeed(fast.message()).await;
    }
    let mut received = Vec::new();
    while received.last() != Some(&(revisions.end - 1)) {
        let events = succeed(slow.message()).await.unwrap().events;
        received.extend(events.into_iter().map(|it| it.kv.unwrap().mod_revision));
    }
    assert_eq!(received, Vec::from_iter(revisions));
}

#[tokio::test]
async fn lease_keys_over_4_mib_pass_through_a_follower_and_the_proxy() {
    let members = Cluster::temporary(2).started();
    let follower = &members[1 - members.leader().await];
    follower.grant_lease(7).await;
    for digit in 0..5 {
        let key = digit.to_string().repeat(1 << 20);
        succeed(follower.kv().put(pb::PutRequest {
            lease: 7,
            ..put(&key, "")
        }))
        .await;
    }
    let proxy = proxy(follower, &[]);
    let mut leases = LeaseClient::new(proxy.channel()).max_decoding_message_size(usize::MAX);
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let response = succeed(leases.lease_time_to_live(request)).await;
    assert_eq!(response.into_inner().keys.len(), 5);
}
