//! The `json` output format, with the same field names and order as etcd's Go structs.

use std::borrow::Cow;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, KeyValue};

use super::{HashKv, Health, MemberChange, Output, Printer, Status};
use crate::failure::Failure;
use crate::json::{Json, Object};

pub(super) fn render(printer: &Printer, output: &Output<'_>) -> Result<Vec<u8>, Failure> {
    let json = match output {
        Output::Put(response) => put(response),
        Output::Range(response) => range(response),
        Output::Delete(response) => delete(response),
        Output::Txn(response) => txn(response),
        Output::Watch(response) => watch(response),
        Output::Grant(response) => flat_header(response.header.as_ref())
            .field("ID", Json::number(response.id))
            .field("TTL", Json::number(response.ttl))
            .field("Error", Json::text(&response.error))
            .end(),
        Output::Revoke(_, response) => header_only(response.header.as_ref()),
        Output::KeepAlive(response) => flat_header(response.header.as_ref())
            .field("ID", Json::number(response.id))
            .field("TTL", Json::number(response.ttl))
            .end(),
        Output::TimeToLive(response, _) => flat_header(response.header.as_ref())
            .field("id", Json::number(response.id))
            .field("ttl", Json::number(response.ttl))
            .field("granted-ttl", Json::number(response.granted_ttl))
            .field(
                "keys",
                Json::list_or_null(response.keys.iter().map(|key| Json::bytes(key))),
            )
            .end(),
        Output::Leases(response) => flat_header(response.header.as_ref())
            .field(
                "leases",
                Json::list(
                    response
                        .leases
                        .iter()
                        .map(|lease| Json::object().field("id", Json::number(lease.id)).end()),
                ),
            )
            .end(),
        Output::Members(response) => with_members(
            printer.is_hex,
            response.header.as_ref(),
            None,
            &response.members,
        ),
        Output::Health(list) => Json::list_or_null(list.iter().map(health)),
        Output::Status(list) => Json::list_or_null(list.iter().map(status)),
        Output::HashKv(list) => Json::list_or_null(list.iter().map(hash_kv)),
        Output::Alarms(response) => alarms(response),
        Output::AuthStatus(response) => Json::object()
            .message("header", header(response.header.as_ref()))
            .optional("enabled", Json::flag(response.enabled))
            .optional("authRevision", Json::number(response.auth_revision))
            .end(),
        Output::User(_, response) => names(&response.header, "roles", &response.roles),
        Output::Users(response) => names(&response.header, "users", &response.users),
        Output::Role(_, response) => role(response),
        Output::Roles(response) => names(&response.header, "roles", &response.roles),
        Output::Confirmation { header, .. } => header_only(header.as_ref()),
        Output::Downgrade { response, .. } => Json::object()
            .message("header", header(response.header.as_ref()))
            .optional("version", Json::text(&response.version))
            .end(),
        Output::MemberChange(change) => member_change(change, printer.is_hex),
        Output::MoveLeader { response, .. } => header_only(response.header.as_ref()),
    };
    Ok(format!("{json}\n").into_bytes())
}

/// Starts an object with the header's fields at the top level, as lease responses have them in Go.
fn flat_header(header: Option<&pb::ResponseHeader>) -> Object {
    let header = header.map_or(Cow::Owned(pb::ResponseHeader::default()), Cow::Borrowed);
    Json::object()
        .optional("cluster_id", Json::number(header.cluster_id))
        .optional("member_id", Json::number(header.member_id))
        .optional("revision", Json::number(header.revision))
        .optional("raft_term", Json::number(header.raft_term))
}

fn header(header: Option<&pb::ResponseHeader>) -> Option<Json> {
    header.map(|header| flat_header(Some(header)).end())
}

fn header_only(response: Option<&pb::ResponseHeader>) -> Json {
    Json::object().message("header", header(response)).end()
}

fn key_value(kv: &KeyValue) -> Json {
    Json::object()
        .optional("key", Json::bytes(&kv.key))
        .optional("create_revision", Json::number(kv.create_revision))
        .optional("mod_revision", Json::number(kv.mod_revision))
        .optional("version", Json::number(kv.version))
        .optional("value", Json::bytes(&kv.value))
        .optional("lease", Json::number(kv.lease))
        .end()
}

