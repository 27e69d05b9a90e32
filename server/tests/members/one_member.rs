//! Tests of a single-member cluster through its gRPC API and signals.

use bytes::Bytes;
use quorate_net::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::response_op::Response as Outcome;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tokio_stream::StreamExt as _;
use tonic::Code;
use tonic::transport::Channel;

use crate::support::Member;

fn put(key: &'static str, value: &'static str) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(value.as_bytes()),
        ..Default::default()
    }
}

fn get(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..Default::default()
    }
}

async fn value(member: &Member, key: &'static str) -> Option<Bytes> {
    let range = member
        .kv()
        .await
        .range(get(key))
        .await
        .unwrap()
        .into_inner();
    range.kvs.into_iter().next().map(|kv| kv.value)
}

#[tokio::test]
async fn put_is_read_back_with_etcd_revisions_and_header() {
    let member = Member::alone();
    let mut kv = member.kv().await;
    let first = kv.put(put("a", "1")).await.unwrap().into_inner();
    let header = first.header.unwrap();
    assert_eq!(header.revision, 2);
    assert_ne!(header.cluster_id, 0);
    assert_ne!(header.member_id, 0);
    assert!(header.raft_term >= 1);

    kv.put(put("a", "2")).await.unwrap();
    for serializable in [false, true] {
        let range = kv
            .range(pb::RangeRequest {
                serializable,
                ..get("a")
            })
            .await
            .unwrap()
            .into_inner();
        assert_eq!(range.header.unwrap().revision, 3);
        assert_eq!(range.count, 1);
        let found = &range.kvs[0];
        assert_eq!((found.value.as_ref(), found.version), (b"2".as_ref(), 2));
        assert_eq!((found.create_revision, found.mod_revision), (2, 3));
    }

    let delete = pb::DeleteRangeRequest {
        key: Bytes::from_static(b"a"),
        prev_kv: true,
        ..Default::default()
    };
    let deleted = kv.delete_range(delete).await.unwrap().into_inner();
    assert_eq!(
        (deleted.deleted, deleted.prev_kvs[0].value.as_ref()),
        (1, b"2".as_ref())
    );
    assert_eq!(value(&member, "a").await, None);
}

#[tokio::test]
async fn transaction_compares_select_the_branch() {
    let member = Member::alone();
    let mut kv = member.kv().await;
    let version_is = |version| pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Version as i32,
        key: Bytes::from_static(b"k"),
        target_union: Some(TargetUnion::Version(version)),
        ..Default::default()
    };
    let txn = |version| pb::TxnRequest {
        compare: vec![version_is(version)],
        success: vec![pb::RequestOp {
            request: Some(Operation::RequestPut(put("k", "v"))),
        }],
        failure: vec![pb::RequestOp {
            request: Some(Operation::RequestRange(get("k"))),
        }],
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

    let read_only = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(Operation::RequestRange(get("k"))),
        }],
        ..Default::default()
    };
    let read = kv.txn(read_only).await.unwrap().into_inner();
    assert!(read.succeeded);
    assert_eq!(read.header.unwrap().revision, 2);
}

#[tokio::test]
async fn invalid_requests_return_etcd_errors() {
    let member = Member::alone();
    let mut kv = member.kv().await;
    let cases = [
        (
            kv.put(put("", "x")).await.unwrap_err(),
            Code::InvalidArgument,
            "etcdserver: key is not provided",
        ),
        (
            kv.put(pb::PutRequest {
                lease: 77,
                ..put("a", "")
            })
            .await
            .unwrap_err(),
            Code::NotFound,
            "etcdserver: requested lease not found",
        ),
        (
            kv.put(pb::PutRequest {
                value: Bytes::from(vec![0; 1_572_864]),
                ..put("a", "")
            })
            .await
            .unwrap_err(),
            Code::InvalidArgument,
            "etcdserver: request is too large",
        ),
    ];
    for (error, code, message) in cases {
        assert_eq!((error.code(), error.message()), (code, message));
    }

    let future = kv
        .range(pb::RangeRequest {
            revision: 99,
            ..get("a")
        })
        .await;
    assert_eq!(
        future.unwrap_err().message(),
        "etcdserver: mvcc: required revision is a future revision"
    );
    let huge = kv
        .put(pb::PutRequest {
            value: Bytes::from(vec![0; 3 << 20]),
            ..put("a", "")
        })
        .await;
    let huge = huge.unwrap_err();
    assert_eq!(huge.code(), Code::ResourceExhausted);
    assert!(
        huge.message()
            .starts_with("grpc: received message larger than max ("),
        "{}",
        huge.message()
    );
    assert_eq!(value(&member, "a").await, None);
}

