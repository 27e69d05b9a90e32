//! One-line summaries of requests, responses and Raft entries, with the keys that they touch.
//!
//! Keys and values are shown verbatim, except that invalid UTF-8 is replaced and large values are
//! truncated.

use std::fmt;

use prost::Message as _;
use quorate_core::protocol::interface::Response;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op;
use quorate_proto::raftpb::{self, ConfChange, ConfChangeType, EntryType};
use quorate_sim_search::output::printable;

use super::Entry;

/// Maximum number of characters shown of a key or value.
const CHARACTERS_MAX: usize = 32;

/// A single key or a key range, using etcd's `key` and `range_end` convention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub first: Vec<u8>,
    /// The exclusive end of the range. Empty means a single key, and a zero byte means all keys
    /// from `first` onward.
    pub end: Vec<u8>,
}

impl KeyRange {
    /// Creates a range from etcd's `key` and `range_end`.
    pub fn new(first: &[u8], end: &[u8]) -> Self {
        Self {
            first: first.to_vec(),
            end: end.to_vec(),
        }
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        crate::oracle::model::in_range(&self.first, &self.end, key)
    }
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = printable(&String::from_utf8_lossy(&self.first));
        match &self.end[..] {
            [] => write!(f, "{first}"),
            [0] if self.first == [0] => write!(f, "all keys"),
            [0] => write!(f, "all keys from {first}"),
            end => write!(
                f,
                "{first} up to {}",
                printable(&String::from_utf8_lossy(end))
            ),
        }
    }
}

/// A short description of a request or response, with the keys that it touches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The human-readable description.
    pub text: String,
    /// The keys and key ranges involved.
    pub keys: Vec<KeyRange>,
}

/// Converts a key or value to text. Long text is truncated and followed by its size in bytes.
pub fn truncate(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}… ({} bytes)", printable(&text[..end]), bytes.len()),
        None => printable(&text),
    }
}

/// Summarizes a Raft log entry.
pub fn entry(entry: &raftpb::Entry) -> Entry {
    let data = entry.data.clone().unwrap_or_default();
    let without_request = |text: String| Entry {
        id: 0,
        text,
        keys: Vec::new(),
    };
    if entry.kind() != Ok(EntryType::EntryNormal) {
        return without_request(match ConfChange::decode(data) {
            Ok(change) => members_change(&change),
            Err(_) => "undecodable membership change".to_owned(),
        });
    }
    if data.is_empty() {
        return without_request("no-op of a new leader".to_owned());
    }
    let Ok(request) = pb::InternalRaftRequest::decode(data) else {
        return without_request("undecodable request".to_owned());
    };
    let Summary { text, keys } = proposal(&request);
    let id = request
        .header
        .as_ref()
        .map_or(request.id, |header| header.id);
    Entry { id, text, keys }
}

fn members_change(change: &ConfChange) -> String {
    let label = match ConfChangeType::try_from(change.r#type) {
        Ok(ConfChangeType::ConfChangeAddNode) => "add voter",
        Ok(ConfChangeType::ConfChangeAddLearnerNode) => "add learner",
        Ok(ConfChangeType::ConfChangeRemoveNode) => "remove member",
        _ => "update member",
    };
    format!("{label} {:x}", change.node_id)
}

/// Summarizes a request that is proposed through Raft.
pub fn proposal(request: &pb::InternalRaftRequest) -> Summary {
    if let Some(it) = &request.put {
        return put(it);
    }
    if let Some(it) = &request.delete_range {
        return delete(it);
    }
    if let Some(it) = &request.txn {
        return txn(it);
    }
    let text = if let Some(it) = &request.compaction {
        format!("compact {}", it.revision)
    } else if let Some(it) = &request.lease_grant {
        format!("grant lease {} for {} s", it.id, it.ttl)
    } else if let Some(it) = &request.lease_revoke {
        format!("revoke lease {}", it.id)
    } else if let Some(it) = &request.alarm {
        let (kind, member) = (it.alarm().as_str_name(), it.member_id);
        match it.action() {
            AlarmAction::Get => "list alarms".to_owned(),
            AlarmAction::Activate => format!("raise {kind} for member {member:x}"),
            AlarmAction::Deactivate => format!("clear {kind} for member {member:x}"),
        }
    } else if let Some(it) = &request.cluster_version_set {
        format!("set cluster version {}", it.ver)
    } else if let Some(it) = &request.cluster_member_attr_set {
        let name = it.member_attributes.as_ref().map(|it| it.name.clone());
        format!(
            "publish member {:x} as {}",
            it.member_id,
            name.unwrap_or_default()
        )
    } else {
        // For any other request, find the request type in the `Debug` output. Apart from the
        // header, only one field is `Some`. Use the name of that field's type, such as
        // `AuthUserAddRequest`.
        let all = format!("{request:?}");
        let mut set = all.split("Some(").skip(1);
        let set = set.find(|it| !it.starts_with("RequestHeader"));
        let name = set.and_then(|it| it.split(|c: char| !c.is_alphanumeric()).next());
        name.unwrap_or("empty request")
            .replace("Request", " request")
    };
    Summary {
        text,
        keys: Vec::new(),
    }
}

