//! The format of *out-of-line* records: encoded `KeyValue`s whose large value is stored separately,
//! either compressed or in a memory-mapped file.
//!
//! The separately stored value is called the *base* ([`Base`]). Because it is separate, the key,
//! revisions, lease and checksum can be read without decompression. Every reassembled record is
//! verified against the checksum of the original record.
//!
//! An out-of-line record has four consecutive parts:
//!
//! - The *head* is the part of the original encoding that precedes the value's bytes. It includes
//!   the value's length.
//! - The *delta* is the difference between the base and this record's value. It is empty if the two
//!   are equal.
//! - The *tail* is the part of the original encoding that follows the value, namely the lease
//!   field.
//! - The *trailer* holds the length of the tail and the CRC-32C of the original record.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;

use super::backing_file::BackingFile;
use super::checksum;
use super::codec::{Base, Dictionary, ZstdEncoder};
use super::damage::{DamagedValue, Verified, expect_intact};
use super::record::{self, Fields};
use crate::repair::{DamagedData, FileDamage, ValueId};

/// The size of the trailer that ends a record if the record's value is stored separately. The
/// trailer holds the length of the protobuf fields that follow the value (one byte), and a CRC-32C
/// (four bytes).
const TRAILER_BYTES: usize = 5;

/// A delta must be at least this many times smaller than its base. Otherwise the value is
/// compressed without delta encoding. A delta stores a value as its difference from an earlier
/// compressed value, the base.
///
/// A base stays in memory as long as a delta refers to it. This ratio also bounds the memory that
/// is wasted on such bases.
const DELTA_RATIO_MIN: usize = 3;

/// The backoff threshold for delta encoding. A *miss* is a delta that is rejected as too large.
/// After this many consecutive misses, the compressor tries delta encoding for only one in every
/// `MISSES_MAX` values, until an attempt succeeds.
const MISSES_MAX: usize = 8;

/// An encoded `KeyValue`, as held by the store. Its value can be inline, compressed or file-backed.
/// The data is reference-counted, so a reader can decode it after releasing the store's lock.
#[derive(Clone, Debug)]
pub(crate) struct StoredRecord {
    pub(super) bytes: Bytes,
    /// The record's value, if it is stored separately: either compressed or in a memory-mapped
    /// file. `None` if the value is inline in `bytes`.
    pub(super) base: Option<Arc<Base>>,
}

impl StoredRecord {
    /// Creates a record whose value stays in the file `source`, so the value is not copied.
    /// `encoded` is the encoded record, and must be a slice of that file. Returns `None` if the
    /// value cannot be separated from the other fields of `encoded`.
    pub(super) fn file_backed(encoded: &Bytes, source: &Arc<BackingFile>) -> Option<Self> {
        let plain = InlineParts::parse(encoded)?;
        let value = encoded.slice_ref(plain.value);
        Some(Self::from_file_parts(plain.head, value, plain.tail, source))
    }

    /// Creates a record that is equal to the in-memory record `encoded`, but reads its value from
    /// the file `source`. `value` is the slice of that file that should hold the value. Returns
    /// `None` if `value` differs from the value in `encoded`.
    pub(super) fn file_backed_if_equal(
        encoded: &[u8],
        value: Bytes,
        source: &Arc<BackingFile>,
    ) -> Option<Self> {
        let plain = InlineParts::parse(encoded).filter(|plain| plain.value == value)?;
        Some(Self::from_file_parts(plain.head, value, plain.tail, source))
    }

    /// Creates the record for a put whose non-empty `value` is a slice of the file `source`.
    pub(super) fn file_backed_put(
        key: &[u8],
        metadata: &Fields,
        value: Bytes,
        source: &Arc<BackingFile>,
    ) -> Self {
        let mut inline = Vec::with_capacity(record::len_max(key, &[]));
        record::encode_head(&mut inline, key, metadata, value.len());
        let head_len = inline.len();
        record::encode_tail(&mut inline, metadata);
        let (head, tail) = inline.split_at(head_len);
        Self::from_file_parts(head, value, tail, source)
    }

    fn from_file_parts(head: &[u8], value: Bytes, tail: &[u8], source: &Arc<BackingFile>) -> Self {
        let parts = [head, &value, tail].into_iter();
        let checksum = parts.fold(0, crc32c::crc32c_append).to_le_bytes();
        let tail_len =
            u8::try_from(tail.len()).expect("the tail of an out-of-line record is under 256 bytes");
        let source = Arc::clone(source);
        Self {
            bytes: [head, tail, &[tail_len], &checksum].concat().into(),
            base: Some(Arc::new(Base::FileBacked { value, source })),
        }
    }

