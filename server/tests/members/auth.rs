//! Authentication and authorization tests on a single member: logins, permissions and persistence.

use std::cell::Cell;
use std::time::Duration;

use quorate_net::client::{Client, Config, User};
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::{enable_auth, with_token};
use quorate_testkit::{Member, requests};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::assert_rejected;

const DENIED: (Code, &str) = (Code::PermissionDenied, "etcdserver: permission denied");
const NO_USER: (Code, &str) = (Code::InvalidArgument, "etcdserver: user name is empty");
const INVALID_TOKEN: (Code, &str) = (Code::Unauthenticated, "etcdserver: invalid auth token");

/// Logs in as a user that `enable_auth` added, and returns the token.
pub(crate) async fn login(member: &Member, name: &str) -> String {
    let request = requests::authenticate(name, &requests::password(name));
    let response = member.auth().authenticate(request).await;
    response.unwrap().into_inner().token
}

async fn put(member: &Member, token: &str, key: &str) -> Result<(), Status> {
    let request = with_token(token, requests::put(key, ""));
    member.kv().put(request).await.map(drop)
}

async fn get(member: &Member, token: &str, key: &str) -> Result<(), Status> {
    let request = with_token(token, requests::get(key));
    member.kv().range(request).await.map(drop)
}

#[tokio::test]
async fn users_are_limited_to_their_role_permissions() {
    let member = Member::single().started();
    enable_auth(member.channel()).await;
    let alice = login(&member, "alice").await;
    put(&member, &alice, "k").await.unwrap();
    get(&member, &alice, "k").await.unwrap();

    assert_rejected(put(&member, &alice, "x").await, DENIED);
    assert_rejected(get(&member, &alice, "x").await, DENIED);

    assert_rejected(put(&member, "", "k").await, NO_USER);
    assert_rejected(get(&member, "", "k").await, NO_USER);

    assert_rejected(get(&member, "invented.1", "k").await, INVALID_TOKEN);
    let wrong = requests::authenticate("alice", "wrong");
    let message = "etcdserver: authentication failed, invalid user ID or password";
    let rejected = member.auth().authenticate(wrong).await;
    assert_rejected(rejected, (Code::InvalidArgument, message));
    let root = login(&member, "root").await;
    put(&member, &root, "x").await.unwrap();
    let delete = pb::AuthUserDeleteRequest {
        name: "alice".into(),
    };
    let mut auth = member.auth();
    let rejected = auth.user_delete(with_token(&alice, delete.clone())).await;
    assert_rejected(rejected, DENIED);
    auth.user_delete(with_token(&root, delete)).await.unwrap();
    assert_rejected(get(&member, &alice, "k").await, INVALID_TOKEN);
}

#[tokio::test]
async fn login_outlasts_changes_to_roles_but_not_to_its_password() {
    let member = Member::single().with_flag("--bcrypt-cost", "11").started();
    enable_auth(member.channel()).await;
    let (root, mut auth) = (login(&member, "root").await, member.auth());
    let is_logged_in = Cell::new(false);
    let log_in = async {
        let token = login(&member, "alice").await;
        is_logged_in.set(true);
        token
    };
    // The last change is awaited, because a read fails if a change overlaps it, as in etcd.
    let add_roles = async {
        for number in (0_u64..).take_while(|_| !is_logged_in.get()) {
            let add = with_token(&root, requests::role_add(&format!("role{number}")));
            auth.role_add(add).await.unwrap();
        }
    };
    let both = async { tokio::join!(log_in, add_roles) };
    let finished = timeout(Duration::from_secs(60), both).await;
    let (alice, ()) = finished.expect("the changes starve the login");
    get(&member, &alice, "k").await.unwrap();

    let change = pb::AuthUserChangePasswordRequest {
        password: "another".into(),
        ..requests::password_reset("alice")
    };
    let mut other = member.auth();
    let (changed, old) = tokio::join!(
        auth.user_change_password(with_token(&root, change)),
        other.authenticate(requests::authenticate(
            "alice",
            &requests::password("alice")
        )),
    );
    changed.unwrap();
    if let Ok(old) = old {
        assert_rejected(get(&member, &old.get_ref().token, "k").await, INVALID_TOKEN);
    }
}

