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
//! The `network` feature provides sockets, and the default `tls` feature adds TLS to it.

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
