//! The web console's API for leases and the keys attached to them.

use futures_util::stream::{self, StreamExt as _};
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use super::keys::{format_lease_id, parse_lease_id};
use super::locks::{CONCURRENT_REQUESTS, Locks, Names, if_permitted};
use super::octets::Octets;
use super::response::ApiError;

/// Maximum number of leases whose details are fetched.
const LEASES_MAX: usize = 2000;
/// Maximum number of keys listed per lease.
const KEYS_MAX: usize = 100;

/// A request for the overview of leases.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LeasesRequest {
    /// The hexadecimal ID of a lease to include even if the list is truncated; empty for none.
    include: String,
}

/// The console's overview of leases.
#[derive(Debug, Serialize)]
pub(crate) struct Leases {
    /// Up to `LEASES_MAX` leases, sorted by time left.
    leases: Vec<Lease>,
    /// The number of leases, or `None` if the user may not list them.
    total: Option<usize>,
    locks: Locks,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Lease {
    id: String,
    /// Remaining TTL in seconds.
    left: i64,
    granted: i64,
    key_count: usize,
    /// The first `KEYS_MAX` keys.
    keys: Vec<Octets>,
}

/// Fetches the TTL and keys of each lease, and the queues of the locks and elections.
pub(crate) async fn leases(client: &Client, request: &LeasesRequest) -> Result<Leases, ApiError> {
    let included = parse_lease_id(&request.include)?;
    let all = if_permitted(client.lease_leases().await)?.map(|all| all.leases);
    let mut ids: Vec<i64> = all.iter().flatten().map(|lease| lease.id).collect();
    ids.extend((included != 0).then_some(included));
    // The order of IDs keeps the same leases on the page from one poll to the next.
    ids.sort_by_key(|id| (*id != included, *id));
    ids.dedup();
    let (listed, omitted) = ids.split_at(ids.len().min(LEASES_MAX));

    let mut names = Names::default();
    names.is_partial = all.is_none();
    let mut leases = Vec::new();
    let mut responses = stream::iter(listed.to_vec())
        .map(|id| read_with_keys(client, id))
        .buffered(CONCURRENT_REQUESTS);
    while let Some(response) = responses.next().await {
        match if_permitted(response)? {
            // The lease has expired since it was listed.
            Some(lease) if lease.ttl < 0 => {}
            Some(lease) => {
                lease.keys.iter().for_each(|key| names.add(key, lease.id));
                leases.push(Lease::from(lease));
            }
            None => names.is_partial = true,
        }
    }
    leases.sort_by_key(|lease| lease.left);
    if !omitted.is_empty() {
        names.scan(client, omitted).await?;
    }
    Ok(Leases {
        leases,
        total: all.map(|all| all.len()),
        locks: names.read_queues(client).await?,
    })
}

async fn read_with_keys(
    client: &Client,
    id: i64,
) -> Result<pb::LeaseTimeToLiveResponse, ClientError> {
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    client.lease_time_to_live(request).await
}

impl From<pb::LeaseTimeToLiveResponse> for Lease {
    fn from(mut lease: pb::LeaseTimeToLiveResponse) -> Self {
        lease.keys.sort_unstable();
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

/// A request for the TTL of the lease with this hexadecimal ID.
#[derive(Debug, Deserialize)]
pub(crate) struct TimeLeftRequest {
    id: String,
}

/// A lease's remaining and granted TTL in seconds. `left` is negative if the lease is gone.
#[derive(Debug, Serialize)]
pub(crate) struct TimeLeft {
    left: i64,
    granted: i64,
}

/// Reads a lease without its keys, which needs no permission.
pub(crate) async fn time_left(
    client: &Client,
    request: &TimeLeftRequest,
) -> Result<TimeLeft, ApiError> {
    let id = parse_lease_id(&request.id)?;
    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
    let lease = client.lease_time_to_live(request).await?;
    Ok(TimeLeft {
        left: lease.ttl,
        granted: lease.granted_ttl,
    })
}

/// Revokes a lease, which deletes its keys, unless they differ from the keys that the user saw.
/// etcd's API has no conditional revocation, so the check is a separate read.
pub(crate) async fn revoke(client: &Client, shown: &Lease) -> Result<(), ApiError> {
    let id = parse_lease_id(&shown.id)?;
    let current = Lease::from(read_with_keys(client, id).await?);
    let has_same_keys = current.key_count == shown.key_count && current.keys == shown.keys;
    if current.left >= 0 && !has_same_keys {
        return Err(ApiError::conflict(
            "the lease was not revoked, because its keys have changed; review them again, or run \
             `quoratectl lease revoke`",
        ));
    }
    client.lease_revoke(pb::LeaseRevokeRequest { id }).await?;
    Ok(())
}
