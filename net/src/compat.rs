//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names. Rust
//! cannot deprecate a re-export, so those aliases are only hidden.

#[rustfmt::skip]
pub(crate) mod root {
    #[doc(hidden)] pub use crate::http_get as page;
}

#[rustfmt::skip]
pub(crate) mod grpc_compression {
    #[doc(hidden)] #[deprecated = "use `ACCEPT_ENCODING`"] pub const ACCEPTED: &str = crate::grpc::compression::ACCEPT_ENCODING;
    #[doc(hidden)] pub use crate::grpc::compression::negotiate as settle;
}

#[rustfmt::skip]
pub(crate) mod http2 {
    #[doc(hidden)] #[deprecated = "use `STREAM_ERRORS_MAX`"] pub const WRONG_FRAMES_MAX: usize = crate::http2::STREAM_ERRORS_MAX;
    #[doc(hidden)] pub use crate::http2::HeaderBudget as HeaderRoom;
}

#[rustfmt::skip]
pub(crate) mod http_get {
    #[doc(hidden)] pub use crate::http_get::fetch as read;
}

#[rustfmt::skip]
pub(crate) mod peer {
    #[doc(hidden)] pub use crate::peer::SendQueueBody as LaneBody;
    #[doc(hidden)] pub use crate::peer::TransportConfig as Wire;
}

#[rustfmt::skip]
pub(crate) mod peer_limits {
    #[doc(hidden)] #[deprecated = "use `SEND_QUEUE_MESSAGES_MAX`"] pub const LANE_MESSAGES_MAX: usize = crate::peer::limits::SEND_QUEUE_MESSAGES_MAX;
    #[doc(hidden)] #[deprecated = "use `SEND_QUEUE_BYTES_MAX`"] pub const LANE_BYTES_MAX: usize = crate::peer::limits::SEND_QUEUE_BYTES_MAX;
    #[doc(hidden)] #[deprecated = "use `SNAPSHOT_STALL_TIMEOUT`"] pub const SNAPSHOT_PATIENCE: std::time::Duration = crate::peer::limits::SNAPSHOT_STALL_TIMEOUT;
    #[doc(hidden)] #[deprecated = "use `RESPONSE_BYTES_MAX`"] pub const ANSWER_BYTES_MAX: usize = crate::peer::limits::RESPONSE_BYTES_MAX;
    #[doc(hidden)] #[deprecated = "use `LEASE_RESPONSE_BYTES_MAX`"] pub const LEASE_ANSWER_BYTES_MAX: usize = crate::peer::limits::LEASE_RESPONSE_BYTES_MAX;
}

#[rustfmt::skip]
pub(crate) mod rt {
    #[doc(hidden)] pub use crate::rt::enable_tcp_keepalive as probe_silent;
}

#[rustfmt::skip]
pub(crate) mod srv {
    #[doc(hidden)] pub use crate::srv::SrvResolver as Directory;
    #[doc(hidden)] pub use crate::srv::SrvTarget as Place;
}

#[rustfmt::skip]
impl crate::client::Client {
    #[doc(hidden)] #[deprecated = "use `rotate_endpoint`"] pub fn go_on(&self) { self.rotate_endpoint() }
    #[doc(hidden)] #[deprecated = "use `http_get`"] pub async fn page(&self, path: &str) -> Result<String, crate::client::ClientError> { self.http_get(path).await }
}

#[rustfmt::skip]
impl<N: crate::peer::LocalNode> crate::peer::Service<N> {
    #[doc(hidden)] #[deprecated = "use `serve_tls`"] pub async fn serve_securely(self: std::sync::Arc<Self>, listener: impl Into<crate::rt::Listener>, tls: crate::peer::PeerTls, stop: impl Future<Output = ()>) { self.serve_tls(listener, tls, stop).await }
}

#[rustfmt::skip]
impl crate::srv::SrvResolver {
    #[doc(hidden)] #[deprecated = "use `lookup`"] pub async fn places(&self, service: &str, domain: &str) -> Result<Vec<crate::srv::SrvTarget>, crate::srv::LookupError> { self.lookup(service, domain).await }
}

#[rustfmt::skip]
impl crate::tls::ClientTls {
    #[doc(hidden)] #[deprecated = "use `with_alpn_protocols`"] pub fn offering(self, protocols: &[&str]) -> Self { self.with_alpn_protocols(protocols) }
}

#[rustfmt::skip]
impl crate::tls::ServerTls {
    #[doc(hidden)] #[deprecated = "use `with_client_address_check`"] pub fn comparing_addresses(self, info: &crate::tls::TlsInfo) -> Self { self.with_client_address_check(info) }
    #[doc(hidden)] #[deprecated = "use `with_alpn_protocols`"] pub fn offering(self, protocols: &[&str]) -> Self { self.with_alpn_protocols(protocols) }
}
