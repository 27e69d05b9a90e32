//! Canonical encoding and zero-copy parsing of *records*, which are encoded `mvccpb.KeyValue`
//! messages.
//!
//! `HashKV` covers the encoded bytes, so a record is never re-encoded. [`decode`] returns the key
//! and value as slices of the record.
//!
//! The fields are encoded in this order: `key`, `create_revision`, `mod_revision`, `version`,
//! `value`, `lease`. As usual in protobuf, fields that are zero or empty are omitted.

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use quorate_proto::mvccpb::KeyValue;

const TAG_KEY: u8 = 0x0a;
const TAG_CREATE: u8 = 0x10;
const TAG_MODIFIED: u8 = 0x18;
const TAG_VERSION: u8 = 0x20;
const TAG_VALUE: u8 = 0x2a;
const TAG_LEASE: u8 = 0x30;

/// The parsed fields of a record (an encoded `mvccpb.KeyValue`). The key and value are byte ranges
/// within the record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fields {
    pub(super) key: Range<usize>,
    pub(super) create: i64,
    pub(super) modified: i64,
    pub(super) version: i64,
    pub(super) value: Range<usize>,
    pub(super) lease: i64,
}

/// Appends the encoded `KeyValue` for a put to `out`.
pub(super) fn encode(out: &mut Vec<u8>, key: &[u8], metadata: &Fields, value: &[u8]) {
    encode_head(out, key, metadata, value.len());
    out.extend_from_slice(value);
    encode_tail(out, metadata);
}

/// Appends the part of a record (an encoded `KeyValue`) that precedes the value's bytes. That part
/// ends with the value's tag and length, unless the value is empty.
pub(super) fn encode_head(out: &mut Vec<u8>, key: &[u8], metadata: &Fields, value_len: usize) {
    put_bytes(out, TAG_KEY, key);
    put_number(out, TAG_CREATE, metadata.create);
    put_number(out, TAG_MODIFIED, metadata.modified);
    put_number(out, TAG_VERSION, metadata.version);
    if value_len > 0 {
        out.push(TAG_VALUE);
        put_varint(out, value_len as u64);
    }
}

/// Appends the only field that follows the value: the lease ID.
pub(super) fn encode_tail(out: &mut Vec<u8>, metadata: &Fields) {
    put_number(out, TAG_LEASE, metadata.lease);
}

/// Appends the record for a deletion, which contains only the key.
pub(super) fn encode_tombstone(out: &mut Vec<u8>, key: &[u8]) {
    put_bytes(out, TAG_KEY, key);
}

/// Returns an upper bound on the encoded length of a record with this key and value.
pub(super) fn len_max(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + 2 * 11 + 4 * 11
}

/// Returns the key of an encoded `KeyValue`. The key is empty in the placeholder row that
/// `snapshot restore --bump-revision` writes.
pub(super) fn key(encoded: &[u8]) -> &[u8] {
    if encoded.first() != Some(&TAG_KEY) {
        return &[];
    }
    let mut at = 1;
    let len = varint(encoded, &mut at).map_or(0, |len| usize::try_from(len).unwrap_or(0));
    encoded.get(at..at + len).unwrap_or(&[])
}

/// Parses an encoded `KeyValue`. Returns `None` if the encoding is invalid, or if the key is
/// present but is not the first field.
pub(super) fn parse(encoded: &[u8]) -> Option<Fields> {
    let mut fields = Fields::default();
    let mut at = 0;
    while at < encoded.len() {
        if let Some(len) = parse_field(encoded, &mut at, &mut fields)? {
            fields.value = content(encoded, &mut at, len)?;
        }
    }
    Some(fields)
}

/// Parses the fields before the value, and returns them with the value's offset and length. Returns
/// `None` if the record has no value.
pub(super) fn parse_head(encoded: &[u8]) -> Option<(Fields, usize, usize)> {
    let mut fields = Fields::default();
    let mut at = 0;
    while at < encoded.len() {
        if let Some(len) = parse_field(encoded, &mut at, &mut fields)? {
            return Some((fields, at, len));
        }
    }
    None
}

/// Parses `tail`, the part of an encoded `KeyValue` after its value, and stores the result in
/// `fields`.
pub(super) fn parse_tail(tail: &[u8], fields: &mut Fields) -> Option<()> {
    let mut at = 0;
    while at < tail.len() {
        parse_field(tail, &mut at, fields)?;
    }
    Some(())
}

