//! Answers to large ranges, which are made while they are sent.

use futures_util::StreamExt as _;
use quorate_core::mvcc::Store;
use quorate_core::types::LeaseId;
use quorate_proto::etcdserverpb as pb;
use tonic::codec::CompressionEncoding::Gzip;

use super::Echo;
use crate::event_loop::tests::state_of;
use crate::state::Limits;

const KEYS: usize = 3_000;

/// Objects that are packed, but the newest ones.
fn store() -> Store {
    let mut store = Store::new();
    for number in 0..KEYS {
        let value = format!("object {number} ").repeat(number % 400);
        let mut txn = store.begin();
        txn.put(
            format!("k{number:04}").as_bytes(),
            value.as_bytes(),
            LeaseId(0),
        );
        txn.end();
    }
    let mut packer = store.view().packer().eager();
    while packer.step() {}
    assert!(store.view().has_packed());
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
async fn a_large_answer_is_the_same_in_pieces_and_whole() {
    let store = store();
    let echo = Echo::with_state(1, state_of(store.view(), Limits::default()));
    let plain = echo.client().await.max_decoding_message_size(usize::MAX);
    // Compressed answers are made whole.
    let compressed = plain.clone().send_compressed(Gzip).accept_compressed(Gzip);
    for range in ranges() {
        let wanted = store.view().range(&range).expect("it is legal");
        for mut client in [plain.clone(), compressed.clone()] {
            let answer = client.range(range.clone()).await.expect("it is legal");
            let answer = answer.into_inner();
            assert_eq!(answer.kvs, wanted.kvs);
            assert_eq!((answer.more, answer.count), (wanted.more, wanted.count));
            let revision = answer.header.map(|header| header.revision);
            assert_eq!(revision, Some(1 + KEYS as i64));
        }
    }
}

#[tokio::test]
async fn a_stream_has_all_of_a_range_and_ends_well() {
    let store = store();
    let echo = Echo::with_state(1, state_of(store.view(), Limits::default()));
    let plain = echo.client().await.max_decoding_message_size(usize::MAX);
    let compressed = plain.clone().send_compressed(Gzip).accept_compressed(Gzip);
    for range in &ranges()[..4] {
        let wanted = store.view().range(range).expect("it is legal");
        for mut client in [plain.clone(), compressed.clone()] {
            let stream = client.range_stream(range.clone()).await;
            let mut stream = stream.expect("it is legal").into_inner();
            let mut merged = pb::RangeResponse::default();
            while let Some(chunk) = stream.next().await {
                let chunk = chunk.expect("no error").range_response;
                let chunk = chunk.expect("a chunk holds a range");
                merged.kvs.extend(chunk.kvs);
                (merged.more, merged.count) = (chunk.more, chunk.count);
            }
            assert_eq!(merged.kvs, wanted.kvs);
            assert_eq!((merged.more, merged.count), (wanted.more, wanted.count));
        }
    }
}
