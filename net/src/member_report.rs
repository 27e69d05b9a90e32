//! The protobuf messages of `quorate.Diagnostics/Member`, which `docs/reference/diagnostics.md`
//! specifies.
#![expect(missing_docs, reason = "plain protobuf messages")]

use prost::Message;
use quorate_client::raw::{CallKind, Rpc};
use quorate_proto::read::Fields;
use serde::Serialize;

use crate::diagnostics::PrefixReport;

#[derive(Clone, PartialEq, Message)]
pub struct MemberReportRequest {}

#[derive(Clone, PartialEq, Message)]
pub struct MemberReport {
    #[prost(message, repeated, tag = "1")]
    pub settings: Vec<Setting>,
    #[prost(message, repeated, tag = "2")]
    pub quotas: Vec<PrefixQuota>,
    #[prost(message, repeated, tag = "3")]
    pub watches: Vec<Holder>,
    #[prost(message, repeated, tag = "4")]
    pub leases: Vec<Holder>,
    #[prost(message, optional, tag = "5")]
    pub hot_keys: Option<PrefixReport>,
    #[prost(message, repeated, tag = "6")]
    pub connect_errors: Vec<ConnectError>,
    #[prost(uint64, optional, tag = "7")]
    pub jwt_ttl_seconds: Option<u64>,
    #[prost(message, repeated, tag = "8")]
    pub clients: Vec<ClientUsage>,
}

/// The resources that one client uses on a member, as per-second averages over the last minute.
#[derive(Clone, PartialEq, Message, Serialize)]
pub struct ClientUsage {
    #[prost(string, tag = "1")]
    pub user: String,
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(string, tag = "3")]
    pub agent: String,
    /// CPU seconds spent on this client.
    #[prost(double, tag = "4")]
    pub cpu: f64,
    #[prost(double, tag = "5")]
    pub requests: f64,
    #[prost(double, tag = "6")]
    pub received_bytes: f64,
    #[prost(double, tag = "7")]
    pub sent_bytes: f64,
    /// Requests that failed with `too many requests`.
    #[prost(double, tag = "8")]
    pub rejected: f64,
    /// Waits for the client's share of a resource.
    #[prost(double, tag = "9")]
    pub delayed: f64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ConnectError {
    #[prost(uint64, tag = "1")]
    pub peer: u64,
    #[prost(string, tag = "2")]
    pub error: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Setting {
    #[prost(string, tag = "1")]
    pub flag: String,
    #[prost(string, tag = "2")]
    pub value: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct PrefixQuota {
    #[prost(string, optional, tag = "1")]
    pub prefix: Option<String>,
    #[prost(uint64, tag = "2")]
    pub quota_bytes: u64,
    #[prost(uint64, tag = "3")]
    pub used_bytes: u64,
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub struct Holder {
    #[prost(string, tag = "1")]
    pub user: String,
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(string, tag = "3")]
    pub agent: String,
    #[prost(uint64, tag = "4")]
    pub count: u64,
    #[prost(uint64, tag = "5")]
    pub connections: u64,
}

impl Fields for MemberReportRequest {}
impl Fields for MemberReport {}

impl Rpc for MemberReportRequest {
    type Response = MemberReport;
    const PATH: &'static str = "/quorate.Diagnostics/Member";

    fn kind(&self) -> CallKind {
        CallKind::Idempotent
    }
}
