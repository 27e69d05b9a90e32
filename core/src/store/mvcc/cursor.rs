//! Pagination for `RangeStream`: reads a range in chunks, all at the same revision.
//!
//! Merging the chunks field by field gives the `Range` response. Every chunk holds key-value pairs,
//! but only the last chunk has the header, `more` and `count`. The first chunk is small. For later
//! chunks, the number of keys is doubled or halved to bring the chunk size close to the server's
//! request size limit.
//!
//! Each chunk continues after the last key of the previous chunk. That requires a result that is
//! sorted by key. A result in any other order is sent as one chunk.

use crate::primitives::error::RequestError;
use quorate_proto::etcdserverpb as pb;

use super::listing::Listing;
use super::view::View;

/// The number of keys in the first response message of a `RangeStream` call.
const FIRST_CHUNK_KEYS: i64 = 10;

/// The position of a `RangeStream` call within its range.
#[derive(Debug)]
pub struct RangeCursor {
    /// The request for the part of the range that has not been sent yet. Once the first chunk has
    /// been read, this request specifies that chunk's revision, so that all chunks come from the
    /// same revision.
    remaining: pb::RangeRequest,
    /// The number of keys that the request's `limit` still allows, or `None` if there is no limit.
    remaining_limit: Option<i64>,
    chunk_keys: i64,
    /// The target size of a chunk.
    chunk_bytes: usize,
    /// The response header and the total number of keys in the range. Both are recorded when the
    /// first chunk is read, and sent with the last chunk.
    header_and_count: Option<(pb::ResponseHeader, i64)>,
    ended: bool,
}

impl RangeCursor {
    /// Creates a cursor over `range` whose chunks approach `chunk_bytes` in size. The request must
    /// have passed [`crate::store::request::check_range_stream`].
    pub fn new(range: pb::RangeRequest, chunk_bytes: usize) -> Self {
        Self::with_first_chunk(range, chunk_bytes, FIRST_CHUNK_KEYS)
    }

    /// Like [`Self::new`], with `keys` keys in the first chunk. A small number lets tests split
    /// small ranges.
    pub fn with_first_chunk(range: pb::RangeRequest, chunk_bytes: usize, keys: i64) -> Self {
        let is_resumable = range.sort_target() == pb::range_request::SortTarget::Key;
        Self {
            remaining_limit: (range.limit > 0).then_some(range.limit),
            remaining: range,
            chunk_keys: if is_resumable { keys } else { i64::MAX },
            chunk_bytes,
            header_and_count: None,
            ended: false,
        }
    }

    /// Returns whether the last chunk has been read.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Returns whether reading the next chunk visits at most `keys_max` keys. The first chunk at a
    /// past revision never qualifies, because reading it also counts all keys in the range.
    pub fn is_next_within(&self, keys_max: i64) -> bool {
        let is_counted = self.header_and_count.is_some() || self.remaining.revision <= 0;
        is_counted && self.chunk_keys <= keys_max
    }

    /// Reads the next chunk. Only the last chunk has a header, `more` and `count`. Fails if the
    /// range's revision has been compacted since the first chunk.
    pub fn next_chunk(
        &mut self,
        view: &View,
    ) -> Result<(Option<pb::ResponseHeader>, Listing), RequestError> {
        let remaining_limit = self.remaining_limit.unwrap_or(i64::MAX);
        self.remaining.limit = remaining_limit.min(self.chunk_keys);
        // The total number of keys in the range is counted only once, when the first chunk is read.
        let mut rows = if self.header_and_count.is_none() {
            let rows = view.list(&self.remaining)?;
            let header = rows.header();
            if self.remaining.revision <= 0 {
                self.remaining.revision = header.revision;
            }
            self.header_and_count = Some((header, rows.count));
            rows
        } else {
            view.list_uncounted(&self.remaining)?
        };
        if let Some(remaining_limit) = &mut self.remaining_limit {
            *remaining_limit -= rows.len() as i64;
        }
        self.ended = !rows.more || self.remaining_limit == Some(0);
        if let (false, Some(last)) = (self.ended, rows.last_key()) {
            self.remaining.key = [last, b"\0"].concat().into();
            self.resize(rows.encoded_len());
            rows.more = false;
            rows.count = 0;
            Ok((None, rows))
        } else {
            self.ended = true;
            let (header, count) = self
                .header_and_count
                .take()
                .expect("the first read stored the header");
            rows.count = count;
            Ok((Some(header), rows))
        }
    }

    fn resize(&mut self, bytes: usize) {
        if bytes < self.chunk_bytes / 2 {
            self.chunk_keys *= 2;
        } else if bytes > self.chunk_bytes * 2 {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::types::LeaseId;
    use crate::store::mvcc::Store;
    use crate::testing::requests::range_request;

    /// Streams the range and returns the keys of each chunk.
    fn chunk_keys_of(view: &View, range: pb::RangeRequest) -> Vec<Vec<String>> {
        let mut cursor = RangeCursor::new(range, 1 << 20);
        let mut chunks = Vec::new();
        while !cursor.ended {
            let chunk = cursor.next_chunk(view).unwrap().1.decode_all().unwrap();
            let keys = chunk.kvs.iter();
            let keys = keys.map(|kv| String::from_utf8_lossy(&kv.key).into_owned());
            chunks.push(keys.collect());
        }
        chunks
    }

    /// Returns a store, its 25 keys in ascending order, and a range request for all of them. The
    /// keys were written in descending order, so sorting by revision reverses them.
    fn fixture() -> (Store, Vec<String>, pb::RangeRequest) {
        let mut store = Store::new();
        let keys: Vec<String> = (0..25).map(|number| format!("k{number:02}")).collect();
        for key in keys.iter().rev() {
            let mut txn = store.begin();
            txn.put(key.as_bytes(), b"value", LeaseId(0));
            txn.end();
        }
        (store, keys, range_request("k", "l"))
    }

    #[test]
    fn keys_only_stream_does_not_modify_the_store() {
        let (store, keys, range) = fixture();
        let keys_only = pb::RangeRequest {
            keys_only: true,
            ..range
        };
        for _ in 0..2 {
            assert_eq!(
                chunk_keys_of(&store.view(), keys_only.clone()).concat(),
                keys
            );
        }
        store.check();
    }

    #[test]
    fn stream_with_sort_target_but_no_order_returns_each_key_once() {
        let (store, keys, range) = fixture();
        let by_key = chunk_keys_of(&store.view(), range.clone());
        assert_eq!((by_key.len(), by_key.concat()), (2, keys.clone()));
        let mut by_revision = pb::RangeRequest {
            sort_target: pb::range_request::SortTarget::Mod.into(),
            ..range
        };
        let newest_last: Vec<String> = keys.into_iter().rev().collect();
        let sorted = chunk_keys_of(&store.view(), by_revision.clone());
        assert_eq!(sorted.concat(), newest_last);
        by_revision.limit = 12;
        let sorted = chunk_keys_of(&store.view(), by_revision);
        assert_eq!(sorted.concat(), newest_last[..12]);
    }
}
