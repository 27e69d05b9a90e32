//! A lease that is kept alive while a command has something by it, and the signals that end such a command.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::lease;
use crate::failure::Failure;
use crate::globals::Session;
use crate::output::Output;

/// SIGINT and SIGTERM, which end the command in good order.
pub(super) struct ShutdownSignal([Signal; 2]);

impl ShutdownSignal {
    pub(super) fn new() -> Result<Self, Failure> {
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Self([interrupt, signal(SignalKind::terminate())?]))
    }

    /// Waits for the first one.
    pub(super) async fn recv(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// A new lease.
pub(super) async fn grant(session: &Session, ttl: i64) -> Result<i64, Failure> {
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let granted = session.client.lease_grant(request).await;
    Ok(granted.map_err(|error| Failure::rpc(&error))?.id)
}

/// Keeps a lease until it is lost.
pub(super) async fn keep_alive(session: &Session, lease: i64) {
    // Nothing that is done at a renewal fails.
    let _ = lease::renew_until_expired(session, lease, |_| Ok(())).await;
}

/// Reads a key that was just made, and shows it.
pub(super) async fn print_key(
    session: &Session,
    key: Bytes,
    missing_error: &str,
) -> Result<(), Failure> {
    let request = pb::RangeRequest {
        key,
        ..pb::RangeRequest::default()
    };
    let response = session.client.range(request).await;
    let response = response.map_err(|error| Failure::rpc(&error))?;
    if response.kvs.is_empty() {
        return Err(general_failure(missing_error));
    }
    session.printer.print(Output::Range(&response))
}

pub(super) fn general_failure(message: &str) -> Failure {
    Failure::new(crate::failure::Exit::General, message)
}

pub(super) fn argument_bytes(argument: &OsStr) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}
