//! The protobuf messages of `quorate.Diagnostics`, which `docs/reference/diagnostics.md` specifies.

use prost::Message;
use quorate_client::raw::{CallKind, Rpc};
use quorate_proto::read::Fields;
use serde::Serialize;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PrefixLoadRequest {
    #[prost(uint32, tag = "1")]
    pub(crate) limit: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PrefixSpaceRequest {
    #[prost(uint32, tag = "1")]
    pub(crate) limit: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) prefix: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PrefixReport {
    #[prost(message, repeated, tag = "1")]
    pub(crate) prefixes: Vec<PrefixRow>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) subprefixes: Vec<PrefixRow>,
    #[prost(message, optional, tag = "3")]
    pub(crate) total: Option<PrefixRow>,
    #[prost(bool, tag = "4")]
    pub(crate) restricted: bool,
    #[prost(bool, tag = "5")]
    pub(crate) approximate: bool,
    #[prost(uint64, tag = "6")]
    pub(crate) window_ms: u64,
    #[prost(int64, tag = "7")]
    pub(crate) revision: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PrefixRow {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) prefix: Vec<u8>,
    #[prost(string, tag = "2")]
    pub(crate) group: String,
    #[prost(string, tag = "3")]
    pub(crate) resource: String,
    #[prost(string, tag = "4")]
    pub(crate) namespace: String,
    #[prost(message, optional, tag = "5")]
    pub(crate) load: Option<Load>,
    #[prost(message, optional, tag = "6")]
    pub(crate) space: Option<Space>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Load {
    #[prost(uint64, tag = "1")]
    pub(crate) reads: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) writes: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) read_keys: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) read_bytes: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) written_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Message, Serialize)]
pub(crate) struct Space {
    #[prost(uint64, tag = "1")]
    pub(crate) live_keys: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) live_bytes: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) history_versions: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) history_bytes: u64,
}

impl Fields for PrefixReport {}

impl Rpc for PrefixLoadRequest {
    type Response = PrefixReport;
    const PATH: &'static str = "/quorate.Diagnostics/PrefixLoad";

    fn kind(&self) -> CallKind {
        CallKind::Idempotent
    }
}

impl Rpc for PrefixSpaceRequest {
    type Response = PrefixReport;
    const PATH: &'static str = "/quorate.Diagnostics/PrefixSpace";

    fn kind(&self) -> CallKind {
        CallKind::Idempotent
    }
}
