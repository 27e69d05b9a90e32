//! Finds the wait queues of locks and elections.
//!
//! In etcd's recipes, each candidate creates the key `<name>/<lease ID>` and attaches it to that
//! lease. The oldest key under `<name>/` holds the lock or is the leader. A candidate's key only
//! reveals the name. The queue is always read from that prefix, as the recipes read it, so its
//! order is right even if some of its leases were not examined.

use std::collections::{BTreeSet, HashSet};

use futures_util::stream::{self, StreamExt as _};
use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use serde::Serialize;
use tonic::Code;

use super::keys::KeyVersion;
use super::octets::Octets;
use super::search::SEARCH_PAGE_KEYS;
use crate::range::{continue_after, prefix_request};

/// Maximum number of RPCs in flight.
pub(super) const CONCURRENT_REQUESTS: usize = 16;
/// These two limits bound the size of the page.
const QUEUES_MAX: usize = 500;
const PLACES_MAX: i64 = 20;
/// Bounds the cost of a scan, which the page repeats for as long as it is open.
const SCAN_PAGES_MAX: usize = 4;

/// The names of the locks and elections that have been found so far.
#[derive(Debug, Default)]
pub(super) struct Names {
    names: BTreeSet<Vec<u8>>,
    /// Whether other locks and elections may exist.
    pub(super) is_partial: bool,
}

/// The locks and elections.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Locks {
    queues: Vec<Queue>,
    is_partial: bool,
}

/// The holder of a lock or the leader of an election, and the candidates waiting behind it.
#[derive(Debug, Serialize)]
struct Queue {
    name: Octets,
    /// The oldest keys, in order of creation.
    places: Vec<Place>,
    /// The number of keys, including those that `places` omits.
    count: i64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Place {
    #[serde(flatten)]
    version: KeyVersion,
    /// Any other key under the prefix also blocks the candidates behind it.
    is_candidate: bool,
}

impl Names {
    /// Adds the name in `key`, if it is the key of a candidate with this lease.
    pub(super) fn add(&mut self, key: &[u8], lease: i64) {
        if let Some((name, id)) = parse_candidate(key)
            && id == lease
        {
            self.names.insert(name.to_vec());
        }
    }

    /// Scans the store for candidates with one of `leases`, which avoids one RPC for each lease.
    pub(super) async fn scan(
        &mut self,
        client: &Client,
        leases: &[i64],
    ) -> Result<(), ClientError> {
        let leases: HashSet<i64> = leases.iter().copied().collect();
        let mut request = pb::RangeRequest {
            limit: SEARCH_PAGE_KEYS,
            keys_only: true,
            ..prefix_request(b"")
        };
        for _ in 0..SCAN_PAGES_MAX {
            let Some(page) = if_permitted(client.range(request.clone()).await)? else {
                break;
            };
            let candidates = page.kvs.iter().filter_map(|kv| parse_candidate(&kv.key));
            let candidates = candidates.filter(|(_, id)| leases.contains(id));
            self.names.extend(candidates.map(|(name, _)| name.to_vec()));
            if !page.more {
                return Ok(());
            }
            continue_after(&page, &mut request);
        }
        self.is_partial = true;
        Ok(())
    }

    /// Reads the queue of each name.
    pub(super) async fn read_queues(self, client: &Client) -> Result<Locks, ClientError> {
        let mut locks = Locks {
            queues: Vec::new(),
            is_partial: self.is_partial || self.names.len() > QUEUES_MAX,
        };
        let mut queues = stream::iter(self.names)
            .take(QUEUES_MAX)
            .map(|name| read_queue(client, name))
            .buffered(CONCURRENT_REQUESTS);
        while let Some(queue) = queues.next().await {
            match if_permitted(queue)? {
                Some(queue) if queue.places.is_empty() => {}
                Some(queue) => locks.queues.push(queue),
                None => locks.is_partial = true,
            }
        }
        Ok(locks)
    }
}

async fn read_queue(client: &Client, name: Vec<u8>) -> Result<Queue, ClientError> {
    let request = pb::RangeRequest {
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        limit: PLACES_MAX,
        ..prefix_request(&[&name[..], b"/"].concat())
    };
    let found = client.range(request).await?;
    let places = found.kvs.into_iter().map(|kv| Place {
        is_candidate: parse_candidate(&kv.key) == Some((&name[..], kv.lease)),
        version: kv.into(),
    });
    Ok(Queue {
        places: places.collect(),
        name: Octets(name),
        count: found.count,
    })
}

/// Returns the name and the lease ID if `key` has the form `<name>/<lease ID>`.
fn parse_candidate(key: &[u8]) -> Option<(&[u8], i64)> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    let (name, digits) = (&key[..slash], std::str::from_utf8(&key[slash + 1..]).ok()?);
    let id = u64::from_str_radix(digits, 16).ok()?.cast_signed();
    let is_candidate = !name.is_empty() && id != 0 && digits == format!("{id:x}");
    is_candidate.then_some((name, id))
}

/// Converts "permission denied" to `None`.
pub(super) fn if_permitted<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if error.code() == Code::PermissionDenied => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidate_keys_end_with_a_lease_id() {
        assert_eq!(
            parse_candidate(b"jobs/nightly/1f"),
            Some((&b"jobs/nightly"[..], 0x1f))
        );
        for key in ["/1f", "jobs/01f", "jobs/0", "jobs/", "1f"] {
            assert_eq!(parse_candidate(key.as_bytes()), None, "{key}");
        }
    }
}
