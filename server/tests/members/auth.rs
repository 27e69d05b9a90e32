//! Authentication and authorization tests on a single member: logins, permissions and persistence.

use bytes::Bytes;
use quorate_net::client::{Client, Config, User};
use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::support::Member;

async fn auth(member: &Member) -> AuthClient<Channel> {
    AuthClient::new(member.channel().await)
}

pub(crate) fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        let token = token.parse().unwrap();
        request.metadata_mut().insert("token", token);
    }
    request
}

fn user(name: &str, password: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest {
        name: name.into(),
        password: password.into(),
        ..pb::AuthUserAddRequest::default()
    }
}

fn grant(user: &str, role: &str) -> pb::AuthUserGrantRoleRequest {
    pb::AuthUserGrantRoleRequest {
        user: user.into(),
        role: role.into(),
    }
}

/// Enables auth with two users: `root`, and `alice`, who may read and write the key `k`.
pub(crate) async fn set_up(member: &Member) -> Result<(), Status> {
    let mut auth = auth(member).await;
    auth.user_add(user("root", "rp")).await?;
    auth.user_grant_role(grant("root", "root")).await?;
    auth.user_add(user("alice", "ap")).await?;
    let name = "keeper".to_owned();
    auth.role_add(pb::AuthRoleAddRequest { name: name.clone() })
        .await?;
    let perm = Some(Permission {
        perm_type: Type::Readwrite as i32,
        key: Bytes::from_static(b"k"),
        range_end: Bytes::new(),
    });
    auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name, perm })
        .await?;
    auth.user_grant_role(grant("alice", "keeper")).await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    Ok(())
}

pub(crate) async fn login(member: &Member, name: &str, password: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest {
        name: name.into(),
        password: password.into(),
    };
    let response = auth(member).await.authenticate(request).await?;
    Ok(response.into_inner().token)
}

async fn put(member: &Member, token: &str, key: &'static str) -> Result<(), Status> {
    let put = pb::PutRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..pb::PutRequest::default()
    };
    member
        .kv()
        .await
        .put(with_token(token, put))
        .await
        .map(drop)
}

async fn get(member: &Member, token: &str, key: &'static str) -> Result<(), Status> {
    let range = pb::RangeRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..pb::RangeRequest::default()
    };
    member
        .kv()
        .await
        .range(with_token(token, range))
        .await
        .map(drop)
}

fn code_and_message(result: Result<(), Status>) -> (Code, String) {
    let status = result.unwrap_err();
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn users_are_limited_to_their_role_permissions() {
    let member = Member::alone();
    set_up(&member).await.unwrap();
    let alice = login(&member, "alice", "ap").await.unwrap();
    put(&member, &alice, "k").await.unwrap();
    get(&member, &alice, "k").await.unwrap();
    let denied = (
        Code::PermissionDenied,
        "etcdserver: permission denied".to_owned(),
    );
    assert_eq!(code_and_message(put(&member, &alice, "x").await), denied);
    assert_eq!(code_and_message(get(&member, &alice, "x").await), denied);
    let no_user = (
        Code::InvalidArgument,
        "etcdserver: user name is empty".to_owned(),
    );
    assert_eq!(code_and_message(put(&member, "", "k").await), no_user);
    assert_eq!(code_and_message(get(&member, "", "k").await), no_user);
    let invalid = (
        Code::Unauthenticated,
        "etcdserver: invalid auth token".to_owned(),
    );
    assert_eq!(
        code_and_message(get(&member, "invented.1", "k").await),
        invalid
    );
    let wrong = login(&member, "alice", "wrong").await.map(drop);
    assert_eq!(
        code_and_message(wrong),
        (
            Code::InvalidArgument,
            "etcdserver: authentication failed, invalid user ID or password".to_owned()
        )
    );
    let root = login(&member, "root", "rp").await.unwrap();
    put(&member, &root, "x").await.unwrap();
    let delete = pb::AuthUserDeleteRequest {
        name: "alice".into(),
    };
    let rejected = auth(&member)
        .await
        .user_delete(with_token(&alice, delete.clone()))
        .await;
    assert_eq!(code_and_message(rejected.map(drop)), denied);
    let deleted = auth(&member)
        .await
        .user_delete(with_token(&root, delete))
        .await;
    deleted.unwrap();
    assert_eq!(code_and_message(get(&member, &alice, "k").await), invalid);
}

#[tokio::test]
async fn regranting_a_range_can_reduce_its_permission() {
    let member = Member::alone();
    set_up(&member).await.unwrap();
    let root = login(&member, "root", "rp").await.unwrap();
    // The role already has a permission for `k`, so the range `[k, m)` becomes its second
    // permission with that start key.
    for kind in [Type::Readwrite, Type::Read] {
        let grant = pb::AuthRoleGrantPermissionRequest {
            name: "keeper".to_owned(),
            perm: Some(Permission {
                perm_type: kind as i32,
                key: Bytes::from_static(b"k"),
                range_end: Bytes::from_static(b"m"),
            }),
        };
        let mut auth = auth(&member).await;
        let granted = auth.role_grant_permission(with_token(&root, grant)).await;
        granted.unwrap();
        let alice = login(&member, "alice", "ap").await.unwrap();
        get(&member, &alice, "l").await.unwrap();
        let written = put(&member, &alice, "l").await;
        assert_eq!(written.is_ok(), kind == Type::Readwrite, "{written:?}");
        put(&member, &alice, "k").await.unwrap();
    }
}

#[tokio::test]
async fn restart_preserves_auth_but_invalidates_tokens() {
    let mut member = Member::alone();
    set_up(&member).await.unwrap();
    let before = login(&member, "alice", "ap").await.unwrap();
    member.kill();
    member.start();
    let invalid = (
        Code::Unauthenticated,
        "etcdserver: invalid auth token".to_owned(),
    );
    assert_eq!(code_and_message(get(&member, &before, "k").await), invalid);
    let alice = login(&member, "alice", "ap").await.unwrap();
    get(&member, &alice, "k").await.unwrap();
}

#[tokio::test]
async fn client_logs_in_again_when_its_token_is_invalidated() {
    let member = Member::alone();
    set_up(&member).await.unwrap();
    let client = Client::new(Config {
        endpoints: vec![member.client_address().parse().unwrap()],
        user: Some(User {
            name: "alice".into(),
            password: "ap".into(),
        }),
        ..Config::default()
    });
    let client = client.unwrap();
    let root = login(&member, "root", "rp").await.unwrap();
    let invalidate_tokens = async || {
        let change = pb::AuthUserChangePasswordRequest {
            name: "alice".into(),
            password: "ap".into(),
            ..pb::AuthUserChangePasswordRequest::default()
        };
        let mut auth = auth(&member).await;
        let changed = auth.user_change_password(with_token(&root, change)).await;
        changed.unwrap();
    };
    let put = pb::PutRequest {
        key: "k".into(),
        ..pb::PutRequest::default()
    };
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
    let late = client.put(pb::PutRequest {
        key: "x".into(),
        ..put
    });
    let rejected = late.await.unwrap_err();
    assert_eq!(rejected.to_string(), "etcdserver: permission denied");
}