/// Summarizes a put request.
pub fn put(put: &pb::PutRequest) -> Summary {
    let lease = match put.lease {
        0 => String::new(),
        lease => format!(" with lease {lease}"),
    };
    let span = KeyRange::new(&put.key, &[]);
    let text = format!("put {span} = {}{lease}", truncate(&put.value));
    Summary {
        text,
        keys: vec![span],
    }
}

fn delete(delete: &pb::DeleteRangeRequest) -> Summary {
    let span = KeyRange::new(&delete.key, &delete.range_end);
    Summary {
        text: format!("delete {span}"),
        keys: vec![span],
    }
}

/// Summarizes a range request.
pub fn range(range: &pb::RangeRequest) -> Summary {
    let span = KeyRange::new(&range.key, &range.range_end);
    let at = match range.revision {
        0 => String::new(),
        revision => format!(" at revision {revision}"),
    };
    let limit = match range.limit {
        0 => String::new(),
        limit => format!(", limit {limit}"),
    };
    Summary {
        text: format!("get {span}{at}{limit}"),
        keys: vec![span],
    }
}

/// Summarizes a transaction, including its comparisons and both branches.
pub fn txn(txn: &pb::TxnRequest) -> Summary {
    let mut keys = Vec::new();
    let conditions = txn.compare.iter().map(|it| {
        keys.push(KeyRange::new(&it.key, &it.range_end));
        condition(it)
    });
    let conditions: Vec<_> = conditions.collect();
    let mut operations = |operations: &[pb::RequestOp]| {
        let texts = operations.iter().filter_map(|it| {
            let summary = match it.request.as_ref()? {
                Request::RequestPut(it) => put(it),
                Request::RequestRange(it) => range(it),
                Request::RequestDeleteRange(it) => delete(it),
                Request::RequestTxn(it) => self::txn(it),
            };
            keys.extend(summary.keys);
            Some(summary.text)
        });
        let texts: Vec<_> = texts.collect();
        match texts.is_empty() {
            true => "nothing".to_owned(),
            false => texts.join(", "),
        }
    };
    let success = operations(&txn.success);
    let text = match conditions.is_empty() && txn.failure.is_empty() {
        true if txn.success.is_empty() => "empty txn".to_owned(),
        true => format!("txn: {success}"),
        false => {
            let failure = operations(&txn.failure);
            let condition = match conditions.is_empty() {
                true => "true".to_owned(),
                false => conditions.join(" and "),
            };
            format!("if {condition} then {success} else {failure}")
        }
    };
    Summary { text, keys }
}

fn condition(compare: &pb::Compare) -> String {
    let relation = match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Greater) => ">",
        Ok(CompareResult::Less) => "<",
        Ok(CompareResult::NotEqual) => "!=",
        _ => "=",
    };
    let (label, operand) = match &compare.target_union {
        Some(TargetUnion::Version(it)) => ("version of ", it.to_string()),
        Some(TargetUnion::CreateRevision(it)) => ("create revision of ", it.to_string()),
        Some(TargetUnion::ModRevision(it)) => ("mod revision of ", it.to_string()),
        Some(TargetUnion::Lease(it)) => ("lease of ", it.to_string()),
        Some(TargetUnion::Value(it)) => ("", truncate(it)),
        None => ("", "nothing".to_owned()),
    };
    let span = KeyRange::new(&compare.key, &compare.range_end);
    format!("{label}{span} {relation} {operand}")
}

