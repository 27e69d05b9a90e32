//! Tests that the gRPC proxy's shared watches and cache never present old state as current.

use futures_util::stream::{self, StreamExt as _};
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::lease_client::LeaseClient;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_net::grpc::v3electionpb::election_client::ElectionClient;
use quorate_net::grpc::v3lockpb::lock_client::LockClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::{etcdserverpb as pb, v3electionpb as epb, v3lockpb as lpb};
use quorate_testkit::requests::{enable_auth, open_watch, range};
use quorate_testkit::{Member, TIMEOUT};
use tonic::Code;

use crate::deadlines::lock;
use crate::grpc_proxy::proxy;
use crate::grpc_proxy_limits::succeed;

#[tokio::test]
async fn watch_streams_end_when_the_revision_goes_back() {
    let mut member = Member::single().started();
    let proxy = proxy(&member, &[]);
    let first = member.put("other", "v").await;
    // One watcher shares an upstream watch, and the other has its own because it starts earlier.
    let mut streams = Vec::new();
    for start_revision in [0, first] {
        let mut stream = open_watch(proxy.channel(), "k", start_revision).await;
        succeed(stream.message()).await;
        streams.push(stream);
    }
    member.wipe().unwrap();
    member.start();
    for mut stream in streams {
        let ended = tokio::time::timeout(TIMEOUT, stream.message()).await;
        assert_eq!(ended.unwrap().unwrap_err().code(), Code::Unavailable);
    }
    let mut stream = open_watch(proxy.channel(), "k", 0).await;
    succeed(stream.message()).await;
    member.put("k", "v").await;
    assert_eq!(succeed(stream.message()).await.unwrap().events.len(), 1);
}

#[tokio::test]
async fn progress_is_withheld_from_a_watch_that_is_ahead() {
    let member = Member::single()
        .with_flag("--watch-progress-notify-interval", "100ms")
        .started();
    let proxy = proxy(&member, &[]);
    let creates = [1000, 0].map(|start_revision| pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: "k".into(),
            start_revision,
            progress_notify: true,
            ..pb::WatchCreateRequest::default()
        })),
    });
    let mut client = WatchClient::new(proxy.channel());
    let requests = stream::iter(creates).chain(stream::pending());
    let mut responses = succeed(client.watch(requests)).await.into_inner();
    for expected in [(0, true), (1, true), (1, false), (1, false), (1, false)] {
        let response = succeed(responses.message()).await.unwrap();
        assert_eq!((response.watch_id, response.created), expected);
    }
}

#[tokio::test]
async fn every_kind_of_write_invalidates_the_cache() {
    let member = Member::single().started();
    let proxy = proxy(&member, &["--namespace", "p/"]);
    let read = async || {
        let request = pb::RangeRequest {
            serializable: true,
            ..range("l/", "l0")
        };
        KvClient::new(proxy.channel()).range(request).await
    };
    let value = async || {
        succeed(read())
            .await
            .into_inner()
            .kvs
            .pop()
            .map(|kv| kv.value)
    };
    let (mut locks, mut elections) = (
        LockClient::new(proxy.channel()),
        ElectionClient::new(proxy.channel()),
    );
    member.grant_lease(7).await;
    assert_eq!(value().await, None);

    let key = succeed(locks.lock(lock(7))).await.into_inner().key;
    assert_eq!(value().await.unwrap(), "");
    succeed(locks.unlock(lpb::UnlockRequest { key })).await;
    assert_eq!(value().await, None);

    let campaign = epb::CampaignRequest {
        name: "l".into(),
        lease: 7,
        value: "a".into(),
    };
    let leader = succeed(elections.campaign(campaign))
        .await
        .into_inner()
        .leader;
    assert_eq!(value().await.unwrap(), "a");
    let proclaim = epb::ProclaimRequest {
        leader: leader.clone(),
        value: "b".into(),
    };
    succeed(elections.proclaim(proclaim)).await;
    assert_eq!(value().await.unwrap(), "b");
    succeed(elections.resign(epb::ResignRequest { leader })).await;
    assert_eq!(value().await, None);

    succeed(locks.lock(lock(7))).await;
    assert!(value().await.is_some());
    let mut leases = LeaseClient::new(proxy.channel());
    succeed(leases.lease_revoke(pb::LeaseRevokeRequest { id: 7 })).await;
    assert_eq!(value().await, None);

    enable_auth(proxy.channel()).await;
    let denied = read().await.unwrap_err();
    assert_eq!(denied.message(), "etcdserver: user name is empty");
}
