//! The `json` output format, with the same field names and order as etcd's Go structs.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, KeyValue};

use super::{HashKv, Health, Output, Printer, Status};
use crate::json::{Json, Object};

pub(super) fn render(printer: &Printer, output: &Output<'_>) -> Vec<u8> {
    let json = match output {
        Output::Put(response) => put(response),
        Output::Range(response) => range(response),
        Output::Delete(response) => delete(response),
        Output::Txn(response) => txn(response),
        Output::Watch(response) => watch(response),
        Output::Grant(response) => flat_header(response.header)
            .field("ID", response.id)
            .field("TTL", response.ttl)
            .field("Error", Json::text(&response.error))
            .end(),
        Output::Revoke(_, response) => with_header(response.header).end(),
        Output::KeepAlive(response) => flat_header(response.header)
            .field("ID", response.id)
            .field("TTL", response.ttl)
            .end(),
        Output::TimeToLive(response, _) => {
            let keys = response.keys.iter().map(|key| Json::bytes(key));
            flat_header(response.header)
                .field("id", response.id)
                .field("ttl", response.ttl)
                .field("granted-ttl", response.granted_ttl)
                .field("keys", Json::list_or_null(keys))
                .end()
        }
        Output::Leases(response) => {
            let lease = |lease: &pb::LeaseStatus| Json::object().field("id", lease.id).end();
            let leases = Json::list(response.leases.iter().map(lease));
            flat_header(response.header).field("leases", leases).end()
        }
        Output::Members(list) | Output::MemberChanged { list, .. } => {
            with_members(printer.is_hex, list.header, None, &list.members)
        }
        Output::MemberAdded(_, response) => {
            let added = response.member.as_ref();
            with_members(printer.is_hex, response.header, added, &response.members)
        }
        Output::Health(list) => Json::list_or_null(list.iter().map(health)),
        Output::Status(list) => Json::list_or_null(list.iter().map(status)),
        Output::HashKv(list) => Json::list_or_null(list.iter().map(hash_kv)),
        Output::Alarms(response) => alarms(response),
        Output::AuthStatus(response) => with_header(response.header)
            .optional("enabled", response.enabled)
            .optional("authRevision", response.auth_revision)
            .end(),
        Output::User(_, response) => names(&response.header, "roles", &response.roles),
        Output::Users(response) => names(&response.header, "users", &response.users),
        Output::Role(_, response) => role(response),
        Output::Roles(response) => names(&response.header, "roles", &response.roles),
        Output::Confirmation { header, .. } => with_header(**header).end(),
        Output::Downgrade { response, .. } => with_header(response.header)
            .optional("version", Json::text(&response.version))
            .end(),
        Output::MoveLeader { response, .. } => with_header(response.header).end(),
    };
    format!("{json}\n").into_bytes()
}

/// Starts a JSON object that has the response header's fields at its top level, which is how
/// etcdctl prints most lease responses.
fn flat_header(header: Option<pb::ResponseHeader>) -> Object {
    let header = header.unwrap_or_default();
    Json::object()
        .optional("cluster_id", header.cluster_id)
        .optional("member_id", header.member_id)
        .optional("revision", header.revision)
        .optional("raft_term", header.raft_term)
}

fn header(header: Option<pb::ResponseHeader>) -> Option<Json> {
    header.map(|header| flat_header(Some(header)).end())
}

/// Starts a JSON object that has the response header in a nested `header` field, which is how
/// etcdctl prints most responses.
fn with_header(response_header: Option<pb::ResponseHeader>) -> Object {
    Json::object().optional("header", header(response_header))
}

fn key_value(kv: &KeyValue) -> Json {
    Json::object()
        .optional("key", Json::bytes(&kv.key))
        .optional("create_revision", kv.create_revision)
        .optional("mod_revision", kv.mod_revision)
        .optional("version", kv.version)
        .optional("value", Json::bytes(&kv.value))
        .optional("lease", kv.lease)
        .end()
}

fn put(response: &pb::PutResponse) -> Json {
    with_header(response.header)
        .optional("prev_kv", response.prev_kv.as_ref().map(key_value))
        .end()
}

fn range(response: &pb::RangeResponse) -> Json {
    with_header(response.header)
        .optional("kvs", Json::list(response.kvs.iter().map(key_value)))
        .optional("more", response.more)
        .optional("count", response.count)
        .end()
}

fn delete(response: &pb::DeleteRangeResponse) -> Json {
    let previous = Json::list(response.prev_kvs.iter().map(key_value));
    with_header(response.header)
        .optional("deleted", response.deleted)
        .optional("prev_kvs", previous)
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
    with_header(response.header)
        .optional("succeeded", response.succeeded)
        .optional("responses", Json::list(responses))
        .end()
}

