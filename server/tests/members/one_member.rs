//! Tests of a single-member cluster through its gRPC API and signals.

use bytes::Bytes;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::response_op::Response as Outcome;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_testkit::requests::{get, operation, put};
use quorate_testkit::{Member, assert_contains, requests, retry};
use tokio_stream::StreamExt as _;
use tonic::Code;

use crate::assert_rejected;

const NO_LEASE: (Code, &str) = (Code::NotFound, "etcdserver: requested lease not found");

#[tokio::test]
async fn put_is_read_back_with_etcd_revisions_and_header() {
    let member = Member::single().started();
    let mut kv = member.kv();
    let first = kv.put(put("a", "1")).await.unwrap().into_inner();
    let header = first.header.unwrap();
    assert_eq!(header.revision, 2);
    assert_ne!(header.cluster_id, 0);
    assert_ne!(header.member_id, 0);
    assert!(header.raft_term >= 1);

    kv.put(put("a", "2")).await.unwrap();
    for serializable in [false, true] {
        let request = pb::RangeRequest {
            serializable,
            ..get("a")
        };
        let range = member.range(request).await;
        assert_eq!(range.header.unwrap().revision, 3);
        assert_eq!(range.count, 1);
        let found = &range.kvs[0];
        assert_eq!((found.value.as_ref(), found.version), (b"2".as_ref(), 2));
        assert_eq!((found.create_revision, found.mod_revision), (2, 3));
    }

    let delete = pb::DeleteRangeRequest {
        prev_kv: true,
        ..requests::delete("a", "")
    };
    let deleted = kv.delete_range(delete).await.unwrap().into_inner();
    assert_eq!(
        (deleted.deleted, deleted.prev_kvs[0].value.as_ref()),
        (1, b"2".as_ref())
    );
    assert_eq!(member.get("a").await, None);
}

#[tokio::test]
async fn transaction_compares_select_the_branch() {
    let member = Member::single().started();
    let mut kv = member.kv();
    let version_is = |version| pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Version as i32,
        key: Bytes::from_static(b"k"),
        target_union: Some(TargetUnion::Version(version)),
        ..Default::default()
    };
    let txn = |version| pb::TxnRequest {
        compare: vec![version_is(version)],
        success: vec![operation(Operation::RequestPut(put("k", "v")))],
        failure: vec![operation(Operation::RequestRange(get("k")))],
    };
    let created = kv.txn(txn(0)).await.unwrap().into_inner();
    assert!(created.succeeded);
    assert_eq!(created.header.unwrap().revision, 2);

    let failed = kv.txn(txn(0)).await.unwrap().into_inner();
    assert!(!failed.succeeded);
    let Some(Outcome::ResponseRange(range)) = &failed.responses[0].response else {
        panic!("expected a range response: {failed:?}");
    };
    assert_eq!(range.kvs[0].value.as_ref(), b"v");

    let read_only = requests::txn([Operation::RequestRange(get("k"))]);
    let read = kv.txn(read_only).await.unwrap().into_inner();
    assert!(read.succeeded);
    assert_eq!(read.header.unwrap().revision, 2);
}

#[tokio::test]
async fn invalid_requests_return_etcd_errors() {
    let member = Member::single().started();
    let mut kv = member.kv();
    let no_key = (Code::InvalidArgument, "etcdserver: key is not provided");
    assert_rejected(member.try_put("", "x").await, no_key);
    let leased = pb::PutRequest {
        lease: 77,
        ..put("a", "")
    };
    assert_rejected(kv.put(leased).await, NO_LEASE);
    let too_large = (Code::InvalidArgument, "etcdserver: request is too large");
    assert_rejected(member.try_put("a", vec![0; 1_572_864]).await, too_large);

    let future = pb::RangeRequest {
        revision: 99,
        ..get("a")
    };
    let message = "etcdserver: mvcc: required revision is a future revision";
    assert_eq!(kv.range(future).await.unwrap_err().message(), message);
    let huge = member.try_put("a", vec![0; 3 << 20]).await.unwrap_err();
    assert_eq!(huge.code(), Code::ResourceExhausted);
    assert_contains(huge.message(), "grpc: received message larger than max (");
    assert_eq!(member.get("a").await, None);
}

