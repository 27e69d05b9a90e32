//! The two forms of a stored record (an encoded `KeyValue`): inline, or with a file-backed value.
//!
//! In the second form, memory holds only a *stub*, so the key, revisions, lease and checksum are
//! available without disk access. Every read of the value is verified against that checksum. A stub
//! has three parts:
//!
//! - The *head* is the encoding before the value's bytes. It includes the value's length.
//! - The *tail* is the encoding after the value, namely the lease field.
//! - The *trailer* holds the tail's length, the whole record's CRC-32C and the value's file offset.

use std::borrow::Borrow;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;

use super::backing_file::BackingFile;
use super::checksum;
use super::damage::{DamagedValue, Verified};
use super::record::{self, Fields};
use crate::primitives::repair::{DamagedData, FileDamage, ValueId};

/// Six bytes address 256 TiB, which is more than a process can map.
const OFFSET_BYTES: usize = 6;
const TRAILER_BYTES: usize = 1 + 4 + OFFSET_BYTES;

/// Limits on the values that [`prefetch`] requests from the disk together.
const PREFETCH_ROWS: usize = 256;
const PREFETCH_BYTES: usize = 2 << 20;

/// Whether a reader will also need the neighbors of a value, so that read-ahead pays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Random,
    Sequential,
}

/// A reference-counted record, which a reader can decode after releasing the store's lock.
#[derive(Clone, Debug)]
pub(crate) struct StoredRecord {
    pub(super) bytes: Bytes,
    /// The file that holds the value. If set, `bytes` is a stub.
    pub(super) file: Option<Arc<BackingFile>>,
}

impl StoredRecord {
    pub(super) fn inline(bytes: Bytes) -> Self {
        Self { bytes, file: None }
    }

    /// Creates a file-backed record. Returns `None` if `encoded` is not a slice of `file`, or if
    /// its value cannot be separated from the other fields.
    pub(super) fn file_backed(encoded: &[u8], file: &Arc<BackingFile>) -> Option<Self> {
        let stub = Stub::of_record(encoded)?;
        Some(stub.into_record(file.offset_of(encoded)? + stub.head.len(), file))
    }

    /// Creates the record for a put whose non-empty `value` is a slice of `file`.
    pub(super) fn file_backed_put(
        key: &[u8],
        metadata: &Fields,
        value: &[u8],
        file: &Arc<BackingFile>,
    ) -> Self {
        let mut fields = Vec::with_capacity(record::len_max(key, &[]));
        record::encode_head(&mut fields, key, metadata, value.len());
        let head_len = fields.len();
        record::encode_tail(&mut fields, metadata);
        let (head, tail) = fields.split_at(head_len);
        let stub = Stub {
            head,
            value_len: value.len(),
            tail,
            checksum: checksum_of([head, value, tail]),
        };
        stub.into_record(
            file.offset_of(value).expect("the file holds the value"),
            file,
        )
    }

    /// Extends the CRC-32C `crc` with the record, without reading a file.
    pub(super) fn append_checksum(&self, crc: u32) -> u32 {
        match self.file {
            None => crc32c::crc32c_append(crc, &self.bytes),
            Some(_) => Stub::parse(&self.bytes).append_checksum(crc),
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        record::key(&self.bytes)
    }

    /// Parses the revisions, version and lease.
    pub(super) fn metadata(&self) -> Fields {
        fields(&self.bytes, self.is_file_backed())
    }

    pub(super) fn into_key(self) -> Bytes {
        self.bytes.slice_ref(self.key())
    }

    /// Returns the length of the encoded `KeyValue`, including the value.
    pub(super) fn record_len(&self) -> usize {
        match self.file {
            None => self.bytes.len(),
            Some(_) => Stub::parse(&self.bytes).record_len(),
        }
    }

    pub(super) fn is_file_backed(&self) -> bool {
        self.file.is_some()
    }

    pub(super) fn file_value(&self) -> Option<FileValue<'_>> {
        Some(FileValue::new(&self.bytes, self.file.as_ref()?))
    }

    /// Returns whether reading the value would wait for the disk.
    pub(super) fn is_cold(&self) -> bool {
        self.file_value().is_some_and(|it| it.is_cold())
    }

    /// Starts loading a cold value. Returns whether a caller that must not block should retry later.
    pub(super) fn load_in_background(&self, access: Access) -> bool {
        self.file_value()
            .is_some_and(|it| it.begin_load(access) && it.file.content.load_in_background(it.value))
    }

    /// Waits until the value is not cold.
    pub(super) fn load(&self, access: Access) -> Verified<()> {
        self.file_value().map_or(Ok(()), |it| it.load(access))
    }

    /// Appends the encoded `KeyValue` to `out`. The value must not be cold.
    pub(super) fn append_loaded(&self, out: &mut Vec<u8>) -> Verified<()> {
        match self.file_value() {
            None => out.extend_from_slice(&self.bytes),
            Some(value) => value.append_loaded(out)?,
        }
        Ok(())
    }

