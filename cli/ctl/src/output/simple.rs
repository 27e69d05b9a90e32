//! The `simple` output format: the default, human-readable text.

use std::fmt::Write;

use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::{Health, Output, Printer, table};
use crate::failure::print_stderr;
use crate::range::{NO_END, prefix_end};

pub(super) fn render(printer: &Printer, output: &Output<'_>) -> Vec<u8> {
    let text = match output {
        Output::Put(response) => return put(printer, response),
        Output::Range(response) => return key_values(printer, &response.kvs),
        Output::Delete(response) => return delete(printer, response),
        Output::Txn(response) => return txn(printer, response),
        Output::Watch(response) => return watch(printer, response),
        Output::Grant(response) => format!(
            "lease {:016x} granted with TTL({}s)\n",
            response.id, response.ttl
        ),
        Output::Revoke(id, _) => format!("lease {id:016x} revoked\n"),
        Output::KeepAlive(response) => format!(
            "lease {:016x} keepalived with TTL({})\n",
            response.id, response.ttl
        ),
        Output::TimeToLive(response, keys) => return time_to_live(response, *keys),
        Output::Leases(response) => leases(response),
        Output::Members(response) => rows(&table::member_rows(response)),
        Output::Health(list) => health(list),
        Output::Status(list) => rows(&table::status_rows(list)),
        Output::HashKv(list) => rows(&table::hash_kv_rows(list)),
        Output::Alarms(response) => alarms(response),
        Output::AuthStatus(response) => format!(
            "Authentication Status: {}\nAuthRevision: {}\n",
            response.enabled, response.auth_revision
        ),
        Output::User(name, response) => {
            let roles = response.roles.iter().map(|role| format!(" {role}"));
            format!("User: {name}\nRoles:{}\n", roles.collect::<String>())
        }
        Output::Users(response) => lines(&response.users),
        Output::Role(name, response) => return role(name, response),
        Output::Roles(response) => lines(&response.roles),
        Output::Confirmation { message, .. } => format!("{message}\n"),
        Output::Downgrade { verb, response } => {
            let version = &response.version;
            format!("Downgrade {verb} success, cluster version {version}\n")
        }
        Output::MemberAdded(name, response) => member_added(name, response),
        Output::MemberChanged { id, verb, list } => {
            let cluster = list.header.unwrap_or_default().cluster_id;
            format!("Member {id:16x} {verb} cluster {cluster:16x}\n")
        }
        Output::MoveLeader { from, to, .. } => {
            format!("Leadership transferred from {from:x} to {to:x}\n")
        }
    };
    text.into_bytes()
}

/// Formats the result of `member add`, including the environment variables that the new member must
/// start with.
fn member_added(name: &str, response: &pb::MemberAddResponse) -> String {
    let cluster = response.header.unwrap_or_default().cluster_id;
    let member = response.member.clone().unwrap_or_default();
    let role = if member.is_learner { " as learner" } else { "" };
    let all = response.members.iter().flat_map(|known| {
        let name = if known.id == member.id {
            name
        } else {
            &known.name
        };
        let urls = known.peer_urls.iter();
        urls.map(move |url| format!("{name}={url}"))
    });
    let all = all.collect::<Vec<_>>().join(",");
    let (id, urls) = (member.id, member.peer_urls.join(","));
    format!(
        "Member {id:16x} added{role} to cluster {cluster:16x}\n\nETCD_NAME={name:?}\nETCD_INITIAL_CLUSTER={all:?}\n\
         ETCD_INITIAL_ADVERTISE_PEER_URLS={urls:?}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
    )
}

fn key_value(printer: &Printer, kv: &KeyValue, out: &mut Vec<u8>) {
    let mut line = |bytes: &[u8]| {
        if printer.is_hex {
            out.extend(
                bytes
                    .iter()
                    .flat_map(|byte| format!("\\x{byte:02x}").into_bytes()),
            );
        } else {
            out.extend_from_slice(bytes);
        }
        out.push(b'\n');
    };
    if !printer.values_only {
        line(&kv.key);
    }
    line(&kv.value);
}

fn key_values<'a>(printer: &Printer, kvs: impl IntoIterator<Item = &'a KeyValue>) -> Vec<u8> {
    let mut out = Vec::new();
    for kv in kvs {
        key_value(printer, kv, &mut out);
    }
    out
}

fn put(printer: &Printer, response: &pb::PutResponse) -> Vec<u8> {
    let mut out = b"OK\n".to_vec();
    out.extend(key_values(printer, &response.prev_kv));
    out
}

fn delete(printer: &Printer, response: &pb::DeleteRangeResponse) -> Vec<u8> {
    let mut out = format!("{}\n", response.deleted).into_bytes();
    out.extend(key_values(printer, &response.prev_kvs));
    out
}

