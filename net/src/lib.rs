//! Quorate's networking: gRPC stubs, a client library, the peer transport and TLS.
//!
//! Both the client and the peer protocol are wire-compatible with etcd. This crate only encodes,
//! decodes and transfers messages; it contains no storage or consensus logic.
#![forbid(unsafe_code)]

pub mod client;
mod compat;
pub mod grpc;
pub mod half_close;
pub mod http2;
#[cfg(not(madsim))]
pub mod http_get;
pub mod peer;
pub mod rt;
#[cfg(not(madsim))]
pub mod srv;
pub mod text;
#[cfg(not(madsim))]
pub mod tls;
#[cfg(not(madsim))]
pub use self::compat::root::*;
