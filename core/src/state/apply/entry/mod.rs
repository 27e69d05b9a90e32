//! Decodes the request in a Raft entry, and validates entries before they are proposed.
//!
//! If a committed entry cannot be applied, every member exits, and exits again after each restart.
//! To prevent that, an entry is decoded just before it is proposed, in the same way as when it is
//! applied. The entry must also be within etcd's limits, because the cluster may include etcd
//! members.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::read::{LEVELS_MAX_OF_GO, ReadError, decode, decode_within};

use super::ApplyError;
use crate::files::checkpoint::bolt::KEY_BYTES_MAX;
use crate::primitives::error::RequestError;
use crate::primitives::types::LeaseId;

/// The maximum length of a user or role name, in bytes. etcd stores these names as bbolt keys, and
/// an etcd member crashes if a name exceeds bbolt's key size limit.
pub(crate) const NAME_BYTES_MAX: usize = KEY_BYTES_MAX;

/// Decodes the request in a Raft entry of type `EntryNormal`. The decoder is as lenient as etcd's,
/// and accepts the same nesting depth. The caller's stack must be large enough for that depth.
///
/// Returns `None` for an etcd v2 request that changes no v3 data. Examples are the v2 requests with
/// which etcd 3.5 and older publish member attributes and the cluster version. Those requests are
/// applied by `State::apply_v2` instead.
pub fn read(entry: Bytes) -> Result<Option<pb::InternalRaftRequest>, ReadError> {
    if is_v2_without_effect(&entry) {
        return Ok(None);
    }
    match decode_within(LEVELS_MAX_OF_GO, entry.clone()) {
        Err(_) if is_v2_cluster_metadata(&entry) => Ok(None),
        request => request.map(Some),
    }
}

/// Decodes an entry like [`read`], and passes the request to `visit` by reference instead of
/// returning it. `InternalRaftRequest` has a field for every request type, so the struct is very
/// large. Returning it by value would cost more than decoding it.
pub(crate) fn with_request<T>(
    entry: &Bytes,
    visit: impl FnOnce(&pb::InternalRaftRequest) -> T,
) -> Result<Option<T>, ReadError> {
    // Fast path: decode the entry as a v3 request. This always fails for a request of etcd's v2
    // API, which the fallback to `read` handles.
    let mut request = pb::InternalRaftRequest::default();
    match request.merge(entry.clone()) {
        Ok(()) => Ok(Some(visit(&request))),
        Err(_) => Ok(read(entry.clone())?.as_ref().map(visit)),
    }
}

