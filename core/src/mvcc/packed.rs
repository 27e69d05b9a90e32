//! Packed records: a long value is told by a [`Base`], the rest of its record stays as it was.
//!
//! So the key, the numbers and the checksum of a packed record are there without opening it; only a reader of the value
//! pays for it. The record that comes out is the one that went in, byte by byte, which its checksum confirms each time.
//!
//! ```text
//! head                                          difference           tail      trailer
//! 0a key  10 create  18 modified  .. 2a length  empty for the base   30 lease  length of the tail, CRC-32C
//! ```

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;

use super::checksum;
use super::compression::{Base, Compressor, Dictionary};
use super::record::{self, Fields};
use super::source::Source;

/// A byte for the length of the tail, and the checksum.
const TRAILER_BYTES: usize = 5;

/// A difference is at most this fraction of its base; a value that has drifted further becomes a base itself. That also
/// bounds what a key takes in vain once its history is compacted.
const DIFFERENCE_FRACTION: usize = 3;

/// After so many differences in a row that were too long, only one value in as many is tried.
const MISSES_MAX: usize = 8;

/// A record as it lies in the arena, which outlives the lock and is opened without it.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(super) bytes: Bytes,
    /// If it is packed.
    pub(super) base: Option<Arc<Base>>,
}

impl Stored {
    /// A record whose value stays where it is; `None` for one that cannot be packed.
    pub(super) fn borrowing(encoded: &Bytes, source: &Arc<Source>) -> Option<Self> {
        let plain = Plain::of(encoded)?;
        let value = encoded.slice_ref(plain.value);
        Some(Self::around(plain.head, value, plain.tail, source))
    }

    /// The same of a record in memory, whose value is to be read from there; `None` if that holds another one.
    pub(super) fn borrowing_equal(
        encoded: &[u8],
        value: Bytes,
        source: &Arc<Source>,
    ) -> Option<Self> {
        let plain = Plain::of(encoded).filter(|plain| plain.value == value)?;
        Some(Self::around(plain.head, value, plain.tail, source))
    }

    /// The same of a put, whose value is not empty.
    pub(super) fn borrowing_put(
        key: &[u8],
        numbers: &Fields,
        value: Bytes,
        source: &Arc<Source>,
    ) -> Self {
        let mut around = Vec::with_capacity(record::len_max(key, &[]));
        record::encode_head(&mut around, key, numbers, value.len());
        let head_len = around.len();
        record::encode_tail(&mut around, numbers);
        let (head, tail) = around.split_at(head_len);
        Self::around(head, value, tail, source)
    }

    fn around(head: &[u8], value: Bytes, tail: &[u8], source: &Arc<Source>) -> Self {
        let parts = [head, &value, tail].into_iter();
        let checksum = parts.fold(0, crc32c::crc32c_append).to_le_bytes();
        let tail_len = u8::try_from(tail.len()).expect("a packed record has a short tail");
        let source = Arc::clone(source);
        Self {
            bytes: [head, tail, &[tail_len], &checksum].concat().into(),
            base: Some(Arc::new(Base::Borrowed { value, source })),
        }
    }

    /// Goes on with a CRC-32C over the record that was put, without opening it.
    pub(super) fn append_checksum(&self, crc: u32) -> u32 {
        match self.base {
            None => crc32c::crc32c_append(crc, &self.bytes),
            Some(_) => append_checksum(crc, &self.bytes),
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        record::key(&self.bytes)
    }

    pub(super) fn lease(&self) -> i64 {
        fields(&self.bytes, self.is_packed()).lease
    }

    pub(super) fn into_key(self) -> Bytes {
        self.bytes.slice_ref(self.key())
    }

    /// The record that was put.
    pub(crate) fn open(self) -> Bytes {
        match self.base {
            None => self.bytes,
            Some(base) => open(&self.bytes, &base),
        }
    }

    /// The length of the record that was put.
    pub(super) fn record_len(&self) -> usize {
        match self.base {
            None => self.bytes.len(),
            Some(_) => record_len(&self.bytes),
        }
    }

    /// Appends the record that was put.
    pub(super) fn append_to(&self, out: &mut Vec<u8>) {
        match &self.base {
            None => out.extend_from_slice(&self.bytes),
            Some(base) => append(&self.bytes, base, out),
        }
    }

    /// The message. A borrowed value is fetched alone; [`Self::open`] and [`Self::append_to`] let the disk read ahead.
    pub(super) fn decode(self) -> KeyValue {
        if let Some(Base::Borrowed { value, source }) = self.base.as_deref() {
            source.fetch(value);
        }
        record::decode(self.open())
    }

    /// The message without its value, which is not opened.
    pub(super) fn decode_numbers(self) -> KeyValue {
        let fields = fields(&self.bytes, self.base.is_some());
        KeyValue {
            lease: fields.lease,
            ..record::numbers(&self.bytes, &fields)
        }
    }

    /// What the index alone would know: the message without value and lease.
    pub(super) fn decode_key_only(self) -> KeyValue {
        KeyValue {
            lease: 0,
            ..self.decode_numbers()
        }
    }

    /// Whether it keeps a file mapped.
    pub(super) fn is_file_backed(&self) -> bool {
        self.base.as_ref().is_some_and(|base| base.is_borrowed())
    }

    /// Whether its value costs something.
    pub(super) fn is_packed(&self) -> bool {
        self.base.is_some()
    }
}

/// The parts of a packed record.
struct Parts<'a> {
    /// The numbers, without a value.
    fields: Fields,
    head: &'a [u8],
    value_len: usize,
    difference: &'a [u8],
    tail: &'a [u8],
    checksum: u32,
}

