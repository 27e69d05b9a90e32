//! An async client for Quorate and etcd v3. It follows the names of the `etcd-client` crate, and
//! runs unchanged against a remote cluster, an embedded member and a simulated cluster.
//!
//! - Calls fail over between members, and log in again when a token expires.
//! - An [`Error`] tells whether a failed write may have been applied. Such a write is never resent.
//! - A [`WatchStream`] resumes without gaps, and a [`ListWatch`] also survives compaction.
//! - A [`Session`] reports its loss. Its locks and elections have fencing tokens.
//! - Permanent errors are returned. Errors that are retried are logged through `tracing`.
//!
//! ```no_run
//! use quorate_client::{Client, Session, Txn, TxnOp};
//!
//! # async fn example() -> quorate_client::Result<()> {
//! let client = Client::connect(["localhost:2379"], None).await?;
//! let lock = Session::new(&client, 10).await?.lock("/locks/report").await?;
//! let write = TxnOp::put("/report", "done", None);
//! let response = client.txn(Txn::new().when([lock.fence()]).and_then([write])).await?;
//! assert!(response.succeeded(), "the lock was lost");
//! lock.release().await
//! # }
//! ```
//!
//! # Where to start
//!
//! | Task | API |
//! |---|---|
//! | Connect | [`Client`], [`ConnectOptions`] |
//! | Read and write keys | [`Client::get`], [`Client::put`], [`Client::delete`] |
//! | Compare and swap | [`Txn`] |
//! | Follow changes | [`WatchStream`], or [`ListWatch`] to maintain a cache |
//! | Tie keys to the life of a process | [`Session`] |
//! | Take a lock or elect a leader | [`Session::lock`], [`Session::campaign`], [`Ownership`] |
//! | Decide whether to retry | [`Error`] |
//!
//! # Features
//!
//! | Feature | Provides |
//! |---|---|
//! | `tls` (default) | `network`, and TLS with rustls and aws-lc-rs |
//! | `tls-no-provider` | `network`, and TLS with the application's rustls crypto provider |
//! | `network` | TCP and Unix sockets. A simulated cluster needs no feature. |
//!
//! If your application uses rustls with ring, disable the default features and enable
//! `tls-no-provider`. Then call `rustls::crypto::ring::default_provider().install_default()` before
//! you connect. With `tls`, the client always uses aws-lc-rs. rustls then has two providers, and
//! your own `ClientConfig::builder()` panics unless you have installed one.

// Simulations replay this crate from a seed. It must use only tokio's clock, and no randomness,
// hash order, unbiased `select!` or `tokio::sync::watch`, which wakes its waiters in random order.
#![forbid(unsafe_code)]

mod api;
mod error;
#[cfg(all(feature = "network", not(madsim)))]
mod network;
#[doc(hidden)]
pub mod raw;
mod recipes;
#[cfg(feature = "network")]
#[doc(hidden)]
pub mod socket;
pub mod transport;

pub use tonic::{Code, Status};

pub use self::api::*;
pub use self::error::{Error, Loss, Result};
#[cfg(all(feature = "tls-no-provider", not(madsim)))]
pub use self::network::{Certificate, Identity, TlsOptions};
pub use self::recipes::{ListWatch, ObserveStream, Ownership, Session, Update};

/// etcd's protobuf messages, for [`Client::call`] and [`Client::call_streaming`].
pub mod proto {
    pub use quorate_proto::{authpb, etcdserverpb, mvccpb, v3electionpb, v3lockpb};

    #[doc(inline)]
    pub use crate::raw::{Rpc, Streaming, StreamingRpc};
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_and_streams_are_send_and_sync() {
        fn check<T: Send + Sync + Unpin>() {}
        check::<(Client, Error, Session, Ownership, LeaseKeeper)>();
        check::<(ListWatch, ObserveStream, WatchStream)>();
        check::<(GetStreamResponse, LeaseKeepAliveStream, SnapshotStreaming)>();
    }
}
