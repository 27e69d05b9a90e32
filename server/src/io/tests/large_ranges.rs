//! Tests large range responses, which are encoded incrementally while they are sent.

use futures_util::StreamExt as _;
use quorate_core::primitives::types::LeaseId;
use quorate_core::store::mvcc::Store;
use quorate_proto::etcdserverpb as pb;
use tonic::codec::CompressionEncoding::Gzip;

use super::EchoServer;
use crate::event_loop::tests::state_with_store;
use crate::state::Limits;

const KEYS: usize = 3_000;

/// Returns a store whose values are file-backed. Half of them are cold.
fn store() -> Store {
    let mut store = Store::new();
    for number in 0..KEYS {
        let value = format!(" object {number}").repeat(number % 400);
        let mut txn = store.begin();
        txn.put(
            format!("k{number:04}").as_bytes(),
            value.as_bytes(),
            LeaseId(0),
        );
        txn.end();
    }
    quorate_core::testing::evict_all(&store.view());
    assert!(store.view().has_out_of_line_values());
    store
}

fn ranges() -> [pb::RangeRequest; 5] {
    let all = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        serializable: true,
        ..Default::default()
    };
    [
        all.clone(),
        pb::RangeRequest {
            limit: 700,
            ..all.clone()
        },
        pb::RangeRequest {
            limit: 5,
            ..all.clone()
        },
        pb::RangeRequest {
            keys_only: true,
            ..all.clone()
        },
        pb::RangeRequest {
            sort_order: pb::range_request::SortOrder::Descend.into(),
            revision: 2_000,
            ..all
        },
    ]
}

#[tokio::test]
async fn incremental_and_buffered_encoding_agree() {
    let store = store();
    let echo = EchoServer::with_state(1, state_with_store(store.view(), Limits::default()));
    let plain = echo.client().await.max_decoding_message_size(usize::MAX);
    // The server encodes a gzip-compressed response all at once. This second client therefore tests
    // the code path that does not encode incrementally.
    let compressed = plain.clone().send_compressed(Gzip).accept_compressed(Gzip);
    for range in ranges() {
        let expected = store.view().range(&range).unwrap();
        for mut client in [plain.clone(), compressed.clone()] {
            let response = client.range(range.clone()).await.unwrap();
            let response = response.into_inner();
            assert_eq!(response.kvs, expected.kvs);
            assert_eq!(
                (response.more, response.count),
                (expected.more, expected.count)
            );
            let revision = response.header.map(|header| header.revision);
            assert_eq!(revision, Some(1 + KEYS as i64));
        }
    }
}

#[tokio::test]
async fn range_stream_returns_the_whole_range() {
    let store = store();
    let echo = EchoServer::with_state(1, state_with_store(store.view(), Limits::default()));
    let plain = echo.client().await.max_decoding_message_size(usize::MAX);
    let compressed = plain.clone().send_compressed(Gzip).accept_compressed(Gzip);
    for range in &ranges()[..4] {
        let expected = store.view().range(range).unwrap();
        for mut client in [plain.clone(), compressed.clone()] {
            let stream = client.range_stream(range.clone()).await;
            let mut stream = stream.unwrap().into_inner();
            let mut merged = pb::RangeResponse::default();
            while let Some(chunk) = stream.next().await {
                let chunk = chunk.unwrap().range_response;
                let chunk = chunk.unwrap();
                merged.kvs.extend(chunk.kvs);
                (merged.more, merged.count) = (chunk.more, chunk.count);
            }
            assert_eq!(merged.kvs, expected.kvs);
            assert_eq!((merged.more, merged.count), (expected.more, expected.count));
        }
    }
}