    /// Returns the encoded `KeyValue`. The value must not be cold.
    pub(super) fn into_loaded(self) -> Verified<Bytes> {
        if !self.is_file_backed() {
            return Ok(self.bytes);
        }
        let mut record = Vec::new();
        self.append_loaded(&mut record)?;
        Ok(record.into())
    }

    /// Returns the encoded `KeyValue`, for a scan of the history.
    pub(super) fn into_encoded(self) -> Verified<Bytes> {
        self.load(Access::Sequential)?;
        self.into_loaded()
    }

    pub(super) fn decode(self) -> Verified<KeyValue> {
        self.load(Access::Random)?;
        self.into_loaded().map(record::decode)
    }

    /// Decodes all fields except the value.
    pub(super) fn decode_without_value(self) -> KeyValue {
        let fields = self.metadata();
        KeyValue {
            lease: fields.lease,
            ..record::metadata(&self.bytes, &fields)
        }
    }
}

/// A parsed stub, without the file offset. Equal stubs describe equal records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stub<'a> {
    pub(super) head: &'a [u8],
    pub(super) value_len: usize,
    tail: &'a [u8],
    checksum: u32,
}

impl<'a> Stub<'a> {
    /// Splits a record around its value. Returns `None` if it is invalid or has no value.
    pub(super) fn of_record(encoded: &'a [u8]) -> Option<Self> {
        let value = record::parse(encoded)?.value;
        let (_, start, _) = record::parse_head(encoded)?;
        let tail = &encoded[value.end..];
        // A `KeyValue` that Quorate did not encode can repeat fields, including the value.
        (value.start == start && u8::try_from(tail.len()).is_ok()).then(|| Self {
            head: &encoded[..start],
            value_len: value.len(),
            tail,
            checksum: crc32c::crc32c(encoded),
        })
    }

    pub(super) fn parse(stored: &'a [u8]) -> Self {
        let (head, tail, trailer) = split(stored);
        Self {
            head,
            value_len: value_len(head),
            tail,
            checksum: u32::from_le_bytes(trailer[1..5].try_into().expect("four bytes")),
        }
    }

    /// Appends the stub for a value at `offset` of its file.
    pub(super) fn write(self, offset: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(self.head);
        out.extend_from_slice(self.tail);
        out.push(u8::try_from(self.tail.len()).expect("a stub's tail is under 256 bytes"));
        out.extend_from_slice(&self.checksum.to_le_bytes());
        out.extend_from_slice(&(offset as u64).to_le_bytes()[..OFFSET_BYTES]);
    }

    fn into_record(self, offset: usize, file: &Arc<BackingFile>) -> StoredRecord {
        let mut bytes = Vec::with_capacity(self.head.len() + self.tail.len() + TRAILER_BYTES);
        self.write(offset, &mut bytes);
        StoredRecord {
            bytes: bytes.into(),
            file: Some(Arc::clone(file)),
        }
    }

    pub(super) fn record_len(self) -> usize {
        self.head.len() + self.value_len + self.tail.len()
    }

    /// Extends the CRC-32C `crc` with the whole record.
    pub(super) fn append_checksum(self, crc: u32) -> u32 {
        checksum::combine(crc, self.checksum, self.record_len())
    }
}

/// A stub together with the unverified bytes of its value.
pub(super) struct FileValue<'a> {
    stub: Stub<'a>,
    file: &'a BackingFile,
    pub(super) offset: usize,
    value: &'a [u8],
}

impl<'a> FileValue<'a> {
    pub(super) fn new(stored: &'a [u8], file: &'a BackingFile) -> Self {
        let stub = Stub::parse(stored);
        let digits = stored.iter().rev().take(OFFSET_BYTES);
        let offset = digits.fold(0, |offset, byte| offset << 8 | usize::from(*byte));
        Self {
            stub,
            file,
            offset,
            value: &file.content.bytes()[offset..offset + stub.value_len],
        }
    }

    fn is_cold(&self) -> bool {
        !self.file.content.is_cached(self.value)
    }

    /// Asks the kernel to read just this value, and does not wait for it.
    fn prefetch(&self) {
        self.file.content.prefetch(self.value);
    }

    /// Returns whether the value is cold. If so, keeps a random access from causing read-ahead.
    fn begin_load(&self, access: Access) -> bool {
        let is_cold = self.is_cold();
        if is_cold && access == Access::Random {
            self.prefetch();
        }
        is_cold
    }

    /// Waits until the value is not cold. Touching an unreadable page would kill the process.
    pub(super) fn load(&self, access: Access) -> Verified<()> {
        match self.begin_load(access) && !self.file.content.load(self.value) {
            true => Err(self.damage("cannot be read from the disk")),
            false => Ok(()),
        }
    }