#[tokio::test]
async fn watch_delivers_past_events_then_live_events() {
    let member = Member::single().started();
    let mut kv = member.kv();
    kv.put(put("w/1", "old")).await.unwrap();

    let create = pb::WatchCreateRequest {
        key: Bytes::from_static(b"w/"),
        range_end: Bytes::from_static(b"w0"),
        start_revision: 2,
        prev_kv: true,
        ..Default::default()
    };
    let (requests, outgoing) = tokio::sync::mpsc::channel(4);
    let watch_request = |union| pb::WatchRequest {
        request_union: Some(union),
    };
    let create = watch_request(RequestUnion::CreateRequest(create));
    requests.send(create).await.unwrap();
    let stream = tokio_stream::wrappers::ReceiverStream::new(outgoing);
    let responses = WatchClient::new(member.channel()).watch(stream).await;
    let mut responses = responses.unwrap().into_inner();

    let created = responses.next().await.unwrap().unwrap();
    assert!(created.created);
    assert_eq!(created.watch_id, 0);

    let old = responses.next().await.unwrap().unwrap();
    assert_eq!(old.events.len(), 1);
    assert_eq!(old.events[0].kv.as_ref().unwrap().value.as_ref(), b"old");

    kv.put(put("w/1", "new")).await.unwrap();
    kv.put(put("other", "x")).await.unwrap();
    let delete = requests::delete("w/1", "");
    kv.delete_range(delete).await.unwrap();
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(responses.next().await.unwrap().unwrap().events);
    }
    assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, 3);
    assert_eq!(events[0].prev_kv.as_ref().unwrap().value.as_ref(), b"old");
    assert_eq!(events[1].r#type, 1);
    assert_eq!(events[1].kv.as_ref().unwrap().mod_revision, 5);

    let cancel = pb::WatchCancelRequest { watch_id: 0 };
    let cancel = watch_request(RequestUnion::CancelRequest(cancel));
    requests.send(cancel).await.unwrap();
    let canceled = responses.next().await.unwrap().unwrap();
    assert!(canceled.canceled);
}

#[tokio::test]
async fn lease_is_renewed_and_revoking_it_deletes_its_keys() {
    let member = Member::single().started();
    let mut lease = member.lease();
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    let granted = lease.lease_grant(grant).await.unwrap().into_inner();
    assert!(granted.id > 0);
    assert_eq!(granted.ttl, 60);
    let leased = pb::PutRequest {
        lease: granted.id,
        ..put("leased", "x")
    };
    member.kv().put(leased).await.unwrap();

    let keep_alive =
        tokio_stream::iter([granted.id, 4711].map(|id| pb::LeaseKeepAliveRequest { id }));
    let renewed = lease.lease_keep_alive(keep_alive).await;
    let mut renewed = renewed.unwrap().into_inner();
    let first = renewed.next().await.unwrap().unwrap();
    assert_eq!((first.id, first.ttl), (granted.id, 60));
    let unknown = renewed.next().await.unwrap().unwrap();
    assert_eq!((unknown.id, unknown.ttl), (4711, 0));

    let request = pb::LeaseTimeToLiveRequest {
        id: granted.id,
        keys: true,
    };
    let time_to_live = lease.lease_time_to_live(request).await;
    let time_to_live = time_to_live.unwrap().into_inner();
    assert_eq!(time_to_live.granted_ttl, 60);
    assert_eq!(time_to_live.keys, ["leased"]);
    let all = lease.lease_leases(pb::LeaseLeasesRequest {}).await;
    let all = all.unwrap().into_inner();
    assert_eq!(all.leases, [pb::LeaseStatus { id: granted.id }]);

    let revoke = pb::LeaseRevokeRequest { id: granted.id };
    lease.lease_revoke(revoke).await.unwrap();
    assert_eq!(member.get("leased").await, None);
    assert_rejected(lease.lease_revoke(revoke).await, NO_LEASE);
}

