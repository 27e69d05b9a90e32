//! Reads an encoded transaction one operation at a time, without building its tree.
//!
//! An operation takes as little as two bytes on the wire, but over a hundred once decoded. A server
//! therefore receives a transaction as bytes, and keeps only what its [`Fold`] needs. The reader
//! accepts the same input as [`quorate_proto::decode`], and merges repeated fields in the same way.

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use quorate_client::transport::BytesCodec;
use quorate_core::primitives::error::RequestError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::read::{Fields as _, LEVELS_MAX, ReadError, Trouble, decode};
use tonic::Status;
use tonic::codec::Codec;

use super::MessageCodec;

/// The field number of `TxnRequest.compare`.
pub const COMPARE: u32 = 1;
/// The field number of `RequestOp.request_txn`. The other kinds of operation have lower numbers.
pub const NESTED: u32 = 4;

/// Go's limit on the nesting of unknown groups.
const GROUPS_MAX: usize = 10_000;

/// A list of operations. Its value is its field number in `TxnRequest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Branch {
    /// The operations that run if all comparisons hold.
    Success = 2,
    /// The operations that run otherwise.
    Failure = 3,
}

/// Receives the parts of a transaction in wire order, and those of a nested one before its parent.
pub trait Fold {
    /// The result for one transaction.
    type Txn: Default;

    /// Adds a comparison to `txn`.
    fn compare(&mut self, txn: &mut Self::Txn, compare: pb::Compare);

    /// Adds an operation that is not a transaction to `txn`.
    fn operation(&mut self, txn: &mut Self::Txn, branch: Branch, operation: pb::RequestOp);

    /// Adds a nested transaction to `txn`.
    fn nested(&mut self, txn: &mut Self::Txn, branch: Branch, nested: Self::Txn);
}

/// Passes every part of an encoded `TxnRequest` to `fold`.
///
/// # Errors
/// Returns the status for the client if the message is malformed or nested too deeply.
pub fn read<F: Fold>(fold: &mut F, encoded: Bytes) -> Result<F::Txn, Status> {
    let mut txn = F::Txn::default();
    match merge_txn(fold, &mut txn, encoded, LEVELS_MAX) {
        Ok(()) => Ok(txn),
        Err(Trouble::TooDeep) => Err(Status::invalid_argument(RequestError::TooManyOps.message())),
        Err(Trouble::Malformed) => Err(Status::internal(
            "grpc: error unmarshalling request: proto: cannot parse invalid wire-format data",
        )),
    }
}

/// Builds the tree of a transaction, up to a number of comparisons and operations.
#[derive(Debug)]
pub struct Tree {
    /// The number of further parts to keep, or `None` once one has been dropped.
    parts_left: Option<usize>,
}

impl Tree {
    /// Creates a fold that drops every part after the first `parts_max`.
    pub fn with_limit(parts_max: usize) -> Self {
        Self {
            parts_left: Some(parts_max),
        }
    }

    /// Returns whether every part was kept.
    pub fn is_complete(&self) -> bool {
        self.parts_left.is_some()
    }

    fn push<T>(&mut self, list: &mut Vec<T>, part: T) {
        self.parts_left = self.parts_left.and_then(|left| left.checked_sub(1));
        if self.is_complete() {
            list.push(part);
        }
    }
}

impl Fold for Tree {
    type Txn = pb::TxnRequest;

    fn compare(&mut self, txn: &mut Self::Txn, compare: pb::Compare) {
        self.push(&mut txn.compare, compare);
    }

    fn operation(&mut self, txn: &mut Self::Txn, branch: Branch, operation: pb::RequestOp) {
        match branch {
            Branch::Success => self.push(&mut txn.success, operation),
            Branch::Failure => self.push(&mut txn.failure, operation),
        }
    }

    fn nested(&mut self, txn: &mut Self::Txn, branch: Branch, mut nested: Self::Txn) {
        // A list of one element has the capacity for four.
        nested.compare.shrink_to_fit();
        nested.success.shrink_to_fit();
        nested.failure.shrink_to_fit();
        let request = Some(Request::RequestTxn(nested));
        self.operation(txn, branch, pb::RequestOp { request });
    }
}

/// `levels` is the remaining nesting depth, including this message.
fn merge_txn<F: Fold>(
    fold: &mut F,
    txn: &mut F::Txn,
    mut encoded: Bytes,
    levels: u32,
) -> Result<(), Trouble> {
    let levels = levels.checked_sub(1).ok_or(Trouble::TooDeep)?;
    while let Some((number, content)) = next_message(&mut encoded)? {
        if number == COMPARE {
            fold.compare(txn, read_compare(content)?);
        } else if number == Branch::Success as u32 {
            add_operation(fold, txn, Branch::Success, content, levels)?;
        } else if number == Branch::Failure as u32 {
            add_operation(fold, txn, Branch::Failure, content, levels)?;
        }
    }
    Ok(())
}