/// Summarizes a node's response to a request.
pub fn response(response: &Response) -> String {
    let at = |header: &Option<pb::ResponseHeader>| {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        format!("revision {revision}")
    };
    match response {
        Response::Put(it) => format!("OK at {}", at(&it.header)),
        Response::DeleteRange(it) => format!("{} deleted at {}", it.deleted, at(&it.header)),
        Response::Txn(it) => txn_response(it),
        Response::Compact(it) => format!("compacted, {}", at(&it.header)),
        Response::LeaseGrant(it) => format!("lease {} granted, TTL {} s", it.id, it.ttl),
        Response::LeaseRevoke(it) => format!("revoked at {}", at(&it.header)),
        Response::LeaseRenewed { ttl: 0 } => "lease not found".to_owned(),
        Response::LeaseRenewed { ttl } => format!("renewed, TTL {ttl} s"),
        Response::LeaseTimeToLive(it) => {
            format!(
                "lease {} has {} s of {} s left",
                it.id, it.ttl, it.granted_ttl
            )
        }
        Response::LeaseLeases(it) => {
            let ids: Vec<_> = it.leases.iter().map(|it| it.id.to_string()).collect();
            format!("leases {}", ids.join(", "))
        }
        Response::ReadReady => "read index confirmed".to_owned(),
        Response::Snapshot(job) => format!("snapshot at index {}", job.index().0),
        Response::Checkpointed(index) => format!("checkpoint written at index {}", index.0),
        Response::LeaderTransferred(to) => format!("leadership transferred to {:x}", to.0),
        Response::Members(members) => format!("{} members", members.len()),
        Response::Alarm(it) => format!("{} alarms", it.alarms.len()),
        Response::AuthChanged(_) => "auth change applied".to_owned(),
        Response::AuthStatus(it) if it.enabled => "auth is enabled".to_owned(),
        Response::AuthStatus(_) => "auth is disabled".to_owned(),
        Response::Authenticate(_) => "authenticated".to_owned(),
        Response::UserGet(it) => format!("user with {} roles", it.roles.len()),
        Response::UserList(it) => format!("{} users", it.users.len()),
        Response::RoleGet(it) => format!("role with {} permissions", it.perm.len()),
        Response::RoleList(it) => format!("{} roles", it.roles.len()),
        Response::Permitted => "permitted".to_owned(),
        Response::Done => "OK".to_owned(),
    }
}

fn txn_response(response: &pb::TxnResponse) -> String {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    let branch = if response.succeeded { "then" } else { "else" };
    let reads = response
        .responses
        .iter()
        .filter_map(|it| match &it.response {
            Some(response_op::Response::ResponseRange(it)) => Some(range_response(it)),
            _ => None,
        });
    let reads: Vec<_> = reads.collect();
    let reads = match reads.is_empty() {
        true => String::new(),
        false => format!(": {}", reads.join(", ")),
    };
    format!("`{branch}` branch at revision {revision}{reads}")
}

/// Summarizes a range response, listing at most four keys.
pub fn range_response(response: &pb::RangeResponse) -> String {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    let pairs = response.kvs.iter().take(4).map(|kv| {
        let key = truncate(&kv.key);
        format!(
            "{key} = {} (revision {})",
            truncate(&kv.value),
            kv.mod_revision
        )
    });
    let mut pairs: Vec<_> = pairs.collect();
    if response.kvs.len() > pairs.len() {
        pairs.push(format!("{} more", response.kvs.len() - pairs.len()));
    }
    match (pairs.is_empty(), response.count) {
        (true, 0) => format!("no keys, at revision {revision}"),
        (true, count) => format!("{count} keys, at revision {revision}"),
        _ => format!("{}, at revision {revision}", pairs.join(", ")),
    }
}

/// Summarizes a watch response, listing at most four events.
pub fn watch(response: &pb::WatchResponse) -> Summary {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    let text = if response.canceled {
        format!("canceled, compact revision {}", response.compact_revision)
    } else if response.created {
        format!("created at revision {revision}")
    } else if response.events.is_empty() {
        format!("progress notification at revision {revision}")
    } else {
        let events = response.events.iter().take(4).filter_map(|event| {
            let kv = event.kv.as_ref()?;
            let label = match event.r#type {
                0 => format!("= {}", truncate(&kv.value)),
                _ => "deleted".to_owned(),
            };
            Some(format!(
                "{} {label} (revision {})",
                truncate(&kv.key),
                kv.mod_revision
            ))
        });
        let more = response.events.len().saturating_sub(4);
        let events: Vec<_> = events.collect();
        match more {
            0 => events.join(", "),
            more => format!("{}, {more} more", events.join(", ")),
        }
    };
    let keys = response.events.iter().filter_map(|it| it.kv.as_ref());
    Summary {
        text,
        keys: keys.map(|kv| KeyRange::new(&kv.key, &[])).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn txn_summary_lists_all_keys() {
        let get = |key: &'static str| pb::RequestOp {
            request: Some(Request::RequestRange(pb::RangeRequest {
                key: key.into(),
                ..Default::default()
            })),
        };
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "a".into(),
                target_union: Some(TargetUnion::ModRevision(7)),
                ..Default::default()
            }],
            success: vec![get("b")],
            failure: vec![get("c")],
        };
        let summary = txn(&request);
        assert_eq!(
            summary.text,
            "if mod revision of a = 7 then get b else get c"
        );
        let keys: Vec<_> = summary.keys.iter().map(ToString::to_string).collect();
        assert_eq!(keys, ["a", "b", "c"]);
    }

    #[test]
    fn truncation_respects_character_boundaries() {
        assert_eq!(truncate("é".repeat(32).as_bytes()), "é".repeat(32));
        assert!(truncate("é".repeat(33).as_bytes()).ends_with("… (66 bytes)"));
    }
}