#[tokio::test]
async fn watch_delivers_past_events_then_live_events() {
    let member = Member::alone();
    let mut kv = member.kv().await;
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
    requests
        .send(watch_request(RequestUnion::CreateRequest(create)))
        .await
        .unwrap();
    let stream = tokio_stream::wrappers::ReceiverStream::new(outgoing);
    let mut responses = member
        .watch()
        .await
        .watch(stream)
        .await
        .unwrap()
        .into_inner();

    let created = responses.next().await.unwrap().unwrap();
    assert!(created.created);
    assert_eq!(created.watch_id, 0);

    let old = responses.next().await.unwrap().unwrap();
    assert_eq!(old.events.len(), 1);
    assert_eq!(old.events[0].kv.as_ref().unwrap().value.as_ref(), b"old");

    kv.put(put("w/1", "new")).await.unwrap();
    kv.put(put("other", "x")).await.unwrap();
    let delete = pb::DeleteRangeRequest {
        key: Bytes::from_static(b"w/1"),
        ..Default::default()
    };
    kv.delete_range(delete).await.unwrap();
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(responses.next().await.unwrap().unwrap().events);
    }
    assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, 3);
    assert_eq!(events[0].prev_kv.as_ref().unwrap().value.as_ref(), b"old");
    assert_eq!(
        (
            events[1].r#type,
            events[1].kv.as_ref().unwrap().mod_revision
        ),
        (1, 5)
    );

    let cancel = pb::WatchCancelRequest { watch_id: 0 };
    requests
        .send(watch_request(RequestUnion::CancelRequest(cancel)))
        .await
        .unwrap();
    let canceled = responses.next().await.unwrap().unwrap();
    assert!(canceled.canceled);
}

