//! Tests of unusual Raft entries: which ones a member proposes, and which ones it can apply.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::{encode_entry, read};
use tonic::{Code, Status};

use crate::cluster::has;
use crate::log_entries::{append, of_put, put};
use crate::support::Member;

/// Builds a transaction that holds a put inside `depth` nested transactions.
fn nested_txn(key: &str, depth: usize) -> pb::TxnRequest {
    let txn = |request| pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(request),
        }],
        ..pb::TxnRequest::default()
    };
    let innermost = txn(Request::RequestPut(put(key)));
    (0..depth).fold(innermost, |inner, _| txn(Request::RequestTxn(inner)))
}

/// Encodes the Raft entry for `nested_txn(key, depth)` iteratively, because recursion could
/// overflow the stack.
fn deep_entry(key: &str, depth: usize) -> Bytes {
    // Protobuf field numbers of `RequestOp.request_txn`, `TxnRequest.success` and
    // `InternalRaftRequest.txn`.
    let (request_txn_field, success_field, txn_field) = (4, 2, 6);
    let request_put_field = 2;
    let mut reversed = put(key).encode_to_vec();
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

async fn send_txn(member: &Member, txn: pb::TxnRequest) -> Result<(), Status> {
    member.kv().await.txn(txn).await.map(drop)
}

#[tokio::test]
async fn nested_transaction_is_applied_or_rejected_without_crashing_the_member() {
    let too_many = "etcdserver: too many operations in txn request";
    let mut member = Member::alone();
    for depth in [0, 48, 49, 127] {
        send_txn(&member, nested_txn(&depth.to_string(), depth))
            .await
            .unwrap();
    }
    for depth in [128, 253, 254, 255, 1_000] {
        let rejected = send_txn(&member, nested_txn("deeper", depth))
            .await
            .unwrap_err();
        assert_eq!(
            (rejected.code(), rejected.message()),
            (Code::InvalidArgument, too_many)
        );
    }
    assert!(member.terminate().success());
    let mut member = member.with(&["--max-txn-ops", "10000"]);
    member.start();
    send_txn(&member, nested_txn("254", 254)).await.unwrap();
    let rejected = send_txn(&member, nested_txn("deeper", 255))
        .await
        .unwrap_err();
    assert_eq!(
        (rejected.code(), rejected.message()),
        (Code::InvalidArgument, too_many)
    );
    member.kill();
    member.start();
    for key in ["0", "48", "49", "127", "254"] {
        assert!(has(&member, key, false).await, "{key}");
    }
    assert!(!has(&member, "deeper", false).await);
}

#[tokio::test]
async fn entries_that_etcd_accepts_are_applied() {
    let mut member = Member::alone();
    member.kill();
    let stray = [&encode_entry(of_put("stray"))[..], b"\x20\x01"].concat();
    let deepest = (read::LEVELS_MAX_OF_GO as usize - 4) / 2;
    let deep = deep_entry("deep", deepest);
    append(&member, &[stray.into(), deep]);
    member.start();
    // The `stray` entry has the `put` field twice: first with the correct wire type, then with a
    // wrong one. Like Go's decoder, the member must skip the second.
    assert!(has(&member, "stray", false).await);
    assert!(has(&member, "deep", false).await);
}