#[tokio::test]
async fn acknowledged_put_survives_sigterm_and_sigkill() {
    let mut member = Member::single().started();
    member.put("first", "1").await;
    member.terminate();
    member.start();
    assert_eq!(member.get("first").await.unwrap(), "1");

    member.put("second", "2").await;
    member.kill();
    member.start();
    assert_eq!(member.get("first").await.unwrap(), "1");
    assert_eq!(member.get("second").await.unwrap(), "2");
    assert_eq!(member.put("third", "3").await, 4);
}

#[tokio::test]
async fn the_member_lists_itself_and_its_status() {
    let member = Member::single().started();
    let members = member.member_list().await;
    assert_eq!(members.len(), 1);
    assert_eq!(members[0].name, "m0");
    assert_eq!(members[0].client_urls, [member.client_url.as_str()]);

    let status = member.status().await;
    assert_eq!(status.version, "3.7.5");
    assert_eq!(status.leader, members[0].id);
    assert!(status.errors.is_empty(), "{:?}", status.errors);
}

#[tokio::test]
async fn snapshot_is_the_checkpoint_followed_by_its_digest() {
    let member = Member::single().started();
    member.put("k", "v").await;
    let mut maintenance = member.maintenance();
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap();
    let blobs: Vec<_> = stream.into_inner().collect().await;
    let blobs: Vec<_> = blobs.into_iter().map(|blob| blob.unwrap()).collect();
    let (last, data_chunks) = blobs.split_last().unwrap();
    let bytes: Vec<u8> = data_chunks
        .iter()
        .flat_map(|blob| blob.blob.iter().copied())
        .collect();
    member.defragment().await;
    let mut on_disk = std::fs::read(member.data_dir.join("member/snap/db")).unwrap();
    // Only the member's own file has a stamp.
    on_disk[3584..3616].fill(0);
    assert!(
        bytes == on_disk,
        "{} bytes sent, {} on the disk",
        bytes.len(),
        on_disk.len()
    );
    assert_eq!((last.remaining_bytes, last.blob.len()), (0, 32));
    assert_eq!(
        data_chunks[0].remaining_bytes as usize,
        bytes.len() - data_chunks[0].blob.len()
    );

    let mut hash = async || {
        let response = maintenance.hash(pb::HashRequest {}).await;
        response.unwrap().into_inner().hash
    };
    let before = hash().await;
    assert_eq!(hash().await, before);
    member.put("k", "w").await;
    assert_ne!(hash().await, before);
    member.defragment().await;
}

#[tokio::test]
async fn range_stream_chunks_merge_into_the_range_response() {
    let member = Member::single().started();
    let mut kv = member.kv();
    for number in 0..57 {
        kv.put(put(&format!("k{number:02}"), "")).await.unwrap();
    }

    for limit in [0, 1, 10, 33, 57, 99] {
        let range = pb::RangeRequest {
            limit,
            ..requests::range("k", "l")
        };
        let expected = kv.range(range.clone()).await.unwrap().into_inner();
        let stream = kv.range_stream(range).await.unwrap().into_inner();
        let chunks: Vec<_> = stream.collect().await;
        let mut merged = pb::RangeResponse::default();
        for chunk in chunks {
            let chunk = chunk.unwrap().range_response.unwrap();
            assert!(merged.header.is_none(), "the header is in the last chunk");
            merged.kvs.extend(chunk.kvs);
            (merged.header, merged.more, merged.count) = (chunk.header, chunk.more, chunk.count);
        }
        assert_eq!(merged, expected, "limit {limit}");
    }
}

#[tokio::test]
async fn second_process_cannot_use_the_same_client_port() {
    let member = Member::single().started();
    let mut duplicate = Member::single().with_flag("--listen-client-urls", &member.client_url);
    duplicate.assert_start_fails("in use");
}

#[tokio::test]
async fn periodic_auto_compaction_removes_old_revisions() {
    let flags = ["--auto-compaction-retention", "200ms"];
    let member = Member::single().with_args(&flags).started();
    let first = pb::RangeRequest {
        revision: 2,
        ..get("key")
    };
    let error = retry::wait_for("the first write is compacted", async || {
        member.put("key", "").await;
        member.kv().range(first.clone()).await.err()
    });
    let message = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(error.await.message(), message);
}
