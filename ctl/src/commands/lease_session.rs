//! The session that `lock` and `elect` share: acquire a leased key, hold it, and release it.
//! Also has the SIGINT and SIGTERM handling of all long-running commands.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::{Client, ClientError, LeaseKeeper};
use quorate_proto::etcdserverpb as pb;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;
use tonic::Code;

use super::queue::{QueueKey, outlast_outage};
use crate::failure::Failure;

/// How long a session that has failed tries to revoke its lease. The lease expires in any case.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);
const LEASE_GONE: &str = "its lease expired or was revoked";
const KEY_GONE: &str = "its key was deleted";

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

/// Ownership of a lock, or leadership of an election.
pub(super) struct Ownership<'c> {
    lease: SessionLease<'c>,
    pub(super) key: QueueKey<'c>,
    /// The read of the key that showed it to be first in its queue.
    pub(super) acquired: pb::RangeResponse,
}

impl<'c> Ownership<'c> {
    /// Waits to own `name`. Returns `None` if the lease or the key is lost first.
    pub(super) async fn acquire(
        client: &'c Client,
        name: &OsStr,
        value: Bytes,
        ttl: i64,
        shutdown: &mut ShutdownSignal,
    ) -> Result<Option<Self>, Failure> {
        let canceled = || Failure::general("context canceled");
        let mut lease = tokio::select! {
            lease = SessionLease::grant(client, ttl) => lease?,
            () = shutdown.recv() => return Err(canceled()),
        };
        let id = lease.id;
        let wait = async {
            let key = QueueKey::create(client, name, id, value).await?;
            let acquired = key.wait_until_first().await?;
            Ok(acquired.map(|acquired| (key, acquired)))
        };
        let result = tokio::select! {
            biased;
            _ = lease.keep_alive() => Ok(None),
            () = shutdown.recv() => Err(canceled()),
            result = wait => result,
        };
        if !matches!(result, Ok(Some(_))) {
            // Leave the queue, so that later waiters need not wait for the lease to expire.
            let _ = timeout(CLEANUP_TIMEOUT, lease.revoke()).await;
        }
        Ok(result?.map(|(key, acquired)| Self {
            lease,
            key,
            acquired,
        }))
    }

    /// Keeps the lease alive. Returns a reason as soon as another client may be the owner.
    pub(super) async fn hold(&mut self) -> String {
        tokio::select! {
            reason = self.lease.keep_alive() => reason,
            () = self.key.deleted() => KEY_GONE.to_owned(),
        }
    }

    /// Gives up ownership. Fails if it was already lost, which `hold` may not have seen yet.
    pub(super) async fn release(self) -> Result<(), Failure> {
        let release = async {
            let was_held = self.key.read().await?.is_some();
            self.lease.revoke().await?;
            Ok(was_held)
        };
        let result = timeout(self.lease.ttl, release).await;
        if result.unwrap_or(Err(ClientError::Deadline))? {
            return Ok(());
        }
        Err(Failure::general(format!("session expired: {KEY_GONE}")))
    }
}

struct SessionLease<'c> {
    client: &'c Client,
    id: i64,
    ttl: Duration,
    keeper: LeaseKeeper<'c>,
}

impl<'c> SessionLease<'c> {
    async fn grant(client: &'c Client, ttl: i64) -> Result<Self, ClientError> {
        // Each attempt requests a new lease. One whose response is lost has no keys, and expires.
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let granted = outlast_outage(|| client.lease_grant(request)).await?;
        let (id, ttl) = (granted.id, Duration::from_secs(granted.ttl.unsigned_abs()));
        let mut keeper = client.lease_keeper(id, ttl);
        // The grant's response may have been delayed, so only a renewal dates the expiry.
        keeper.renew().await?;
        Ok(Self {
            client,
            id,
            ttl,
            keeper,
        })
    }

    /// Renews the lease until it is lost, and returns the reason.
    async fn keep_alive(&mut self) -> String {
        loop {
            match self.keeper.renew().await {
                Ok(Some(_)) => {}
                Ok(None) => return LEASE_GONE.to_owned(),
                Err(error) => return format!("its lease could not be renewed in time ({error})"),
            }
        }
    }

    /// Revokes the lease, which deletes its key. The ID is never reused, so repeating is harmless.
    async fn revoke(&self) -> Result<(), ClientError> {
        let request = pb::LeaseRevokeRequest { id: self.id };
        match outlast_outage(|| self.client.lease_revoke(request)).await {
            Err(error) if error.code() != Code::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

pub(super) fn argument_bytes(argument: &OsStr) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}
