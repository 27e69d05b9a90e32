//! Finds out whether the controller manager has stopped. Its lease is the only evidence in the
//! store, and there is none with `--leader-elect=false`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_net::client::{Client, ClientError};
use quorate_proto::errors;
use quorate_proto::mvccpb::KeyValue;

use super::object::lease_seconds;
use crate::commands::undo::error::{UndoError, has_message};
use crate::failure::print_stderr;
use crate::range::key_request;

const LEASE_PATH: &str = "leases/kube-system/kube-controller-manager";
/// The default of `--leader-elect-lease-duration`.
const DEFAULT_LEASE_SECONDS: u64 = 15;
/// Bounds the wait if the lease has an absurd duration.
const LEASE_SECONDS_MAX: u64 = 600;
/// A standby takes over within this time after the lease has expired.
const TAKEOVER_SECONDS: u64 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A controller manager that has been found, or declared, to be stopped.
pub(in crate::commands::undo) struct Stopped {
    lease_key: String,
    /// The last change of the lease, or `None` if it is absent or the user may not read it.
    renewed_at: Option<i64>,
}

impl Stopped {
    /// Watches the lease until a standby would have taken it. `revision` precedes the mistake, and
    /// `example` is an object that needs this check.
    pub(super) async fn establish(
        client: &Client,
        root: &str,
        revision: i64,
        is_declared: bool,
        example: &Bytes,
    ) -> Result<Self, UndoError> {
        let lease_key = format!("{root}{LEASE_PATH}");
        let lease = read(client, &lease_key).await?;
        let renewed_at = lease.as_ref().map(|lease| lease.mod_revision);
        let seconds = lease.and_then(|lease| lease_seconds(&lease.value));
        // An older lease may be left from the time before leader election was turned off.
        let is_evidence = seconds.is_some() && renewed_at > Some(revision);
        if !is_evidence && !is_declared {
            return Err(UndoError::ControllersUnknown(example.clone()));
        }
        let stopped = Self {
            lease_key,
            renewed_at,
        };
        if renewed_at.is_some() {
            let seconds = seconds.unwrap_or(DEFAULT_LEASE_SECONDS);
            let seconds = seconds.min(LEASE_SECONDS_MAX);
            let seconds = seconds + TAKEOVER_SECONDS.max(seconds / 3);
            print_stderr(format_args!(
                "checking for {seconds} s that no kube-controller-manager renews its lease"
            ));
            let end = Instant::now() + Duration::from_secs(seconds);
            while Instant::now() < end {
                tokio::time::sleep(POLL_INTERVAL).await;
                stopped.confirm(client).await?;
            }
        }
        Ok(stopped)
    }

    /// Fails if the lease has been renewed.
    pub(in crate::commands::undo) async fn confirm(
        &self,
        client: &Client,
    ) -> Result<(), UndoError> {
        let lease = read(client, &self.lease_key).await?;
        if lease.map(|lease| lease.mod_revision) != self.renewed_at {
            return Err(UndoError::ControllersRunning);
        }
        Ok(())
    }
}

/// Reads a key outside the selection, which the user may lack the permission for.
pub(super) async fn read(client: &Client, key: &str) -> Result<Option<KeyValue>, ClientError> {
    match client.range(key_request(key.to_owned())).await {
        Ok(mut response) => Ok(response.kvs.pop()),
        Err(error) if has_message(&error, errors::PERMISSION_DENIED) => Ok(None),
        Err(error) => Err(error),
    }
}
