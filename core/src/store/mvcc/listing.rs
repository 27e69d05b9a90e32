//! Incremental encoding of range responses.
//!
//! A [`Listing`] holds reference-counted `KeyValue`s in their stored, possibly file-backed, form.
//! Even a large response therefore needs little memory, and the sender reads values only as
//! fast as the client accepts them.
//!
//! To send a `RangeResponse`, the caller encodes `header`, calls [`Listing::encode_into`]
//! repeatedly for the `kvs` field, and finally encodes `more` and `count`. The store keeps
//! `KeyValue`s in protobuf encoding, so they are copied without re-encoding.

use crate::primitives::error::RequestError;
use std::sync::Arc;
use std::vec::IntoIter;

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::budget::Budget;
use super::damage::{DamageList, Verified};
use super::stored_record::{self, Access, StoredRecord};
use super::{header, record};

/// The protobuf tag of `RangeResponse.kvs`.
const TAG_KVS: u8 = 0x12;

/// The `KeyValue` fields that a range response includes for each row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Projection {
    /// All fields.
    #[default]
    Record,
    /// All fields except the value.
    WithoutValue,
}

impl Projection {
    /// Decodes `record`, which must not be cold if its value is included.
    pub(super) fn apply(self, record: StoredRecord) -> Verified<KeyValue> {
        match self {
            Self::Record => record.into_loaded().map(record::decode),
            Self::WithoutValue => Ok(record.decode_without_value()),
        }
    }
}

/// The result of a range read. Its key-value pairs are read and encoded only when they are
/// needed.
#[derive(Debug, Default)]
pub struct Listing {
    revision: i64,
    /// Whether the limit cut off further matching keys.
    pub more: bool,
    /// The total number of keys in the range, regardless of the limit.
    pub count: i64,
    pub(super) rows: IntoIter<StoredRecord>,
    pub(super) projection: Projection,
    /// The encoded size of the rows that have not been written to the response yet. Initialized by
    /// [`Self::deferred`].
    remaining_bytes: usize,
    /// The list of the store's damaged values. Also set by [`Self::deferred`].
    damage: Option<Arc<DamageList>>,
}

impl Listing {
    pub(super) fn new(revision: i64, projection: Projection) -> Self {
        Self {
            revision,
            projection,
            ..Self::default()
        }
    }

    pub(super) fn with_rows(self, rows: Vec<StoredRecord>) -> Self {
        Self {
            rows: rows.into_iter(),
            ..self
        }
    }

    /// Returns the response header, with only the revision set.
    pub fn header(&self) -> pb::ResponseHeader {
        header(self.revision)
    }

    /// Returns the number of key-value pairs that have not been encoded into the response yet.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether no rows remain to be written to the response.
    pub fn is_empty(&self) -> bool {
        self.rows.len() == 0
    }

    /// Returns the key of the last row, or `None` if no rows are left.
    pub fn last_key(&self) -> Option<&[u8]> {
        self.rows.as_slice().last().map(StoredRecord::key)
    }

    /// Prepares for encoding the rows later. This reads no value, but visits every row.
    pub(super) fn deferred(mut self, damage: &Arc<DamageList>) -> Self {
        self.damage = Some(Arc::clone(damage));
        let fields = self.rows.as_slice().iter().map(|row| {
            let len = self.row_len(row);
            1 + prost::length_delimiter_len(len) + len
        });
        self.remaining_bytes = fields.sum();
        self
    }

    /// Returns the number of bytes that [`Self::encode_into`] has yet to write.
    pub fn encoded_len(&self) -> usize {
        self.remaining_bytes
    }

    /// Encodes the next key-value pairs as `RangeResponse.kvs` fields and appends them to `out`.
    /// Stops when `out` is at least `bytes` long or no pairs are left.
    ///
    /// Fails on a damaged value. The caller must then discard `out`.
    pub fn encode_into(&mut self, out: &mut Vec<u8>, bytes: usize) -> Result<(), RequestError> {
        let written = self.encode(out, bytes, true);
        self.damage.get_or_insert_default().check(written)
    }

