//! Lists the direct children of a key prefix, like the entries of a directory.
//!
//! The listing uses a skip scan to avoid reading the keys in subdirectories. For example, when a
//! page of `/fleet/` ends at `/fleet/a/2`, the next request starts after all keys under
//! `/fleet/a/`.
//!
//! etcd counts every key in a requested range, however few it returns, so wide ranges are slow.
//! Each request therefore ends at a *horizon*: a key just past where the next entry is likely to
//! be. Whenever all keys up to the horizon have been read, the next horizon is placed further away
//! (galloping search).

use std::time::{Duration, Instant};

use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;

use crate::range::{NO_END, prefix_end, prefix_request, range_start, read_batch};

/// If at most this many keys of a directory (a key prefix) are left to list, they are all read in
/// one request. That includes the keys inside subdirectories, which a listing otherwise skips.
const FULL_SCAN_KEYS_MAX: i64 = 20_000;
/// The smallest `limit` that a listing sets on a range request. The first request uses this limit.
/// A listing also returns to this limit after a response whose keys were mostly in a few
/// subdirectories, because it can skip those keys instead of reading them.
const PAGE_MIN: i64 = 32;
const PAGE_MAX: i64 = 4096;
/// A listing stops and sets `has_more` once it has this many directory entries. The result can
/// exceed this limit, because the listing keeps all entries from its last range response.
const ENTRIES_MAX: usize = 10_000;
/// Time after which a listing returns the entries found so far. The caller requests the rest
/// separately.
const TIME_BUDGET: Duration = Duration::from_millis(150);
/// Replaces `TIME_BUDGET` for the first page of a listing. It is shorter because the user sees
/// nothing until that page arrives.
const FIRST_TIME_BUDGET: Duration = Duration::from_millis(20);
/// The increments that widen successive range requests. The end of a range is computed by adding
/// one increment to a byte of the key [`Cursor::anchor`]. Each request uses the next increment.
/// After the last increment, the sequence restarts on the preceding byte of the key, which widens
/// the range further.
const HORIZON_WIDTHS: [u8; 4] = [2, 8, 32, 255];
/// Number of count requests per transaction, below etcd's default limit of 128 operations.
const COUNTS_PER_TXN: usize = 64;

/// A request to list one directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListRequest {
    pub(crate) prefix: Vec<u8>,
    /// The byte string that separates path segments. Must not be empty.
    pub(crate) separator: Vec<u8>,
    /// To continue a listing that returned `has_more`, the last entry of that listing.
    pub(crate) after: Option<Vec<u8>>,
    /// The revision to read at; 0 means the latest.
    pub(crate) revision: i64,
    /// The first key in the directory (key prefix) at `revision`, if the caller knows it from
    /// [`Listing::first`] of an earlier listing. Without this key, the listing starts with a range
    /// request over the whole directory, which is slow if the directory is very large.
    pub(crate) first: Option<Vec<u8>>,
}

/// Consecutive entries of a directory, in key order.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) revision: i64,
    /// Entry names without the prefix. A name that ends with the separator is a subdirectory, and
    /// any other is a key. An empty name is the key equal to the prefix.
    pub(crate) entries: Vec<Vec<u8>>,
    pub(crate) has_more: bool,
    /// The directory's first key. It is set only for a very large directory, and the caller should
    /// then cache it and pass it as [`ListRequest::first`] to speed up later listings.
    pub(crate) first: Option<Vec<u8>>,
}

