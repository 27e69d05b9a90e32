//! A lease that a background task keeps alive.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use tracing::warn;

use super::{RETRY_DELAY, outlast_outage};
use crate::api::Client;
use crate::error::{Error, Loss, Result};
use crate::raw::{LeaseKeeper, RetryLog, with_deadline};

/// A lease that is renewed in the background, and that reports its loss before it can expire.
///
/// A lost session stays lost, so create a new one. Dropping a session revokes its lease in the
/// background. Use [`Session::close`] before the program exits.
///
/// # Examples
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// use quorate_client::{PutOptions, Session};
///
/// # async fn serve() {}
/// // If this process dies, the key is deleted after about 10 seconds.
/// let session = Session::new(&client, 10).await?;
/// let options = PutOptions::new().with_lease(session.lease_id());
/// client.put("/workers/a", "10.0.0.7:8080", Some(options)).await?;
/// tokio::select! {
///     biased;
///     loss = session.lost() => return Err(loss.into()),
///     () = serve() => {}
/// }
/// session.close().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "dropping a session revokes its lease"]
pub struct Session {
    pub(super) lease: Arc<Lease>,
    /// Sending stops the background task. Dropping makes it revoke the lease first.
    stop: oneshot::Sender<()>,
}

#[derive(Debug)]
pub(super) struct Lease {
    pub(super) client: Client,
    id: i64,
    pub(super) ttl: Duration,
    /// The time at which the session is lost unless it is renewed, or the reason why it was lost.
    expiry: Mutex<Result<Instant, Loss>>,
    on_loss: Notify,
}

impl Session {
    /// Grants a lease of `ttl` seconds, within the client's call timeout. A failed call may leave a
    /// lease without keys, which expires.
    ///
    /// # Errors
    /// Fails like [`Client::lease_grant`], but retries transient errors until the timeout. Returns
    /// [`Error::SessionLost`] if the lease is gone before its first renewal.
    pub async fn new(client: &Client, ttl: i64) -> Result<Self> {
        let (mut last_error, mut log) = (Error::Timeout, RetryLog::default());
        let grant = Box::pin(async {
            loop {
                // Each attempt requests a new lease. An abandoned one has no keys, and expires.
                match Lease::grant(client, ttl).await {
                    Err(error) if error.is_transient() => last_error = error,
                    result => return result,
                }
                log.record("create a session", &last_error);
                sleep(RETRY_DELAY).await;
            }
        });
        let granted = with_deadline(client.raw.deadline(), grant).await;
        let (lease, keeper) = granted.ok_or(last_error)??;
        let (stop, stopped) = oneshot::channel();
        tokio::spawn(Arc::clone(&lease).run(keeper, stopped));
        Ok(Self { lease, stop })
    }

    /// The ID of the lease, for keys that must not outlive the session.
    pub fn lease_id(&self) -> i64 {
        self.lease.id
    }

    /// Returns whether the session is lost. This reads the clock, so it is also accurate right
    /// after the process was paused.
    pub fn is_lost(&self) -> bool {
        self.lease.loss().is_some()
    }

    /// Completes when the lease is gone or is about to expire. Cancel safe.
    ///
    /// If renewals fail, this completes a tenth of the TTL before the lease can expire. That margin
    /// is at least 500 ms for a TTL of 2 seconds or more. A revocation has no margin: it is noticed
    /// at the next renewal, within a third of the TTL.
    pub async fn lost(&self) -> Loss {
        loop {
            let notified = self.lease.on_loss.notified();
            match self.lease.loss() {
                Some(loss) => return loss,
                None => notified.await,
            }
        }
    }

    /// Revokes the lease, which deletes its keys. Tries for up to one TTL.
    ///
    /// # Errors
    /// Returns [`Error::OutcomeUnknown`] if the cluster does not respond in that time, or one of
    /// the permanent [common errors](crate::Client#errors). The lease is then left to expire.
    /// Closing a session whose lease is already gone succeeds.
    pub async fn close(self) -> Result<()> {
        let _ = self.stop.send(());
        self.lease.revoke().await
    }
}

impl Lease {
    async fn grant(client: &Client, ttl: i64) -> Result<(Arc<Self>, LeaseKeeper)> {
        let granted = client.lease_grant(ttl, None).await?;
        let ttl = Duration::from_secs(granted.ttl().unsigned_abs());
        let mut keeper = client.raw.lease_keeper(granted.id(), ttl).with_margin();
        // The grant's response may have been delayed, so only a renewal dates the expiry.
        keeper.renew().await?.ok_or(Loss::LeaseGone)?;
        let lease = Self {
            client: client.clone(),
            id: granted.id(),
            ttl,
            expiry: Mutex::new(Ok(keeper.expires_at())),
            on_loss: Notify::new(),
        };
        Ok((Arc::new(lease), keeper))
    }

    async fn run(self: Arc<Self>, keeper: LeaseKeeper, mut stopped: oneshot::Receiver<()>) {
        let stopped = tokio::select! {
            biased;
            stopped = &mut stopped => stopped,
            () = self.keep_alive(keeper) => stopped.await,
        };
        if stopped.is_err()
            && let Err(error) = self.revoke().await
        {
            warn!(%error, lease = self.id, "failed to revoke a lease; leaving it to expire");
        }
    }

    async fn keep_alive(&self, mut keeper: LeaseKeeper) {
        while self.loss().is_none() {
            let renewed = match keeper.renew().await {
                Ok(Some(_)) => Ok(keeper.expires_at()),
                Ok(None) => Err(Loss::LeaseGone),
                Err(error) => Err(Loss::NotRenewed(Box::new(error))),
            };
            let mut expiry = self.expiry();
            if expiry.is_ok() {
                *expiry = renewed;
            }
        }
        self.on_loss.notify_waiters();
    }

    fn loss(&self) -> Option<Loss> {
        let mut expiry = self.expiry();
        if expiry.as_ref().is_ok_and(|at| *at <= Instant::now()) {
            *expiry = Err(Loss::NotRenewed(Box::new(Error::Timeout)));
        }
        expiry.clone().err()
    }

    fn expiry(&self) -> MutexGuard<'_, Result<Instant, Loss>> {
        self.expiry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn revoke(&self) -> Result<()> {
        // The ID is never reused, so repeating is harmless.
        let revoke = outlast_outage("revoke a lease", || self.client.lease_revoke(self.id));
        match timeout(self.ttl, revoke).await {
            Ok(Err(error)) if error.code() != Code::NotFound => Err(error),
            Ok(_) => Ok(()),
            Err(_) => Err(Error::OutcomeUnknown(Box::new(Error::Timeout))),
        }
    }
}