fn put(response: &pb::PutResponse) -> Json {
    Json::object()
        .message("header", header(response.header.as_ref()))
        .message("prev_kv", response.prev_kv.as_ref().map(key_value))
        .end()
}

fn range(response: &pb::RangeResponse) -> Json {
    Json::object()
        .message("header", header(response.header.as_ref()))
        .optional("kvs", Json::list(response.kvs.iter().map(key_value)))
        .optional("more", Json::flag(response.more))
        .optional("count", Json::number(response.count))
        .end()
}

fn delete(response: &pb::DeleteRangeResponse) -> Json {
    Json::object()
        .message("header", header(response.header.as_ref()))
        .optional("deleted", Json::number(response.deleted))
        .optional(
            "prev_kvs",
            Json::list(response.prev_kvs.iter().map(key_value)),
        )
        .end()
}

fn txn(response: &pb::TxnResponse) -> Json {
    use pb::response_op::Response;
    let responses = response.responses.iter().map(|operation| {
        let inner = match &operation.response {
            Some(Response::ResponseRange(response)) => {
                Json::object().field("response_range", range(response))
            }
            Some(Response::ResponsePut(response)) => {
                Json::object().field("response_put", put(response))
            }
            Some(Response::ResponseDeleteRange(response)) => {
                Json::object().field("response_delete_range", delete(response))
            }
            Some(Response::ResponseTxn(response)) => {
                Json::object().field("response_txn", txn(response))
            }
            None => Json::object(),
        };
        Json::object().field("Response", inner.end()).end()
    });
    Json::object()
        .message("header", header(response.header.as_ref()))
        .optional("succeeded", Json::flag(response.succeeded))
        .optional("responses", Json::list(responses))
        .end()
}