/// Lists a directory. Returns early with `has_more` set if the entry limit or the time budget is
/// reached.
pub(crate) async fn list(client: &Client, request: &ListRequest) -> Result<Listing, ClientError> {
    assert!(
        !request.separator.is_empty(),
        "callers reject an empty separator"
    );
    let start = Instant::now();
    let mut listing = Listing {
        revision: request.revision,
        entries: Vec::new(),
        has_more: false,
        first: None,
    };
    let Some(mut cursor) = Cursor::after(request) else {
        return Ok(listing);
    };
    if let (None, Some(first)) = (&request.after, &request.first)
        && let Some(rest) = first.strip_prefix(&request.prefix[..])
        && let entry = child_entry(rest, &request.separator)
        && entry.ends_with(&request.separator)
    {
        listing.entries.push(entry.to_vec());
        listing.first = Some(first.clone());
        match key_after([&request.prefix[..], entry].concat(), true) {
            Some(next) => cursor = cursor.probe_once(next),
            None => return Ok(listing),
        }
    }
    let end = prefix_end(&request.prefix);
    let mut limit = PAGE_MIN;
    loop {
        let horizon = cursor.horizon(request.prefix.len());
        let page = client.range(pb::RangeRequest {
            key: cursor.from.clone().into(),
            range_end: horizon.clone().unwrap_or_else(|| end.clone()).into(),
            limit,
            revision: listing.revision,
            keys_only: true,
            ..pb::RangeRequest::default()
        });
        let page = page.await?;
        if listing.revision == 0 {
            // Pin the revision, so that later pages are consistent with this one.
            listing.revision = page.header.map_or(0, |header| header.revision);
        }
        let entries_before = listing.entries.len();
        let is_first_page = entries_before == 0 && request.after.is_none();
        if is_first_page && horizon.is_none() && page.count > FULL_SCAN_KEYS_MAX {
            listing.first = page.kvs.first().map(|kv| kv.key.to_vec());
        }
        for kv in &page.kvs {
            let entry = child_entry(&kv.key[request.prefix.len()..], &request.separator);
            if listing.entries.last().is_none_or(|last| last != entry) {
                listing.entries.push(entry.to_vec());
            }
        }
        let found = listing.entries.len() - entries_before;
        match (page.more, horizon) {
            (false, None) => return Ok(listing),
            (false, Some(horizon)) => cursor.advance_to(horizon),
            (true, horizon) => {
                let last = listing
                    .entries
                    .last()
                    .expect("a response with `more` set contains keys");
                let is_directory = last.ends_with(&request.separator);
                let key = [&request.prefix[..], last].concat();
                let Some(next) = key_after(key, is_directory) else {
                    return Ok(listing);
                };
                let is_small = horizon.is_none() && page.count <= FULL_SCAN_KEYS_MAX;
                let is_dense = found * 4 > page.kvs.len();
                cursor = cursor.seek(next, found > 1, if is_small { 0 } else { usize::MAX });
                limit = match (is_small, is_dense) {
                    (true, _) => FULL_SCAN_KEYS_MAX,
                    (false, true) => (limit * 4).min(PAGE_MAX),
                    (false, false) => PAGE_MIN,
                };
            }
        }
        let time_budget = match request.after {
            None => FIRST_TIME_BUDGET,
            Some(_) => TIME_BUDGET,
        };
        // Return early on an exceeded time budget only if two conditions hold. The listing must
        // already have at least two entries, and the next range request must stop short of the end
        // of the directory (`horizons_left > 0`).
        let may_return_early = listing.entries.len() > 1 && cursor.horizons_left > 0;
        let is_over_budget = may_return_early && start.elapsed() > time_budget;
        if listing.entries.len() >= ENTRIES_MAX || is_over_budget {
            listing.has_more = true;
            return Ok(listing);
        }
    }
}

/// Returns the number of keys that start with each prefix, including a key equal to the prefix.
pub(crate) async fn counts(
    client: &Client,
    prefixes: &[Vec<u8>],
    revision: i64,
) -> Result<Vec<i64>, ClientError> {
    let mut counts = Vec::with_capacity(prefixes.len());
    for batch in prefixes.chunks(COUNTS_PER_TXN) {
        let count = |prefix: &Vec<u8>| pb::RangeRequest {
            count_only: true,
            revision,
            ..prefix_request(prefix)
        };
        let responses = read_batch(client, batch.iter().map(count)).await?;
        counts.extend(responses.iter().map(|response| response.count));
    }
    Ok(counts)
}