fn read_compare(encoded: Bytes) -> Result<pb::Compare, Trouble> {
    decode(encoded).map_err(|error| match error {
        ReadError::TooDeep => Trouble::TooDeep,
        ReadError::Malformed(_) => Trouble::Malformed,
    })
}

/// Reads a `RequestOp`. As in any `oneof`, a field merges with an earlier one of the same kind, and
/// replaces one of another kind.
fn add_operation<F: Fold>(
    fold: &mut F,
    txn: &mut F::Txn,
    branch: Branch,
    encoded: Bytes,
    levels: u32,
) -> Result<(), Trouble> {
    let levels = levels.checked_sub(1).ok_or(Trouble::TooDeep)?;
    let mut operation = pb::RequestOp::default();
    // A nested transaction is read only once it is known whether a later field replaces it.
    let mut nested_start = None;
    let mut unread = encoded.clone();
    loop {
        let offset = encoded.len() - unread.len();
        match next_message(&mut unread)? {
            None => break,
            Some((NESTED, _)) => {
                nested_start.get_or_insert(offset);
                operation.request = None;
            }
            Some((number @ ..NESTED, content)) => {
                if let Some(start) = nested_start.take() {
                    let replaced = encoded.slice(start..offset);
                    read_nested(&mut Tree::with_limit(0), replaced, levels)?;
                }
                operation.merge_message(number, content, levels)?;
            }
            Some(_) => {}
        }
    }
    match nested_start {
        Some(start) => {
            let nested = read_nested(fold, encoded.slice(start..), levels)?;
            fold.nested(txn, branch, nested);
        }
        None => fold.operation(txn, branch, operation),
    }
    Ok(())
}

/// Merges the nested transactions among the `fields` of a `RequestOp` into one.
fn read_nested<F: Fold>(fold: &mut F, mut fields: Bytes, levels: u32) -> Result<F::Txn, Trouble> {
    let mut nested = F::Txn::default();
    while let Some((number, content)) = next_message(&mut fields)? {
        if number == NESTED {
            merge_txn(fold, &mut nested, content, levels)?;
        }
    }
    Ok(nested)
}

/// Returns the number and content of the next length-delimited field. Every other field is unknown
/// in `TxnRequest` and `RequestOp`, and is skipped.
fn next_message(unread: &mut Bytes) -> Result<Option<(u32, Bytes)>, Trouble> {
    let mut groups = Vec::new();
    while !unread.is_empty() || !groups.is_empty() {
        let (number, wire_type) = decode_key(unread)?;
        match wire_type {
            WireType::LengthDelimited if groups.is_empty() => {
                let length = prost::decode_length_delimiter(&mut *unread)?;
                if length > unread.len() {
                    return Err(Trouble::Malformed);
                }
                return Ok(Some((number, unread.split_to(length))));
            }
            WireType::StartGroup if groups.len() == GROUPS_MAX => return Err(Trouble::TooDeep),
            WireType::StartGroup => groups.push(number),
            WireType::EndGroup if groups.last() == Some(&number) => _ = groups.pop(),
            _ => skip_field(wire_type, number, unread, DecodeContext::default())?,
        }
    }
    Ok(None)
}

/// Returns the codec with which a server receives a transaction as bytes.
pub fn server_codec() -> impl Codec<Encode = pb::TxnResponse, Decode = Bytes> + Send {
    MixedCodec {
        encoding: ResponseCodec::default(),
        decoding: BytesCodec,
    }
}

/// Returns the codec with which a proxy forwards an encoded transaction.
pub fn client_codec() -> impl Codec<Encode = Bytes, Decode = pb::TxnResponse> + Send {
    MixedCodec {
        encoding: BytesCodec,
        decoding: ResponseCodec::default(),
    }
}

type ResponseCodec = MessageCodec<pb::TxnResponse, pb::TxnResponse>;

/// Encodes with one codec, and decodes with another.
struct MixedCodec<E, D> {
    encoding: E,
    decoding: D,
}

impl<E: Codec, D: Codec> Codec for MixedCodec<E, D> {
    type Encode = E::Encode;
    type Decode = D::Decode;
    type Encoder = E::Encoder;
    type Decoder = D::Decoder;

    fn encoder(&mut self) -> Self::Encoder {
        self.encoding.encoder()
    }

    fn decoder(&mut self) -> Self::Decoder {
        self.decoding.decoder()
    }
}