fn event(event: &Event) -> Json {
    Json::object()
        .optional("type", Json::number(event.r#type))
        .message("kv", event.kv.as_ref().map(key_value))
        .message("prev_kv", event.prev_kv.as_ref().map(key_value))
        .end()
}

/// Encodes a watch response like the Go client's `WatchResponse`, which has no JSON tags: every
/// field is present and capitalized.
fn watch(response: &pb::WatchResponse) -> Json {
    let head = header(response.header.as_ref()).unwrap_or_else(Json::null);
    Json::object()
        .field("Header", head)
        .field(
            "Events",
            Json::list_or_null(response.events.iter().map(event)),
        )
        .field("CompactRevision", Json::number(response.compact_revision))
        .field("Canceled", Json::flag(response.canceled))
        .field("Created", Json::flag(response.created))
        .field("CancelReason", Json::text(&response.cancel_reason))
        .end()
}

/// Adds the member's remaining fields to an object that already holds its ID.
fn member_tail(object: Object, member: &pb::Member) -> Json {
    let texts = |texts: &[String]| Json::list(texts.iter().map(Json::text));
    object
        .optional("name", Json::text(&member.name))
        .optional("peerURLs", texts(&member.peer_urls))
        .optional("clientURLs", texts(&member.client_urls))
        .optional("isLearner", Json::flag(member.is_learner))
        .end()
}

fn member(member: &pb::Member, is_hex: bool) -> Json {
    let id = if is_hex {
        Json::object().field("ID", hex(member.id))
    } else {
        Json::object().optional("ID", Json::number(member.id))
    };
    member_tail(id, member)
}

fn hex(id: u64) -> Json {
    Json::text(format!("{id:x}"))
}

/// Encodes the response of any `member` command. With `--hex`, IDs are hexadecimal strings, and the
/// header, IDs and member list are present even if empty.
fn with_members(
    is_hex: bool,
    head: Option<&pb::ResponseHeader>,
    changed: Option<&pb::Member>,
    members: &[pb::Member],
) -> Json {
    let changed = changed.map(|changed| member(changed, is_hex));
    let members = Json::list(members.iter().map(|listed| member(listed, is_hex)));
    if !is_hex {
        return Json::object()
            .message("header", header(head))
            .message("member", changed)
            .optional("members", members)
            .end();
    }
    let head = head.map_or_else(Json::null, |header| {
        Json::object()
            .field("cluster_id", hex(header.cluster_id))
            .field("member_id", hex(header.member_id))
            .optional("revision", Json::number(header.revision))
            .optional("raft_term", Json::number(header.raft_term))
            .end()
    });
    Json::object()
        .field("header", head)
        .message("member", changed)
        .field("members", members)
        .end()
}

fn member_change(change: &MemberChange<'_>, is_hex: bool) -> Json {
    let (header, changed, members) = match change {
        MemberChange::Added { response, .. } => (
            &response.header,
            response.member.as_ref(),
            &response.members,
        ),
        MemberChange::Removed { response, .. } => (&response.header, None, &response.members),
        MemberChange::Updated { response, .. } => (&response.header, None, &response.members),
        MemberChange::Promoted { response, .. } => (&response.header, None, &response.members),
    };
    with_members(is_hex, header.as_ref(), changed, members)
}

fn health(health: &Health) -> Json {
    Json::object()
        .field("endpoint", Json::text(&health.endpoint))
        .field("health", Json::flag(health.error.is_empty()))
        .field("took", Json::text(&health.took))
        .optional("error", Json::text(&health.error))
        .end()
}

fn status(status: &Status) -> Json {
    let response = &status.response;
    let downgrade = response.downgrade_info.as_ref().map(|downgrade| {
        Json::object()
            .optional("enabled", Json::flag(downgrade.enabled))
            .optional("targetVersion", Json::text(&downgrade.target_version))
            .end()
    });
    let inner = Json::object()
        .message("header", header(response.header.as_ref()))
        .optional("version", Json::text(&response.version))
        .optional("dbSize", Json::number(response.db_size))
        .optional("leader", Json::number(response.leader))
        .optional("raftIndex", Json::number(response.raft_index))
        .optional("raftTerm", Json::number(response.raft_term))
        .optional(
            "raftAppliedIndex",
            Json::number(response.raft_applied_index),
        )
        .optional("errors", Json::list(response.errors.iter().map(Json::text)))
        .optional("dbSizeInUse", Json::number(response.db_size_in_use))
        .optional("isLearner", Json::flag(response.is_learner))
        .optional("storageVersion", Json::text(&response.storage_version))
        .optional("dbSizeQuota", Json::number(response.db_size_quota))
        .message("downgradeInfo", downgrade);
    Json::object()
        .field("Endpoint", Json::text(&status.endpoint))
        .field("Status", inner.end())
        .end()
}

fn hash_kv(hash: &HashKv) -> Json {
    let inner = Json::object()
        .message("header", header(hash.response.header.as_ref()))
        .optional("hash", Json::number(hash.response.hash))
        .optional(
            "compact_revision",
            Json::number(hash.response.compact_revision),
        )
        .optional("hash_revision", Json::number(hash.response.hash_revision));
    Json::object()
        .field("Endpoint", Json::text(&hash.endpoint))
        .field("HashKV", inner.end())
        .end()
}

fn names(head: &Option<pb::ResponseHeader>, name: &str, names: &[String]) -> Json {
    Json::object()
        .message("header", header(head.as_ref()))
        .optional(name, Json::list(names.iter().map(Json::text)))
        .end()
}

fn role(response: &pb::AuthRoleGetResponse) -> Json {
    let permissions = response.perm.iter().map(|permission| {
        Json::object()
            .optional("permType", Json::number(permission.perm_type))
            .optional("key", Json::bytes(&permission.key))
            .optional("range_end", Json::bytes(&permission.range_end))
            .end()
    });
    Json::object()
        .message("header", header(response.header.as_ref()))
        .optional("perm", Json::list(permissions))
        .end()
}

fn alarms(response: &pb::AlarmResponse) -> Json {
    let alarms = response.alarms.iter().map(|alarm| {
        Json::object()
            .optional("memberID", Json::number(alarm.member_id))
            .optional("alarm", Json::number(alarm.alarm))
            .end()
    });
    Json::object()
        .message("header", header(response.header.as_ref()))
        .optional("alarms", Json::list(alarms))
        .end()
}
