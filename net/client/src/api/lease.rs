//! The Lease service.

use quorate_proto::etcdserverpb as pb;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::Client;
#[cfg(doc)]
use crate::Code;
use crate::error::{Error, NO_LEASE_TO_RENEW, Result};

/// Unread responses beyond this number are dropped, so that they never delay a renewal.
const QUEUED_RENEWALS_MAX: usize = 100;

impl Client {
    /// Creates a lease that expires after `ttl` seconds without a renewal.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::FailedPrecondition`] if the requested ID is in use.
    /// - [`Code::OutOfRange`] if `ttl` is too large.
    /// - [`Error::is_no_space`] if the store is full.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::PutOptions;
    ///
    /// // The cluster deletes the key after a minute.
    /// let lease = client.lease_grant(60, None).await?;
    /// client.put("/cache/a", "1", Some(PutOptions::new().with_lease(lease.id()))).await?;
    /// # Ok(()) }
    /// ```
    pub async fn lease_grant(
        &self,
        ttl: i64,
        options: Option<LeaseGrantOptions>,
    ) -> Result<LeaseGrantResponse> {
        let request = options.unwrap_or_default().request;
        self.send(pb::LeaseGrantRequest { ttl, ..request }).await
    }

    /// Revokes a lease, which deletes its keys.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::is_lease_not_found`] if the lease does not exist.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse> {
        self.send(pb::LeaseRevokeRequest { id }).await
    }

    /// Renews a lease, and returns handles for renewing it again. A [`Session`](crate::Session)
    /// schedules the renewals by itself.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::is_lease_not_found`] if the lease does not exist. A later renewal reports a
    ///   missing lease as a TTL of zero.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let lease = client.lease_grant(60, None).await?;
    /// let (mut keeper, mut renewals) = client.lease_keep_alive(lease.id()).await?;
    /// keeper.keep_alive().await?;
    /// if renewals.message().await?.is_some_and(|renewal| renewal.ttl() == 0) {
    ///     println!("the lease has expired");
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn lease_keep_alive(&self, id: i64) -> Result<(LeaseKeeper, LeaseKeepAliveStream)> {
        let client = self.raw.clone();
        if client.lease_renew(id).await?.ttl <= 0 {
            return Err(Error::LeaseKeepAliveError(NO_LEASE_TO_RENEW.to_owned()));
        }
        let (requests, mut pending) = mpsc::channel(QUEUED_RENEWALS_MAX);
        let (responses, stream) = mpsc::channel(QUEUED_RENEWALS_MAX);
        tokio::spawn(async move {
            while pending.recv().await.is_some() {
                let response = client.lease_renew(id).await;
                if let Err(TrySendError::Closed(_)) = responses.try_send(response) {
                    return;
                }
            }
        });
        Ok((LeaseKeeper { id, requests }, LeaseKeepAliveStream(stream)))
    }

    /// Returns the remaining TTL of a lease.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors). A missing lease has a TTL of -1.
    pub async fn lease_time_to_live(
        &self,
        id: i64,
        options: Option<LeaseTimeToLiveOptions>,
    ) -> Result<LeaseTimeToLiveResponse> {
        let request = options.unwrap_or_default().request;
        self.send(pb::LeaseTimeToLiveRequest { id, ..request })
            .await
    }

    /// Lists all leases.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors).
    pub async fn leases(&self) -> Result<LeaseLeasesResponse> {
        self.send(pb::LeaseLeasesRequest {}).await
    }
}

/// The method names of `etcd-client`'s `LeaseClient`.
impl Client {
    /// An alias of [`Self::lease_grant`].
    pub async fn grant(
        &self,
        ttl: i64,
        options: Option<LeaseGrantOptions>,
    ) -> Result<LeaseGrantResponse> {
        self.lease_grant(ttl, options).await
    }

    /// An alias of [`Self::lease_revoke`].
    pub async fn revoke(&self, id: i64) -> Result<LeaseRevokeResponse> {
        self.lease_revoke(id).await
    }

    /// An alias of [`Self::lease_keep_alive`].
    pub async fn keep_alive(&self, id: i64) -> Result<(LeaseKeeper, LeaseKeepAliveStream)> {
        self.lease_keep_alive(id).await
    }

    /// An alias of [`Self::lease_time_to_live`].
    pub async fn time_to_live(
        &self,
        id: i64,
        options: Option<LeaseTimeToLiveOptions>,
    ) -> Result<LeaseTimeToLiveResponse> {
        self.lease_time_to_live(id, options).await
    }
}

/// Requests renewals of one lease.
#[derive(Debug)]
pub struct LeaseKeeper {
    id: i64,
    requests: mpsc::Sender<()>,
}

impl LeaseKeeper {
    /// The ID of the lease.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Requests one renewal. Its result arrives on the [`LeaseKeepAliveStream`].
    ///
    /// # Errors
    /// Returns [`Error::LeaseKeepAliveError`] once an earlier renewal has found that the stream was
    /// dropped.
    pub async fn keep_alive(&mut self) -> Result<()> {
        let closed = |_| Error::LeaseKeepAliveError("the keep-alive stream was dropped".to_owned());
        self.requests.send(()).await.map_err(closed)
    }
}

response_stream! {
    /// The result of each renewal. Renewals fail over, and the stream continues after an error.
    LeaseKeepAliveStream(mpsc::Receiver<Result<pb::LeaseKeepAliveResponse>>)
        -> LeaseKeepAliveResponse,
    poll_recv, Into::into
}

options! {
    lease_grant: LeaseGrantOptions(pb::LeaseGrantRequest) {
        /// Sets the ID of the lease, which the cluster otherwise chooses.
        with_id(id: i64) => id = id;
    }
    lease_time_to_live: LeaseTimeToLiveOptions(pb::LeaseTimeToLiveRequest) {
        /// Returns the keys of the lease.
        with_keys() => keys = true;
    }
}

responses! {
    lease_grant -> LeaseGrantResponse(pb::LeaseGrantResponse) {
        /// The ID of the lease.
        id: copy<i64>,
        /// The granted TTL in seconds, which may be longer than requested.
        ttl: copy<i64>,
        /// A legacy field, which is always empty.
        error: text,
    }
    lease_revoke -> LeaseRevokeResponse(pb::LeaseRevokeResponse) {}
    lease_keep_alive -> LeaseKeepAliveResponse(pb::LeaseKeepAliveResponse) {
        /// The ID of the lease.
        id: copy<i64>,
        /// The new TTL in seconds, or zero if the lease does not exist.
        ttl: copy<i64>,
    }
    lease_time_to_live -> LeaseTimeToLiveResponse(pb::LeaseTimeToLiveResponse) {
        /// The ID of the lease.
        id: copy<i64>,
        /// The remaining seconds, or -1 if the lease does not exist.
        ttl: copy<i64>,
        /// The TTL in seconds that a renewal restores.
        granted_ttl: copy<i64>,
        /// The keys of the lease, if they were requested.
        keys: list<Vec<u8>>,
    }
    leases -> LeaseLeasesResponse(pb::LeaseLeasesResponse) {
        /// All leases.
        leases: list<LeaseStatus>,
    }
}

messages! {
    /// An entry in the list of leases.
    LeaseStatus(pb::LeaseStatus) {
        /// The ID of the lease.
        id: copy<i64>,
    }
}