    /// Updates the running CRC-32C `crc` with the bytes of the uncompressed record. This does not
    /// require decompressing the value.
    pub(super) fn append_checksum(&self, crc: u32) -> u32 {
        match self.base {
            None => crc32c::crc32c_append(crc, &self.bytes),
            Some(_) => append_checksum(crc, &self.bytes),
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        record::key(&self.bytes)
    }

    /// Parses the revisions, version and lease without decompressing the value.
    pub(super) fn metadata(&self) -> Fields {
        fields(&self.bytes, self.is_out_of_line())
    }

    pub(super) fn into_key(self) -> Bytes {
        self.bytes.slice_ref(self.key())
    }

    /// Returns the original encoded `KeyValue`, decompressing the value if necessary.
    pub(super) fn try_into_encoded(self) -> Verified<Bytes> {
        match self.base {
            None => Ok(self.bytes),
            Some(base) => reassemble(&self.bytes, &base),
        }
    }

    /// Returns the length of the original encoded `KeyValue`.
    pub(super) fn record_len(&self) -> usize {
        match self.base {
            None => self.bytes.len(),
            Some(_) => record_len(&self.bytes),
        }
    }

    /// Appends the encoded `KeyValue` to `out`, decompressing its value if necessary.
    pub(super) fn append_to(&self, out: &mut Vec<u8>) -> Verified<()> {
        match &self.base {
            None => out.extend_from_slice(&self.bytes),
            Some(base) => append(&self.bytes, base, out)?,
        }
        Ok(())
    }

    /// Decodes the record. If the value is stored in a file, reads only the pages that hold the
    /// value, without read-ahead. In contrast, [`Self::try_into_encoded`] and [`Self::append_to`]
    /// allow read-ahead, because they are used for scans.
    pub(super) fn try_decode(self) -> Verified<KeyValue> {
        if let Some(Base::FileBacked { value, source }) = self.base.as_deref() {
            source.fetch(value);
        }
        self.try_into_encoded().map(record::decode)
    }

    /// Like [`Self::try_decode`], but panics on a damaged value.
    pub(super) fn decode(self) -> KeyValue {
        expect_intact(self.try_decode())
    }

    /// Decodes all fields except the value, so nothing is decompressed.
    pub(super) fn decode_without_value(self) -> KeyValue {
        let fields = fields(&self.bytes, self.base.is_some());
        KeyValue {
            lease: fields.lease,
            ..record::metadata(&self.bytes, &fields)
        }
    }

    /// Decodes all fields except the value and the lease, as for a `keys_only` range.
    pub(super) fn decode_key_only(self) -> KeyValue {
        KeyValue {
            lease: 0,
            ..self.decode_without_value()
        }
    }

    /// Returns whether the value is in a memory-mapped file, which this record keeps mapped.
    pub(super) fn is_file_backed(&self) -> bool {
        self.base.as_ref().is_some_and(|base| base.is_file_backed())
    }

    /// Returns whether the value is compressed or file-backed, rather than inline.
    pub(super) fn is_out_of_line(&self) -> bool {
        self.base.is_some()
    }
}

/// The parsed parts of an encoded `KeyValue` whose value is stored separately, either compressed or
/// in a file. `head` and `tail` are the encoded bytes before and after the value.
///
/// The separately stored value can be that of another record. `delta` then holds the edits that
/// produce this record's value from it. `delta` is empty if the two values are equal.
struct OutOfLineParts<'a> {
    /// All fields except the value.
    fields: Fields,
    head: &'a [u8],
    value_len: usize,
    delta: &'a [u8],
    tail: &'a [u8],
    checksum: u32,
}

impl<'a> OutOfLineParts<'a> {
    fn parse(stored: &'a [u8]) -> Self {
        let (rest, trailer) = stored.split_at(stored.len() - TRAILER_BYTES);
        let (rest, tail) = rest.split_at(rest.len() - usize::from(trailer[0]));
        let (mut fields, start, value_len) =
            record::parse_head(rest).expect("an out-of-line record has a value");
        record::parse_tail(tail, &mut fields).expect("the record was validated when it was stored");
        let (head, delta) = rest.split_at(start);
        Self {
            fields,
            head,
            value_len,
            delta,
            tail,
            checksum: u32::from_le_bytes(trailer[1..].try_into().expect("four bytes")),
        }
    }

    /// Returns the length of the original encoded `KeyValue`, including the value that is now
    /// stored separately.
    fn record_len(&self) -> usize {
        self.head.len() + self.value_len + self.tail.len()
    }
}

