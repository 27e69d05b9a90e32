//! Quorate's networking: gRPC stubs, the peer transport and TLS. This crate is internal to
//! Quorate. Applications use `quorate-client`.
//!
//! Both the client and the peer protocol are wire-compatible with etcd. This crate only encodes,
//! decodes and transfers messages; it contains no storage or consensus logic.
//!
//! - `client` adapts `quorate-client` to protobuf messages and etcdctl's TLS rules.
//! - `grpc` holds the generated client and server stubs.
//! - `peer` carries Raft messages and snapshots between members (etcd's rafthttp protocol).
//! - `tls` applies etcd's certificate rules on top of rustls.
//!
//! # Example
//!
//! Encode a Raft message for a peer stream, and decode it as the receiving member does:
//!
//! ```
//! use bytes::BytesMut;
//! use quorate_net::peer::{Decoder, Stream};
//! use quorate_proto::raftpb::{Message, MessageType};
//! use quorate_core::primitives::types::MemberId;
//!
//! let vote = Message {
//!     r#type: MessageType::MsgVote.into(),
//!     from: 1,
//!     to: 2,
//!     term: 7,
//!     ..Message::default()
//! };
//! let mut wire = BytesMut::new();
//! Stream::Message.encode_heartbeat(&mut wire);
//! Stream::Message.encode(&vote, &mut wire);
//!
//! let mut received = Vec::new();
//! Decoder::new(Stream::Message, MemberId(2), MemberId(1)).decode(&mut wire, &mut received)?;
//! assert_eq!(received, [vote]); // The decoder skips stream heartbeats.
//! # Ok::<(), quorate_net::peer::DecodeError>(())
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(
    madsim,
    expect(deprecated, reason = "blocking tasks run immediately under madsim")
)]

pub mod client;
pub mod diagnostics;
pub mod export;
pub mod forward_proxy;
pub mod grpc;
pub mod half_close;
pub mod http2;
pub mod http_get;
pub mod member_report;
pub mod peer;
pub mod rejections;
pub mod rt;
pub mod srv;
pub mod text;
pub mod tls;
pub mod upload;