#[tokio::test]
async fn regranting_a_range_can_reduce_its_permission() {
    let member = Member::single().started();
    enable_auth(member.channel()).await;
    let root = login(&member, "root").await;
    // Grant read-write access to `[k, m)`, then replace it with read-only access. The role's
    // existing permission for the single key `k` has the same start key, but must be unaffected.
    for kind in [Type::Readwrite, Type::Read] {
        let grant = with_token(&root, requests::role_grant("keeper", kind, "k", "m"));
        member.auth().role_grant_permission(grant).await.unwrap();
        let alice = login(&member, "alice").await;
        get(&member, &alice, "l").await.unwrap();
        let written = put(&member, &alice, "l").await;
        assert_eq!(written.is_ok(), kind == Type::Readwrite, "{written:?}");
        put(&member, &alice, "k").await.unwrap();
    }
}

#[tokio::test]
async fn restart_preserves_auth_but_invalidates_tokens() {
    let mut member = Member::single().started();
    enable_auth(member.channel()).await;
    let before = login(&member, "alice").await;
    member.kill();
    member.start();

    assert_rejected(get(&member, &before, "k").await, INVALID_TOKEN);
    let alice = login(&member, "alice").await;
    get(&member, &alice, "k").await.unwrap();
}

#[tokio::test]
async fn client_logs_in_before_it_opens_a_stream() {
    let member = Member::single().started();
    member.put("election/1", "leader").await;
    enable_auth(member.channel()).await;
    let config = Config {
        endpoints: vec![member.client_address().parse().unwrap()],
        user: Some(User {
            name: "root".into(),
            password: requests::password("root"),
        }),
        ..Config::default()
    };
    let client = || Client::new(config.clone()).unwrap();
    let mut leaders = client().observe("election".into()).await.unwrap();
    let leader = leaders.message().await.unwrap().unwrap();
    assert_eq!(leader.kv.unwrap().value, "leader");

    let (sender, renewals) = tokio::sync::mpsc::channel(1);
    sender.try_send(Default::default()).unwrap();
    let mut responses = client().lease_keep_alive(renewals).await.unwrap();
    assert_eq!(responses.message().await.unwrap().unwrap().ttl, 0);

    let (sender, watches) = tokio::sync::mpsc::channel(1);
    let create = pb::watch_request::RequestUnion::CreateRequest(Default::default());
    let request_union = Some(create);
    sender.try_send(pb::WatchRequest { request_union }).unwrap();
    let mut responses = client().watch(watches).await.unwrap();
    assert_eq!(
        responses.message().await.unwrap().unwrap().cancel_reason,
        ""
    );
}

#[tokio::test]
async fn client_logs_in_again_when_its_token_is_invalidated() {
    let member = Member::single().started();
    enable_auth(member.channel()).await;
    let client = Client::new(Config {
        endpoints: vec![member.client_address().parse().unwrap()],
        user: Some(User {
            name: "alice".into(),
            password: requests::password("alice"),
        }),
        ..Config::default()
    });
    let client = client.unwrap();
    let root = login(&member, "root").await;
    let invalidate_tokens = async || {
        let change = with_token(&root, requests::password_reset("alice"));
        member.auth().user_change_password(change).await.unwrap();
    };
    let put = requests::put("k", "");
    client.put(put.clone()).await.unwrap();
    invalidate_tokens().await;
    client.put(put.clone()).await.unwrap();

    invalidate_tokens().await;
    let mut watches = client.watches();
    let create = pb::WatchCreateRequest {
        key: "k".into(),
        start_revision: 1,
        ..pb::WatchCreateRequest::default()
    };
    watches.add(create).await;
    let (_, response) = watches.next().await.unwrap();
    assert_eq!((response.canceled, response.events.len()), (false, 2));

    invalidate_tokens().await;
    let rejected = client.put(requests::put("x", "")).await.unwrap_err();
    assert_eq!(rejected.to_string(), "etcdserver: permission denied");
}
