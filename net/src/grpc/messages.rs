//! Untyped access to gRPC messages: frame headers and protobuf descriptors for reflection.

use prost::Message as _;
use prost_reflect::prost_types::FileDescriptorSet;
use prost_reflect::{DescriptorPool, MethodDescriptor};

/// Size of a gRPC frame header: a compression flag and a 4-byte message length.
pub const FRAME_HEADER_BYTES: usize = 5;

/// The response fields that only etcd 3.8 and later set, as (message name, field name). JSON
/// responses omit these fields, because a JSON client might reject an unknown field. gRPC clients
/// simply skip unknown fields.
const NEWER_FIELDS: [(&str, &str); 2] = [
    ("ResponseHeader", "leader_id"),
    ("SnapshotResponse", "header"),
];

/// Returns the descriptors for JSON conversion, without the fields that are newer than the etcd
/// version that Quorate reports.
pub fn descriptors() -> DescriptorPool {
    let mut files = FileDescriptorSet::decode(quorate_proto::FILE_DESCRIPTOR_SET)
        .expect("the embedded descriptor set is valid");
    let messages = files
        .file
        .iter_mut()
        .flat_map(|file| &mut file.message_type);
    for message in messages {
        let name = message.name().to_owned();
        let is_newer = |field: &str| NEWER_FIELDS.contains(&(&name, field));
        message.field.retain(|field| !is_newer(field.name()));
    }
    DescriptorPool::from_file_descriptor_set(files)
        .expect("the embedded descriptors are consistent")
}

/// Looks up a method by service name and method name.
pub fn find_method(pool: &DescriptorPool, service: &str, method: &str) -> Option<MethodDescriptor> {
    let service = pool.get_service_by_name(service)?;
    service.methods().find(|known| known.name() == method)
}

/// Parses a gRPC frame header into the compression flag and the message length. Returns `None` if
/// the header is incomplete.
pub fn frame_header(frame: &[u8]) -> Option<(bool, usize)> {
    let &[flag, a, b, c, d] = frame.first_chunk::<FRAME_HEADER_BYTES>()?;
    Some((flag != 0, u32::from_be_bytes([a, b, c, d]) as usize))
}
