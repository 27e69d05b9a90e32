//! Locks and elections with fencing tokens.

use tokio::time::timeout;

use super::Session;
use super::queue::QueueKey;
use crate::api::{Compare, CompareOp, GetResponse, PutOptions, Txn, TxnOp};
use crate::error::{Error, Loss, Result};

impl Session {
    /// Waits for the lock `name`, for as long as the session lasts. Waiters acquire it in order,
    /// and exclude those of `etcdctl lock` and other etcd clients.
    ///
    /// The lock consumes the session. With one lease per acquisition, a delayed request can never
    /// affect a later acquisition. See [`Ownership`] for an example.
    ///
    /// # Errors
    /// Returns [`Error::SessionLost`] if the session is lost or the waiter's key is deleted, or a
    /// permanent error such as [`Error::is_permission_denied`]. The key may remain until the lease
    /// has been revoked in the background or has expired.
    ///
    /// # Cancel safety
    /// Dropping the future drops the session, so the waiter loses its position in the queue. Use
    /// `tokio::time::timeout` to limit the wait.
    pub async fn lock(self, name: impl Into<Vec<u8>>) -> Result<Ownership> {
        self.campaign(name, "").await
    }

    /// Waits to lead the election `name`. An election is a [lock](Self::lock) whose owner publishes
    /// `value` to [observers](crate::Client::observe).
    ///
    /// # Errors
    /// Fails like [`Self::lock`].
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::{Ownership, Session};
    ///
    /// # async fn lead(_: &Ownership) {}
    /// let session = Session::new(&client, 10).await?;
    /// let leadership = session.campaign("/elections/scheduler", "node-a").await?;
    /// tokio::select! {
    ///     biased;
    ///     loss = leadership.lost() => return Err(loss.into()),
    ///     () = lead(&leadership) => {}
    /// }
    /// leadership.release().await?;
    /// # Ok(()) }
    /// ```
    pub async fn campaign(
        self,
        name: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> Result<Ownership> {
        Box::pin(self.acquire(name.into(), value.into())).await
    }

    async fn acquire(self, name: Vec<u8>, value: Vec<u8>) -> Result<Ownership> {
        let wait = async {
            let key = QueueKey::create(&self.lease.client, name, self.lease_id(), value).await?;
            let waited = key.wait_until_first().await;
            let acquired = waited.map_err(Error::into_outcome_unknown)?;
            let acquired = acquired.ok_or(Loss::KeyDeleted)?;
            Ok::<_, Error>((key, acquired))
        };
        let (key, acquired) = tokio::select! {
            biased;
            loss = self.lost() => return Err(loss.into()),
            result = wait => result?,
        };
        if self.is_lost() {
            return Err(self.lost().await.into());
        }
        Ok(Ownership {
            session: self,
            key,
            acquired,
        })
    }
}

/// Ownership of a lock, or leadership of an election. Dropping it releases it in the background.
///
/// An owner can be replaced at any moment, for example while its process is paused or its request
/// is in flight. Protect each write with [`Self::fence`] or [`Self::fencing_token`].
///
/// # Examples
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// use quorate_client::{Session, Txn, TxnOp};
///
/// let lock = Session::new(&client, 10).await?.lock("/locks/report").await?;
/// let write = Txn::new().when([lock.fence()]).and_then([TxnOp::put("/report", "done", None)]);
/// if client.txn(write).await?.succeeded() {
///     lock.release().await?;
/// } else {
///     println!("the lock was lost, and nothing was written");
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "dropping ownership releases it"]
pub struct Ownership {
    session: Session,
    key: QueueKey,
    acquired: GetResponse,
}

impl Ownership {
    /// Returns a transaction condition that holds only while this owner has not been replaced.
    pub fn fence(&self) -> Compare {
        Compare::create_revision(self.key(), CompareOp::Equal, self.fencing_token())
    }

    /// Returns a number that is greater for every later owner. An external system can reject a
    /// request whose token is lower than one that it has seen.
    pub fn fencing_token(&self) -> i64 {
        self.key.create_revision
    }

    /// The key that exists for as long as ownership lasts.
    pub fn key(&self) -> &[u8] {
        &self.key.key
    }

    /// The read of the key that confirmed ownership.
    pub fn acquired(&self) -> &GetResponse {
        &self.acquired
    }

    /// The session that keeps the key alive.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Completes when the session is lost or the key is deleted. Cancel safe, but each call reads
    /// and watches the key, so keep one future across the iterations of a loop.
    pub async fn lost(&self) -> Loss {
        tokio::select! {
            biased;
            loss = self.session.lost() => loss,
            () = Box::pin(self.key.deleted()) => Loss::KeyDeleted,
        }
    }

    /// Replaces the value that observers see.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::SessionLost`] if the owner's key no longer exists.
    /// - [`Error::is_no_space`] if the store is full.
    pub async fn proclaim(&self, value: impl Into<Vec<u8>>) -> Result<()> {
        let options = PutOptions::new().with_lease(self.session.lease_id());
        let put = TxnOp::put(self.key(), value, Some(options));
        let txn = Txn::new().when([self.fence()]).and_then([put]);
        match self.session.lease.client.txn(txn).await?.succeeded() {
            true => Ok(()),
            false => Err(Loss::KeyDeleted.into()),
        }
    }

    /// Gives up ownership and closes the session.
    ///
    /// # Errors
    /// Returns [`Error::SessionLost`] if the owner's key was already gone, and otherwise fails like
    /// [`Session::close`]. After any error, the lease is no longer renewed.
    pub async fn release(self) -> Result<()> {
        let read = timeout(self.session.lease.ttl, self.key.read()).await;
        // Returning early drops the session, which still releases the lock.
        let read = read.unwrap_or(Err(Error::Timeout));
        let key = read.map_err(Error::into_outcome_unknown)?;
        self.session.close().await?;
        key.map(drop).ok_or(Loss::KeyDeleted.into())
    }
}
