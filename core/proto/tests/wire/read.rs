//! Tests that unusual messages decode exactly as they do in Go.

use bytes::Bytes;
use prost::Message;
use quorate_proto::encode_entry;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    InternalRaftRequest, PutRequest, RequestHeader, RequestOp, ResponseOp, TxnRequest, TxnResponse,
    WatchRequest,
};
use quorate_proto::read::{Fields, LEVELS_MAX, ReadError, decode};

use crate::vectors::unhex;

/// Differential test against google.golang.org/protobuf 1.36.11 with etcd 3.7.4's types. Each line
/// of `go_reads.txt` holds four columns: a message type, a random input, Go's verdict (`read` or
/// `refused`), and Go's re-encoding of the message without its unknown fields.
///
/// Of the input fields whose number the message type defines, half deliberately have the wrong wire
/// type.
#[test]
fn random_inputs_decode_as_in_go() {
    let mut mismatches = Vec::new();
    for line in include_str!("../go_reads.txt").lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let bytes = unhex(fields[1]);
        let read = match fields[0] {
            "InternalRaftRequest" => reencode::<InternalRaftRequest>(bytes),
            "TxnRequest" => reencode::<TxnRequest>(bytes),
            "TxnResponse" => reencode::<TxnResponse>(bytes),
            "WatchRequest" => reencode::<WatchRequest>(bytes),
            other => panic!("unknown message type {other}"),
        };
        if read != (fields[2] == "read").then(|| unhex(fields[3]).to_vec()) {
            mismatches.push(format!("{line}: {read:02x?}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

fn reencode<M: Fields>(bytes: Bytes) -> Option<Vec<u8>> {
    decode::<M>(bytes)
        .ok()
        .map(|message| message.encode_to_vec())
}

#[test]
fn field_with_the_wrong_wire_type_is_skipped() {
    let put = PutRequest {
        key: "k".into(),
        value: "v".into(),
        ..PutRequest::default()
    };
    let with_stray = [&put.encode_to_vec()[..], b"\x08\x01"].concat();
    assert!(
        PutRequest::decode(&with_stray[..]).is_err(),
        "prost alone rejects this input"
    );
    assert_eq!(decode(with_stray), Ok(put));
}

#[test]
fn fallback_decoder_does_not_copy_bytes_fields() {
    let bytes = Bytes::from_static(b"\x0a\x03key\x12\x05value\x08\x01");
    let put: PutRequest = decode(bytes.clone()).unwrap();
    assert!(bytes.as_ptr_range().contains(&put.key.as_ptr()));
    assert!(bytes.as_ptr_range().contains(&put.value.as_ptr()));
}

#[test]
fn nested_transactions_are_read_up_to_the_limit() {
    let deepest = LEVELS_MAX as usize / 2 - 1;
    for depth in [0, 48, 49, 127, 128, deepest] {
        let txn: TxnRequest = decode(nested(2, 4, depth)).unwrap();
        let mut innermost = &txn;
        for _ in 0..depth {
            let Some(Request::RequestTxn(inner)) = &innermost.success[0].request else {
                panic!("no transaction in {innermost:?}");
            };
            innermost = inner;
        }
        assert!(innermost.success.is_empty());
        assert_eq!(txn.encode_to_vec(), nested(2, 4, depth));
        let response: TxnResponse = decode(nested(3, 4, depth)).unwrap();
        assert_eq!(response.encode_to_vec(), nested(3, 4, depth));
    }
    for depth in [deepest + 1, 100_000] {
        assert_eq!(
            decode::<TxnRequest>(nested(2, 4, depth)),
            Err(ReadError::TooDeep)
        );
    }
}

#[test]
fn encode_entry_is_equivalent_to_prost() {
    for line in include_str!("../go_reads.txt").lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        if fields[2] == "refused" {
            continue;
        }
        let request = match fields[0] {
            "InternalRaftRequest" => decode(unhex(fields[1])).unwrap(),
            "TxnRequest" => InternalRaftRequest {
                txn: Some(decode(unhex(fields[1])).unwrap()),
                header: Some(RequestHeader {
                    id: 7,
                    ..RequestHeader::default()
                }),
                ..InternalRaftRequest::default()
            },
            _ => continue,
        };
        // `encode_entry` might write the fields in a different order than prost does, so the bytes
        // cannot be compared. Compare the encoded length and the decoded request instead.
        let written = encode_entry(request.clone());
        assert_eq!(written.len(), request.encoded_len());
        assert_eq!(decode(written), Ok(request));
    }
}

#[test]
fn deeply_nested_entry_with_many_keys_round_trips() {
    // The puts are wrapped in 250 nested transactions, which makes 500 levels of protobuf messages.
    // prost's own encoder would be slow on this input, because it recomputes the length of every
    // put at each level.
    let put = |key: usize| RequestOp {
        request: Some(Request::RequestPut(PutRequest {
            key: key.to_string().into(),
            ..PutRequest::default()
        })),
    };
    let mut txn = TxnRequest {
        success: (0..20_000).map(put).collect(),
        ..TxnRequest::default()
    };
    for _ in 0..250 {
        txn = TxnRequest {
            success: vec![RequestOp {
                request: Some(Request::RequestTxn(txn)),
            }],
            ..TxnRequest::default()
        };
    }
    let request = InternalRaftRequest {
        txn: Some(txn),
        ..InternalRaftRequest::default()
    };
    assert_eq!(decode(encode_entry(request.clone())), Ok(request));
}

#[test]
fn nested_helper_matches_prost_encoding() {
    // The other tests build their input with `nested` and hard-coded field numbers. Check that
    // those numbers produce the same bytes as prost.
    let txn = TxnRequest {
        success: vec![RequestOp {
            request: Some(Request::RequestTxn(TxnRequest::default())),
        }],
        ..TxnRequest::default()
    };
    assert_eq!(txn.encode_to_vec(), nested(2, 4, 1));
    let response = TxnResponse {
        responses: vec![ResponseOp {
            response: Some(Response::ResponseTxn(TxnResponse::default())),
        }],
        ..TxnResponse::default()
    };
    assert_eq!(response.encode_to_vec(), nested(3, 4, 1));
}

#[test]
fn unknown_groups_are_skipped_without_recursion() {
    let groups = |depth: usize| [vec![0x7b; depth], vec![0x7c; depth]].concat();
    assert_eq!(decode(groups(10_000)), Ok(PutRequest::default()));
    assert_eq!(
        decode::<PutRequest>(groups(10_001)),
        Err(ReadError::TooDeep)
    );
    assert_eq!(
        decode::<PutRequest>(groups(1_000_000)),
        Err(ReadError::TooDeep)
    );
    assert!(
        decode::<PutRequest>(vec![0x7b; 200]).is_err(),
        "unterminated groups must be rejected"
    );
}

/// Encodes a `TxnRequest` or `TxnResponse` that contains `depth` nested levels of its own type.
/// `list` is the field number of the message's list of operations. `oneof` is the field number
/// under which an operation holds the next level.
fn nested(list: u8, oneof: u8, depth: usize) -> Vec<u8> {
    let mut reversed = Vec::new();
    for _ in 0..depth {
        for field in [oneof, list] {
            let mut length = Vec::new();
            prost::encode_length_delimiter(reversed.len(), &mut length).unwrap();
            reversed.extend(length.iter().rev());
            reversed.push(field << 3 | 2);
        }
    }
    reversed.reverse();
    reversed
}
