//! Tests of `--require-auth` and `--initial-root-password`.

use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::{self, with_token};
use quorate_testkit::{Cluster, Member, assert_contains, http};

use crate::auth::login;
use crate::diagnostics::load;

fn with_root_password(member: Member, password: &str) -> Member {
    member
        .with_flag("--bcrypt-cost", 4)
        .with_variable("QUORATE_INITIAL_ROOT_PASSWORD", password)
}

async fn assert_only_root_writes(member: &Member) {
    let rejected = member.try_put("k", "v").await.unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: user name is empty");
    let token = login(member, "root").await;
    let put = with_token(&token, requests::put("k", "v"));
    member.kv().put(put).await.unwrap();
    let disable = with_token(&token, pb::AuthDisableRequest {});
    let rejected = member.auth().auth_disable(disable).await.unwrap_err();
    assert_contains(rejected.message(), "--require-auth");
}

#[tokio::test]
async fn no_data_is_served_until_an_operator_enables_auth() {
    let member = Member::single().with_args(&["--require-auth"]).started();
    let snapshot = member.maintenance().snapshot(pb::SnapshotRequest {}).await;
    for rejected in [
        member.try_put("k", "v").await.unwrap_err(),
        member.kv().range(requests::get("k")).await.unwrap_err(),
        snapshot.unwrap_err(),
        load(member.channel(), "").await.unwrap_err(),
    ] {
        assert_contains(rejected.message(), "auth init");
    }
    let put = http::request("POST /v3/kv/put", &[], r#"{"key": "aw=="}"#);
    let response = http::send(member.client_url.trim_start_matches("http://"), &put);
    assert_contains(&response.unwrap().text, "auth init");

    let mut auth = member.auth();
    auth.user_add(requests::user_add("root")).await.unwrap();
    auth.user_grant_role(requests::user_grant("root", "root"))
        .await
        .unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    assert_only_root_writes(&member).await;
}

#[tokio::test]
async fn new_members_enable_auth_before_they_serve_clients() {
    let password = requests::password("root");
    let cluster = Cluster::temporary(3).map(|member| with_root_password(member, &password));
    for member in cluster.started().iter() {
        assert_only_root_writes(member).await;
        assert!(!member.has_logged(&password));
    }
}

#[tokio::test]
async fn the_initial_password_is_ignored_once_auth_is_enabled() {
    let mut member = Member::single().started();
    requests::enable_auth(member.channel()).await;
    member.kill();
    assert_only_root_writes(&with_root_password(member, "stale").started()).await;
}

#[test]
fn an_unusable_or_exposed_password_stops_the_member() {
    with_root_password(Member::single(), &"x".repeat(73)).assert_start_fails("exceeds 72 bytes");
    Member::single()
        .with_flag("--initial-root-password", "x")
        .assert_start_fails("set QUORATE_INITIAL_ROOT_PASSWORD");
}

#[test]
fn a_rejected_password_prevents_startup_and_is_not_logged() {
    let on_command_line = Member::single().with_flag("--initial-root-password", "hunter2");
    let latin_1 = r#"export QUORATE_INITIAL_ROOT_PASSWORD="$(printf 'hunter2\351')""#;
    for mut member in [on_command_line, Member::single().with_shell_setup(latin_1)] {
        member.assert_start_fails("QUORATE_INITIAL_ROOT_PASSWORD");
        assert!(!member.has_logged("hunter2"));
    }
}