/// Returns the name of the directory entry that contains a key. `rest` is the key without the
/// directory's prefix. The name is `rest` up to and including the first separator, or all of `rest`
/// if it has no separator.
fn child_entry<'k>(rest: &'k [u8], separator: &[u8]) -> &'k [u8] {
    let mut windows = rest.windows(separator.len());
    match windows.position(|window| window == separator) {
        Some(position) => &rest[..position + separator.len()],
        None => rest,
    }
}

/// Returns the smallest possible key after `key`. If `key` is a directory, returns the smallest
/// possible key after all keys in that directory. Returns `None` if no such key can exist.
fn key_after(mut key: Vec<u8>, is_directory: bool) -> Option<Vec<u8>> {
    if is_directory {
        return Some(prefix_end(&key)).filter(|end| end != NO_END);
    }
    key.push(0);
    Some(key)
}

/// The position of a directory scan, and the state that determines where the next range request
/// ends. That end is called the *horizon*. The scan keeps its ranges narrow because etcd counts
/// every key in a range, which makes wide ranges slow.
#[derive(Debug)]
struct Cursor {
    /// The first key of the next range request.
    from: Vec<u8>,
    /// The smallest possible key after the last directory entry that was found. The end of a range
    /// request is computed by incrementing one byte of this key.
    anchor: Vec<u8>,
    /// Controls the width of the next range request: a higher value puts the request's end further
    /// from `anchor`. It grows by one each time the scan advances to the end of a requested range.
    widening: usize,
    /// The number of range requests that can still be limited to a part of the directory's key
    /// range. At 0, the next request extends to the end of the directory.
    horizons_left: usize,
}

impl Cursor {
    fn after(request: &ListRequest) -> Option<Self> {
        let from = match &request.after {
            None => range_start(&request.prefix),
            Some(entry) => {
                let is_directory = entry.ends_with(&request.separator);
                key_after([&request.prefix[..], entry].concat(), is_directory)?
            }
        };
        Some(Self {
            anchor: from.clone(),
            from,
            widening: 0,
            horizons_left: if request.after.is_none() {
                0
            } else {
                usize::MAX
            },
        })
    }

    fn seek(&self, to: Vec<u8>, keeps_widening: bool, horizons_left: usize) -> Self {
        Self {
            anchor: to.clone(),
            from: to,
            widening: if keeps_widening { self.widening } else { 0 },
            horizons_left,
        }
    }

    /// Returns a cursor that starts at key `to`. The cursor makes one narrow range request, and its
    /// next request extends to the end of the directory.
    ///
    /// The scan uses this cursor after it has found the directory's first entry. At that point, the
    /// directory could have no other entries, or very many. The narrow request cheaply finds the
    /// names that differ from the first entry only in the last character. Widening the range step
    /// by step would take many round trips, which is slow over a high-latency link.
    fn probe_once(&self, to: Vec<u8>) -> Self {
        Self {
            widening: HORIZON_WIDTHS.len() - 1,
            ..self.seek(to, false, 1)
        }
    }

    fn advance_to(&mut self, horizon: Vec<u8>) {
        self.from = horizon;
        self.widening += 1;
        self.horizons_left -= 1;
    }

    /// Returns the `range_end` for the next range request, or `None` if that request should read to
    /// the end of the directory. `prefix_len` is the length of the directory's key prefix.
    fn horizon(&mut self, prefix_len: usize) -> Option<Vec<u8>> {
        if self.horizons_left == 0 {
            return None;
        }
        loop {
            let depth =
                (self.anchor.len()).checked_sub(2 + self.widening / HORIZON_WIDTHS.len())?;
            if depth < prefix_len {
                return None;
            }
            let width = HORIZON_WIDTHS[self.widening % HORIZON_WIDTHS.len()];
            let horizon = match self.anchor[depth].checked_add(width) {
                Some(byte) => [&self.anchor[..depth], &[byte]].concat(),
                None if depth == prefix_len => return None,
                None => prefix_end(&self.anchor[..depth]),
            };
            if horizon > self.from {
                return Some(horizon);
            }
            if horizon == NO_END {
                return None;
            }
            self.widening += 1;
        }
    }
}

#[cfg(test)]
mod tests;
