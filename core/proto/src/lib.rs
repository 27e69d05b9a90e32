//! etcd's protobuf messages as Rust types: the client API, Raft entries and messages, WAL records
//! and `.snap` files.
//!
//! This crate defines only field numbers and encodings. It does no I/O and no request validation.
//! Framing, checksums and service stubs live in higher layers.
//!
//! # Example
//! Encode a put as the payload of a Raft entry, then decode it:
//!
//! ```
//! use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
//! use quorate_proto::{decode, encode_entry};
//!
//! let put = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
//! let request = InternalRaftRequest { put: Some(put), ..Default::default() };
//!
//! let payload = encode_entry(request.clone());
//! assert_eq!(payload, b"\x22\x06\x0a\x01k\x12\x01v");
//! assert_eq!(decode::<InternalRaftRequest>(payload)?, request);
//! # Ok::<(), quorate_proto::read::ReadError>(())
//! ```
//!
//! # Wire compatibility
//! Field presence follows these rules, so that the output is byte-identical to etcd 3.7's:
//!
//! - The client API, Raft requests and `raftpb::Message` use proto3. Their fields are plain Rust
//!   values, and a zero is not written.
//! - `walpb` and the rest of `raftpb` use proto2. A field that etcd always writes is `required`: it
//!   is a plain Rust value, and is written even if zero. A field that etcd writes only when set is
//!   `optional`: it is an `Option`, and is written if `Some`.
//!
//! Decoding is lenient: a missing `required` field decodes as zero, an explicit zero is accepted,
//! and unknown fields are skipped. Use [`decode`] for external input; it matches Go's decoder,
//! which is more permissive than prost. prost's enum getters, such as `entry.r#type()`, map an
//! unknown number to zero, so use `kind()` to detect unknown values.

#![forbid(unsafe_code)]

#[rustfmt::skip]
pub mod errors;
pub mod read;
mod records;
mod write;

pub use read::decode;
pub use write::encode_entry;

/// The etcd version that Quorate reports to clients, peers and tools.
pub const ETCD_VERSION: &str = "3.7.5";

/// All messages and services with their comments, as an encoded
/// `google.protobuf.FileDescriptorSet`.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptor.bin"));

/// The client API, and the payload of Raft entries
/// ([`InternalRaftRequest`](etcdserverpb::InternalRaftRequest)).
pub mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
}

/// Versioned key-value records and watch events.
pub mod mvccpb {
    include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
}

/// Users, roles and permissions, as stored and as returned by the API.
pub mod authpb {
    include!(concat!(env!("OUT_DIR"), "/authpb.rs"));
}

/// Requests that set a member's attributes, the cluster version or the downgrade state. They are
/// replicated as normal Raft entries, not as conf changes.
pub mod membershippb {
    include!(concat!(env!("OUT_DIR"), "/membershippb.rs"));
}

/// Stored leases, and the lease requests that followers forward to the leader.
pub mod leasepb {
    include!(concat!(env!("OUT_DIR"), "/leasepb.rs"));
}

/// The lock service.
pub mod v3lockpb {
    include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
}

/// The election service.
pub mod v3electionpb {
    include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
}

/// WAL records, without their framing.
pub mod walpb {
    include!(concat!(env!("OUT_DIR"), "/walpb.rs"));
}

/// Raft's persistent state and peer messages, with etcd's field numbers. raft-rs's own types are
/// never serialized.
pub mod raftpb {
    include!(concat!(env!("OUT_DIR"), "/raftpb.rs"));
}

/// The format of `.snap` files.
pub mod snappb {
    include!(concat!(env!("OUT_DIR"), "/snappb.rs"));
}
