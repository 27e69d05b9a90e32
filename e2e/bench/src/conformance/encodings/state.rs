//! Resets a server's state before each batch of fuzzed calls, and dumps the state as text for
//! comparison.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests;
use tonic::metadata::{Ascii, MetadataValue};

use super::calls::encoded;
use super::client::Client;
use super::schema::{Method, normalize};

/// Selects every key when used as both `key` and `range_end`.
const ALL_KEYS: &str = "\x00";
/// A dummy key. The test writes it repeatedly to raise one server's revision to that of the other
/// server.
const FILLER_KEY: &str = "filler";

/// The users that [`enable_auth`] creates. Each has the role at the same index in [`ROLES`].
const USERS: [&str; 3] = ["root", "a", "e\u{301}\u{10ffff}"];
const ROLES: [&str; 3] = ["root", "b", "\u{202e}a\u{0}"];
const PASSWORD: &str = "p";
/// The start of the key range that non-root users may read and write.
const PERMITTED_START: &str = "a";
const PERMITTED_END: &str = "b\x00";

/// Sends `request` as the user `root`, and decodes the response. The request has its normal
/// protobuf encoding, without any fuzzing.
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

/// Sends a request and discards the response. The response is decoded as `()`, which prost accepts
/// for any message.
async fn send(client: &mut Client, method: &str, request: impl Message) -> Result<(), String> {
    unary(client, method, request).await
}

/// Returns the lease IDs in order, and the names of all users and roles.
async fn list(client: &mut Client) -> Result<(Vec<i64>, Vec<String>, Vec<String>), String> {
    let leases: pb::LeaseLeasesResponse = unary(client, "Lease/LeaseLeases", ()).await?;
    let users: pb::AuthUserListResponse = unary(client, "Auth/UserList", ()).await?;
    let roles: pb::AuthRoleListResponse = unary(client, "Auth/RoleList", ()).await?;
    let mut ids: Vec<_> = leases.leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    Ok((ids, users.users, roles.roles))
}

/// Creates the [`USERS`] and their roles, enables authentication, and stores an auth token for each
/// user in `client`.
pub(super) async fn enable_auth(client: &mut Client) -> Result<(), String> {
    for (user, role) in USERS.into_iter().zip(ROLES) {
        let add = pb::AuthUserAddRequest {
            name: user.to_owned(),
            password: PASSWORD.to_owned(),
            ..Default::default()
        };
        send(client, "Auth/UserAdd", add).await?;
        send(client, "Auth/RoleAdd", requests::role_add(role)).await?;
        let grant = requests::role_grant(role, Type::Readwrite, PERMITTED_START, PERMITTED_END);
        send(client, "Auth/RoleGrantPermission", grant).await?;
        let grant = requests::user_grant(user, role);
        send(client, "Auth/UserGrantRole", grant).await?;
    }
    send(client, "Auth/AuthEnable", ()).await?;
    for user in USERS {
        let token = log_in(client, user).await?;
        client.tokens.push(token);
    }
    Ok(())
}

async fn log_in(client: &mut Client, user: &str) -> Result<MetadataValue<Ascii>, String> {
    let login = requests::authenticate(user, PASSWORD);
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
        send(client, "Auth/AuthDisable", ()).await?;
    }
    client.tokens.clear();
    Ok(())
}

/// Disables authentication and removes all keys, leases, users and roles, and any members that the
/// fuzzer added. Returns the store's revision after the keys were deleted.
pub(super) async fn clear(client: &mut Client) -> Result<i64, String> {
    disable_auth(client).await?;
    let all = requests::delete(ALL_KEYS, ALL_KEYS);
    let deleted: pb::DeleteRangeResponse = unary(client, "KV/DeleteRange", all).await?;
    let (leases, users, roles) = list(client).await?;
    for id in leases {
        send(client, "Lease/LeaseRevoke", pb::LeaseRevokeRequest { id }).await?;
    }
    for name in users {
        send(
            client,
            "Auth/UserDelete",
            pb::AuthUserDeleteRequest { name },
        )
        .await?;
    }
    for role in roles {
        send(
            client,
            "Auth/RoleDelete",
            pb::AuthRoleDeleteRequest { role },
        )
        .await?;
    }
    let list = pb::MemberListRequest { linearizable: true };
    let listed: pb::MemberListResponse = unary(client, "Cluster/MemberList", list).await?;
    // Members that the fuzzer added never start, so they have no name.
    for member in listed.members.iter().filter(|it| it.name.is_empty()) {
        let remove = pb::MemberRemoveRequest { id: member.id };
        send(client, "Cluster/MemberRemove", remove).await?;
    }
    Ok(deleted.header.map_or(0, |header| header.revision))
}

/// Advances the store's revision from `revision` to `target` by writing [`FILLER_KEY`] repeatedly.
/// Then deletes that key and compacts all history.
pub(super) async fn advance_revision(
    client: &mut Client,
    mut revision: i64,
    target: i64,
) -> Result<(), String> {
    let header = |header: Option<pb::ResponseHeader>| header.map_or(0, |header| header.revision);
    while revision < target {
        let put = requests::put(FILLER_KEY, "");
        let response: pb::PutResponse = unary(client, "KV/Put", put).await?;
        revision = header(response.header);
    }
    let delete = requests::delete(FILLER_KEY, "");
    let response: pb::DeleteRangeResponse = unary(client, "KV/DeleteRange", delete).await?;
    let compact = requests::physical_compaction(header(response.header));
    send(client, "KV/Compact", compact).await?;
    Ok(())
}

/// Returns the auth revision, which counts changes to users, roles and permissions.
pub(super) async fn auth_revision(client: &mut Client) -> Result<u64, String> {
    let status: pb::AuthStatusResponse = unary(client, "Auth/AuthStatus", ()).await?;
    Ok(status.auth_revision)
}

/// Returns the server's keys, hash, leases, members, users and roles as lines of text that can be
/// compared between servers. The auth revision is reported as the number of changes since
/// `initial_auth_revision`.
pub(super) async fn dump(
    client: &mut Client,
    methods: &BTreeMap<String, Method>,
    initial_auth_revision: u64,
) -> Result<Vec<String>, String> {
    log_in_again(client).await?;
    let linearizable = true;
    let mut queries = vec![
        encoded("KV/Range", requests::range(ALL_KEYS, ALL_KEYS)),
        encoded("Maintenance/HashKV", ()),
        encoded("Lease/LeaseLeases", ()),
        encoded("Cluster/MemberList", pb::MemberListRequest { linearizable }),
        encoded("Auth/UserList", ()),
        encoded("Auth/RoleList", ()),
    ];
    let (leases, users, roles) = list(client).await?;
    for name in users {
        queries.push(encoded("Auth/UserGet", pb::AuthUserGetRequest { name }));
    }
    for role in roles {
        queries.push(encoded("Auth/RoleGet", pb::AuthRoleGetRequest { role }));
    }
    for id in leases {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        queries.push(encoded("Lease/LeaseTimeToLive", request));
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