impl<'a> Parts<'a> {
    fn of(packed: &'a [u8]) -> Self {
        let (rest, trailer) = packed.split_at(packed.len() - TRAILER_BYTES);
        let (rest, tail) = rest.split_at(rest.len() - usize::from(trailer[0]));
        let (mut fields, start, value_len) =
            record::parse_head(rest).expect("a packed record has a value");
        record::parse_tail(tail, &mut fields).expect("a packed record was read before");
        let (head, difference) = rest.split_at(start);
        Self {
            fields,
            head,
            value_len,
            difference,
            tail,
            checksum: u32::from_le_bytes(trailer[1..].try_into().expect("four bytes")),
        }
    }

    /// The length of the record that was put.
    fn record_len(&self) -> usize {
        self.head.len() + self.value_len + self.tail.len()
    }
}

/// The fields of a record; if it is packed, without its value.
pub(super) fn fields(stored: &[u8], is_packed: bool) -> Fields {
    if is_packed {
        Parts::of(stored).fields
    } else {
        record::fields(stored)
    }
}

/// The length of the record that was put.
pub(super) fn record_len(packed: &[u8]) -> usize {
    Parts::of(packed).record_len()
}

/// Goes on with a CRC-32C over the record that was put, without opening it.
pub(super) fn append_checksum(crc: u32, packed: &[u8]) -> u32 {
    let parts = Parts::of(packed);
    checksum::join(crc, parts.checksum, parts.record_len())
}

fn open(packed: &[u8], base: &Base) -> Bytes {
    let mut record = Vec::new();
    append(packed, base, &mut record);
    Bytes::from(record)
}

/// Appends the record that was put.
///
/// # Panics
/// If its value is another one by now. The member has lost data then, and must not go on.
pub(super) fn append(packed: &[u8], base: &Base, out: &mut Vec<u8>) {
    let is_sound = assemble(packed, out, |difference, out| match difference {
        [] => base.append_to(out),
        _ => base.open().append_with(difference, out),
    });
    if let Some(source) = base.source() {
        assert!(
            is_sound,
            "{}: the value of revision {} has changed on the disk since the file was verified; \
             the file is corrupt",
            source.name,
            fields(packed, true).modified
        );
    }
    assert!(
        is_sound,
        "a compressed record does not decompress to its original"
    );
}

/// Appends the record whose value `append_value` makes of the difference; whether that is the one that was put.
fn assemble(
    packed: &[u8],
    out: &mut Vec<u8>,
    append_value: impl FnOnce(&[u8], &mut Vec<u8>),
) -> bool {
    let parts = Parts::of(packed);
    let start = out.len();
    out.reserve(parts.record_len());
    out.extend_from_slice(parts.head);
    append_value(parts.difference, out);
    out.extend_from_slice(parts.tail);
    (out.len() - start, crc32c::crc32c(&out[start..])) == (parts.record_len(), parts.checksum)
}

/// A record that can be packed.
struct Plain<'a> {
    encoded: &'a [u8],
    head: &'a [u8],
    value: &'a [u8],
    tail: &'a [u8],
    tail_len: u8,
}