#[tokio::test]
async fn lease_is_renewed_and_revoking_it_deletes_its_keys() {
    let member = Member::alone();
    let mut lease = member.lease().await;
    let granted = lease
        .lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 })
        .await
        .unwrap()
        .into_inner();
    assert!(granted.id > 0);
    assert_eq!(granted.ttl, 60);
    let mut kv = member.kv().await;
    kv.put(pb::PutRequest {
        lease: granted.id,
        ..put("leased", "x")
    })
    .await
    .unwrap();

    let keep_alive =
        tokio_stream::iter([granted.id, 4711].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut renewed = lease
        .lease_keep_alive(keep_alive)
        .await
        .unwrap()
        .into_inner();
    let first = renewed.next().await.unwrap().unwrap();
    assert_eq!((first.id, first.ttl), (granted.id, 60));
    let unknown = renewed.next().await.unwrap().unwrap();
    assert_eq!((unknown.id, unknown.ttl), (4711, 0));

    let time_to_live = lease
        .lease_time_to_live(pb::LeaseTimeToLiveRequest {
            id: granted.id,
            keys: true,
        })
        .await;
    let time_to_live = time_to_live.unwrap().into_inner();
    assert_eq!(
        (time_to_live.granted_ttl, time_to_live.keys),
        (60, vec![Bytes::from_static(b"leased")])
    );
    let all = lease
        .lease_leases(pb::LeaseLeasesRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!(all.leases, [pb::LeaseStatus { id: granted.id }]);

    lease
        .lease_revoke(pb::LeaseRevokeRequest { id: granted.id })
        .await
        .unwrap();
    assert_eq!(value(&member, "leased").await, None);
    let again = lease
        .lease_revoke(pb::LeaseRevokeRequest { id: granted.id })
        .await
        .unwrap_err();
    assert_eq!(
        (again.code(), again.message()),
        (Code::NotFound, "etcdserver: requested lease not found")
    );
}

#[tokio::test]
async fn acknowledged_put_survives_sigterm_and_sigkill() {
    let mut member = Member::alone();
    member.kv().await.put(put("first", "1")).await.unwrap();
    assert!(member.terminate().success());
    member.start();
    assert_eq!(
        value(&member, "first").await.as_deref(),
        Some(b"1".as_ref())
    );

    member.kv().await.put(put("second", "2")).await.unwrap();
    member.kill();
    member.start();
    assert_eq!(
        value(&member, "first").await.as_deref(),
        Some(b"1".as_ref())
    );
    assert_eq!(
        value(&member, "second").await.as_deref(),
        Some(b"2".as_ref())
    );
    let third = member
        .kv()
        .await
        .put(put("third", "3"))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(third.header.unwrap().revision, 4);
}

#[tokio::test]
async fn the_member_lists_itself_and_its_status() {
    let member = Member::alone();
    let members = member
        .membership()
        .await
        .member_list(pb::MemberListRequest { linearizable: true })
        .await;
    let members = members.unwrap().into_inner().members;
    assert_eq!(members.len(), 1);
    assert_eq!(members[0].name, "m0");
    assert_eq!(
        members[0].client_urls,
        [format!("http://{}", member.client_address())]
    );

    let status = member
        .maintenance()
        .await
        .status(pb::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!(status.version, "3.7.4");
    assert_eq!(status.leader, members[0].id);
    assert!(status.errors.is_empty(), "{:?}", status.errors);
}

#[tokio::test]
async fn snapshot_is_the_checkpoint_followed_by_its_digest() {
    let member = Member::alone();
    member.kv().await.put(put("k", "v")).await.unwrap();
    let mut maintenance = member.maintenance().await;
    let stream = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap();
    let blobs: Vec<_> = stream.into_inner().collect().await;
    let blobs: Vec<_> = blobs.into_iter().map(|blob| blob.unwrap()).collect();
    let (last, data_chunks) = blobs.split_last().unwrap();
    let bytes: Vec<u8> = data_chunks
        .iter()
        .flat_map(|blob| blob.blob.iter().copied())
        .collect();
    maintenance
        .defragment(pb::DefragmentRequest {})
        .await
        .unwrap();
    let on_disk = std::fs::read(member.data_dir().join("member/snap/db")).unwrap();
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

    let hash = async |mut client: MaintenanceClient<Channel>| {
        client
            .hash(pb::HashRequest {})
            .await
            .unwrap()
            .into_inner()
            .hash
    };
    let before = hash(maintenance.clone()).await;
    assert_eq!(hash(maintenance.clone()).await, before);
    member.kv().await.put(put("k", "w")).await.unwrap();
    assert_ne!(hash(maintenance.clone()).await, before);
    maintenance
        .defragment(pb::DefragmentRequest {})
        .await
        .unwrap();
}

#[tokio::test]
async fn range_stream_chunks_merge_into_the_range_response() {
    let member = Member::alone();
    let mut kv = member.kv().await;
    for number in 0..57 {
        let put = pb::PutRequest {
            key: format!("k{number:02}").into(),
            ..Default::default()
        };
        kv.put(put).await.unwrap();
    }
    let all = pb::RangeRequest {
        range_end: Bytes::from_static(b"l"),
        ..get("k")
    };
    for limit in [0, 1, 10, 33, 57, 99] {
        let range = pb::RangeRequest {
            limit,
            ..all.clone()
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
    let member = Member::alone();
    let mut duplicate = Member::cluster(1).remove(0);
    let address = format!("http://{}", member.client_address());
    duplicate = duplicate.with(&["--listen-client-urls", &address]);
    duplicate.launch();
    let (status, log) = duplicate.wait_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("in use"), "{log}");
}

#[tokio::test]
async fn periodic_auto_compaction_removes_old_revisions() {
    let mut members = Member::cluster(1);
    let flags = ["--auto-compaction-retention", "200ms"];
    let mut member = members.remove(0).with(&flags);
    member.start();
    let mut kv = member.kv().await;
    loop {
        let put = pb::PutRequest {
            key: Bytes::from_static(b"key"),
            ..Default::default()
        };
        kv.put(put).await.unwrap();
        let range = pb::RangeRequest {
            key: Bytes::from_static(b"key"),
            revision: 2,
            ..Default::default()
        };
        if let Err(error) = kv.range(range).await {
            let expected_message = "etcdserver: mvcc: required revision has been compacted";
            assert_eq!(error.message(), expected_message);
            return;
        }
    }
}
