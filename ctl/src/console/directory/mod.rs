//! Keys as a tree: what lies directly below a prefix, without reading what lies deeper.
//!
//! ```text
//!   /fleet/a/1  /fleet/a/2  ...  /fleet/b/1  ...
//!   └ read a few ┘ jump over a/ ┘└ read a few
//! ```
//!
//! etcd counts the whole range that it is asked for, however few keys it returns. So a range ends near where the next
//! entry is likely to be, and reaches further only if nothing was there.

use std::time::{Duration, Instant};

use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;

use crate::range::{NO_END, prefix_end};

/// So many keys are read at once, without jumps.
const FULL_SCAN_KEYS_MAX: i64 = 20_000;
/// Keys in the first answer, and after a jump.
const PAGE_MIN: i64 = 32;
const PAGE_MAX: i64 = 4096;
/// Entries in one answer, about.
const ENTRIES_MAX: usize = 10_000;
/// An answer with fewer entries is given after this time; the rest follows in others.
const TIME_BUDGET: Duration = Duration::from_millis(150);
/// The same for the first one, while the folder is still shown empty.
const FIRST_TIME_BUDGET: Duration = Duration::from_millis(20);
/// How far a range reaches beyond a byte, before it begins at the byte before.
const HORIZON_WIDTHS: [u8; 4] = [2, 8, 32, 255];
/// Counts that one transaction asks for; etcd takes 128 operations.
const COUNTS_PER_TXN: usize = 64;

/// What to list.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListRequest {
    pub(crate) prefix: Vec<u8>,
    /// Never empty.
    pub(crate) separator: Vec<u8>,
    /// The entry to go on after.
    pub(crate) after: Option<Vec<u8>>,
    /// 0 is the present one.
    pub(crate) revision: i64,
    /// The first key of the folder at this revision, if it is known: finding it is the slow part before very many keys.
    pub(crate) first: Option<Vec<u8>>,
}

/// Some entries of a folder, in order.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) revision: i64,
    /// Without the prefix. One that ends with the separator is a folder, any other one a key; the key that is the prefix
    /// itself is an empty one.
    pub(crate) entries: Vec<Vec<u8>>,
    pub(crate) has_more: bool,
    /// The first key, if there are so many that it is worth remembering.
    pub(crate) first: Option<Vec<u8>>,
}

/// Lists a folder, or a part of it.
pub(crate) async fn list(client: &Client, request: &ListRequest) -> Result<Listing, ClientError> {
    assert!(!request.separator.is_empty(), "checked by the callers");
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
    let end = range_end(&request.prefix);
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
            // All that follows is of the same moment.
            listing.revision = page.header.map_or(0, |header| header.revision);
        }
        let before = listing.entries.len();
        let is_first_page = before == 0 && request.after.is_none();
        if is_first_page && horizon.is_none() && page.count > FULL_SCAN_KEYS_MAX {
            listing.first = page.kvs.first().map(|kv| kv.key.to_vec());
        }
        for kv in &page.kvs {
            let entry = child_entry(&kv.key[request.prefix.len()..], &request.separator);
            if listing.entries.last().is_none_or(|last| last != entry) {
                listing.entries.push(entry.to_vec());
            }
        }
        let found = listing.entries.len() - before;
        match (page.more, horizon) {
            (false, None) => return Ok(listing),
            (false, Some(horizon)) => cursor.advance_to(horizon),
            (true, horizon) => {
                let last = listing.entries.last().expect("a full page has keys");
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
        // One entry tells little, and what is left of a small folder comes at once.
        let may_return_early = listing.entries.len() > 1 && cursor.horizons_left > 0;
        let is_over_budget = may_return_early && start.elapsed() > time_budget;
        if listing.entries.len() >= ENTRIES_MAX || is_over_budget {
            listing.has_more = true;
            return Ok(listing);
        }
    }
}

/// How many keys there are below each prefix, itself included.
pub(crate) async fn counts(
    client: &Client,
    prefixes: &[Vec<u8>],
    revision: i64,
) -> Result<Vec<i64>, ClientError> {
    let mut counts = Vec::with_capacity(prefixes.len());
    for batch in prefixes.chunks(COUNTS_PER_TXN) {
        let count = |prefix: &Vec<u8>| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(pb::RangeRequest {
                key: range_start(prefix).into(),
                range_end: range_end(prefix).into(),
                count_only: true,
                revision,
                ..pb::RangeRequest::default()
            })),
        };
        let request = pb::TxnRequest {
            success: batch.iter().map(count).collect(),
            ..pb::TxnRequest::default()
        };
        let txn = client.txn(request).await?;
        counts.extend(
            txn.responses
                .iter()
                .map(|response| match &response.response {
                    Some(pb::response_op::Response::ResponseRange(range)) => range.count,
                    _ => 0,
                }),
        );
    }
    Ok(counts)
}

/// The first key that may have a prefix; no range begins with nothing.
pub(crate) fn range_start(prefix: &[u8]) -> Vec<u8> {
    if prefix.is_empty() {
        vec![0]
    } else {
        prefix.to_vec()
    }
}

/// The end of the range of a prefix.
pub(crate) fn range_end(prefix: &[u8]) -> Vec<u8> {
    if prefix.is_empty() {
        NO_END.to_vec()
    } else {
        prefix_end(prefix)
    }
}

/// The part of a key, whose prefix is gone, that is shown in its folder.
fn child_entry<'k>(rest: &'k [u8], separator: &[u8]) -> &'k [u8] {
    let mut windows = rest.windows(separator.len());
    match windows.position(|window| window == separator) {
        Some(position) => &rest[..position + separator.len()],
        None => rest,
    }
}

/// Where to go on behind a key, or behind everything in a folder; nowhere behind the last possible key.
fn key_after(mut key: Vec<u8>, is_directory: bool) -> Option<Vec<u8>> {
    if is_directory {
        return Some(prefix_end(&key)).filter(|end| end != NO_END);
    }
    key.push(0);
    Some(key)
}

/// How far a listing is.
#[derive(Debug)]
struct Cursor {
    /// The first key that was not looked at.
    from: Vec<u8>,
    /// Where the last entry ended: what horizons are measured from.
    anchor: Vec<u8>,
    /// The number of the horizon; each lies further away than the one before.
    widening: usize,
    /// Ranges that may end at a horizon; the next one ends with the folder. None where few keys are left.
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

    /// Behind an entry that may be the only one, or the first of very many: one look at names that differ in the last
    /// letter is cheap, many would be slow before a server far away.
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

    /// The end of the next range; none if it is the folder's own. `floor` is the length of the folder's prefix.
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