fn txn(printer: &Printer, response: &pb::TxnResponse) -> Vec<u8> {
    use pb::response_op::Response;
    let mut out = if response.succeeded {
        b"SUCCESS\n".to_vec()
    } else {
        b"FAILURE\n".to_vec()
    };
    for operation in &response.responses {
        out.push(b'\n');
        match &operation.response {
            Some(Response::ResponseRange(response)) => {
                out.extend(key_values(printer, &response.kvs));
            }
            Some(Response::ResponsePut(response)) => out.extend(put(printer, response)),
            Some(Response::ResponseDeleteRange(response)) => out.extend(delete(printer, response)),
            // The `txn` syntax cannot express nested transactions, so no response contains one.
            Some(Response::ResponseTxn(_)) | None => out.extend(b"unexpected response\n"),
        }
    }
    out
}

fn watch(printer: &Printer, response: &pb::WatchResponse) -> Vec<u8> {
    let mut out = Vec::new();
    for event in &response.events {
        out.extend_from_slice(event.r#type().as_str_name().as_bytes());
        out.push(b'\n');
        out.extend(key_values(printer, &event.prev_kv));
        out.extend(key_values(printer, &event.kv));
    }
    out
}

fn time_to_live(response: &pb::LeaseTimeToLiveResponse, keys: bool) -> Vec<u8> {
    let id = response.id;
    if response.granted_ttl == 0 && response.ttl == -1 {
        return format!("lease {id:016x} already expired\n").into_bytes();
    }
    let (granted, remaining) = (response.granted_ttl, response.ttl);
    let mut out = format!("lease {id:016x} granted with TTL({granted}s), remaining({remaining}s)")
        .into_bytes();
    if keys {
        out.extend_from_slice(b", attached keys([");
        out.extend(response.keys.join(&b' '));
        out.extend_from_slice(b"])");
    }
    out.push(b'\n');
    out
}

fn leases(response: &pb::LeaseLeasesResponse) -> String {
    let mut text = format!("found {} leases\n", response.leases.len());
    for lease in &response.leases {
        writeln!(text, "{:016x}", lease.id).expect("writing to a String cannot fail");
    }
    text
}

fn lines(texts: &[String]) -> String {
    texts.iter().map(|text| format!("{text}\n")).collect()
}

/// Lists a role's readable ranges, then its writable ranges. A read-write permission appears in
/// both lists.
fn role(name: &str, response: &pb::AuthRoleGetResponse) -> Vec<u8> {
    let mut out = format!("Role {name}\n").into_bytes();
    for (title, excluded) in [
        ("KV Read:\n", permission::Type::Write),
        ("KV Write:\n", permission::Type::Read),
    ] {
        out.extend_from_slice(title.as_bytes());
        for permission in &response.perm {
            if permission.perm_type() != excluded {
                write_key_range(permission, &mut out);
            }
        }
    }
    out
}

fn write_key_range(permission: &Permission, out: &mut Vec<u8>) {
    let (key, end) = (&permission.key[..], &permission.range_end[..]);
    let parts: &[&[u8]] = match end {
        b"" => &[b"\t", key],
        NO_END => &[b"\t[", key, b", <open ended>"],
        end => &[b"\t[", key, b", ", end, b")"],
    };
    out.extend(parts.concat());
    if !end.is_empty() && !key.is_empty() && prefix_end(key) == end {
        out.extend([b" (prefix ", key, b")"].concat());
    }
    out.push(b'\n');
}

fn rows(rows: &[Vec<String>]) -> String {
    rows.iter().map(|row| row.join(", ") + "\n").collect()
}

/// Returns the lines for healthy endpoints, and prints the unhealthy ones to stderr.
fn health(list: &[Health]) -> String {
    let mut text = String::new();
    for health in list {
        let Health {
            endpoint,
            took,
            error,
        } = health;
        if error.is_empty() {
            text +=
                &format!("{endpoint} is healthy: successfully committed proposal: took = {took}\n");
        } else {
            print_stderr(format_args!(
                "{endpoint} is unhealthy: failed to commit proposal: {error}"
            ));
        }
    }
    text
}

fn alarms(response: &pb::AlarmResponse) -> String {
    let mut text = String::new();
    for alarm in &response.alarms {
        let mut parts = Vec::new();
        if alarm.member_id != 0 {
            parts.push(format!("memberID:{}", alarm.member_id));
        }
        if alarm.alarm != 0 {
            parts.push(format!("alarm:{}", alarm.alarm().as_str_name()));
        }
        text += &(parts.join(" ") + "\n");
    }
    text
}
