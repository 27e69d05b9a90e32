//! An LRU cache of responses to serializable range requests. Writes that pass through this proxy
//! invalidate the cache.
//!
//! The cache does not see other writes, so a cached response can be stale for up to [`ENTRY_TTL`].
//! In contrast, etcd's proxy serves a stale response for as long as clients keep requesting it.
//!
//! Responses are cached separately for each set of client credentials, because users have different
//! read permissions.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;

use super::upstream::Caller;

/// The maximum number of cached responses, which is the same as in etcd's proxy.
const ENTRIES_MAX: usize = 2048;
/// The size limit for a cached response plus its request and metadata. Larger responses are not
/// cached, because they are not worth the memory.
const ENTRY_BYTES_MAX: usize = 64 * 1024;
/// The lifetime of a cache entry. If data or permissions are changed without going through this
/// proxy, the cache can serve stale responses for up to this long.
const ENTRY_TTL: Duration = Duration::from_secs(5);

type CacheKey = (Caller, Vec<u8>);

/// A thread-safe LRU cache of range responses.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    by_key: HashMap<CacheKey, Entry>,
    /// The cache keys, ordered by last use. The first key is evicted when the cache is full.
    lru: BTreeMap<u64, CacheKey>,
    use_counter: u64,
    /// Incremented by every invalidation, so that a response requested before the invalidation is
    /// not cached after it.
    generation: u64,
    /// The highest revision compacted through this proxy.
    compacted: i64,
}

#[derive(Debug)]
struct Entry {
    response: pb::RangeResponse,
    key: Bytes,
    range_end: Bytes,
    /// The requested revision, or 0 for the latest. Writes invalidate only the cache entries that
    /// were requested at the latest revision.
    revision: i64,
    last_used: u64,
    /// The response may be as old as its request, so its lifetime starts then.
    requested_at: Instant,
}

/// The cache's invalidation count at the time of a lookup. After a miss, the caller reads from the
/// cluster and inserts the response into the cache. If the count has changed by then, a write raced
/// with that read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Generation {
    count: u64,
    looked_up_at: Instant,
}

/// A guard that evicts the responses that a write affects when it is dropped. They are therefore
/// evicted even if the RPC fails or is canceled, in which case the write may have been applied.
#[must_use]
pub(super) struct Invalidation<'a> {
    cache: &'a Cache,
    /// The written key ranges, or `None` if the write affects all responses.
    ranges: Option<Vec<(Bytes, Bytes)>>,
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        let Some(ranges) = &self.ranges else {
            return self.cache.evict_where(|_| true);
        };
        for (key, range_end) in ranges {
            self.cache.invalidate(key, range_end);
        }
    }
}