/// Parses the protobuf field at offset `at` into `fields`, and advances `at`. Returns:
///
/// - `None` if the input is malformed.
/// - `Some(Some(length))` if the field is the `value` of the `KeyValue`. `at` then points to the
///   first byte of that value.
/// - `Some(None)` for any other field.
fn parse_field(encoded: &[u8], at: &mut usize, fields: &mut Fields) -> Option<Option<usize>> {
    let first = *at == 0;
    let tag = encoded[*at];
    *at += 1;
    match tag {
        TAG_KEY if first => {
            let len = length(encoded, at)?;
            fields.key = content(encoded, at, len)?;
        }
        TAG_VALUE => return length(encoded, at).map(Some),
        TAG_CREATE => fields.create = varint(encoded, at)?.cast_signed(),
        TAG_MODIFIED => fields.modified = varint(encoded, at)?.cast_signed(),
        TAG_VERSION => fields.version = varint(encoded, at)?.cast_signed(),
        TAG_LEASE => fields.lease = varint(encoded, at)?.cast_signed(),
        _ => return None,
    }
    Some(None)
}

/// Parses a record from the store, which was validated when it was inserted.
pub(super) fn fields(encoded: &[u8]) -> Fields {
    parse(encoded).expect("a stored record is a valid KeyValue")
}

/// Decodes a record without copying its key or value.
pub(super) fn decode(encoded: Bytes) -> KeyValue {
    let fields = fields(&encoded);
    let kv = metadata(&encoded, &fields);
    let mut value = encoded;
    value.truncate(fields.value.end);
    value.advance(fields.value.start.min(value.len()));
    KeyValue {
        value,
        lease: fields.lease,
        ..kv
    }
}

/// Builds a `KeyValue` with the key, revisions and version, but no value or lease.
pub(super) fn metadata(encoded: &Bytes, fields: &Fields) -> KeyValue {
    KeyValue {
        key: encoded.slice(fields.key.clone()),
        create_revision: fields.create,
        mod_revision: fields.modified,
        version: fields.version,
        ..KeyValue::default()
    }
}

fn put_bytes(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.push(tag);
        put_varint(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

fn put_number(out: &mut Vec<u8>, tag: u8, number: i64) {
    if number != 0 {
        out.push(tag);
        put_varint(out, number.cast_unsigned());
    }
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn varint(encoded: &[u8], at: &mut usize) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *encoded.get(*at)?;
        *at += 1;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn length(encoded: &[u8], at: &mut usize) -> Option<usize> {
    usize::try_from(varint(encoded, at)?).ok()
}

fn content(encoded: &[u8], at: &mut usize, len: usize) -> Option<Range<usize>> {
    let range = *at..at.checked_add(len)?;
    encoded.get(range.clone())?;
    *at = range.end;
    Some(range)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;

    proptest! {
        #[test]
        fn encoding_matches_prost(
            key in proptest::collection::vec(any::<u8>(), 0..200),
            value in proptest::collection::vec(any::<u8>(), 0..300),
            create in 0i64..300, modified in any::<i64>(), version in 0i64..3, lease in any::<i64>(),
        ) {
            let message = KeyValue {
                key: key.clone().into(), create_revision: create, mod_revision: modified, version,
                value: value.clone().into(), lease,
            };
            let mut encoded = Vec::new();
            encode(&mut encoded, &key, &Fields { create, modified, version, lease, ..Fields::default() }, &value);
            prop_assert_eq!(&encoded, &message.encode_to_vec());
            prop_assert!(encoded.len() <= len_max(&key, &value));
            prop_assert_eq!(super::key(&encoded), &key[..]);
            prop_assert_eq!(decode(Bytes::from(encoded)), message);
        }

        #[test]
        fn parsing_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = key(&bytes);
            if let Some(fields) = parse(&bytes) {
                prop_assert_eq!(key(&bytes), &bytes[fields.key]);
            }
        }
    }

    #[test]
    fn record_parses_only_if_its_key_comes_first() {
        assert_eq!(parse(b"\x10\x02\x0a\x01k"), None);
        assert_eq!(parse(b"\x0a\x05foo"), None);
        assert_eq!(parse(b""), Some(Fields::default()));
        assert_eq!(key(b"\x0a\x03foo\x10\x02"), b"foo");
    }
}
