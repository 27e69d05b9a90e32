//! Tests of watches with large events, and of the compactions that follow them.

use futures_util::future::join_all;
use futures_util::stream;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_testkit::{Member, requests};
use tonic::Streaming;
use tonic::codec::CompressionEncoding::Gzip;

/// Watches the prefix `k` with `prev_kv`, on a connection of its own.
async fn watch(member: &Member, fragment: bool, gzip: bool) -> Streaming<pb::WatchResponse> {
    let mut request = requests::watch("k", "l", 0);
    if let Some(RequestUnion::CreateRequest(create)) = &mut request.request_union {
        (create.prev_kv, create.fragment) = (true, fragment);
    }
    let channel = requests::channel(&member.client_address());
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    if gzip {
        client = client.send_compressed(Gzip).accept_compressed(Gzip);
    }
    let mut watch = client
        .watch(stream::iter([request]))
        .await
        .unwrap()
        .into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    watch
}

/// Compacts every earlier write, and waits until the history is removed.
async fn compact(member: &Member) {
    let request = requests::physical_compaction(member.put("other", "").await);
    member.kv().compact(request).await.unwrap();
}

#[tokio::test]
async fn large_revision_arrives_whole_in_every_encoding_despite_a_compaction() {
    let member = Member::single().started();
    for batch in 0..50 {
        let put = |it| RequestPut(requests::put(&format!("k{batch}-{it}"), "v".repeat(500)));
        member
            .kv()
            .txn(requests::txn((0..100).map(put)))
            .await
            .unwrap();
    }
    let mut readers = Vec::new();
    for (fragment, gzip) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut watch = watch(&member, fragment, gzip).await;
        readers.push(async move {
            let mut response = watch.message().await.unwrap().unwrap();
            assert_eq!(response.fragment, fragment);
            assert_ne!(response.header.unwrap().member_id, 0);
            let mut events = std::mem::take(&mut response.events);
            while response.fragment {
                response = watch.message().await.unwrap().unwrap();
                events.append(&mut response.events);
            }
            assert_eq!(
                events.iter().filter(|it| it.prev_kv.is_some()).count(),
                5000
            );
            let next = watch.message().await.unwrap().unwrap();
            assert_eq!(next.events[0].kv.as_ref().unwrap().key, "k");
        });
    }
    let write = async {
        member
            .kv()
            .delete_range(requests::delete("k", "l"))
            .await
            .unwrap();
        let (revision, physical) = (member.put("other", "").await, false);
        let compaction = pb::CompactionRequest { revision, physical };
        member.kv().compact(compaction).await.unwrap();
        member.put("k", vec![7; 100_000]).await;
    };
    tokio::join!(write, join_all(readers));
}

#[tokio::test]
async fn stalled_watcher_does_not_block_a_compaction() {
    let member = Member::single().started();
    let mut stalled = watch(&member, false, false).await;
    for _ in 0..20 {
        member.put("k", vec![7; 1_000_000]).await;
    }
    compact(&member).await;
    while stalled.message().await.unwrap().unwrap().compact_revision == 0 {}
}

#[tokio::test]
async fn slow_watcher_does_not_fill_the_storage_quota() {
    let member = Member::single()
        .with_flag("--quota-backend-bytes", 40_000_000)
        .started();
    let (mut slow, mut is_canceled) = (watch(&member, false, false).await, false);
    for round in 0..80 {
        let (revision, physical) = (member.put("k", vec![7; 1_000_000]).await, false);
        let compaction = pb::CompactionRequest { revision, physical };
        member.kv().compact(compaction).await.unwrap();
        if round % 8 == 0 && !is_canceled {
            is_canceled = slow.message().await.unwrap().unwrap().canceled;
        }
    }
    while !is_canceled {
        is_canceled = slow.message().await.unwrap().unwrap().canceled;
    }
}