impl Cache {
    /// Returns the guard for a write to these `(key, range_end)` ranges.
    pub(super) fn invalidate_on_drop(&self, ranges: Vec<(Bytes, Bytes)>) -> Invalidation<'_> {
        Invalidation {
            cache: self,
            ranges: Some(ranges),
        }
    }

    /// Returns the guard for a write that changes permissions or unknown keys.
    pub(super) fn clear_on_drop(&self) -> Invalidation<'_> {
        Invalidation {
            cache: self,
            ranges: None,
        }
    }

    /// Returns the cached response, if any, and the number of times that the cache has been
    /// invalidated so far. After a miss, pass that number to [`Cache::insert`], which uses it to
    /// detect a write that raced with the read.
    pub(super) fn look_up(
        &self,
        caller: &Caller,
        request: &pb::RangeRequest,
    ) -> (Option<pb::RangeResponse>, Generation) {
        let mut entries = self.lock();
        let generation = Generation {
            count: entries.generation,
            looked_up_at: Instant::now(),
        };
        let lookup_key = cache_key(caller, request);
        (entries.get_and_touch(&lookup_key), generation)
    }

    /// Caches a response, unless it is too large or the cache has been invalidated since the lookup
    /// that returned `generation`.
    pub(super) fn insert(
        &self,
        caller: &Caller,
        request: &pb::RangeRequest,
        generation: Generation,
        response: &pb::RangeResponse,
    ) {
        let mut entries = self.lock();
        let is_compacted = request.revision > 0 && request.revision < entries.compacted;
        let lookup_key = cache_key(caller, request);
        let bytes = response.encoded_len() + lookup_key.1.len() + caller.size_bytes();
        let revision_of = |response: &pb::RangeResponse| {
            response.header.as_ref().map_or(0, |header| header.revision)
        };
        let existing = entries.by_key.get(&lookup_key);
        // A response from a lagging member must not replace a cached response with a newer
        // revision.
        let is_older = existing
            .is_some_and(|existing| revision_of(&existing.response) > revision_of(response));
        if entries.generation != generation.count
            || is_compacted
            || is_older
            || bytes > ENTRY_BYTES_MAX
        {
            return;
        }
        entries.use_counter += 1;
        let used = entries.use_counter;
        let entry = Entry {
            response: response.clone(),
            // A slice would keep the whole message in memory, including its unknown fields.
            key: Bytes::copy_from_slice(&request.key),
            range_end: Bytes::copy_from_slice(&request.range_end),
            revision: request.revision.max(0),
            last_used: used,
            requested_at: generation.looked_up_at,
        };
        if let Some(before) = entries.by_key.insert(lookup_key.clone(), entry) {
            entries.lru.remove(&before.last_used);
        }
        entries.lru.insert(used, lookup_key);
        if entries.lru.len() > ENTRIES_MAX
            && let Some((_, oldest)) = entries.lru.pop_first()
        {
            entries.by_key.remove(&oldest);
        }
    }

    /// Evicts the cached responses that a write to this key range could make stale. Only reads of
    /// the latest revision are affected.
    fn invalidate(&self, key: &[u8], range_end: &[u8]) {
        self.evict_where(|entry| {
            entry.revision == 0 && overlap((key, range_end), (&entry.key, &entry.range_end))
        });
    }

    /// Handles a compaction at `revision`. Evicts the cached responses that were read at an earlier
    /// revision.
    pub(super) fn compact(&self, revision: i64) {
        self.evict_where(|entry| entry.revision > 0 && entry.revision < revision);
        let mut entries = self.lock();
        entries.compacted = entries.compacted.max(revision);
    }

    /// Returns the number of cached responses.
    pub(super) fn len(&self) -> usize {
        self.lock().lru.len()
    }

    fn evict_where(&self, is_stale: impl Fn(&Entry) -> bool) {
        let mut entries = self.lock();
        let entries = &mut *entries;
        entries.generation += 1;
        let lru = &mut entries.lru;
        entries.by_key.retain(|_, entry| {
            let is_stale = is_stale(entry);
            if is_stale {
                lru.remove(&entry.last_used);
            }
            !is_stale
        });
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entries {
    fn get_and_touch(&mut self, lookup_key: &CacheKey) -> Option<pb::RangeResponse> {
        let entry = self.by_key.get_mut(lookup_key)?;
        if entry.requested_at.elapsed() > ENTRY_TTL {
            self.lru.remove(&entry.last_used);
            self.by_key.remove(lookup_key);
            return None;
        }
        self.use_counter += 1;
        let lookup_key = self.lru.remove(&entry.last_used)?;
        entry.last_used = self.use_counter;
        self.lru.insert(self.use_counter, lookup_key);
        Some(entry.response.clone())
    }
}

/// Builds the cache key. It ignores the `serializable` flag, so the response to a linearizable read
/// can serve later serializable reads.
fn cache_key(caller: &Caller, request: &pb::RangeRequest) -> CacheKey {
    let normalized = pb::RangeRequest {
        serializable: true,
        ..request.clone()
    };
    (caller.clone(), normalized.encode_to_vec())
}

/// Returns whether two `(key, range_end)` ranges have a key in common.
fn overlap(one: (&[u8], &[u8]), other: (&[u8], &[u8])) -> bool {
    let ends_after = |(first, end): (&[u8], &[u8]), key: &[u8]| match end {
        b"" => key <= first,
        b"\0" => true,
        end => key < end,
    };
    ends_after(one, other.0) && ends_after(other, one.0)
}

#[cfg(test)]
mod tests {
    use quorate_testkit::requests::range;

    use super::*;

    fn response_with_count(count: i64) -> pb::RangeResponse {
        pb::RangeResponse {
            count,
            ..pb::RangeResponse::default()
        }
    }

    fn cached_count(cache: &Cache, request: &pb::RangeRequest) -> Option<i64> {
        let (found, _) = cache.look_up(&Caller::default(), request);
        found.map(|response| response.count)
    }

    fn populate(cache: &Cache, request: &pb::RangeRequest, count: i64) {
        let caller = Caller::default();
        let (_, generation) = cache.look_up(&caller, request);
        cache.insert(&caller, request, generation, &response_with_count(count));
    }

    #[test]
    fn write_invalidates_overlapping_ranges() {
        let cache = Cache::default();
        let ranges = [
            range("a", ""),
            range("a", "c"),
            range("b", "\0"),
            range("c", "d"),
        ];
        for (number, request) in (1..).zip(&ranges) {
            populate(&cache, request, number);
        }
        cache.invalidate(b"b", b"");
        let remaining: Vec<_> = ranges
            .iter()
            .map(|request| cached_count(&cache, request))
            .collect();
        assert_eq!(remaining, [Some(1), None, None, Some(4)]);
        cache.invalidate(b"a", b"\0");
        assert_eq!(cache.len(), 0);
    }

    #[test]
    fn response_requested_before_a_write_is_not_cached() {
        let cache = Cache::default();
        let (caller, request) = (Caller::default(), range("a", ""));
        let (_, generation) = cache.look_up(&caller, &request);
        cache.invalidate(b"a", b"");
        cache.insert(&caller, &request, generation, &response_with_count(1));
        assert_eq!(cached_count(&cache, &request), None);
    }

    #[test]
    fn an_entry_holds_neither_a_large_token_nor_the_buffer_of_its_request() {
        let cache = Cache::default();
        let buffer = Bytes::from(b"a and its unknown fields".to_vec());
        let request = pb::RangeRequest {
            key: buffer.slice(..1),
            ..pb::RangeRequest::default()
        };
        let call = quorate_testkit::requests::with_token(&"t".repeat(ENTRY_BYTES_MAX), ());
        let caller = Caller::from_metadata(call.metadata());
        let (_, generation) = cache.look_up(&caller, &request);
        cache.insert(&caller, &request, generation, &response_with_count(1));
        assert_eq!(cache.len(), 0);
        populate(&cache, &request, 1);
        drop(request);
        assert!(cache.len() == 1 && buffer.is_unique());
    }

    #[test]
    fn older_response_does_not_replace_a_newer_one() {
        let cache = Cache::default();
        let (caller, request) = (Caller::default(), range("a", ""));
        let (_, generation) = cache.look_up(&caller, &request);
        for revision in [5, 4] {
            let header = pb::ResponseHeader {
                revision,
                ..pb::ResponseHeader::default()
            };
            let response = pb::RangeResponse {
                header: Some(header),
                ..response_with_count(revision)
            };
            cache.insert(&caller, &request, generation, &response);
        }
        assert_eq!(cached_count(&cache, &request), Some(5));
    }

    #[test]
    fn entries_expire_by_the_age_of_their_request() {
        let cache = Cache::default();
        let (caller, request) = (Caller::default(), range("a", ""));
        let (_, mut generation) = cache.look_up(&caller, &request);
        generation.looked_up_at -= ENTRY_TTL * 2;
        cache.insert(&caller, &request, generation, &response_with_count(1));
        assert_eq!(cached_count(&cache, &request), None);
        assert_eq!(cache.len(), 0);
    }

    #[test]
    fn least_recently_used_entry_is_evicted() {
        let cache = Cache::default();
        for number in 0..ENTRIES_MAX {
            populate(&cache, &range(&format!("{number}"), ""), 1);
        }
        assert_eq!(cached_count(&cache, &range("0", "")), Some(1));
        populate(&cache, &range("one more", ""), 1);
        assert_eq!(cache.len(), ENTRIES_MAX);
        assert_eq!(cached_count(&cache, &range("0", "")), Some(1));
        assert_eq!(cached_count(&cache, &range("1", "")), None);
    }

    #[test]
    fn old_revisions_outlive_writes_until_they_are_compacted() {
        let cache = Cache::default();
        let request = pb::RangeRequest {
            revision: 5,
            ..range("a", "")
        };
        populate(&cache, &request, 1);
        cache.invalidate(b"a", b"");
        assert_eq!(cached_count(&cache, &request), Some(1));
        cache.compact(6);
        assert_eq!(cached_count(&cache, &request), None);
    }
}