impl<'a> Plain<'a> {
    fn of(encoded: &'a [u8]) -> Option<Self> {
        let value = record::fields(encoded).value;
        let (_, start, len) = record::parse_head(encoded)?;
        // A record of a strange writer may hold two values; the second one counts, and the first would be lost.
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

    /// Appends it packed. Nothing takes a record's place that does not open to it.
    fn write(
        &self,
        difference: &[u8],
        out: &mut Vec<u8>,
        append_value: impl FnOnce(&[u8], &mut Vec<u8>),
    ) {
        let start = out.len();
        let checksum = crc32c::crc32c(self.encoded).to_le_bytes();
        for part in [
            self.head,
            difference,
            self.tail,
            &[self.tail_len],
            &checksum,
        ] {
            out.extend_from_slice(part);
        }
        let mut opened = Vec::new();
        let is_sound = assemble(&out[start..], &mut opened, append_value);
        assert!(
            is_sound && opened == self.encoded,
            "a compressed record does not decompress to its original"
        );
    }
}

/// Packs records.
#[derive(Debug)]
pub(super) struct Encoder {
    compressor: Compressor,
    value_bytes_min: usize,
    gain_wanted: bool,
    /// Updates since the last one that was packed as a difference.
    misses: usize,
}

impl Encoder {
    /// One for values that are at least so long and, with `gain_wanted`, become shorter by an eighth.
    pub(super) fn new(value_bytes_min: usize, gain_wanted: bool) -> Self {
        Self {
            compressor: Compressor::default(),
            value_bytes_min,
            gain_wanted,
            misses: 0,
        }
    }

    /// Appends the packed record and returns its base: `earlier` if the value is much like that, else a new one. Appends
    /// nothing if it returns none.
    pub(super) fn pack(
        &mut self,
        encoded: &[u8],
        earlier: Option<Arc<Base>>,
        dictionary: Option<&Dictionary>,
        out: &mut Vec<u8>,
    ) -> Option<Arc<Base>> {
        let plain = Plain::of(encoded).filter(|it| it.value.len() >= self.value_bytes_min)?;
        // A value that has shrunk must neither keep a long base alive nor be read at its price.
        let fits = |base: &Arc<Base>| base.value_len() * 4 <= plain.value.len() * 5;
        if let Some(base) = earlier.filter(fits) {
            let is_tried = self.misses < MISSES_MAX || self.misses.is_multiple_of(MISSES_MAX);
            if is_tried && self.pack_difference(&plain, &base, out) {
                self.misses = 0;
                return Some(base);
            }
            self.misses += 1;
        }
        let base = self.compressor.base(plain.value, dictionary);
        if self.gain_wanted && base.compressed_len() + TRAILER_BYTES > plain.value.len() / 8 * 7 {
            return None;
        }
        plain.write(&[], out, |_, out| base.append_to(out));
        Some(Arc::new(base))
    }

