//! Tests of unusual Raft entries: which ones a member proposes, and which ones it can apply.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::{etcdserverpb as pb, read};
use quorate_server::disk::MmapDisk;
use quorate_testkit::{Member, requests, wal};
use tonic::{Code, Status};

use crate::assert_rejected;

/// Builds a transaction with `depth` levels of nested transactions inside it. The innermost
/// transaction holds one put.
fn nested_txn(key: &str, depth: usize) -> pb::TxnRequest {
    let txn = |request| requests::txn([request]);
    let innermost = txn(Request::RequestPut(requests::put(key, "v")));
    (0..depth).fold(innermost, |inner, _| txn(Request::RequestTxn(inner)))
}

/// Encodes the Raft entry payload for `nested_txn(key, depth)`. It works from the innermost message
/// outward in a loop, because recursive encoding could overflow the stack.
fn deep_entry(key: &str, depth: usize) -> Bytes {
    // Protobuf field numbers of `RequestOp.request_txn`, `TxnRequest.success` and
    // `InternalRaftRequest.txn`.
    let (request_txn_field, success_field, txn_field) = (4, 2, 6);
    let request_put_field = 2;
    let mut reversed = requests::put(key, "v").encode_to_vec();
    reversed.reverse();
    let mut wrap = |number: u8| {
        let mut length = Vec::new();
        prost::encode_length_delimiter(reversed.len(), &mut length).unwrap();
        reversed.extend(length.iter().rev());
        reversed.push(number << 3 | 2);
    };
    wrap(request_put_field);
    wrap(success_field);
    for _ in 0..depth {
        wrap(request_txn_field);
        wrap(success_field);
    }
    wrap(txn_field);
    reversed.reverse();
    reversed.into()
}

async fn send_nested(member: &Member, key: &str, depth: usize) -> Result<(), Status> {
    member.kv().txn(nested_txn(key, depth)).await.map(drop)
}

#[tokio::test]
async fn nested_transaction_is_applied_or_rejected_without_crashing_the_member() {
    let message = "etcdserver: too many operations in txn request";
    let too_many = (Code::InvalidArgument, message);
    let mut member = Member::single().started();
    for depth in [0, 48, 49, 127] {
        send_nested(&member, &depth.to_string(), depth)
            .await
            .unwrap();
    }
    for depth in [128, 253, 254, 255, 1_000] {
        assert_rejected(send_nested(&member, "deeper", depth).await, too_many);
    }
    member.terminate();
    let mut member = member.with_args(&["--max-txn-ops", "10000"]).started();
    send_nested(&member, "254", 254).await.unwrap();
    assert_rejected(send_nested(&member, "deeper", 255).await, too_many);
    member.kill();
    member.start();
    for key in ["0", "48", "49", "127", "254"] {
        assert!(member.has_key(key).await, "{key}");
    }
    assert!(!member.has_key("deeper").await);
}

#[tokio::test]
async fn entries_that_etcd_accepts_are_applied() {
    let mut member = Member::single().started();
    member.kill();
    let stray = [&wal::put_payload("stray")[..], b"\x20\x01"].concat();
    let deepest = (read::LEVELS_MAX_OF_GO as usize - 4) / 2;
    let deep = deep_entry("deep", deepest);
    wal::append(
        MmapDisk::open(&member.data_dir).unwrap(),
        &[stray.into(), deep],
    );
    member.start();
    // The entry that writes the key `stray` contains the protobuf field `put` twice: first with the
    // correct wire type, then with a wrong wire type. Like etcd's Go decoder, the member must skip
    // the second occurrence and apply the put.
    assert!(member.has_key("stray").await);
    assert!(member.has_key("deep").await);
}
