//! Tests of the prefix reports, and of the log lines that explain an incident.

use std::time::Duration;

use quorate_net::diagnostics::{PrefixLoadRequest, PrefixReport, PrefixRow, PrefixSpaceRequest};
use quorate_net::grpc::MessageCodec;
use quorate_net::member_report::{MemberReport, MemberReportRequest};
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request::{RequestPut, RequestRange};
use quorate_testkit::requests::{self, with_token};
use quorate_testkit::{Cluster, Member, assert_contains, http, wait_until};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::auth::login;
use crate::compact;

async fn call<R: prost::Message + Default + quorate_proto::read::Fields + 'static>(
    channel: Channel,
    method: &str,
    token: &str,
    message: impl prost::Message + 'static,
) -> Result<R, Status> {
    let request = with_token(token, message);
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let path = format!("/quorate.Diagnostics/{method}").parse().unwrap();
    let response = client.unary(request, path, MessageCodec::default()).await;
    Ok(response?.into_inner())
}

pub(crate) async fn load(channel: Channel, token: &str) -> Result<PrefixReport, Status> {
    call(channel, "PrefixLoad", token, PrefixLoadRequest::default()).await
}

pub(crate) async fn member_report(channel: Channel, token: &str) -> Result<MemberReport, Status> {
    call(channel, "Member", token, MemberReportRequest {}).await
}

async fn space(member: &Member, token: &str, prefix: &str) -> Result<PrefixReport, Status> {
    let request = PrefixSpaceRequest {
        limit: 0,
        prefix: prefix.into(),
    };
    call(member.channel(), "PrefixSpace", token, request).await
}

fn names(rows: &[PrefixRow]) -> Vec<&str> {
    rows.iter()
        .map(|it| str::from_utf8(&it.prefix).unwrap())
        .collect()
}

fn logged(member: &Member, text: &str) -> serde_json::Value {
    member.wait_for_log(text);
    let log = member.log().text();
    serde_json::from_str(log.lines().find(|it| it.contains(text)).unwrap()).unwrap()
}

