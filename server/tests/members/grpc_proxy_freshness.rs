//! Tests that the gRPC proxy's shared watches and cache never present old state as current.

use futures_util::stream::{self, StreamExt as _};
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_testkit::requests::open_watch;
use quorate_testkit::{Member, TIMEOUT};
use tonic::Code;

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
