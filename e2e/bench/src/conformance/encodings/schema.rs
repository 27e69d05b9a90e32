//! Uses protobuf reflection to list the API's methods and to format messages for display and
//! comparison.

use std::collections::BTreeMap;

use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

use super::wire::{Field, Value, parse};

/// The gRPC services that the fuzzer calls.
const SERVICES: [&str; 5] = ["KV", "Lease", "Auth", "Cluster", "Maintenance"];
/// Byte strings longer than this are truncated in reports.
const QUOTED_BYTES_MAX: usize = 60;
/// Lease IDs that a server assigns are at least this large. The IDs that the fuzzer chooses are
/// smaller.
pub(super) const SERVER_LEASE_ID_MIN: u64 = 1 << 40;

/// The request and response types of a gRPC method.
#[derive(Clone, Debug)]
pub(super) struct Method {
    pub(super) request: MessageDescriptor,
    pub(super) response: MessageDescriptor,
}

/// Returns the methods of all fuzzed services, by names such as `KV/Put`.
pub(super) fn methods() -> BTreeMap<String, Method> {
    let pool = DescriptorPool::decode(quorate_proto::FILE_DESCRIPTOR_SET);
    let pool = pool.expect("the embedded descriptor set is valid");
    let services = pool.services().filter(|service| {
        service.package_name() == "etcdserverpb" && SERVICES.contains(&service.name())
    });
    let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    methods
        .map(|method| {
            let name = format!("{}/{}", method.parent_service().name(), method.name());
            let (request, response) = (method.input(), method.output());
            (name, Method { request, response })
        })
        .collect()
}

/// Formats bytes as an escaped, quoted string, truncated if long.
pub(super) fn quoted(bytes: &[u8]) -> String {
    if bytes.len() <= QUOTED_BYTES_MAX {
        return format!("\"{}\"", bytes.escape_ascii());
    }
    let head = &bytes[..QUOTED_BYTES_MAX];
    format!("\"{}\"... ({} bytes)", head.escape_ascii(), bytes.len())
}

/// Formats a request with all encoding details, such as unknown fields, duplicates and varint
/// padding.
pub(super) fn format_request(bytes: &[u8], descriptor: &MessageDescriptor) -> String {
    match parse(bytes, Some(descriptor)) {
        Some(fields) => format!("{{{}}}", format_fields(&fields, Some(descriptor))),
        None => format!("malformed message: {}", quoted(bytes)),
    }
}

fn format_fields(fields: &[Field], descriptor: Option<&MessageDescriptor>) -> String {
    let formatted = fields.iter().map(|field| {
        let known = descriptor.and_then(|descriptor| descriptor.get_field(field.number));
        let kind = known.as_ref().map(|known| known.kind());
        let is_bytes = matches!(kind, Some(Kind::String | Kind::Bytes | Kind::Message(_)));
        let name = known.map_or_else(|| field.number.to_string(), |known| known.name().to_owned());
        let value = match &field.value {
            Value::Varint(number) if is_bytes => format!("varint {number}"),
            Value::Varint(number) => (*number as i64).to_string(),
            Value::Fixed64(number) => format!("fixed64 {number}"),
            Value::Fixed32(number) => format!("fixed32 {number}"),
            Value::Bytes(content) if is_bytes => quoted(content),
            Value::Bytes(content) => format!("bytes {}", quoted(content)),
            Value::Group(inner) => format!("group {{{}}}", format_fields(inner, None)),
            Value::Message(inner) => {
                let message = match &kind {
                    Some(Kind::Message(message)) => Some(message),
                    _ => None,
                };
                format!("{{{}}}", format_fields(inner, message))
            }
        };
        let padding = match field.tag_padding + field.padding {
            0 => String::new(),
            padding => format!(" (+{padding} bytes)"),
        };
        format!("{name}: {value}{padding}")
    });
    formatted.collect::<Vec<_>>().join(", ")
}

/// Formats a response without the parts that may differ between correct servers: server-assigned
/// IDs, Raft terms, remaining lease TTLs, and the order of unordered lists.
pub(super) fn normalize(bytes: &[u8], descriptor: &MessageDescriptor) -> String {
    let Some(fields) = parse(bytes, Some(descriptor)) else {
        return format!("malformed message: {}", quoted(bytes));
    };
    normalize_fields(&fields, descriptor)
}

fn normalize_fields(fields: &[Field], descriptor: &MessageDescriptor) -> String {
    // A member has a name (field 2) only after it has started. The loop below omits the URLs of a
    // started member, because they contain randomly chosen ports.
    let is_running = descriptor.name() == "Member" && fields.iter().any(|field| field.number == 2);
    let mut parts: Vec<String> = Vec::new();
    for field in fields {
        let Some(known) = descriptor.get_field(field.number) else {
            continue;
        };
        let value = match (descriptor.name(), known.name(), &field.value) {
            ("ResponseHeader", "cluster_id" | "member_id" | "raft_term" | "leader_id", _)
            | ("Member", "ID", _)
            | ("LeaseTimeToLiveResponse", "TTL", _) => continue,
            ("Member", "peerURLs" | "clientURLs", _) if is_running => continue,
            ("AuthenticateResponse", "token", _) => "a token".to_owned(),
            (_, "ID", Value::Varint(id)) if (SERVER_LEASE_ID_MIN..1 << 63).contains(id) => {
                "chosen".to_owned()
            }
            (_, _, Value::Varint(number)) => (*number as i64).to_string(),
            (_, _, Value::Bytes(content)) => format!("\"{}\"", content.escape_ascii()),
            (_, _, Value::Message(inner)) => match known.kind() {
                Kind::Message(message) => normalize_fields(inner, &message),
                _ => continue,
            },
            (_, _, other) => format!("{other:?}"),
        };
        parts.push(format!("{}: {value}", known.name()));
    }
    let has_order = !matches!(
        descriptor.name(),
        "MemberListResponse"
            | "MemberAddResponse"
            | "MemberRemoveResponse"
            | "MemberUpdateResponse"
            | "MemberPromoteResponse"
            | "LeaseTimeToLiveResponse"
            | "LeaseLeasesResponse"
    );
    if !has_order {
        parts.sort_unstable();
    }
    format!("{{{}}}", parts.join(", "))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_proto::etcdserverpb as pb;

    use super::*;

    #[test]
    fn formatted_request_shows_non_canonical_encoding() {
        let put = &methods()["KV/Put"].request;
        let bytes = b"\x0a\x01k\x12\x81\x00v\x08\x01\xa0\x06\x05";
        assert_eq!(
            format_request(bytes, put),
            r#"{key: "k", value: "v" (+1 bytes), key: varint 1, 100: 5}"#
        );
    }

    #[test]
    fn normalization_ignores_member_ids_and_order() {
        let list = |ids: [u64; 2], names: [&str; 2]| {
            let members = ids.iter().zip(names).map(|(id, name)| pb::Member {
                id: *id,
                name: name.to_owned(),
                ..Default::default()
            });
            let header = pb::ResponseHeader {
                member_id: ids[0],
                revision: 3,
                ..Default::default()
            };
            let response = pb::MemberListResponse {
                header: Some(header),
                members: members.collect(),
            };
            let list = &methods()["Cluster/MemberList"].response;
            normalize(&response.encode_to_vec(), list)
        };
        assert_eq!(list([1, 2], ["a", "b"]), list([8, 9], ["b", "a"]));
        assert_ne!(list([1, 2], ["a", "b"]), list([1, 2], ["a", "c"]));
    }
}