    /// Appends the whole record to `out`, which the caller must discard after a failure.
    pub(super) fn append_loaded(&self, out: &mut Vec<u8>) -> Verified<()> {
        let start = out.len();
        out.reserve(self.stub.record_len());
        for part in [self.stub.head, self.value, self.stub.tail] {
            out.extend_from_slice(part);
        }
        self.compare(crc32c::crc32c(&out[start..]))
    }

    /// Checks the value without copying it.
    pub(super) fn verify(&self) -> Verified<()> {
        self.load(Access::Sequential)?;
        self.compare(checksum_of([self.stub.head, self.value, self.stub.tail]))
    }

    fn compare(&self, checksum: u32) -> Verified<()> {
        match checksum == self.stub.checksum {
            true => Ok(()),
            false => Err(self.damage("has changed on the disk since the file was verified")),
        }
    }

    fn damage(&self, problem: &str) -> Box<DamagedValue> {
        let (fields, _, len) = record::parse_head(self.stub.head).expect("a stub has a value");
        let id = ValueId {
            revision: fields.modified,
            length: self.stub.record_len(),
            checksum: self.stub.checksum,
        };
        let damage = FileDamage {
            path: self.file.name.clone(),
            offset: Some(self.offset as u64),
            problem: format!("the {len}-byte value of revision {} {problem}", id.revision),
            data: DamagedData::Value,
        };
        let key = Bytes::copy_from_slice(record::key(self.stub.head));
        Box::new(DamagedValue { id, key, damage })
    }
}

/// Lets the disk read the values of the first `records` in parallel. They are scattered over the
/// files, so the kernel's read-ahead would load other values.
pub(super) fn prefetch(records: impl IntoIterator<Item: Borrow<StoredRecord>>) {
    let mut bytes = 0;
    for record in records.into_iter().take(PREFETCH_ROWS) {
        let record = record.borrow();
        record.file_value().inspect(FileValue::prefetch);
        bytes += record.record_len();
        if bytes >= PREFETCH_BYTES {
            break;
        }
    }
}

/// Parses a record or a stub. For a stub, the byte range of the value is empty.
pub(super) fn fields(stored: &[u8], is_stub: bool) -> Fields {
    if !is_stub {
        return record::fields(stored);
    }
    let (head, tail, _) = split(stored);
    let (mut fields, ..) = record::parse_head(head).expect("a stub has a value");
    record::parse_tail(tail, &mut fields).expect("the record was validated when it was stored");
    fields
}

/// Returns the length of the value of a record or a stub.
pub(super) fn value_len(stored: &[u8]) -> usize {
    record::parse_head(stored).map_or(0, |(_, _, len)| len)
}

/// Returns a stub's head, tail and trailer.
fn split(stored: &[u8]) -> (&[u8], &[u8], &[u8]) {
    let (rest, trailer) = stored.split_at(stored.len() - TRAILER_BYTES);
    let (head, tail) = rest.split_at(rest.len() - usize::from(trailer[0]));
    (head, tail, trailer)
}

fn checksum_of(parts: [&[u8]; 3]) -> u32 {
    parts.into_iter().fold(0, crc32c::crc32c_append)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::primitives::types::Index;

    fn encoded(key: &[u8], value: &[u8], lease: i64) -> Vec<u8> {
        let metadata = Fields {
            create: 3,
            modified: 500,
            version: 7,
            lease,
            ..Fields::default()
        };
        let mut out = Vec::new();
        record::encode(&mut out, key, &metadata, value);
        out
    }

    proptest! {
        #[test]
        fn file_backed_record_behaves_like_the_original(
            key in vec(any::<u8>(), 0..40), value in vec(any::<u8>(), 1..300),
            lease in any::<i64>(), before in any::<u32>(), offset in 0..100_000_usize,
        ) {
            let plain = encoded(&key, &value, lease);
            let bytes = Bytes::from([vec![0; offset], plain.clone()].concat());
            let file = BackingFile::new("file", bytes.clone().into(), Index(1));
            prop_assert!(StoredRecord::file_backed(&plain, &file).is_none());
            let stored = StoredRecord::file_backed(&bytes[offset..], &file).unwrap();
            prop_assert_eq!(stored.record_len(), plain.len());
            prop_assert_eq!(stored.append_checksum(before), crc32c::crc32c_append(before, &plain));
            let message = record::decode(Bytes::from(plain.clone()));
            let metadata = KeyValue { value: Bytes::new(), ..message.clone() };
            prop_assert_eq!(stored.clone().decode_without_value(), metadata);
            prop_assert_eq!(stored.clone().decode().unwrap(), message);
            prop_assert_eq!(stored.into_encoded().unwrap(), plain);
        }
    }

    #[test]
    fn record_with_two_values_has_no_stub() {
        let twice = [encoded(b"k", &[1; 100], 0), encoded(b"", &[2; 100], 0)].concat();
        assert!(record::parse(&twice).is_some());
        assert_eq!(Stub::of_record(&twice), None);
    }
}