fn event(event: &Event) -> Json {
    Json::object()
        .optional("type", event.r#type)
        .optional("kv", event.kv.as_ref().map(key_value))
        .optional("prev_kv", event.prev_kv.as_ref().map(key_value))
        .end()
}

/// Encodes a watch response as Go would encode the etcd client's `WatchResponse` struct. That
/// struct has no JSON tags, so no field is omitted and the field names are capitalized.
fn watch(response: &pb::WatchResponse) -> Json {
    let events = Json::list_or_null(response.events.iter().map(event));
    Json::object()
        .field("Header", header(response.header))
        .field("Events", events)
        .field("CompactRevision", response.compact_revision)
        .field("Canceled", response.canceled)
        .field("Created", response.created)
        .field("CancelReason", Json::text(&response.cancel_reason))
        .end()
}

fn member(member: &pb::Member, is_hex: bool) -> Json {
    let texts = |texts: &[String]| Json::list(texts.iter().map(Json::text));
    let id = if is_hex {
        hex(member.id)
    } else {
        member.id.into()
    };
    Json::object()
        .optional("ID", id)
        .optional("name", Json::text(&member.name))
        .optional("peerURLs", texts(&member.peer_urls))
        .optional("clientURLs", texts(&member.client_urls))
        .optional("isLearner", member.is_learner)
        .end()
}

fn hex(id: u64) -> Json {
    Json::text(format!("{id:x}"))
}

/// Encodes the response of any `member` command. With `--hex`, IDs are hexadecimal strings. `--hex`
/// also causes `header`, `members` and the ID fields to be written even if they are zero or empty.
fn with_members(
    is_hex: bool,
    head: Option<pb::ResponseHeader>,
    changed: Option<&pb::Member>,
    members: &[pb::Member],
) -> Json {
    let changed = changed.map(|changed| member(changed, is_hex));
    let members = Json::list(members.iter().map(|listed| member(listed, is_hex)));
    if !is_hex {
        return with_header(head)
            .optional("member", changed)
            .optional("members", members)
            .end();
    }
    let head = head.map(|header| {
        Json::object()
            .field("cluster_id", hex(header.cluster_id))
            .field("member_id", hex(header.member_id))
            .optional("revision", header.revision)
            .optional("raft_term", header.raft_term)
            .end()
    });
    Json::object()
        .field("header", head)
        .optional("member", changed)
        .field("members", members)
        .end()
}

fn health(health: &Health) -> Json {
    Json::object()
        .field("endpoint", Json::text(&health.endpoint))
        .field("health", health.error.is_empty())
        .field("took", Json::text(&health.took))
        .optional("error", Json::text(&health.error))
        .end()
}

fn status(status: &Status) -> Json {
    let response = &status.response;
    let downgrade = response.downgrade_info.as_ref().map(|downgrade| {
        Json::object()
            .optional("enabled", downgrade.enabled)
            .optional("targetVersion", Json::text(&downgrade.target_version))
            .end()
    });
    let inner = with_header(response.header)
        .optional("version", Json::text(&response.version))
        .optional("dbSize", response.db_size)
        .optional("leader", response.leader)
        .optional("raftIndex", response.raft_index)
        .optional("raftTerm", response.raft_term)
        .optional("raftAppliedIndex", response.raft_applied_index)
        .optional("errors", Json::list(response.errors.iter().map(Json::text)))
        .optional("dbSizeInUse", response.db_size_in_use)
        .optional("isLearner", response.is_learner)
        .optional("storageVersion", Json::text(&response.storage_version))
        .optional("dbSizeQuota", response.db_size_quota)
        .optional("downgradeInfo", downgrade);
    Json::object()
        .field("Endpoint", Json::text(&status.endpoint))
        .field("Status", inner.end())
        .end()
}

fn hash_kv(hash: &HashKv) -> Json {
    let inner = with_header(hash.response.header)
        .optional("hash", hash.response.hash)
        .optional("compact_revision", hash.response.compact_revision)
        .optional("hash_revision", hash.response.hash_revision);
    Json::object()
        .field("Endpoint", Json::text(&hash.endpoint))
        .field("HashKV", inner.end())
        .end()
}

fn names(head: &Option<pb::ResponseHeader>, name: &str, names: &[String]) -> Json {
    with_header(*head)
        .optional(name, Json::list(names.iter().map(Json::text)))
        .end()
}

fn role(response: &pb::AuthRoleGetResponse) -> Json {
    let permissions = response.perm.iter().map(|permission| {
        Json::object()
            .optional("permType", permission.perm_type)
            .optional("key", Json::bytes(&permission.key))
            .optional("range_end", Json::bytes(&permission.range_end))
            .end()
    });
    with_header(response.header)
        .optional("perm", Json::list(permissions))
        .end()
}

fn alarms(response: &pb::AlarmResponse) -> Json {
    let alarms = response.alarms.iter().map(|alarm| {
        Json::object()
            .optional("memberID", alarm.member_id)
            .optional("alarm", alarm.alarm)
            .end()
    });
    with_header(response.header)
        .optional("alarms", Json::list(alarms))
        .end()
}
