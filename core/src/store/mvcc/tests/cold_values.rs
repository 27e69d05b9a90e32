//! Tests of file-backed values that are not in the page cache.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use super::{history, put, range};
use crate::primitives::disk::{Content, Pager};
use crate::primitives::error::RequestError;
use crate::primitives::types::{Index, Revision};
use crate::store::mvcc::{BackingFile, Budget, Store};
use crate::store::watch::{Hub, HubConfig};

/// A device on which the values that start with `c` are cold, and those with `u` are unreadable.
/// A background load never ends.
#[derive(Default)]
struct Device {
    blocking_reads: AtomicUsize,
    /// Whether a value was prefetched, by its first letter.
    prefetched: [AtomicBool; 26],
}

impl Pager for Device {
    fn is_cached(&self, part: &[u8]) -> bool {
        !b"cu".contains(&part[0])
    }

    fn load(&self, part: &[u8]) -> bool {
        self.blocking_reads.fetch_add(1, Ordering::Relaxed);
        part[0] != b'u'
    }

    fn load_in_background(&self, _: &[u8]) -> bool {
        true
    }
}

/// Returns a store in which the keys `a`, `c` and `u` have file-backed values of the same letter.
fn store() -> (Store, Arc<Device>) {
    let mut store = Store::new();
    for key in ["a", "c", "u"] {
        put(&mut store, key, &key.repeat(200));
    }
    let mut bytes = Bytes::from_iter(history(&store).into_iter().flat_map(|it| it.key_value));
    let device = Arc::<Device>::default();
    let content = Content::from(bytes.clone()).with_pager(Arc::<Device>::clone(&device));
    let prefetching = Arc::clone(&device);
    let content = content.with_prefetch(move |part| {
        prefetching.prefetched[usize::from(part[0] - b'a')].store(true, Ordering::Relaxed);
    });
    let rows = history(&store).into_iter().map(|mut row| {
        row.key_value = bytes.split_to(row.key_value.len());
        Ok::<_, Infallible>(row)
    });
    let file = BackingFile::new("file", content, Index(1));
    (
        Store::restore_from(Some(&file), rows, None, None)
            .unwrap()
            .0,
        device,
    )
}

#[test]
fn nonblocking_reads_stop_at_a_cold_value() {
    let (store, device) = store();
    let (view, request) = (store.view(), range("a", "d"));
    assert!(view.range_if_cached(&range("a", "")).unwrap().is_some());
    assert_eq!(view.range_if_cached(&request), Ok(None));
    let (mut listing, mut out) = (view.list(&request).unwrap(), Vec::new());
    listing.encode_cached_into(&mut out, usize::MAX).unwrap();
    assert_eq!(
        (listing.len(), device.blocking_reads.load(Ordering::Relaxed)),
        (1, 0)
    );
    listing.encode_into(&mut out, usize::MAX).unwrap();
    assert_eq!(
        (listing.len(), device.blocking_reads.load(Ordering::Relaxed)),
        (0, 1)
    );
}

#[test]
fn applying_pauses_for_a_cold_value_only_if_it_needs_it() {
    let (mut store, device) = store();
    let budget = || Budget::new(100);
    let compare = pb::Compare {
        key: "c".into(),
        target: pb::compare::CompareTarget::Value.into(),
        ..Default::default()
    };
    assert!(
        store
            .poll_compare(&compare, &mut None, &mut budget())
            .is_pending()
    );
    let mut txn = store.begin();
    assert!(txn.poll_get(b"c", true, &mut budget()).is_pending());
    assert!(txn.poll_get(b"c", false, &mut budget()).is_ready());
    let mut request = range("a", "d");
    assert!(
        txn.poll_range(&request, &mut None, &mut budget())
            .is_pending()
    );
    request.keys_only = true;
    assert!(
        txn.poll_range(&request, &mut None, &mut budget())
            .is_ready()
    );
    request.set_sort_target(pb::range_request::SortTarget::Value);
    assert!(
        txn.poll_range(&request, &mut None, &mut budget())
            .is_pending()
    );
    assert_eq!(device.blocking_reads.load(Ordering::Relaxed), 0);
}

#[test]
fn watches_wait_for_cold_values_without_blocking_and_prefetch_the_next() {
    for start_revision in [0, 1] {
        let (mut store, device) = store();
        let (view, now) = (store.view(), crate::primitives::types::Time(0));
        let mut hub = Hub::new(HubConfig {
            response_bytes_max: 1000,
            progress_interval: std::time::Duration::from_secs(600),
            seed: 7,
        });
        let stream = hub.open(now);
        let create = pb::WatchCreateRequest {
            key: "c".into(),
            range_end: "v".into(),
            prev_kv: true,
            start_revision,
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        hub.handle(now, stream, pb::WatchRequest { request_union }, &view);
        assert!(hub.next(stream, &view).unwrap().response.created);
        for key in ["c", "a", "u"] {
            put(&mut store, key, "new");
        }
        hub.advance(now, &view);
        assert_eq!(
            (
                hub.next(stream, &view).map(|it| it.response),
                hub.deadline()
            ),
            (None, now)
        );
        let is_prefetched =
            |letter: u8| device.prefetched[usize::from(letter - b'a')].load(Ordering::Relaxed);
        assert_eq!([b'a', b'u'].map(is_prefetched), [false, true]);
        assert_eq!(device.blocking_reads.load(Ordering::Relaxed), 0);
    }
}

#[test]
fn an_unreadable_value_is_reported_for_repair() {
    let (store, _) = store();
    let error = store.view().range(&range("u", "")).unwrap_err();
    assert!(
        matches!(&error, RequestError::DamagedValue { damage, .. } if damage.problem.contains("cannot be read"))
    );
    assert_eq!(store.view().hash_kv(Revision(0)), Err(error));
    assert_eq!(store.damage().count(), 1);
}
