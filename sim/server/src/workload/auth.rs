//! Auth workload. An administrator creates a user with access to one key, and later takes that
//! access away. The user's requests, through any member, must be allowed or denied accordingly.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_net::client::{Client, ClientError, Config, User};
use quorate_proto::{authpb, etcdserverpb as pb};
use quorate_sim_clients::recorder::HistoryRecorder;
use tokio::time::timeout;

use super::actor::{Actor, CALL_TIMEOUT, get, run_script, transaction};
use super::services::{grant, revoke};
use crate::wait::Wait;
use crate::world;

const PASSWORD: &str = "password";
/// A key that only root may access.
const FORBIDDEN: &str = "k00";

pub(super) async fn run(mut actor: Actor) {
    let (root, caller) = (actor.connect(None), actor.caller(None));
    while actor.pause(Duration::from_secs(1)).await {
        // Each round has a new user, so a request with an unknown outcome cannot affect the next.
        let round = round(&mut actor, &root);
        let _ = run_script(
            caller.awaiting(Wait::Login),
            "manage a user",
            2 * CALL_TIMEOUT,
            round,
        )
        .await;
    }
}

async fn round(actor: &mut Actor, root: &Client) -> Result<(), ClientError> {
    let name = actor.unique();
    create_user(root, &name).await?;
    let user = connect(actor, Some((&name, PASSWORD)))?;
    let written = user.put(actor.put(name.clone())).await;
    let is_denied = written
        .as_ref()
        .is_err_and(|it| it.to_string().ends_with("permission denied"));
    let denied = || format!("user {name} was denied a write that its role permits");
    world::expect("auth.decision", !is_denied, denied);
    written?;
    // A second session must not keep the first one's token from being revoked.
    if actor.rng.chance(700_000) {
        connect(actor, Some((&name, PASSWORD)))?.log_in().await?;
    }
    let anonymous = connect(actor, None)?;
    let (lease, secret) = (grant(root).await?, actor.unique());
    root.put(pb::PutRequest {
        lease,
        ..actor.put(secret)
    })
    .await?;
    for _ in 0..12 {
        expect_denied(actor, &user, &name, lease, "a user without the permission").await;
    }
    for _ in 0..3 {
        expect_denied(actor, &anonymous, &name, lease, "a client without a token").await;
    }
    revoke(root, lease).await?;
    let impostor = connect(actor, Some((&name, "wrong")))?;
    forbid(
        impostor.range(get(name.clone())).await.is_ok(),
        "a read",
        "a user with a wrong password",
    );
    // Each member must enforce the change, even if it has not applied it yet.
    let mut sessions = Vec::new();
    for endpoint in user.endpoints() {
        sessions.push(user.with_endpoint(endpoint.clone())?);
    }
    is_read_by_any(&sessions, &name).await;
    let (subject, role) = (name.clone(), name.clone());
    let who = match actor.rng.below(3) {
        0 => {
            root.user_revoke_role(pb::AuthUserRevokeRoleRequest {
                name: subject,
                role,
            })
            .await?;
            "a user whose role was revoked"
        }
        1 => {
            root.user_delete(pb::AuthUserDeleteRequest { name: subject })
                .await?;
            "a deleted user"
        }
        _ => {
            let password = "changed".to_owned();
            root.user_change_password(pb::AuthUserChangePasswordRequest {
                name: subject,
                password,
                ..Default::default()
            })
            .await?;
            "a user whose password was changed"
        }
    };
    forbid(is_read_by_any(&sessions, &name).await, "a read", who);
    forbid(user.range(get(name.clone())).await.is_ok(), "a read", who);
    forbid(user.put(actor.put(name)).await.is_ok(), "a write", who);
    Ok(())
}

/// Returns a source of clients that have root's permissions, but their own share of the resources.
pub(super) async fn second_root(actor: &mut Actor) -> HistoryRecorder {
    let mut clients = HistoryRecorder::new(0, [], CALL_TIMEOUT, |_| ());
    let (root, caller) = (actor.connect(None), actor.caller(None));
    while world::with(|it| it.features.auth) && actor.pause(Duration::from_millis(500)).await {
        let (user, role) = (actor.unique(), "root".to_owned());
        clients.set_user(&user, PASSWORD);
        let script = async {
            create_user(&root, &user).await?;
            let grant = pb::AuthUserGrantRoleRequest { user, role };
            root.user_grant_role(grant).await.map(drop)
        };
        if let Ok(()) = run_script(
            caller.awaiting(Wait::Login),
            "add a user",
            CALL_TIMEOUT,
            script,
        )
        .await
        {
            break;
        }
    }
    clients
}

