//! Peer transport that implements etcd's rafthttp protocol: two long-lived HTTP/1.1 streams per
//! direction.
//!
//! The receiver opens each stream with a `GET` request, and the sender writes Raft messages into
//! the response body, which never ends. The msgapp stream carries appends, and the message stream
//! carries everything else. This is how member A receives from member B; the other direction is
//! symmetric:
//!
//! ```text
//!   member A (Transport)                      member B (Service)
//!        ──── GET /raft/stream/msgapp/A ─────────►
//!        ◄═══ response body: appends ═════════════
//!        ──── GET /raft/stream/message/A ────────►
//!        ◄═══ response body: other messages ══════
//! ```
//!
//! [`Transport`] owns the links to peers and sends messages, [`Service`] serves the peer port, and
//! [`PeerClient`] makes one-off requests. They inspect only the type, sender and recipient of a
//! Raft message. All limits are in [`limits`].

pub mod limits;

pub(crate) mod client;
mod codec;
mod config;
mod duplicate;
mod endpoint;
pub(crate) mod identity;
mod json;
mod link;
mod picker;
mod ping;
mod pipeline;
mod probe;
pub mod probe_history;
mod reader;
mod renewals;
pub mod runtimes;
mod security;
mod send_queue;
mod service;
mod snapshot;
mod status;
mod transport;

pub use client::PeerMembers;
pub use client::{CallError, PeerClient};
pub use codec::{DecodeError, Decoder, Stream};
pub use config::TransportConfig;
pub use endpoint::{Connection, Endpoint, EndpointError};
pub use identity::TokenDigest;
pub use identity::{Identity, MIN_CLUSTER_VERSION, Refusal, SERVER_VERSION};
pub use json::Versions;
pub use security::PeerTls;
pub use send_queue::SendQueueBody;
pub use service::{LocalNode, PeerBody, Service, SharedJoiner};
pub use snapshot::IncomingSnapshot;
pub use status::PeerStatus;
pub use transport::{PeerEvent, Transport};
