//! Helpers for `lock` and `elect`, which attach their key to a lease and keep that lease alive.
//! Also has the SIGINT and SIGTERM handling of all long-running commands.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::lease;
use crate::failure::Failure;
use crate::globals::Session;
use crate::output::Output;
use crate::range::key_request;

/// Listens for SIGINT and SIGTERM, which request a graceful shutdown.
pub(super) struct ShutdownSignal([Signal; 2]);

impl ShutdownSignal {
    pub(super) fn new() -> Result<Self, Failure> {
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Self([interrupt, signal(SignalKind::terminate())?]))
    }

    /// Waits for the next SIGINT or SIGTERM.
    pub(super) async fn recv(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// Grants a lease with a TTL of `ttl` seconds and returns its ID.
pub(super) async fn grant(session: &Session, ttl: i64) -> Result<i64, Failure> {
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    Ok(session.client.lease_grant(request).await?.id)
}

/// Keeps the lease alive, and returns when it has expired or been revoked.
pub(super) async fn keep_alive(session: &Session, lease: i64) {
    // The result can be ignored: `renew_until_expired` fails only if its callback does, and this
    // callback always succeeds.
    let _ = lease::renew_until_expired(session, lease, |_| Ok(())).await;
}

/// Reads and prints a newly created lock or election key. Fails with the message `missing_error` if
/// the key is already gone.
pub(super) async fn print_key(
    session: &Session,
    key: Bytes,
    missing_error: &str,
) -> Result<(), Failure> {
    let response = session.client.range(key_request(key)).await?;
    if response.kvs.is_empty() {
        return Err(Failure::general(missing_error));
    }
    session.printer.print(Output::Range(&response))
}

pub(super) fn argument_bytes(argument: &OsStr) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}
