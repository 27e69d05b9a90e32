//! The rule for returning a key with a lease to an earlier version. `undo`, and the console's
//! restore and import, all follow it.
//!
//! A key with a lease is often a lock or an election, so writing it needs the user's consent. A key
//! whose lease is gone can only return as a permanent key, which needs a separate consent.

use std::collections::HashMap;

use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;

/// Bounds the cache when every key has its own lease.
const CACHED_LEASES_MAX: usize = 4096;

/// The leases of a key's earlier and current version. 0 means no lease, or no such version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseChange {
    past: i64,
    current: i64,
    /// Whether the earlier lease has expired or been revoked.
    pub(crate) is_gone: bool,
}

impl LeaseChange {
    /// Returns whether the key has its earlier lease, or can never have it again.
    pub(crate) fn is_settled(self) -> bool {
        self.past == self.current || self.is_gone
    }

    /// Returns whether the write attaches the key to its earlier lease.
    pub(crate) fn restores_lease(self) -> bool {
        self.past != 0 && !self.is_gone
    }

    /// Returns whether the key has a lease before or after the write.
    pub(crate) fn involves_lease(self) -> bool {
        self.restores_lease() || self.current != 0
    }
}

/// A cache of the leases that were found to exist or to be gone.
#[derive(Default)]
pub(crate) struct Leases(HashMap<i64, bool>);

impl Leases {
    /// Compares the leases of a key's earlier and current version.
    pub(crate) async fn compare(
        &mut self,
        client: &Client,
        past: i64,
        current: i64,
    ) -> Result<LeaseChange, ClientError> {
        Ok(LeaseChange {
            past,
            current,
            is_gone: past != current && self.is_gone(client, past).await?,
        })
    }

    /// Returns whether the lease `id` has expired or been revoked. 0 means no lease.
    pub(crate) async fn is_gone(&mut self, client: &Client, id: i64) -> Result<bool, ClientError> {
        if id == 0 {
            return Ok(false);
        }
        if let Some(is_gone) = self.0.get(&id) {
            return Ok(*is_gone);
        }
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let is_gone = client.lease_time_to_live(request).await?.ttl < 0;
        if self.0.len() == CACHED_LEASES_MAX {
            self.0.clear();
        }
        self.0.insert(id, is_gone);
        Ok(is_gone)
    }
}