    fn pack_difference(&mut self, plain: &Plain<'_>, base: &Base, out: &mut Vec<u8>) -> bool {
        let open = base.open();
        let difference = self.compressor.difference(plain.value, &open);
        if self.gain_wanted && difference.len() * DIFFERENCE_FRACTION > base.compressed_len() {
            return false;
        }
        plain.write(difference, out, |difference, out| {
            open.append_with(difference, out);
        });
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(key: &[u8], value: &[u8], lease: i64) -> Vec<u8> {
        let numbers = Fields {
            create: 3,
            modified: 500,
            version: 7,
            lease,
            ..Fields::default()
        };
        let mut out = Vec::new();
        record::encode(&mut out, key, &numbers, value);
        out
    }

    proptest! {
        #[test]
        fn a_packed_record_tells_and_opens_as_the_plain_one(
            key in proptest::collection::vec(any::<u8>(), 0..40),
            value in proptest::collection::vec(0u8..4, 1..6000),
            lease in any::<i64>(), before in any::<u32>(), with_dictionary in any::<bool>(),
            earlier in proptest::option::of(proptest::collection::vec(0u8..4, 1..3000)),
        ) {
            let plain = encoded(&key, &value, lease);
            let mut encoder = Encoder::new(1, false);
            let content = [b"\0", &value[value.len() / 2..]].concat();
            let dictionary = Dictionary::new(&content).filter(|_| with_dictionary);
            let earlier = earlier.map(|it| Arc::new(Compressor::default().base(&it, dictionary.as_ref())));
            let mut packed = b"before".to_vec();
            let base = encoder.pack(&plain, earlier, dictionary.as_ref(), &mut packed);
            prop_assert!(base.is_some());
            drop(dictionary);
            let packed = Bytes::from(packed).slice(6..);
            prop_assert_eq!(record_len(&packed), plain.len());
            prop_assert_eq!(append_checksum(before, &packed), crc32c::crc32c_append(before, &plain));
            let stored = Stored { bytes: packed, base };
            let message = record::decode(Bytes::from(plain.clone()));
            prop_assert_eq!(stored.key(), &key[..]);
            let numbers = KeyValue { value: Bytes::new(), ..message.clone() };
            prop_assert_eq!(stored.clone().decode_numbers(), numbers);
            prop_assert_eq!(stored.clone().decode(), message);
            prop_assert_eq!(stored.open(), plain);
        }
    }

    /// Bytes of which so many bits each are random.
    fn noise(mut random: u64, bits: u32, len: usize) -> Vec<u8> {
        std::iter::repeat_with(|| {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (random >> (64 - bits)) as u8
        })
        .take(len)
        .collect()
    }

    /// For each value after the first, whether it is packed as a difference from the base of the one before.
    fn are_differences(versions: &[Vec<u8>]) -> Vec<bool> {
        let mut encoder = Encoder::new(1, true);
        let mut bases: Vec<Arc<Base>> = Vec::new();
        for value in versions {
            let (plain, mut packed) = (encoded(b"k", value, 0), Vec::new());
            let base = encoder.pack(&plain, bases.last().cloned(), None, &mut packed);
            let base = base.expect("it can be compressed");
            assert_eq!(open(&packed, &base), plain);
            bases.push(base);
        }
        let pairs = bases.windows(2);
        pairs.map(|pair| Arc::ptr_eq(&pair[0], &pair[1])).collect()
    }

    #[test]
    fn an_update_is_a_difference_while_it_is_much_like_its_base() {
        for len in [2_000, 1_000_000] {
            let first = noise(1, 4, len);
            let changed = |bytes| [&noise(2, 4, bytes), &first[bytes..]].concat();
            let (drifted, shrunk) = (changed(len / 2), noise(2, 4, len / 2));
            let versions = [changed(0), changed(9), changed(99), drifted, shrunk];
            assert_eq!(are_differences(&versions), [true, true, false, false]);
        }
    }

    #[test]
    fn differences_are_seldom_tried_where_they_fail_and_come_back() {
        let version = |number: u64| noise(1 + number.min(10), 4, 2_000);
        let found = are_differences(&(0..20).map(version).collect::<Vec<_>>());
        assert_eq!(found, [vec![false; 16], vec![true; 3]].concat());
    }

    #[test]
    fn a_value_may_look_like_a_dictionary_of_zstd() {
        let value = [&0xec30_a437_u32.to_le_bytes()[..], &noise(1, 4, 2_000)].concat();
        assert_eq!(are_differences(&[value.clone(), value]), [true]);
    }

    #[test]
    fn what_gains_nothing_is_left_alone() {
        let is_packed = |value: &[u8]| {
            let (plain, mut out) = (encoded(b"k", value, 0), Vec::new());
            let base = Encoder::new(1000, true).pack(&plain, None, None, &mut out);
            assert_eq!(out.is_empty(), base.is_none());
            base.is_some()
        };
        assert!(!is_packed(&noise(1, 8, 5000)));
        assert!(!is_packed(&[0; 999]));
        assert!(is_packed(&[0; 1000]));
    }

    #[test]
    fn records_that_no_store_writes_are_left_alone() {
        let twice = [encoded(b"k", &[1; 100], 0), encoded(b"", &[2; 100], 0)].concat();
        assert!(record::parse(&twice).is_some());
        let base = Encoder::new(1, false).pack(&twice, None, None, &mut Vec::new());
        assert!(base.is_none());
    }

    #[test]
    #[should_panic(expected = "does not decompress to its original")]
    fn a_record_is_never_opened_with_the_base_of_another() {
        let (plain, mut packed) = (encoded(b"key", b"some value", 0), Vec::new());
        Encoder::new(1, false).pack(&plain, None, None, &mut packed);
        open(&packed, &Compressor::default().base(b"same value", None));
    }

    #[test]
    #[should_panic(expected = "does not decompress to its original")]
    fn a_damaged_one_is_never_taken_for_a_record() {
        let (plain, mut packed) = (encoded(b"key", b"some value", 0), Vec::new());
        let base = Encoder::new(1, false).pack(&plain, None, None, &mut packed);
        packed[2] ^= 1;
        open(&packed, &base.expect("packed"));
    }
}