/// Parses the fields of a stored record (an encoded `KeyValue`). If `is_out_of_line` is set, the
/// value is stored separately from the record, so the returned byte range of the value is empty.
pub(super) fn fields(stored: &[u8], is_out_of_line: bool) -> Fields {
    if is_out_of_line {
        OutOfLineParts::parse(stored).fields
    } else {
        record::fields(stored)
    }
}

/// Returns the length of the original encoded `KeyValue`, including its uncompressed value.
/// `stored` must be an out-of-line record: one whose value is compressed or in a file.
pub(super) fn record_len(stored: &[u8]) -> usize {
    OutOfLineParts::parse(stored).record_len()
}

/// Updates the running CRC-32C `crc` with the bytes of an encoded `KeyValue`. `stored` is the
/// compressed form of that `KeyValue`. It ends with the CRC-32C of the uncompressed form, so the
/// value does not have to be read.
pub(super) fn append_checksum(crc: u32, stored: &[u8]) -> u32 {
    let parts = OutOfLineParts::parse(stored);
    checksum::combine(crc, parts.checksum, parts.record_len())
}

fn reassemble(stored: &[u8], base: &Base) -> Verified<Bytes> {
    let mut record = Vec::new();
    append(stored, base, &mut record)?;
    Ok(Bytes::from(record))
}

/// Reassembles an encoded `KeyValue` whose value is stored separately, and appends the result to
/// `out`. `stored` holds the other fields and a checksum. `base` holds the value. If `stored` also
/// holds a delta, the value is `base` with that delta applied.
///
/// Fails if a file-backed value is damaged. The caller must then discard `out`.
pub(super) fn append(stored: &[u8], base: &Base, out: &mut Vec<u8>) -> Verified<()> {
    let is_intact = assemble(stored, out, |delta, out| match delta {
        [] => base.append_to(out),
        _ => base.decompressed().append_with_delta(delta, out),
    });
    if let (false, Base::FileBacked { value, source }) = (is_intact, base) {
        return Err(value_damage(stored, value, source));
    }
    assert!(
        is_intact,
        "a compressed record does not decompress to its original"
    );
    Ok(())
}

/// Reads a file-backed value, and reports it if it no longer matches the checksum in `stored`.
pub(super) fn check_file_backed(stored: &[u8], base: &Base) -> Option<Box<DamagedValue>> {
    let Base::FileBacked { value, source } = base else {
        return None;
    };
    let parts = OutOfLineParts::parse(stored);
    let checksum = [parts.head, value, parts.tail]
        .into_iter()
        .fold(0, crc32c::crc32c_append);
    (checksum != parts.checksum).then(|| value_damage(stored, value, source))
}

fn value_damage(stored: &[u8], value: &[u8], source: &BackingFile) -> Box<DamagedValue> {
    let parts = OutOfLineParts::parse(stored);
    let id = ValueId {
        revision: parts.fields.modified,
        length: parts.record_len(),
        checksum: parts.checksum,
    };
    let damage = FileDamage {
        path: source.name.clone(),
        offset: source.offset_of(value),
        problem: format!(
            "the {}-byte value of revision {} has changed on the disk since the file was verified",
            value.len(),
            id.revision
        ),
        data: DamagedData::Value,
    };
    let key = Bytes::copy_from_slice(record::key(stored));
    Box::new(DamagedValue { id, key, damage })
}

/// Rebuilds an encoded `KeyValue` from its compressed form `stored`, and appends it to `out`.
/// Returns whether the result has the expected length and checksum.
///
/// In place of the value, `stored` holds a delta: the difference between the value and a separately
/// stored base value. `append_value` receives that delta, and must append the full value to the
/// buffer.
fn assemble(
    stored: &[u8],
    out: &mut Vec<u8>,
    append_value: impl FnOnce(&[u8], &mut Vec<u8>),
) -> bool {
    let parts = OutOfLineParts::parse(stored);
    let start = out.len();
    out.reserve(parts.record_len());
    out.extend_from_slice(parts.head);
    append_value(parts.delta, out);
    out.extend_from_slice(parts.tail);
    (out.len() - start, crc32c::crc32c(&out[start..])) == (parts.record_len(), parts.checksum)
}

/// An encoded `KeyValue`, split around its value so that the value can be stored separately.
struct InlineParts<'a> {
    encoded: &'a [u8],
    head: &'a [u8],
    value: &'a [u8],
    tail: &'a [u8],
    tail_len: u8,
}

