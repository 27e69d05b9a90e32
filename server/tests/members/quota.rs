//! Tests of the storage quota, the NOSPACE alarm and recovery from it.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::request_op::Request;
use tonic::{Code, Status};

use crate::cluster::start;
use crate::support::Member;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const QUOTA: [&str; 2] = ["--quota-backend-bytes", "100000"];

fn put_request(key: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::from(vec![b'v'; 1_000]),
        ..Default::default()
    }
}

async fn put(member: &Member, key: &str) -> Result<i64, Status> {
    let put = member.kv().await.put(put_request(key)).await?;
    Ok(put.into_inner().header.unwrap().revision)
}

async fn alarms(member: &Member) -> Vec<pb::AlarmMember> {
    let mut maintenance = member.maintenance().await;
    let response = maintenance.alarm(pb::AlarmRequest::default()).await;
    response.unwrap().into_inner().alarms
}

async fn disarm(member: &Member, alarm: pb::AlarmMember) -> Vec<pb::AlarmMember> {
    let request = pb::AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: alarm.member_id,
        alarm: alarm.alarm,
    };
    let response = member.maintenance().await.alarm(request).await;
    response.unwrap().into_inner().alarms
}

async fn status(member: &Member) -> pb::StatusResponse {
    let mut maintenance = member.maintenance().await;
    let status = maintenance.status(pb::StatusRequest {}).await;
    status.unwrap().into_inner()
}

fn is_no_space(rejected: &Status) -> bool {
    (rejected.code(), rejected.message()) == (Code::ResourceExhausted, NO_SPACE)
}

/// Writes until the member reports that its quota is exceeded, and returns the last revision
/// written.
async fn fill(member: &Member) -> i64 {
    let mut last = 0;
    for number in 0..1_000 {
        match put(member, &format!("key{number}")).await {
            Ok(revision) => last = revision,
            Err(rejected) => {
                assert!(is_no_space(&rejected), "{rejected:?}");
                return last;
            }
        }
    }
    panic!("the quota was never exceeded");
}

#[tokio::test]
async fn exceeded_quota_rejects_writes_on_every_member_until_disarmed() {
    let members = Member::cluster(3).into_iter();
    let mut members: Vec<_> = members.map(|member| member.with(&QUOTA)).collect();
    start(&mut members);
    let last = fill(&members[0]).await;
    let before = status(&members[0]).await;
    assert_eq!(before.db_size_quota, 100_000);
    assert!((50_000..100_000).contains(&before.db_size), "{before:?}");
    let raised = alarms(&members[1]).await;
    let id = before.header.unwrap().member_id;
    let expected = pb::AlarmMember {
        member_id: id,
        alarm: pb::AlarmType::Nospace.into(),
    };
    assert_eq!(raised, [expected]);
    assert!(
        before.errors[0].contains("alarm:NOSPACE"),
        "{:?}",
        before.errors
    );
    // The rejected put was not applied.
    assert_eq!(before.header.unwrap().revision, last);

    let rejected = put(&members[1], "key").await.unwrap_err();
    assert!(is_no_space(&rejected), "{rejected:?}");
    let mut kv = members[2].kv().await;
    let txn_with = |request| pb::TxnRequest {
        failure: vec![pb::RequestOp {
            request: Some(request),
        }],
        ..Default::default()
    };
    let rejected = kv
        .txn(txn_with(Request::RequestPut(put_request("key"))))
        .await;
    assert!(is_no_space(&rejected.unwrap_err()));
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 60 };
    let rejected = members[1].lease().await.lease_grant(grant).await;
    assert!(is_no_space(&rejected.unwrap_err()));

    // Requests that free space are still allowed.
    let range = pb::DeleteRangeRequest {
        key: Bytes::from_static(b"key"),
        range_end: Bytes::from_static(b"kez"),
        ..Default::default()
    };
    kv.delete_range(range.clone()).await.unwrap();
    kv.txn(txn_with(Request::RequestDeleteRange(range)))
        .await
        .unwrap();
    let compaction = pb::CompactionRequest {
        revision: last + 1,
        physical: true,
    };
    kv.compact(compaction).await.unwrap();
    for member in &members {
        let mut maintenance = member.maintenance().await;
        let defragment = maintenance.defragment(pb::DefragmentRequest {}).await;
        defragment.unwrap();
    }
    let after = status(&members[0]).await;
    assert!(after.db_size < before.db_size / 4, "{after:?}");
    let rejected = put(&members[0], "key").await.unwrap_err();
    assert!(
        is_no_space(&rejected),
        "freeing space does not clear the alarm"
    );

    // A restart does not clear the alarm either.
    assert!(members[1].terminate().success());
    members[1].start();
    let raised = alarms(&members[1]).await;
    // Each member received a write while over its own quota, so each raised an alarm.
    assert_eq!(raised.len(), 3, "{raised:?}");
    let rejected = put(&members[1], "key").await.unwrap_err();
    assert!(is_no_space(&rejected), "{rejected:?}");

    for alarm in raised {
        let rejected = put(&members[1], "key").await.unwrap_err();
        assert!(is_no_space(&rejected), "{rejected:?}");
        assert_eq!(disarm(&members[2], alarm).await, [alarm]);
    }
    assert_eq!(
        disarm(&members[2], expected).await,
        [],
        "the alarm was already cleared"
    );
    put(&members[1], "key").await.unwrap();
}

#[tokio::test]
async fn negative_quota_disables_the_limit() {
    let mut members: Vec<_> = Member::cluster(1)
        .into_iter()
        .map(|member| member.with(&["--quota-backend-bytes", "-1"]))
        .collect();
    start(&mut members);
    for number in 0..10 {
        put(&members[0], &format!("key{number}")).await.unwrap();
    }
    assert_eq!(status(&members[0]).await.db_size_quota, -1);
}