async fn is_read_by_any(clients: &[Client], key: &str) -> bool {
    let reads = clients.iter().map(|it| it.range(get(key.to_owned())));
    let results = join_all(reads.map(|it| timeout(Duration::from_secs(1), it))).await;
    results.iter().any(|it| matches!(it, Ok(Ok(_))))
}

/// Creates a user, and a role that may access a key. All three are called `name`.
async fn create_user(root: &Client, name: &str) -> Result<(), ClientError> {
    let name = || name.to_owned();
    root.role_add(pb::AuthRoleAddRequest { name: name() })
        .await?;
    let perm = Some(authpb::Permission {
        perm_type: authpb::permission::Type::Readwrite.into(),
        key: name().into(),
        ..Default::default()
    });
    root.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: name(), perm })
        .await?;
    root.user_add(pb::AuthUserAddRequest {
        name: name(),
        password: PASSWORD.to_owned(),
        ..Default::default()
    })
    .await?;
    root.user_grant_role(pb::AuthUserGrantRoleRequest {
        user: name(),
        role: name(),
    })
    .await
    .map(drop)
}

fn connect(actor: &mut Actor, credentials: Option<(&str, &str)>) -> Result<Client, ClientError> {
    Client::new(Config {
        endpoints: actor
            .urls(None)
            .iter()
            .map(|it| it.parse().expect("a valid URL"))
            .collect(),
        user: credentials.map(|(name, password)| User {
            name: name.into(),
            password: password.into(),
        }),
        ..Config::default()
    })
}

/// Sends a random request that only root may make. `lease` has a key of root's.
async fn expect_denied(actor: &mut Actor, client: &Client, own_key: &str, lease: i64, who: &str) {
    let mut read = pb::RangeRequest {
        serializable: actor.rng.chance(500_000),
        ..get(FORBIDDEN)
    };
    // A range that only starts at the permitted key is forbidden too.
    if actor.rng.chance(500_000) {
        read.key = own_key.to_owned().into();
        read.range_end = format!("{own_key}z").into();
    }
    let (request, is_served) = match actor.rng.below(15) {
        0 => ("a write", client.put(actor.put(FORBIDDEN)).await.is_ok()),
        1 => ("a read", client.range(read).await.is_ok()),
        2 => ("a streamed read", client.range_stream(read).await.is_ok()),
        3 => {
            let txn = transaction(
                pb::request_op::Request::RequestRange(read),
                actor.rng.chance(500_000),
            );
            ("a transaction", client.txn(txn).await.is_ok())
        }
        4 => ("a snapshot download", client.snapshot().await.is_ok()),
        5 => (
            "a listing of users",
            client.user_list(pb::AuthUserListRequest {}).await.is_ok(),
        ),
        6 => {
            let compare = vec![pb::Compare {
                key: read.key,
                range_end: read.range_end,
                ..Default::default()
            }];
            let txn = pb::TxnRequest {
                compare,
                ..Default::default()
            };
            ("a comparison", client.txn(txn).await.is_ok())
        }
        7 => {
            let delete = pb::DeleteRangeRequest {
                key: read.key,
                range_end: read.range_end,
                prev_kv: false,
            };
            ("a deletion", client.delete_range(delete).await.is_ok())
        }
        8 => {
            let query = pb::LeaseTimeToLiveRequest {
                id: lease,
                keys: true,
            };
            let found = client.lease_time_to_live(query).await;
            (
                "a listing of a lease's keys",
                found.is_ok_and(|it| !it.keys.is_empty()),
            )
        }
        9 => ("a lease revocation", revoke(client, lease).await.is_ok()),
        10 => (
            "a lock request",
            client.lock(FORBIDDEN.into(), lease).await.is_ok(),
        ),
        11 => ("a defragmentation", client.defragment().await.is_ok()),
        12 => ("a hash request", client.hash_kv(0).await.is_ok()),
        _ => {
            let mut watches = client.watches();
            watches
                .add(pb::WatchCreateRequest {
                    key: read.key,
                    range_end: read.range_end,
                    start_revision: 1,
                    ..Default::default()
                })
                .await;
            let next = timeout(Duration::from_secs(1), watches.next()).await;
            (
                "a watch",
                matches!(next, Ok(Ok((_, it))) if !it.canceled || it.compact_revision > 0),
            )
        }
    };
    forbid(is_served, request, who);
}

fn forbid(is_served: bool, request: &str, who: &str) {
    let served = || format!("a member allowed {request} by {who}");
    world::expect("auth.decision", !is_served, served);
}
