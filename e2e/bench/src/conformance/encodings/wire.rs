//! A lossless model of the protobuf wire format, which preserves field order, duplicates and varint
//! padding.
//!
//! Parsing a message and encoding it again yields the same bytes. The descriptor determines which
//! fields are nested messages, and other length-delimited fields stay raw bytes.

use prost_reflect::{Kind, MessageDescriptor};

/// Protobuf wire types.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const BYTES: u64 = 2;
const GROUP: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED32: u64 = 5;

/// The maximum encoded length of a varint.
const VARINT_BYTES_MAX: usize = 10;
/// The maximum nesting depth of groups. A deeper message is treated as malformed.
const GROUP_DEPTH_MAX: usize = 200;

/// One occurrence of a field in an encoded message.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Field {
    pub(super) number: u32,
    pub(super) value: Value,
    /// The number of redundant bytes in the tag's varint, beyond its shortest encoding.
    pub(super) tag_padding: usize,
    /// The number of redundant bytes in the value's varint, or in the length prefix of a
    /// length-delimited value.
    pub(super) padding: usize,
}

/// A field's value, by wire type.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    Bytes(Vec<u8>),
    Message(Vec<Field>),
    Group(Vec<Field>),
}

impl Field {
    /// Creates a field without varint padding.
    pub(super) fn new(number: u32, value: Value) -> Self {
        Self {
            number,
            value,
            tag_padding: 0,
            padding: 0,
        }
    }
}

/// Encodes the fields in the given order.
pub(super) fn encode(fields: &[Field]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for field in fields {
        let tag = |wire_type| u64::from(field.number) << 3 | wire_type;
        let mut put_tag = |wire_type| put_varint(&mut bytes, tag(wire_type), field.tag_padding);
        match &field.value {
            Value::Varint(number) => {
                put_tag(VARINT);
                put_varint(&mut bytes, *number, field.padding);
            }
            Value::Fixed64(number) => {
                put_tag(FIXED64);
                bytes.extend(number.to_le_bytes());
            }
            Value::Fixed32(number) => {
                put_tag(FIXED32);
                bytes.extend(number.to_le_bytes());
            }
            Value::Bytes(content) => {
                put_tag(BYTES);
                put_varint(&mut bytes, content.len() as u64, field.padding);
                bytes.extend(content);
            }
            Value::Message(inner) => {
                put_tag(BYTES);
                let content = encode(inner);
                put_varint(&mut bytes, content.len() as u64, field.padding);
                bytes.extend(content);
            }
            Value::Group(inner) => {
                put_tag(GROUP);
                bytes.extend(encode(inner));
                put_varint(&mut bytes, tag(GROUP_END), 0);
            }
        }
    }
    bytes
}

/// Appends `number` as a varint that is `padding` bytes longer than necessary, but at most ten
/// bytes long.
pub(super) fn put_varint(bytes: &mut Vec<u8>, mut number: u64, padding: usize) {
    let start = bytes.len();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    for _ in 0..padding.min(VARINT_BYTES_MAX - (bytes.len() - start)) {
        *bytes.last_mut().expect("the varint has at least one byte") |= 0x80;
        bytes.push(0);
    }
}

/// Parses a message, including the nested messages that `descriptor` declares. Returns `None` if
/// the message is malformed.
pub(super) fn parse(
    mut bytes: &[u8],
    descriptor: Option<&MessageDescriptor>,
) -> Option<Vec<Field>> {
    parse_until(&mut bytes, descriptor, None, 0)
}

fn parse_until(
    bytes: &mut &[u8],
    descriptor: Option<&MessageDescriptor>,
    group: Option<u32>,
    depth: usize,
) -> Option<Vec<Field>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let (tag, tag_padding) = take_varint(bytes)?;
        let number = u32::try_from(tag >> 3).ok()?;
        if number == 0 || number >= 1 << 29 {
            return None;
        }
        let (value, padding) = match tag & 7 {
            VARINT => {
                let (value, padding) = take_varint(bytes)?;
                (Value::Varint(value), padding)
            }
            FIXED64 => (Value::Fixed64(u64::from_le_bytes(*take(bytes)?)), 0),
            FIXED32 => (Value::Fixed32(u32::from_le_bytes(*take(bytes)?)), 0),
            BYTES => {
                let (length, padding) = take_varint(bytes)?;
                let content = bytes.split_off(..usize::try_from(length).ok()?)?;
                (inner(content, number, descriptor), padding)
            }
            GROUP if depth < GROUP_DEPTH_MAX => {
                let inner = parse_until(bytes, None, Some(number), depth + 1)?;
                (Value::Group(inner), 0)
            }
            GROUP_END if group == Some(number) => return Some(fields),
            _ => return None,
        };
        fields.push(Field {
            number,
            value,
            tag_padding,
            padding,
        });
    }
    group.is_none().then_some(fields)
}

fn inner(content: &[u8], number: u32, descriptor: Option<&MessageDescriptor>) -> Value {
    let field = descriptor.and_then(|descriptor| descriptor.get_field(number));
    let message = match field.map(|field| field.kind()) {
        Some(Kind::Message(message)) => parse(content, Some(&message)),
        _ => None,
    };
    message.map_or_else(|| Value::Bytes(content.to_vec()), Value::Message)
}

fn take<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    let (head, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(head)
}

/// Consumes a varint. Returns its value and its padding: the number of bytes by which it is longer
/// than the shortest encoding of that value.
fn take_varint(bytes: &mut &[u8]) -> Option<(u64, usize)> {
    let mut number = 0;
    for index in 0..VARINT_BYTES_MAX {
        let byte = *bytes.get(index)?;
        if index == VARINT_BYTES_MAX - 1 && byte > 1 {
            return None;
        }
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            *bytes = &bytes[index + 1..];
            let bits = (64 - u64::leading_zeros(number)).max(1) as usize;
            return Some((number, index + 1 - bits.div_ceil(7)));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_round_trip_with_padding() {
        let field = |number, value, tag_padding, padding| Field {
            number,
            value,
            tag_padding,
            padding,
        };
        let group = vec![Field::new(1, Value::Fixed32(7))];
        let fields = vec![
            field(1, Value::Varint(0), 3, 9),
            field((1 << 29) - 1, Value::Varint(u64::MAX), 5, 0),
            field(2, Value::Bytes(b"value".to_vec()), 0, 2),
            field(77, Value::Group(group), 1, 0),
            Field::new(5, Value::Fixed64(1)),
        ];
        let bytes = encode(&fields);
        assert_eq!(parse(&bytes, None), Some(fields));
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let malformed: [&[u8]; 6] = [
            b"\x00\x01",                                     // field number 0
            b"\x0a\x05ab",                                   // truncated value
            b"\x0b\x08\x01",                                 // unterminated group
            b"\x0b\x14",                                     // mismatched end of group
            b"\x0e",                                         // invalid wire type
            b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", // varint over 64 bits
        ];
        for bytes in malformed {
            assert_eq!(parse(bytes, None), None, "{bytes:02x?}");
        }
    }
}
