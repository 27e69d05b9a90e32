//! Tests of directory listing against a mock KV server. The mock can inflate the key counts that it
//! reports, so that a small set of keys exercises the code for very large directories.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::*;
use crate::console::mock_kv::{MockKv, REVISION};

/// Lists the direct children of `prefix` by scanning every key. Tests use this list as the expected
/// result.
fn model_entries(mock: &MockKv, prefix: &[u8], separator: &[u8]) -> Vec<Vec<u8>> {
    let suffixes = mock.keys.iter().filter_map(|key| key.strip_prefix(prefix));
    let entries: BTreeSet<_> = suffixes
        .map(|rest| child_entry(rest, separator).to_vec())
        .collect();
    entries.into_iter().collect()
}

/// Returns all entries of a directory, following pagination.
async fn list_all(client: &Client, prefix: &[u8], separator: &[u8]) -> Vec<Vec<u8>> {
    let mut request = ListRequest {
        prefix: prefix.to_vec(),
        separator: separator.to_vec(),
        ..ListRequest::default()
    };
    let mut entries = Vec::new();
    // A response for a large directory also includes the directory's first key, which the caller
    // can cache. Make one request to obtain that key, and pass the key in the requests below.
    // Passing the key must not change the results.
    let initial = list(client, &request).await.unwrap();
    request.first = initial.first;
    loop {
        let listing = list(client, &request).await.unwrap();
        assert_eq!(listing.revision, REVISION);
        entries.extend(listing.entries);
        if !listing.has_more {
            return entries;
        }
        request.revision = listing.revision;
        request.after = entries.last().cloned();
    }
}

#[tokio::test]
async fn listing_matches_the_model_for_random_keys() {
    // Build keys from bytes that are likely to hit edge cases: the separator `/`, the adjacent
    // bytes `.` and `0`, two letters, and the extremes 0x00 and 0xff.
    let alphabet = b"//ab0./\xff\0";
    let mut state = 11_u64;
    let mut sample = |bound: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) as usize % bound
    };
    for round in 0..12 {
        let key = |_| {
            (0..=sample(6))
                .map(|_| alphabet[sample(alphabet.len())])
                .collect()
        };
        let count_inflation = if round % 2 == 0 { 0 } else { 1 << 20 };
        let mock = MockKv::new((0..40 << (round % 4)).map(key), count_inflation);
        let client = mock.serve().await;
        for (prefix, separator) in [
            (&b""[..], &b"/"[..]),
            (b"/", b"/"),
            (b"a", b"/"),
            (b"a/", b"/"),
            (b"\xff", b"/"),
            (b"", b"\xff"),
            (b"", b"//"),
        ] {
            let expected = model_entries(&mock, prefix, separator);
            let found = list_all(&client, prefix, separator).await;
            assert_eq!(
                found, expected,
                "prefix {prefix:?}, separator {separator:?}, keys {:?}",
                mock.keys
            );
        }
    }
}

#[tokio::test]
async fn large_subdirectories_are_skipped() {
    let key = |number| {
        let (region, device) = (number / 100, number % 100);
        format!("/fleet/region-{region:03}/device-{device:05}").into_bytes()
    };
    let mock = MockKv::new((0..10_000).map(key), 1 << 20);
    let client = mock.serve().await;
    let entries = list_all(&client, b"/fleet/", b"/").await;
    assert_eq!(entries.len(), 100);
    assert_eq!(entries[99], b"region-099/");
    // `first` tells `list` the directory's first key. `list` must then avoid any range request that
    // spans the whole directory, because the server would have to count all 10,000 keys.
    mock.widest_range.store(0, Ordering::Relaxed);
    let request = ListRequest {
        prefix: b"/fleet/".to_vec(),
        separator: b"/".to_vec(),
        first: Some(key(0)),
        ..ListRequest::default()
    };
    let listing = list(&client, &request).await.unwrap();
    assert_eq!(listing.entries[..2], entries[..2]);
    let widest = mock.widest_range.load(Ordering::Relaxed);
    assert!(widest < 1000, "{widest} keys in one range");
}

#[test]
fn an_entry_ends_with_the_first_separator() {
    assert_eq!(child_entry(b"a/b/c", b"/"), b"a/");
    assert_eq!(child_entry(b"a", b"/"), b"a");
    assert_eq!(child_entry(b"", b"/"), b"");
    assert_eq!(child_entry(b"/a", b"/"), b"/");
    assert_eq!(child_entry(b"a::b", b"::"), b"a::");
}

#[test]
fn horizons_increase_and_stay_within_the_directory() {
    let anchor = b"/fleet/region-0070".to_vec();
    let mut cursor = Cursor {
        from: anchor.clone(),
        anchor,
        widening: 0,
        horizons_left: usize::MAX,
    };
    let first = cursor.horizon(7).unwrap();
    assert_eq!(
        first, b"/fleet/region-009",
        "the first horizon includes the next subdirectory"
    );
    let mut last = first.clone();
    cursor.advance_to(first);
    while let Some(horizon) = cursor.horizon(7) {
        assert!(horizon > last, "{horizon:?} after {last:?}");
        assert!(horizon.starts_with(b"/fleet/"), "{horizon:?}");
        last = horizon.clone();
        cursor.advance_to(horizon);
    }
}
