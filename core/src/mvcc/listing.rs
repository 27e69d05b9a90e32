//! What a range has found, before its values are opened.
//!
//! A row is a counted reference to its record as the store holds it, mostly packed. So the answer to a range of any size
//! takes little memory, and whoever sends it opens only as much at a time as is taken:
//!
//! ```text
//!   RangeResponse:   header │ 12 length record  12 length record  ..  │ more, count
//!                    caller │ Listing::write, piece by piece          │ caller
//! ```
//!
//! A record is the encoded message already, and is copied as it is.

use std::vec::IntoIter;

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::header;
use super::stored_record::StoredRecord;

/// The field `kvs` of a `RangeResponse`.
const TAG_KVS: u8 = 0x12;

/// What of each row the request wants to see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Projection {
    /// The whole record.
    #[default]
    Record,
    /// All but its value.
    WithoutValue,
    /// What the index alone would know: neither value nor lease.
    KeyOnly,
}

impl Projection {
    pub(super) fn apply(self, record: StoredRecord) -> KeyValue {
        match self {
            Self::Record => record.decode(),
            Self::WithoutValue => record.decode_without_value(),
            Self::KeyOnly => record.decode_key_only(),
        }
    }
}

/// The answer to a range whose rows are still to be written.
#[derive(Debug, Default)]
pub struct Listing {
    revision: i64,
    /// Whether there are more keys than the limit.
    pub more: bool,
    /// Keys in the range.
    pub count: i64,
    pub(super) rows: IntoIter<StoredRecord>,
    pub(super) projection: Projection,
    /// What [`Self::write`] has still to write, once that was measured.
    remaining_bytes: usize,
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

    /// The header, which holds the revision only.
    pub fn header(&self) -> pb::ResponseHeader {
        header(self.revision)
    }

    /// Rows that are left.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether no row is left.
    pub fn is_empty(&self) -> bool {
        self.rows.len() == 0
    }

    /// The key of the last row.
    pub fn last_key(&self) -> Option<&[u8]> {
        self.rows.as_slice().last().map(StoredRecord::key)
    }

    /// Measures its rows, without opening anything: with very many of them that takes a while.
    pub(super) fn with_encoded_len(mut self) -> Self {
        let fields = self.rows.as_slice().iter().map(|row| {
            let len = self.row_len(row);
            1 + prost::length_delimiter_len(len) + len
        });
        self.remaining_bytes = fields.sum();
        self
    }

    /// Bytes that [`Self::write`] has still to write.
    pub fn encoded_len(&self) -> usize {
        self.remaining_bytes
    }

    /// Appends the next rows, each a field of a `RangeResponse`, until `out` has `bytes` or no row is left.
    pub fn write(&mut self, out: &mut Vec<u8>, bytes: usize) {
        let start = out.len();
        while out.len() < bytes
            && let Some(row) = self.rows.next()
        {
            let len = self.row_len(&row);
            out.push(TAG_KVS);
            prost::encode_length_delimiter(len, out).expect("a buffer grows");
            match self.projection {
                Projection::Record => row.append_to(out),
                projection => projection.apply(row).encode(out).expect("a buffer grows"),
            }
        }
        self.remaining_bytes -= out.len() - start;
    }

    /// The message, all of it.
    pub fn into_response(self) -> pb::RangeResponse {
        let projection = self.projection;
        pb::RangeResponse {
            header: Some(self.header()),
            kvs: self.rows.map(|row| projection.apply(row)).collect(),
            more: self.more,
            count: self.count,
        }
    }

    fn row_len(&self, row: &StoredRecord) -> usize {
        match self.projection {
            Projection::Record => row.record_len(),
            projection => projection.apply(row.clone()).encoded_len(),
        }
    }
}