    /// Like [`Self::encode_into`], but also stops before a value that must be read from the disk.
    pub fn encode_cached_into(
        &mut self,
        out: &mut Vec<u8>,
        bytes: usize,
    ) -> Result<(), RequestError> {
        let written = self.encode(out, bytes, false);
        self.damage.get_or_insert_default().check(written)
    }

    fn encode(&mut self, out: &mut Vec<u8>, bytes: usize, may_block: bool) -> Verified<()> {
        let start = out.len();
        while out.len() < bytes
            && let Some(row) = self.next_loaded(may_block)?
        {
            let len = self.row_len(&row);
            out.push(TAG_KVS);
            prost::encode_length_delimiter(len, out).expect("writing to a Vec cannot fail");
            match self.projection {
                Projection::Record => row.append_loaded(out)?,
                Projection::WithoutValue => row
                    .decode_without_value()
                    .encode(out)
                    .expect("writing to a Vec cannot fail"),
            }
        }
        self.remaining_bytes -= out.len() - start;
        Ok(())
    }

    /// Takes the next row, once it can be read without waiting for the disk.
    fn next_loaded(&mut self, may_block: bool) -> Verified<Option<StoredRecord>> {
        if let Some(cold) = self.next_value().filter(|it| it.is_cold()) {
            if !may_block {
                return Ok(None);
            }
            stored_record::prefetch(self.rows.as_slice());
            cold.load(Access::Sequential)?;
        }
        Ok(self.rows.next())
    }

    /// Returns the next row, if the response includes its value.
    fn next_value(&self) -> Option<&StoredRecord> {
        let next = self.rows.as_slice().first();
        next.filter(|_| self.projection == Projection::Record)
    }

    /// Decodes the next rows into `kvs`, until `budget` is spent or no rows are left.
    pub(super) fn decode_into(
        &mut self,
        kvs: &mut Vec<KeyValue>,
        budget: &mut Budget,
    ) -> Verified<()> {
        kvs.reserve_exact(self.rows.len());
        while !budget.is_spent()
            && !self.next_value().is_some_and(|it| budget.pauses_for(it))
            && let Some(row) = self.next_loaded(true)?
        {
            let kv = self.projection.apply(row)?;
            budget.spend(1);
            budget.spend_bytes(kv.value.len());
            kvs.push(kv);
        }
        Ok(())
    }

    /// Decodes all remaining rows into a complete `RangeResponse`. Fails on a damaged value.
    pub fn decode_all(mut self) -> Result<pb::RangeResponse, RequestError> {
        self.damage.take().unwrap_or_default().check(self.decode())
    }

    pub(super) fn decode(mut self) -> Verified<pb::RangeResponse> {
        let (mut kvs, mut budget) = (Vec::new(), Budget::UNLIMITED);
        self.decode_into(&mut kvs, &mut budget)?;
        Ok(self.response(kvs))
    }

    /// Like [`Self::decode`], but returns `None` if a value is cold.
    pub(super) fn decode_cached(mut self) -> Verified<Option<pb::RangeResponse>> {
        let mut kvs = Vec::with_capacity(self.rows.len());
        while let Some(row) = self.next_loaded(false)? {
            kvs.push(self.projection.apply(row)?);
        }
        Ok(self.is_empty().then(|| self.response(kvs)))
    }

    /// Returns the response that holds `kvs`.
    pub(super) fn response(&self, kvs: Vec<KeyValue>) -> pb::RangeResponse {
        pb::RangeResponse {
            header: Some(self.header()),
            kvs,
            more: self.more,
            count: self.count,
        }
    }

    fn row_len(&self, row: &StoredRecord) -> usize {
        match self.projection {
            Projection::Record => row.record_len(),
            Projection::WithoutValue => row.clone().decode_without_value().encoded_len(),
        }
    }
}
