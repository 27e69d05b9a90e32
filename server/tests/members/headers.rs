//! Tests of which responses have a header, and which clients get the leader ID in it.

use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::{open_watch, with_metadata};
use quorate_testkit::{Cluster, Member, requests};
use tonic::Request;

/// Marks `request` as sent by an etcd 3.7 client. The server must then omit the response header
/// fields that etcd 3.8 added, because a 3.7 client would print them as unknown fields.
fn from_3_7_client<T>(request: T) -> Request<T> {
    with_metadata("client-api-version", "3.7", request)
}

#[tokio::test]
async fn every_member_reports_the_leader_id_in_response_headers() {
    let members = Cluster::temporary(3).started();
    let mut leaders = Vec::new();
    for member in members.iter() {
        let put = member.kv().put(requests::put("key", "")).await;
        let (put, status) = (put.unwrap().into_inner(), member.status().await);
        let mut watch = open_watch(member.channel(), "key", 0).await;
        let created = watch.message().await.unwrap().unwrap();
        for header in [put.header, status.header, created.header] {
            let leader = header.unwrap().leader_id;
            assert_eq!(leader, status.leader);
            leaders.push(leader);
        }
    }
    leaders.dedup();
    assert_eq!(
        leaders.len(),
        1,
        "members disagree about the leader: {leaders:x?}"
    );
    assert_ne!(leaders[0], 0);
}

#[tokio::test]
async fn leader_id_is_omitted_for_3_7_clients() {
    let member = Member::single().started();
    let put = requests::put("key", "");
    let mut kv = member.kv();
    let response = kv.put(from_3_7_client(put)).await.unwrap();
    let create = requests::watch("key", "", 0);
    let mut watch = WatchClient::new(member.channel());
    let watch = watch.watch(from_3_7_client(tokio_stream::iter([create])));
    let mut watch = watch.await.unwrap().into_inner();
    let created = watch.message().await.unwrap().unwrap();
    for header in [response.into_inner().header, created.header] {
        let header = header.unwrap();
        assert_ne!(header.member_id, 0);
        assert_eq!(header.leader_id, 0);
    }
}

#[tokio::test]
async fn defragment_and_move_leader_return_no_header() {
    let member = Member::single().started();
    let mut maintenance = member.maintenance();
    let response = maintenance.defragment(pb::DefragmentRequest {}).await;
    assert_eq!(response.unwrap().into_inner().header, None);

    let to_itself = pb::MoveLeaderRequest {
        target_id: member.status().await.leader,
    };
    let response = maintenance.move_leader(to_itself).await;
    assert_eq!(response.unwrap().into_inner().header, None);
}

#[tokio::test]
async fn snapshot_header_is_omitted_for_3_7_clients() {
    let member = Member::single().started();
    let mut maintenance = member.maintenance();
    let status_header = member.status().await.header.unwrap();
    let response = maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut chunks = response.unwrap().into_inner();
    while let Some(chunk) = chunks.message().await.unwrap() {
        assert_eq!(chunk.header, Some(status_header));
    }
    let request = from_3_7_client(pb::SnapshotRequest {});
    let response = maintenance.snapshot(request).await;
    let mut chunks = response.unwrap().into_inner();
    let first = chunks.message().await.unwrap().unwrap();
    assert_eq!(first.header, None);
}
