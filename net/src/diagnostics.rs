//! The protobuf messages of `quorate.Diagnostics`, which `docs/reference/diagnostics.md` specifies.
#![expect(missing_docs, reason = "that page describes every field")]

use prost::Message;
use quorate_client::raw::{CallKind, Rpc};
use quorate_proto::read::Fields;
use serde::Serialize;

#[derive(Clone, PartialEq, Message)]
pub struct PrefixLoadRequest {
    #[prost(uint32, tag = "1")]
    pub limit: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct PrefixSpaceRequest {
    #[prost(uint32, tag = "1")]
    pub limit: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub prefix: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PrefixReport {
    #[prost(message, repeated, tag = "1")]
    pub prefixes: Vec<PrefixRow>,
    #[prost(message, repeated, tag = "2")]
    pub subprefixes: Vec<PrefixRow>,
    #[prost(message, optional, tag = "3")]
    pub total: Option<PrefixRow>,
    #[prost(bool, tag = "4")]
    pub restricted: bool,
    #[prost(bool, tag = "5")]
    pub approximate: bool,
    #[prost(uint64, tag = "6")]
    pub window_ms: u64,
    #[prost(int64, tag = "7")]
    pub revision: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct PrefixRow {
    #[prost(bytes = "vec", tag = "1")]
    pub prefix: Vec<u8>,
    #[prost(string, tag = "2")]
    pub group: String,
    #[prost(string, tag = "3")]
    pub resource: String,
    #[prost(string, tag = "4")]
    pub namespace: String,
    #[prost(message, optional, tag = "5")]
    pub load: Option<Load>,
    #[prost(message, optional, tag = "6")]
    pub space: Option<Space>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Load {
    #[prost(uint64, tag = "1")]
    pub reads: u64,
    #[prost(uint64, tag = "2")]
    pub writes: u64,
    #[prost(uint64, tag = "3")]
    pub read_keys: u64,
    #[prost(uint64, tag = "4")]
    pub read_bytes: u64,
    #[prost(uint64, tag = "5")]
    pub written_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Message, Serialize)]
pub struct Space {
    #[prost(uint64, tag = "1")]
    pub live_keys: u64,
    #[prost(uint64, tag = "2")]
    pub live_bytes: u64,
    #[prost(uint64, tag = "3")]
    pub history_versions: u64,
    #[prost(uint64, tag = "4")]
    pub history_bytes: u64,
}

impl Fields for PrefixLoadRequest {}
impl Fields for PrefixSpaceRequest {}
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