#[tokio::test]
async fn quota_alarm_is_logged_and_traced_to_the_history_of_a_prefix() {
    let member = Member::single()
        .with_flag("--quota-backend-bytes", 200_000)
        .started();
    member.put("/normal/a", "v").await;
    member.put("/deleted/a", "v").await;
    member
        .kv()
        .delete_range(requests::delete("/deleted/a", ""))
        .await
        .unwrap();
    let mut puts = 0;
    while member.try_put("/runaway/status", [0; 10_000]).await.is_ok() {
        puts += 1;
    }
    assert_eq!(
        logged(&member, "exceeded backend quota")["quota-size-bytes"],
        200_000
    );
    assert_eq!(logged(&member, "alarm raised")["alarm"], "NOSPACE");

    let report = space(&member, "", "").await.unwrap();
    assert_eq!(
        names(&report.prefixes),
        ["/runaway/", "/deleted/", "/normal/"]
    );
    let [runaway, deleted] = [0, 1].map(|it| report.prefixes[it].space.unwrap());
    assert_eq!((runaway.live_keys, runaway.history_versions), (1, puts - 1));
    assert!((10_000..10_100).contains(&runaway.live_bytes));
    assert_eq!(runaway.history_bytes, runaway.live_bytes * (puts - 1));
    assert_eq!((deleted.live_keys, deleted.history_versions), (0, 2));

    compact(&member, report.revision).await;
    let report = space(&member, "", "/runaway/").await.unwrap();
    assert_eq!(names(&report.prefixes), ["/runaway/status"]);
    assert_eq!(report.total.unwrap().space.unwrap().history_bytes, 0);
    crate::quota::disarm(&member, member.alarms().await[0]).await;
    member.wait_for_log("alarm disarmed");
    let rejected = space(&member, "", &"x".repeat(513)).await.unwrap_err();
    assert_eq!(rejected.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn every_kind_of_request_counts_under_its_resource_and_namespace() {
    let member = Member::single().started();
    let (mut kv, key) = (member.kv(), |name| format!("/registry/a.io/jobs/ns{name}"));
    let list = requests::range(&key("/"), &key("0"));
    let (put, read) = (
        RequestPut(requests::put(&key("/b"), "v")),
        RequestRange(list.clone()),
    );
    member.put(&key("/a"), "v").await;
    kv.txn(requests::txn([put, read.clone()])).await.unwrap();
    kv.txn(requests::txn([read])).await.unwrap();
    let mut stream = kv.range_stream(list.clone()).await.unwrap().into_inner();
    while stream.message().await.unwrap().is_some() {}
    let sort_target = pb::range_request::SortTarget::Create.into();
    member
        .range(pb::RangeRequest {
            limit: 1,
            sort_target,
            ..list
        })
        .await;
    kv.delete_range(requests::delete(&key("/a"), ""))
        .await
        .unwrap();

    let report = load(member.channel(), "").await.unwrap();
    assert_eq!(names(&report.prefixes), ["/registry/a.io/jobs/"]);
    let row = &report.subprefixes[0];
    assert_eq!(
        [&row.group, &row.resource, &row.namespace],
        ["a.io", "jobs", "ns"]
    );
    let load = row.load.unwrap();
    assert_eq!((load.reads, load.read_keys, load.writes), (4, 8, 3));
    assert!(
        !http::get(&member.client_address(), "/metrics")
            .text
            .contains("a.io")
    );
}

#[tokio::test]
async fn users_see_only_the_prefixes_that_they_may_read() {
    let member = Member::single().with_flag("--bcrypt-cost", 4).started();
    member.put("/app/mine/a", "v").await;
    member.put("/app/secret/a", "v").await;
    requests::enable_auth(member.channel()).await;
    let root = login(&member, "root").await;
    for (kind, key, end) in [
        (Type::Read, "/app/mine/", "/app/mine0"),
        (Type::Write, "/", "0"),
    ] {
        let grant = with_token(&root, requests::role_grant("keeper", kind, key, end));
        member.auth().role_grant_permission(grant).await.unwrap();
    }
    let alice = login(&member, "alice").await;
    let both = async |token: &str| {
        [
            load(member.channel(), token).await,
            space(&member, token, "").await,
        ]
    };
    for report in both(&root).await.map(Result::unwrap) {
        assert_eq!((report.restricted, report.subprefixes.len()), (false, 2));
    }
    for report in both(&alice).await.map(Result::unwrap) {
        assert!(report.restricted && report.prefixes.is_empty());
        assert_eq!(names(&report.subprefixes), ["/app/mine/"]);
    }
    for (token, error) in [("", "user name is empty"), ("wrong", "invalid auth token")] {
        for rejected in both(token).await {
            assert_contains(rejected.unwrap_err().message(), error);
        }
    }
    assert!(
        !space(&member, &alice, "/app/mine/")
            .await
            .unwrap()
            .restricted
    );
    let rejected = space(&member, &alice, "/app/s").await.unwrap_err();
    assert_eq!(rejected.code(), Code::PermissionDenied);
}

#[tokio::test]
async fn slow_request_names_the_client_user_and_keys_but_no_secret() {
    let flags = ["--warning-unary-request-duration=1ns", "--bcrypt-cost=4"];
    let member = Member::single().with_args(&flags).started();
    requests::enable_auth(member.channel()).await;
    let (mut kv, root) = (member.kv(), login(&member, "root").await);
    let put = requests::put("/a/\n", "hidden");
    kv.put(with_token(&root, put)).await.unwrap();
    let long = RequestPut(requests::put(&"x".repeat(20_000), "hidden"));
    kv.txn(with_token(&root, requests::txn([long])))
        .await
        .unwrap();
    kv.range(with_token(&root, requests::range("/a/", "/a0")))
        .await
        .unwrap();
    kv.delete_range(requests::delete("d", ""))
        .await
        .unwrap_err();

    let [put, txn, range, delete] =
        ["KV/Put", "KV/Txn", "KV/Range", "KV/DeleteRange"].map(|it| logged(&member, it));
    assert_eq!(put["request content"], r#"key:"/a/\n""#);
    assert_eq!(put["request size"], 14);
    assert_eq!(
        txn["request content"],
        format!("key:\"{}\"...", "x".repeat(256))
    );
    assert_eq!(range["request content"], r#"key:"/a/" range_end:"/a0""#);
    assert_eq!(range["response count"], 1);
    for line in [put, txn, range] {
        assert_eq!(line["user"], "root");
        assert_contains(line["remote"].as_str().unwrap(), "127.");
    }
    assert_eq!(delete["request content"], r#"key:"d""#);
    assert!(delete["user"].is_null());
    for secret in ["hidden", &root, &requests::password("root")] {
        assert!(!member.has_logged(secret), "{secret}");
    }
}

#[tokio::test]
async fn stalled_leader_is_logged_and_reports_need_no_leader() {
    let flags = ["--warning-unary-request-duration=1ns"];
    let mut members = Cluster::temporary(2).with_args(&flags).started();
    let leader = members.leader().await;
    let id = members[leader].id().await;
    members[1 - leader].put("/a/b", "v").await;
    members[leader].pause(true);
    let follower = &members[1 - leader];
    wait_until("the leader is lost", async || {
        follower.status().await.leader == 0
    })
    .await;
    follower.wait_for_log(&format!("elected leader {id:x} at term"));
    follower.wait_for_log(&format!("lost leader {id:x} at term"));
    for report in [
        load(follower.channel(), "").await,
        space(follower, "", "").await,
    ] {
        assert_eq!(names(&report.unwrap().prefixes), ["/a/"]);
    }
    wait_until("an abandoned call is logged", async || {
        let put = follower.try_put("/abandoned", "v");
        let _ = tokio::time::timeout(Duration::from_millis(50), put).await;
        follower.has_logged(r#"/abandoned\"","code":1}"#)
    })
    .await;
    members[leader].pause(false);
    members[leader].wait_for_log("failed to send out heartbeat on time");
}
