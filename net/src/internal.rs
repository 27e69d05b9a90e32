//! Internal: items for the other crates of this workspace. They can change in any release.

pub use quorate_client::socket::lookup_host;
pub use quorate_client::transport::BytesCodec;

pub use quorate_core::RequestError;
pub use quorate_core::internal::{migration_bytes_min, owner_of, volume_bytes_min};

pub use crate::export::ExportHeader;
pub use crate::forward_proxy::{ForwardProxy, is_loopback};
pub use crate::http2::inbound::fuzz_http2_frames;
pub use crate::http2::stream::Http2Stream;
pub use crate::member_report::{
    ClientUsage, ConnectError, Holder, MemberReport, MemberReportRequest, PrefixQuota, Setting,
};
pub use crate::peer::client::PeerMembers;
pub use crate::peer::identity::TokenDigest;
pub use crate::peer::probe_history::ProbeSummary;
pub use crate::peer::runtimes::PeerRuntimes;
pub use crate::rejections::{ConnectionLog, HTTP1_HEADERS_MAX, RejectionLog};
pub use crate::rt::runtime::{bind_tcp, shutdown_write};
pub use crate::tls::go_errors::is_expired;
pub use crate::tls::server_name::fuzz_client_hello;