/// Returns the key that the entry accesses first, as a prefetch hint: the key of a put, or the key
/// of a transaction's first comparison. Assumes the usual protobuf field order, and does not decode
/// the whole entry.
pub(crate) fn first_key(entry: &[u8]) -> Option<&[u8]> {
    const PUT: u32 = 4;
    const TXN: u32 = 6;
    match first_bytes_field(entry)? {
        (PUT, put) => Some(first_bytes_field(put)?.1),
        (TXN, txn) => match first_bytes_field(txn)? {
            (1, compare) => Some(first_bytes_field(compare)?.1),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the lease that the entry revokes.
pub(crate) fn revoked_lease(entry: &Bytes) -> Option<LeaseId> {
    /// Decoding skips all other fields of the `InternalRaftRequest` without copying them.
    #[derive(Message)]
    struct Revocation {
        #[prost(message, tag = "9")]
        lease_revoke: Option<pb::LeaseRevokeRequest>,
    }
    let revoke = Revocation::decode(&entry[..]).ok()?.lease_revoke?;
    Some(LeaseId(revoke.id))
}

/// Returns the tag and contents of the first non-varint field of a protobuf message.
fn first_bytes_field(mut message: &[u8]) -> Option<(u32, &[u8])> {
    loop {
        let (tag, kind) = decode_key(&mut message).ok()?;
        let number = decode_varint(&mut message).ok()?;
        if kind != WireType::Varint {
            return Some((tag, message.get(..usize::try_from(number).ok()?)?));
        }
    }
}

/// The fields that identify a request of etcd's v2 API.
#[derive(Clone, PartialEq, Message)]
struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
}

/// Returns whether `entry` is a `QGET` or `SYNC` request of etcd's v2 API. `QGET` is the quorum
/// read that etcd 3.4 proposes for every `/health` probe. `SYNC` expires v2 keys.
///
/// Both requests have an empty path and value. Without this check, they would be decoded as a v3
/// put with an empty key.
fn is_v2_without_effect(entry: &[u8]) -> bool {
    const METHOD: u32 = 2;
    matches!(first_bytes_field(entry), Some((METHOD, b"QGET" | b"SYNC")))
}

fn is_v2_cluster_metadata(entry: &[u8]) -> bool {
    let Ok(V2Request { method, path }) = V2Request::decode(entry) else {
        return false;
    };
    let is_member_path = path.contains("/members/");
    let suffix = if is_member_path {
        "/attributes"
    } else {
        "/version"
    };
    method == "PUT" && path.ends_with(suffix)
}

/// Returns the reason why this version of Quorate cannot apply `entry`, or `None` if the entry is
/// supported. `entry` is the payload of a Raft entry of type `EntryNormal`.
pub fn unsupported_reason(entry: &Bytes) -> Option<String> {
    match read(entry.clone()) {
        Err(error) => Some(not_a_request(&error)),
        Ok(Some(request)) if has_plain_password(&request) => Some(PLAIN_PASSWORD.to_owned()),
        Ok(Some(request)) if is_unknown_kind(&request) => Some(unknown_kind(&request)),
        Ok(_) => None,
    }
}

/// Builds the fatal error for an entry that cannot be applied, with recovery steps for the
/// operator.
pub(crate) fn apply_error(index: u64, reason: impl std::fmt::Display) -> ApplyError {
    ApplyError {
        index,
        reason: format!(
            "{reason}. To recover, start the etcd version that wrote the entry on this data \
             directory, wait until it writes a snapshot (every --snapshot-count requests), then \
             stop it. Or discard the entry: stop all members and run 'quorateutl skip-entry \
             --index {index}' on each data directory"
        ),
    }
}

pub(crate) fn not_a_request(error: &ReadError) -> String {
    format!("the entry is not a valid request ({error})")
}

pub(super) const PLAIN_PASSWORD: &str =
    "the entry contains a plaintext password instead of a hash, as written by etcd before 3.5";

pub(super) fn unknown_kind(request: &pb::InternalRaftRequest) -> String {
    let id = request
        .header
        .as_ref()
        .map_or(request.id, |header| header.id);
    format!(
        "request {id:x} has an unknown type; it comes from etcd's v2 API or from a newer etcd \
         version"
    )
}

/// Returns whether `request` sets none of the request types that this version knows.
fn is_unknown_kind(request: &pb::InternalRaftRequest) -> bool {
    let empty = pb::InternalRaftRequest {
        id: request.id,
        header: request.header.clone(),
        ..pb::InternalRaftRequest::default()
    };
    *request == empty
}

/// Checks that every member will be able to apply `entry`. Call this function before proposing the
/// entry. The check is stricter than [`read`], which decodes entries that are already in the Raft
/// log.
///
/// # Errors
/// Returns the error to send to the client.
pub fn check(entry: &Bytes) -> Result<(), RequestError> {
    let request: pb::InternalRaftRequest = decode(entry.clone()).map_err(|error| match error {
        ReadError::TooDeep => RequestError::TooManyOps,
        ReadError::Malformed(error) => RequestError::Other(format!("quorate: {error}").into()),
    })?;
    if has_plain_password(&request) {
        return Err(RequestError::Other(
            "quorate: a password must be hashed before it is proposed".into(),
        ));
    }
    let user = request.auth_user_add.map(|add| add.name);
    let role = request.auth_role_add.map(|add| add.name);
    match user.or(role) {
        Some(name) if name.len() > NAME_BYTES_MAX => Err(RequestError::NameTooLong),
        _ => Ok(()),
    }
}

/// Returns whether `request` has a plaintext password but no password hash. Such a request cannot
/// be applied deterministically, because hashing the password needs a random salt.
pub(super) fn has_plain_password(request: &pb::InternalRaftRequest) -> bool {
    if let Some(add) = &request.auth_user_add {
        let no_password = add.options.is_some_and(|options| options.no_password);
        return !no_password && !add.password.is_empty() && add.hashed_password.is_empty();
    }
    request
        .auth_user_change_password
        .as_ref()
        .is_some_and(|change| !change.password.is_empty() && change.hashed_password.is_empty())
}

#[cfg(test)]
mod tests;
