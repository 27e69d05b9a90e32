//! Resets a server's state before each round, and dumps it as text for comparison.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_proto::{authpb, etcdserverpb as pb};
use tonic::metadata::{Ascii, MetadataValue};

use super::client::Client;
use super::schema::{Method, normalize};

/// Selects every key when used as both `key` and `range_end`.
const ALL_KEYS: &[u8] = b"\x00";
/// The key that is written to bring two servers to the same revision.
const FILLER_KEY: &[u8] = b"filler";

/// The users of rounds with authentication. Each has the role at the same index in [`ROLES`].
const USERS: [&str; 3] = ["root", "a", "e\u{301}\u{10ffff}"];
const ROLES: [&str; 3] = ["root", "b", "\u{202e}a\u{0}"];
const PASSWORD: &str = "p";
/// The start of the key range that non-root users may read and write.
const PERMITTED_START: &[u8] = b"a";
const PERMITTED_END: &[u8] = b"b\x00";

/// Sends a canonically encoded request as root and decodes the response.
async fn unary<R: Message + Default>(
    client: &mut Client,
    method: &str,
    request: impl Message,
) -> Result<R, String> {
    let result = client
        .call(method, Bytes::from(request.encode_to_vec()))
        .await;
    let messages = result.map_err(|status| format!("{method}: {}", status.message()))?;
    let message = messages
        .first()
        .ok_or_else(|| format!("{method}: no response"))?;
    R::decode(message.clone()).map_err(|error| format!("{method}: {error}"))
}

/// Creates the users and their roles, enables authentication, and logs every user in.
pub(super) async fn enable_auth(client: &mut Client) -> Result<(), String> {
    for (user, role) in USERS.into_iter().zip(ROLES) {
        let add = pb::AuthUserAddRequest {
            name: user.to_owned(),
            password: PASSWORD.to_owned(),
            ..Default::default()
        };
        let _: pb::AuthUserAddResponse = unary(client, "Auth/UserAdd", add).await?;
        let name = role.to_owned();
        let add = pb::AuthRoleAddRequest { name: name.clone() };
        let _: pb::AuthRoleAddResponse = unary(client, "Auth/RoleAdd", add).await?;
        let permission = authpb::Permission {
            perm_type: authpb::permission::Type::Readwrite as i32,
            key: PERMITTED_START.into(),
            range_end: PERMITTED_END.into(),
        };
        let perm = Some(permission);
        let grant = pb::AuthRoleGrantPermissionRequest { name, perm };
        let _: pb::AuthRoleGrantPermissionResponse =
            unary(client, "Auth/RoleGrantPermission", grant).await?;
        let (user, role) = (user.to_owned(), role.to_owned());
        let grant = pb::AuthUserGrantRoleRequest { user, role };
        let _: pb::AuthUserGrantRoleResponse = unary(client, "Auth/UserGrantRole", grant).await?;
    }
    let _: pb::AuthEnableResponse =
        unary(client, "Auth/AuthEnable", pb::AuthEnableRequest {}).await?;
    for user in USERS {
        let token = log_in(client, user).await?;
        client.tokens.push(token);
    }
    Ok(())
}

async fn log_in(client: &mut Client, user: &str) -> Result<MetadataValue<Ascii>, String> {
    let login = pb::AuthenticateRequest {
        name: user.to_owned(),
        password: PASSWORD.to_owned(),
    };
    let response: pb::AuthenticateResponse = unary(client, "Auth/Authenticate", login).await?;
    response
        .token
        .parse()
        .map_err(|_| format!("the auth token of user {user} is not a valid header value"))
}

/// Refreshes root's token, which fuzzed calls may have invalidated. Returns `false` if
/// authentication is disabled.
async fn log_in_again(client: &mut Client) -> Result<bool, String> {
    if client.tokens.is_empty() {
        return Ok(false);
    }
    match log_in(client, USERS[0]).await {
        Ok(token) => client.tokens[0] = token,
        Err(error) if error.ends_with("authentication is not enabled") => return Ok(false),
        Err(error) => return Err(error),
    }
    Ok(true)
}

/// Disables authentication if it is enabled.
pub(super) async fn disable_auth(client: &mut Client) -> Result<(), String> {
    if log_in_again(client).await? {
        let disable = pb::AuthDisableRequest {};
        let _: pb::AuthDisableResponse = unary(client, "Auth/AuthDisable", disable).await?;
    }
    client.tokens.clear();
    Ok(())
}

