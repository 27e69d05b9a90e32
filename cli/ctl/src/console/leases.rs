//! The web console's API for leases, the keys attached to them, and the wait queues of locks and
//! elections.
//!
//! In etcd's lock and election recipes, each candidate creates the key `<name>/<lease ID>` and
//! attaches it to that lease. The candidate with the oldest key holds the lock or is the leader.
//! This module recognizes candidates by that pattern: a key that ends with the ID of its own lease
//! counts as a candidate in the queue `<name>`.

use std::collections::BTreeMap;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use super::keys::{KeyVersion, format_lease_id, parse_lease_id};
use super::octets::Octets;
use super::response::ApiError;
use crate::range::key_request;

/// Maximum number of leases whose details are fetched.
const LEASES_MAX: usize = 2000;
/// Maximum number of RPCs in flight.
const CONCURRENT_REQUESTS: usize = 16;
/// Maximum number of keys listed per lease.
const KEYS_MAX: usize = 100;

/// A request for one lease or for all leases.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LeasesRequest {
    /// The hexadecimal ID of the lease to return; empty for all leases.
    id: String,
}

/// The console's overview of leases. `leases` describes up to `LEASES_MAX` of them, and `total`
/// counts them all. `queues` lists the locks and elections, each with its holder and waiting
/// candidates.
#[derive(Debug, Serialize)]
pub(crate) struct Leases {
    leases: Vec<Lease>,
    total: usize,
    queues: Vec<Queue>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Lease {
    id: String,
    /// Remaining TTL in seconds.
    left: i64,
    granted: i64,
    key_count: usize,
    keys: Vec<Octets>,
}

/// The holder of a lock or the leader of an election, and the candidates waiting behind it.
#[derive(Debug, Serialize)]
struct Queue {
    name: Octets,
    /// The keys of the clients that hold or wait for this lock or election, in order of creation.
    /// The first key belongs to the current holder.
    places: Vec<KeyVersion>,
}

/// Fetches the TTL and keys of the requested leases. Keys that belong to a lock or an election are
/// also grouped into one queue per lock or election, which lists the holder and then the waiters.
pub(crate) async fn leases(client: &Client, filter: &LeasesRequest) -> Result<Leases, ApiError> {
    let ids: Vec<i64> = if filter.id.is_empty() {
        let all = client.lease_leases().await?.leases;
        all.iter().map(|lease| lease.id).collect()
    } else {
        vec![parse_lease_id(&filter.id)?]
    };
    let fetch_ttl = |id| client.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true });
    let responses = stream::iter(ids.iter().copied().take(LEASES_MAX)).map(fetch_ttl);
    let mut responses: Vec<_> = responses
        .buffered(CONCURRENT_REQUESTS)
        .try_collect()
        .await?;
    // Drop leases that expired between the list request and the TTL request. The server reports a
    // negative TTL for them.
    responses.retain(|lease| lease.ttl >= 0);
    responses.sort_by_key(|lease| (lease.ttl, lease.id));

    let candidates = responses.iter().flat_map(|lease| {
        let keys = lease.keys.iter();
        keys.filter(|key| queue_name(key, lease.id).is_some())
            .cloned()
    });
    let candidates: Vec<_> = candidates.collect();
    let read = async |key| client.range(key_request(key)).await.map(|found| found.kvs);
    let candidates = stream::iter(candidates)
        .map(read)
        .buffered(CONCURRENT_REQUESTS);
    let candidates: Vec<_> = candidates.try_collect().await?;
    let mut queues: BTreeMap<Vec<u8>, Vec<KeyVersion>> = BTreeMap::new();
    for kv in candidates.into_iter().flatten() {
        if let Some(name) = queue_name(&kv.key, kv.lease) {
            queues.entry(name.to_vec()).or_default().push(kv.into());
        }
    }
    let queues = queues.into_iter().map(|(name, mut candidates)| {
        candidates.sort_by_key(|candidate| candidate.created);
        Queue {
            name: Octets(name),
            places: candidates,
        }
    });
    Ok(Leases {
        total: ids.len(),
        queues: queues.collect(),
        leases: responses.into_iter().map(Lease::from).collect(),
    })
}

impl From<pb::LeaseTimeToLiveResponse> for Lease {
    fn from(lease: pb::LeaseTimeToLiveResponse) -> Self {
        Self {
            id: format_lease_id(lease.id),
            left: lease.ttl,
            granted: lease.granted_ttl,
            key_count: lease.keys.len(),
            keys: lease
                .keys
                .iter()
                .take(KEYS_MAX)
                .map(|key| key[..].into())
                .collect(),
        }
    }
}

/// Returns the lock or election name if `key` has the form `<name>/<lease ID>`.
fn queue_name(key: &[u8], lease: i64) -> Option<&[u8]> {
    let suffix = format!("/{lease:x}");
    key.strip_suffix(suffix.as_bytes())
        .filter(|name| !name.is_empty())
}

/// A request to revoke the lease with this hexadecimal ID.
#[derive(Debug, Deserialize)]
pub(crate) struct RevokeRequest {
    id: String,
}

/// Revokes a lease, which deletes its keys.
pub(crate) async fn revoke(client: &Client, request: &RevokeRequest) -> Result<(), ApiError> {
    let id = parse_lease_id(&request.id)?;
    client.lease_revoke(pb::LeaseRevokeRequest { id }).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidate_keys_end_with_their_lease_id() {
        assert_eq!(
            queue_name(b"jobs/nightly/1f", 0x1f),
            Some(&b"jobs/nightly"[..])
        );
        assert_eq!(queue_name(b"jobs/nightly/1f", 0x2f), None);
        assert_eq!(queue_name(b"/1f", 0x1f), None);
    }
}
