//! Tests of the storage quota, the NOSPACE alarm and recovery from it.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::requests::physical_compaction;
use quorate_testkit::{Cluster, Member, assert_contains, requests, wait_until};
use tonic::{Code, Status};

use crate::{assert_rejected, compact};

pub(crate) const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const QUOTA: [&str; 2] = ["--quota-backend-bytes", "100000"];
const VALUE: [u8; 1_000] = [b'v'; 1_000];

#[track_caller]
fn assert_no_space<T>(result: Result<T, Status>) {
    assert_rejected(result, (Code::ResourceExhausted, NO_SPACE));
}

pub(crate) async fn disarm(member: &Member, alarm: pb::AlarmMember) -> Vec<pb::AlarmMember> {
    let request = pb::AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: alarm.member_id,
        alarm: alarm.alarm,
    };
    let response = member.maintenance().alarm(request).await;
    response.unwrap().into_inner().alarms
}

/// Writes until the member reports that its quota is exceeded, and returns the last revision
/// written.
async fn fill(member: &Member) -> i64 {
    let mut last = 0;
    for number in 0..1_000 {
        match member.try_put(&format!("key{number}"), VALUE).await {
            Ok(revision) => last = revision,
            rejected => {
                assert_no_space(rejected);
                return last;
            }
        }
    }
    panic!("the quota was never exceeded");
}

#[tokio::test]
async fn exceeded_quota_rejects_writes_on_every_member_until_disarmed() {
    let mut members = Cluster::temporary(3).with_args(&QUOTA).started();
    let last = fill(&members[0]).await;
    let before = members[0].status().await;
    assert_eq!(before.db_size_quota, 100_000);
    assert!((50_000..100_000).contains(&before.db_size), "{before:?}");
    let raised = members[1].alarms().await;
    let id = before.header.unwrap().member_id;
    let expected = pb::AlarmMember {
        member_id: id,
        alarm: pb::AlarmType::Nospace.into(),
    };
    assert_eq!(raised, [expected]);
    assert_contains(&before.errors[0], "alarm:NOSPACE");
    // The revision is still that of the last successful put, so the rejected put was not applied.
    assert_eq!(before.header.unwrap().revision, last);

    assert_no_space(members[1].try_put("key", VALUE).await);
    let mut kv = members[2].kv();
    let txn_with = |request| pb::TxnRequest {
        failure: vec![requests::operation(request)],
        ..Default::default()
    };
    let put = Request::RequestPut(requests::put("key", VALUE));
    assert_no_space(kv.txn(txn_with(put)).await);
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 60 };
    assert_no_space(members[1].lease().lease_grant(grant).await);

    // Requests that free space are still allowed.
    let range = requests::delete("key", "kez");
    kv.delete_range(range.clone()).await.unwrap();
    kv.txn(txn_with(Request::RequestDeleteRange(range)))
        .await
        .unwrap();
    kv.compact(physical_compaction(last + 1)).await.unwrap();
    for member in members.iter() {
        member.defragment().await;
    }
    let after = members[0].status().await;
    assert!(after.db_size < before.db_size / 4, "{after:?}");
    // Freeing space does not clear the alarm.
    assert_no_space(members[0].try_put("key", VALUE).await);

    // The alarm also survives a restart.
    members[1].terminate();
    members[1].start();
    let raised = members[1].alarms().await;
    // Each member received a write while over its own quota, so each raised an alarm.
    assert_eq!(raised.len(), 3, "{raised:?}");
    assert_no_space(members[1].try_put("key", VALUE).await);

    for alarm in raised {
        assert_no_space(members[1].try_put("key", VALUE).await);
        assert_eq!(disarm(&members[2], alarm).await, [alarm]);
    }
    assert_eq!(
        disarm(&members[2], expected).await,
        [],
        "the alarm was already cleared"
    );
    members[1].put("key", VALUE).await;
}

#[tokio::test]
async fn write_whose_login_is_not_applied_holds_no_space_under_a_prefix() {
    let member = Member::single()
        .with_flag("--prefix-quota-bytes", "k=20000")
        .started();
    requests::enable_auth(member.channel()).await;
    let root = crate::auth::login(&member, "root").await;
    let put = async |token, bytes| {
        let request = requests::with_token(token, requests::put("k", vec![0; bytes]));
        member.kv().put(request).await
    };
    // A simple token ends with the Raft index of its login.
    tokio::select! {
        biased;
        result = put("abcdefghijklmnop.1000000", 30_000) => panic!("the puts waited for {result:?}"),
        () = async { for _ in 0..10 { put(&root, 1).await.unwrap(); } } => {}
    }
}

#[tokio::test]
async fn full_prefix_is_not_revealed_without_a_login() {
    let member = Member::single()
        .with_flag("--prefix-quota-bytes", "key=20000")
        .started();
    fill(&member).await;
    requests::enable_auth(member.channel()).await;
    let error = member.try_put("key", VALUE).await.unwrap_err();
    assert_eq!(error.message(), "etcdserver: user name is empty");
}

#[tokio::test]
async fn full_prefix_rejects_only_its_own_puts_until_it_is_compacted() {
    let mut member = Member::single()
        .with_flag("--prefix-quota-bytes", "key=20000")
        .started();
    fill(&member).await;
    member.terminate();
    member.start();
    let is_full = async || member.try_put("key", VALUE).await.is_err();
    wait_until("the prefix is measured", is_full).await;
    let put = Request::RequestPut(requests::put("key1", VALUE));
    let nested = requests::txn([Request::RequestTxn(requests::txn([put]))]);
    assert_no_space(member.kv().txn(nested).await);
    assert_eq!(member.alarms().await, []);

    let delete = requests::delete("key", "kez");
    member.kv().delete_range(delete).await.unwrap();
    let last = member.put("other", VALUE).await;
    assert_no_space(member.try_put("key", VALUE).await);
    compact(&member, last).await;
    wait_until("a put", async || member.try_put("key", VALUE).await.is_ok()).await;
}

#[tokio::test]
async fn write_after_a_restart_waits_for_the_replayed_compactions() {
    let quota = ["--quota-backend-bytes", "4000000"];
    let mut members = Cluster::temporary(1).with_args(&quota).started();
    let put = |key| Request::RequestPut(requests::put(&format!("key{key}"), [b'v'; 400]));
    let txn = pb::TxnRequest {
        success: (0..128).map(put).map(requests::operation).collect(),
        ..Default::default()
    };
    let mut kv = members[0].kv();
    for _ in 0..20 {
        for _ in 0..20 {
            kv.txn(txn.clone()).await.unwrap();
        }
        compact(&members[0], members[0].put("key", "").await).await;
    }
    members[0].kill();
    members[0].launch();
    let is_answered = async || match members[0].try_put("key", "").await {
        Ok(_) => true,
        Err(error) => error.code() == Code::ResourceExhausted,
    };
    wait_until("an answer to a put", is_answered).await;
    assert_eq!(members[0].alarms().await, []);
}

#[tokio::test]
async fn negative_quota_disables_the_limit() {
    let member = Member::single().with_flag(QUOTA[0], -1).started();
    for number in 0..10 {
        member.put(&format!("key{number}"), VALUE).await;
    }
    assert_eq!(member.status().await.db_size_quota, -1);
}