/// Disables authentication and removes all keys, leases, users, roles and added members. Returns
/// the revision of the key deletion.
pub(super) async fn clear(client: &mut Client) -> Result<i64, String> {
    disable_auth(client).await?;
    let all = pb::DeleteRangeRequest {
        key: ALL_KEYS.into(),
        range_end: ALL_KEYS.into(),
        prev_kv: false,
    };
    let deleted: pb::DeleteRangeResponse = unary(client, "KV/DeleteRange", all).await?;
    let leases: pb::LeaseLeasesResponse =
        unary(client, "Lease/LeaseLeases", pb::LeaseLeasesRequest {}).await?;
    for pb::LeaseStatus { id } in leases.leases {
        let revoke = pb::LeaseRevokeRequest { id };
        let _: pb::LeaseRevokeResponse = unary(client, "Lease/LeaseRevoke", revoke).await?;
    }
    let users: pb::AuthUserListResponse =
        unary(client, "Auth/UserList", pb::AuthUserListRequest {}).await?;
    for name in users.users {
        let delete = pb::AuthUserDeleteRequest { name };
        let _: pb::AuthUserDeleteResponse = unary(client, "Auth/UserDelete", delete).await?;
    }
    let roles: pb::AuthRoleListResponse =
        unary(client, "Auth/RoleList", pb::AuthRoleListRequest {}).await?;
    for role in roles.roles {
        let delete = pb::AuthRoleDeleteRequest { role };
        let _: pb::AuthRoleDeleteResponse = unary(client, "Auth/RoleDelete", delete).await?;
    }
    let linearizable = true;
    let members: pb::MemberListResponse = unary(
        client,
        "Cluster/MemberList",
        pb::MemberListRequest { linearizable },
    )
    .await?;
    // Members that the fuzzer added never start, so they have no name.
    for member in members
        .members
        .iter()
        .filter(|member| member.name.is_empty())
    {
        let remove = pb::MemberRemoveRequest { id: member.id };
        let _: pb::MemberRemoveResponse = unary(client, "Cluster/MemberRemove", remove).await?;
    }
    Ok(deleted.header.map_or(0, |header| header.revision))
}

/// Writes a filler key until the store reaches revision `target`, then deletes the key and compacts
/// all history.
pub(super) async fn advance_revision(
    client: &mut Client,
    mut revision: i64,
    target: i64,
) -> Result<(), String> {
    let header = |header: Option<pb::ResponseHeader>| header.map_or(0, |header| header.revision);
    while revision < target {
        let put = pb::PutRequest {
            key: FILLER_KEY.into(),
            ..Default::default()
        };
        let response: pb::PutResponse = unary(client, "KV/Put", put).await?;
        revision = header(response.header);
    }
    let delete = pb::DeleteRangeRequest {
        key: FILLER_KEY.into(),
        ..Default::default()
    };
    let response: pb::DeleteRangeResponse = unary(client, "KV/DeleteRange", delete).await?;
    let compact = pb::CompactionRequest {
        revision: header(response.header),
        physical: true,
    };
    let _: pb::CompactionResponse = unary(client, "KV/Compact", compact).await?;
    Ok(())
}

/// Returns the auth revision, which counts changes to users, roles and permissions.
pub(super) async fn auth_revision(client: &mut Client) -> Result<u64, String> {
    let status: pb::AuthStatusResponse =
        unary(client, "Auth/AuthStatus", pb::AuthStatusRequest {}).await?;
    Ok(status.auth_revision)
}

/// Returns the server's keys, hash, leases, members, users and roles as normalized lines of text.
/// The auth revision is relative to `initial_auth_revision`.
pub(super) async fn dump(
    client: &mut Client,
    methods: &BTreeMap<String, Method>,
    initial_auth_revision: u64,
) -> Result<Vec<String>, String> {
    log_in_again(client).await?;
    let linearizable = true;
    let range = pb::RangeRequest {
        key: ALL_KEYS.into(),
        range_end: ALL_KEYS.into(),
        ..Default::default()
    };
    let mut queries = vec![
        ("KV/Range", range.encode_to_vec()),
        ("Maintenance/HashKV", Vec::new()),
        ("Lease/LeaseLeases", Vec::new()),
        (
            "Cluster/MemberList",
            pb::MemberListRequest { linearizable }.encode_to_vec(),
        ),
        ("Auth/UserList", Vec::new()),
        ("Auth/RoleList", Vec::new()),
    ];
    let users: pb::AuthUserListResponse =
        unary(client, "Auth/UserList", pb::AuthUserListRequest {}).await?;
    for name in users.users {
        queries.push((
            "Auth/UserGet",
            pb::AuthUserGetRequest { name }.encode_to_vec(),
        ));
    }
    let roles: pb::AuthRoleListResponse =
        unary(client, "Auth/RoleList", pb::AuthRoleListRequest {}).await?;
    for role in roles.roles {
        queries.push((
            "Auth/RoleGet",
            pb::AuthRoleGetRequest { role }.encode_to_vec(),
        ));
    }
    let leases: pb::LeaseLeasesResponse =
        unary(client, "Lease/LeaseLeases", pb::LeaseLeasesRequest {}).await?;
    let mut ids: Vec<_> = leases.leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    for id in ids {
        let ttl_request = pb::LeaseTimeToLiveRequest { id, keys: true };
        queries.push(("Lease/LeaseTimeToLive", ttl_request.encode_to_vec()));
    }
    let auth_revision = auth_revision(client).await? - initial_auth_revision;
    let mut lines = vec![format!("auth revision: {auth_revision} changes")];
    for (method, request) in queries {
        let result = client.call(method, Bytes::from(request)).await;
        let messages = result.map_err(|status| format!("{method}: {}", status.message()))?;
        let response = &methods[method].response;
        let texts = messages.iter().map(|message| normalize(message, response));
        lines.push(format!("{method}: {}", texts.collect::<Vec<_>>().join(" ")));
    }
    Ok(lines)
}

/// Returns the first pair of lines that differ, if any.
pub(super) fn first_difference<'a>(
    one: &'a [String],
    other: &'a [String],
) -> Option<(&'a str, &'a str)> {
    let length = one.len().max(other.len());
    let line = |lines: &'a [String], index| lines.get(index).map_or("nothing", String::as_str);
    (0..length)
        .map(|index| (line(one, index), line(other, index)))
        .find(|(one, other)| one != other)
}
