//! Linear-time encoding of Raft entries, by writing transactions back to front.
//!
//! prost recomputes the length of a nested message at every level, so its encoding time is
//! proportional to the message's size multiplied by its nesting depth. That matters because any
//! client can send a deeply nested transaction. This module encodes in reverse, so each message's
//! length is already known when its header is written.

use prost::Message;

use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::{InternalRaftRequest, RequestOp, TxnRequest};

/// The maximum size of a protobuf field's header: a one-byte tag (enough for field numbers below
/// 16), plus the field's length as a varint.
const HEADER_BYTES_MAX: usize = 11;

const TXN_IN_ENTRY: u8 = 6;
const TXN_COMPARE: u8 = 1;
const TXN_SUCCESS: u8 = 2;
const TXN_FAILURE: u8 = 3;
const OPERATION_RANGE: u8 = 1;
const OPERATION_PUT: u8 = 2;
const OPERATION_DELETE_RANGE: u8 = 3;
const OPERATION_TXN: u8 = 4;

/// Encodes a request as the data of a Raft entry. Encoding takes time proportional to the request's
/// size, even if the request contains deeply nested transactions.
pub fn encode_entry(mut request: InternalRaftRequest) -> Vec<u8> {
    let Some(txn) = request.txn.take() else {
        return request.encode_to_vec();
    };
    let other_fields_len = request.encoded_len();
    let capacity = HEADER_BYTES_MAX + txn.encoded_len() + other_fields_len;
    let mut encoder = ReverseEncoder {
        buffer: vec![0; capacity],
        start: capacity,
    };
    encoder.prepend_message(&request);
    encoder.prepend_txn(&txn);
    encoder.prepend_header(TXN_IN_ENTRY, capacity - other_fields_len);
    encoder.buffer.split_off(encoder.start)
}

/// A protobuf encoder that fills its buffer from back to front.
struct ReverseEncoder {
    buffer: Vec<u8>,
    /// The offset in `buffer` at which the encoded bytes start. It decreases as bytes are
    /// prepended.
    start: usize,
}

impl ReverseEncoder {
    fn prepend_txn(&mut self, txn: &TxnRequest) {
        for (tag, list) in [(TXN_FAILURE, &txn.failure), (TXN_SUCCESS, &txn.success)] {
            for operation in list.iter().rev() {
                let end = self.start;
                self.prepend_operation(operation);
                self.prepend_header(tag, end);
            }
        }
        for compare in txn.compare.iter().rev() {
            let end = self.start;
            self.prepend_message(compare);
            self.prepend_header(TXN_COMPARE, end);
        }
    }

    fn prepend_operation(&mut self, operation: &RequestOp) {
        let end = self.start;
        let tag = match &operation.request {
            None => return,
            Some(Request::RequestRange(range)) => {
                self.prepend_message(range);
                OPERATION_RANGE
            }
            Some(Request::RequestPut(put)) => {
                self.prepend_message(put);
                OPERATION_PUT
            }
            Some(Request::RequestDeleteRange(delete)) => {
                self.prepend_message(delete);
                OPERATION_DELETE_RANGE
            }
            Some(Request::RequestTxn(txn)) => {
                self.prepend_txn(txn);
                OPERATION_TXN
            }
        };
        self.prepend_header(tag, end);
    }

    fn prepend_message(&mut self, message: &impl Message) {
        let end = self.start;
        self.start -= message.encoded_len();
        let mut target = &mut self.buffer[self.start..end];
        message.encode_raw(&mut target);
    }

    /// Prepends a field's tag and length to its contents, which are already in
    /// `self.buffer[self.start..end]`.
    fn prepend_header(&mut self, tag: u8, end: usize) {
        let length = end - self.start;
        self.start -= 1 + prost::length_delimiter_len(length);
        self.buffer[self.start] = tag << 3 | 2;
        let mut target = &mut self.buffer[self.start + 1..];
        prost::encode_length_delimiter(length, &mut target)
            .expect("space for the length was reserved");
    }
}