impl<'a> InlineParts<'a> {
    fn parse(encoded: &'a [u8]) -> Option<Self> {
        let value = record::fields(encoded).value;
        let (_, start, len) = record::parse_head(encoded)?;
        // A `KeyValue` that Quorate did not encode can contain the value field more than once.
        // Protobuf then uses the last occurrence. Do not split such a record into parts, because
        // the first occurrence would be lost.
        if value != (start..start + len) {
            return None;
        }
        let tail = &encoded[value.end..];
        Some(Self {
            encoded,
            head: &encoded[..start],
            value: &encoded[value],
            tail,
            tail_len: u8::try_from(tail.len()).ok()?,
        })
    }

    /// Appends this encoded `KeyValue` to `out`, with its value replaced by `delta`. A checksum of
    /// the unmodified `KeyValue` is appended at the end.
    ///
    /// As a self-check, this method then rebuilds the `KeyValue` from the appended bytes, and
    /// asserts that the result equals the unmodified one. `append_value` must reconstruct the value
    /// from `delta`.
    fn write_out_of_line(
        &self,
        delta: &[u8],
        out: &mut Vec<u8>,
        append_value: impl FnOnce(&[u8], &mut Vec<u8>),
    ) {
        let start = out.len();
        let checksum = crc32c::crc32c(self.encoded).to_le_bytes();
        for part in [self.head, delta, self.tail, &[self.tail_len], &checksum] {
            out.extend_from_slice(part);
        }
        let mut restored = Vec::new();
        let is_intact = assemble(&out[start..], &mut restored, append_value);
        assert!(
            is_intact && restored == self.encoded,
            "a compressed record does not decompress to its original"
        );
    }
}

/// Compresses the value in a `KeyValue`. The value is either compressed on its own, or encoded as a
/// delta against an earlier value of the same key.
#[derive(Debug)]
pub(super) struct RecordCompressor {
    compressor: ZstdEncoder,
    value_bytes_min: usize,
    require_savings: bool,
    /// The number of consecutive misses. A miss is a value that was not delta-encoded, even though
    /// an earlier version of its key was available as a base. Once this number reaches
    /// `MISSES_MAX`, delta encoding is tried only occasionally.
    misses: usize,
}

impl RecordCompressor {
    /// Creates a compressor for values of at least `value_bytes_min` bytes. If `require_savings` is
    /// set, a value is stored in compressed form only if compression reduces its size by at least
    /// one eighth.
    pub(super) fn new(value_bytes_min: usize, require_savings: bool) -> Self {
        Self {
            compressor: ZstdEncoder::default(),
            value_bytes_min,
            require_savings,
            misses: 0,
        }
    }

    /// Compresses the record `encoded` and appends the result to `out`. Returns the record's
    /// [`Base`], which is stored separately and is needed to decompress the record:
    ///
    /// - If the value was encoded as a delta against `previous_base`, returns `previous_base`.
    /// - Otherwise, returns a new `Base` that holds the whole compressed value.
    ///
    /// Returns `None` and appends nothing if the record should stay uncompressed.
    pub(super) fn compress(
        &mut self,
        encoded: &[u8],
        previous_base: Option<Arc<Base>>,
        dictionary: Option<&Dictionary>,
        out: &mut Vec<u8>,
    ) -> Option<Arc<Base>> {
        let plain =
            InlineParts::parse(encoded).filter(|it| it.value.len() >= self.value_bytes_min)?;
        // A value can be stored as a delta against an earlier value, called the base. Do not use a
        // delta if the base is more than 25% larger than this value. The delta would keep the large
        // base in memory, and every read would have to decompress the base.
        let fits = |base: &Arc<Base>| base.value_len() * 4 <= plain.value.len() * 5;
        if let Some(base) = previous_base.filter(fits) {
            let should_try = self.misses < MISSES_MAX || self.misses.is_multiple_of(MISSES_MAX);
            if should_try && self.compress_as_delta(&plain, &base, out) {
                self.misses = 0;
                return Some(base);
            }
            self.misses += 1;
        }
        let base = self.compressor.compress_base(plain.value, dictionary);
        if self.require_savings && base.compressed_len() + TRAILER_BYTES > plain.value.len() / 8 * 7
        {
            return None;
        }
        plain.write_out_of_line(&[], out, |_, out| base.append_to(out));
        Some(Arc::new(base))
    }

    fn compress_as_delta(
        &mut self,
        plain: &InlineParts<'_>,
        base: &Base,
        out: &mut Vec<u8>,
    ) -> bool {
        let decompressed = base.decompressed();
        let delta = self.compressor.compress_delta(plain.value, &decompressed);
        if self.require_savings && delta.len() * DELTA_RATIO_MIN > base.compressed_len() {
            return false;
        }
        plain.write_out_of_line(delta, out, |delta, out| {
            decompressed.append_with_delta(delta, out);
        });
        true
    }
}

#[cfg(test)]
mod tests;
