//! Looks up whether leases still exist.

use std::collections::HashMap;

use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;

/// Bounds the cache when every key has its own lease.
const CACHED_LEASES_MAX: usize = 4096;

/// A cache of the leases that were found to exist or to be gone.
#[derive(Default)]
pub(super) struct Leases(HashMap<i64, bool>);

impl Leases {
    /// Returns whether the lease `id` has expired or been revoked. 0 means no lease.
    pub(super) async fn is_gone(&mut self, client: &Client, id: i64) -> Result<bool, ClientError> {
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
