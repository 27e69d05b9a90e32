//! Lists the direct children of a key prefix, like the entries of a directory.
//!
//! The listing uses a skip scan to avoid reading the keys in subdirectories. For example, suppose
//! that `/fleet/` is being listed, and a response ends with the key `/fleet/a/2`. The next request
//! then skips all remaining keys under `/fleet/a/`.
//!
//! Wide ranges are slow, because etcd counts every key in the requested range even if it returns
//! only a few. Each request therefore uses a nearby range end, called the *horizon*. The horizon is
//! a guess, placed just past the likely position of the next child. Whenever all keys up to the
//! horizon have been read, the next request uses a wider range (galloping search).

use std::time::{Duration, Instant};

use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;

use crate::range::{NO_END, prefix_end, prefix_request, range_start, read_batch};

/// If the unlisted part of a directory (a key prefix) has at most this many keys, the listing reads
/// all of them in one request. That request also reads the keys inside subdirectories, which a
/// listing normally skips.
const FULL_SCAN_KEYS_MAX: i64 = 20_000;
/// The smallest `limit` in the range requests that list a directory (a key prefix). The first
/// request uses this limit.
///
/// The limit also drops back to this value if most keys in a response belong to a few
/// subdirectories. Skipping over such keys with a new request is better than reading them.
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
/// The increments that make each range request of a listing cover more keys than the previous one.
/// A request computes its range end by adding one increment to one byte of the key
/// [`Cursor::anchor`].
///
/// Successive requests use the increments in order. They then start over with the first increment,
/// one byte earlier in the key.
const HORIZON_WIDTHS: [u8; 4] = [2, 8, 32, 255];
/// Number of count requests per transaction, below etcd's default limit of 128 operations.
const COUNTS_PER_TXN: usize = 64;

/// A request to list one directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListRequest {
    pub(crate) prefix: Vec<u8>,
    /// The byte string that separates path segments. Must not be empty.
    pub(crate) separator: Vec<u8>,
    /// The entry after which the listing starts. If an earlier listing returned `has_more`, pass
    /// its last entry here to continue.
    pub(crate) after: Option<Vec<u8>>,
    /// The revision to read at; 0 means the latest.
    pub(crate) revision: i64,
    /// The first key in the directory (key prefix) at `revision`, if known. A caller can take it
    /// from [`Listing::first`] of an earlier listing. If this field is `None`, the listing starts
    /// with a range request over the whole directory, which is slow for a very large directory.
    pub(crate) first: Option<Vec<u8>>,
}

/// One page of a directory listing, in key order. A directory is a key prefix.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) revision: i64,
    /// The names of the entries, with the directory's prefix removed. A name that ends with the
    /// separator is a subdirectory, and every other name is a key. An empty name means that the
    /// prefix itself is a key.
    pub(crate) entries: Vec<Vec<u8>>,
    pub(crate) has_more: bool,
    /// The directory's first key, or `None` unless the directory is very large. The caller should
    /// cache the key and pass it as [`ListRequest::first`], which speeds up later listings.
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
        // When the time budget is exceeded, return a partial listing only if both conditions hold:
        //
        // - The listing already has at least two entries.
        // - The next range request is allowed to cover just a part of the remaining keys
        //   (`horizons_left > 0`). At 0, that request would extend to the end of the directory.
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

/// The state of a directory scan: where the next range request starts and where it ends. The end of
/// a request's range is called its *horizon*. The scan keeps its ranges narrow, because etcd counts
/// every key in a range and is therefore slow on wide ranges.
#[derive(Debug)]
struct Cursor {
    /// The first key of the next range request.
    from: Vec<u8>,
    /// The smallest key that sorts after the most recently found directory entry. To compute the
    /// end of a range request, the scan increments one byte of this key.
    anchor: Vec<u8>,
    /// Controls the width of the next range request: a higher value puts its `range_end` further
    /// from `anchor`. This value grows by one each time the scan has read a requested range to its
    /// end.
    widening: usize,
    /// How many more range requests are allowed to end before the end of the directory. Once this
    /// count is 0, the next request covers all the rest of the directory.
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

    /// Returns a cursor that starts at key `to`. The cursor makes at most two range requests: a
    /// narrow one, and then one that extends to the end of the directory.
    ///
    /// The scan uses this cursor after it has found the directory's first entry. The scan does not
    /// know yet whether the directory has no other entries or very many. The narrow request cheaply
    /// finds the names that differ from the first entry only in the last character. The cursor does
    /// not widen the range gradually, because that would take many round trips, which is slow over
    /// a high-latency link.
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

    /// Returns the `range_end` for the next range request of a directory listing. A directory is
    /// the set of keys with a common prefix, and `prefix_len` is the length of that prefix. Returns
    /// `None` if the request should read all remaining keys of the directory.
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
