//! The Lock and Election services.

use quorate_proto::{v3electionpb as election, v3lockpb as lock};

use super::{Client, KeyValue};
use crate::error::Result;
#[cfg(doc)]
use crate::{Code, Error};

/// The server-side locks and elections. Prefer those of a [`Session`](crate::Session), which use
/// the same keys, but also survive a member's failure and report their loss.
impl Client {
    /// Waits for the lock `name`, without a timeout.
    ///
    /// # Errors
    /// Fails like [`Self::put`], or if the lease expires during the wait. The member reports these
    /// errors as [`Code::Unknown`], so use predicates such as [`Error::is_lease_not_found`].
    ///
    /// The member creates a key before it waits, so any error from it is an
    /// [unknown outcome](crate::Error::OutcomeUnknown): the key may hold the lock, now or later.
    /// Revoke the lease and retry with a new one, because the member may still delete that key.
    pub async fn lock(
        &self,
        name: impl Into<Vec<u8>>,
        options: Option<LockOptions>,
    ) -> Result<LockResponse> {
        let mut request = options.unwrap_or_default().request;
        request.name = name.into().into();
        self.with_timeout(None).send(request).await
    }

    /// Releases the lock that `key` owns.
    ///
    /// # Errors
    /// Returns the [common errors](crate::Client#errors), or [`Code::Unknown`] if `key` is empty.
    /// Releasing a lock that is no longer held succeeds.
    pub async fn unlock(&self, key: impl Into<Vec<u8>>) -> Result<UnlockResponse> {
        let key = key.into().into();
        self.send(lock::UnlockRequest { key }).await
    }

    /// Waits to win the election `name`, without a timeout.
    ///
    /// # Errors
    /// Fails like [`Self::lock`].
    pub async fn campaign(
        &self,
        name: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        lease: i64,
    ) -> Result<CampaignResponse> {
        let (name, value) = (name.into().into(), value.into().into());
        let request = election::CampaignRequest { name, lease, value };
        self.with_timeout(None).send(request).await
    }

    /// Replaces the leader's value.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::is_not_election_leader`] if leadership was lost.
    /// - [`Error::is_no_space`] if the store is full.
    /// - [`Code::Unknown`] if the options name no leader.
    pub async fn proclaim(
        &self,
        value: impl Into<Vec<u8>>,
        options: Option<ProclaimOptions>,
    ) -> Result<ProclaimResponse> {
        let mut request = options.unwrap_or_default().request;
        request.value = value.into().into();
        self.send(request).await
    }

    /// Returns the leader of the election `name`.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Error::is_no_election_leader`] if the election has no candidate.
    pub async fn leader(&self, name: impl Into<Vec<u8>>) -> Result<LeaderResponse> {
        let name = name.into().into();
        self.send(election::LeaderRequest { name }).await
    }

    /// Gives up leadership.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::Unknown`] if the options name no leader.
    pub async fn resign(&self, options: Option<ResignOptions>) -> Result<ResignResponse> {
        self.send(options.unwrap_or_default().request).await
    }
}

options! {
    lock: LockOptions(lock::LockRequest) {
        /// Releases the lock when this lease expires or is revoked.
        with_lease(lease: i64) => lease = lease;
    }
    proclaim: ProclaimOptions(election::ProclaimRequest) {
        /// Identifies the leader.
        with_leader(leader: LeaderKey) => leader = Some(leader.into());
    }
    resign: ResignOptions(election::ResignRequest) {
        /// Identifies the leader.
        with_leader(leader: LeaderKey) => leader = Some(leader.into());
    }
}

responses! {
    lock -> LockResponse(lock::LockResponse) {
        /// The key that exists for as long as the lock is held.
        key: bytes,
    }
    unlock -> UnlockResponse(lock::UnlockResponse) {}
    campaign -> CampaignResponse(election::CampaignResponse) {
        /// The proof of leadership.
        leader: option<LeaderKey> => take_leader,
    }
    proclaim -> ProclaimResponse(election::ProclaimResponse) {}
    leader -> LeaderResponse(election::LeaderResponse) {
        /// The leader's key and value.
        kv: option<KeyValue> => take_kv,
    }
    resign -> ResignResponse(election::ResignResponse) {}
}

impl LeaderResponse {
    pub(crate) fn new(header: super::ResponseHeader, kv: KeyValue) -> Self {
        Self {
            header: Some(header),
            kv: Some(kv),
        }
    }
}

messages! {
    /// Identifies the winner of an election.
    LeaderKey(election::LeaderKey) {
        /// The name of the election.
        name: bytes,
        /// The leader's key.
        key: bytes,
        /// The revision that created the key, which serves as a fencing token.
        rev: copy<i64>,
        /// The ID of the leader's lease.
        lease: copy<i64>,
    }
}

impl LeaderKey {
    /// Creates an empty leader key.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the name of the election.
    pub fn with_name(self, name: impl Into<Vec<u8>>) -> Self {
        let name = name.into().into();
        Self { name, ..self }
    }

    /// Sets the leader's key.
    pub fn with_key(self, key: impl Into<Vec<u8>>) -> Self {
        let key = key.into().into();
        Self { key, ..self }
    }

    /// Sets the revision that created the key.
    pub fn with_rev(self, rev: i64) -> Self {
        Self { rev, ..self }
    }

    /// Sets the ID of the leader's lease.
    pub fn with_lease(self, lease: i64) -> Self {
        Self { lease, ..self }
    }

    /// The name of the election as UTF-8.
    ///
    /// # Errors
    /// Returns [`Error::Utf8Error`] if the bytes are not valid UTF-8.
    pub fn name_str(&self) -> Result<&str> {
        Ok(str::from_utf8(&self.name)?)
    }

    /// The leader's key as UTF-8.
    ///
    /// # Errors
    /// Returns [`Error::Utf8Error`] if the bytes are not valid UTF-8.
    pub fn key_str(&self) -> Result<&str> {
        Ok(str::from_utf8(&self.key)?)
    }
}

impl From<LeaderKey> for election::LeaderKey {
    fn from(leader: LeaderKey) -> Self {
        Self {
            name: leader.name,
            key: leader.key,
            rev: leader.rev,
            lease: leader.lease,
        }
    }
}
