//! Converts a JSON request directly to protobuf's wire format.
//!
//! No tree is built, because a tree can take a hundred times the size of its JSON. For the same
//! reason, an error names the field but never quotes the value.

use std::borrow::Cow;
use std::fmt;

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use quorate_core::primitives::error::RequestError;
use quorate_proto::read::LEVELS_MAX;
use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use tonic::Status;

use super::normalize::{normalize_integer, strip_line_breaks};

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
const BASE64: GeneralPurpose = GeneralPurpose::new(&STANDARD, LENIENT);
const BASE64_URL: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, LENIENT);

/// Appends the encoding of the message in `json` to `bytes`. As in etcd, unknown fields and unknown
/// enum names are ignored.
pub(super) fn encode(
    descriptor: &MessageDescriptor,
    json: &str,
    bytes: &mut Vec<u8>,
) -> Result<(), Status> {
    if !json.trim_start().starts_with('{') {
        return Err(Status::invalid_argument("proto: expected a JSON object"));
    }
    let mut parser = serde_json::Deserializer::from_str(json);
    // `Object` limits the depth of messages, and unknown fields are skipped without recursion.
    parser.disable_recursion_limit();
    let mut out = Output { bytes, levels: 0 };
    let parsed = parser.deserialize_map(Object {
        descriptor,
        out: &mut out,
    });
    parsed.map_err(|error| match out.levels > LEVELS_MAX {
        // Only transactions can be nested.
        true => Status::invalid_argument(RequestError::TooManyOps.message()),
        false => Status::invalid_argument(format!("proto: {error}")),
    })
}

struct Output<'a> {
    bytes: &'a mut Vec<u8>,
    /// The number of messages that are open.
    levels: u32,
}

impl Output<'_> {
    /// Inserts the length of the bytes from `start` on in front of them.
    fn insert_length(&mut self, start: usize) {
        let end = self.bytes.len();
        encode_varint((end - start) as u64, self.bytes);
        let length_bytes = self.bytes.len() - end;
        self.bytes[start..].rotate_right(length_bytes);
    }
}

/// Writes the fields of a message.
struct Object<'a, 'b> {
    descriptor: &'a MessageDescriptor,
    out: &'a mut Output<'b>,
}

/// A field that has been written, and the size of its encoding.
struct Written {
    field: FieldDescriptor,
    bytes: usize,
}

impl<'de> Visitor<'de> for Object<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Self { descriptor, out } = self;
        out.levels += 1;
        if out.levels > LEVELS_MAX {
            return Err(Error::custom("too many nested messages"));
        }
        let mut written = Vec::new();
        while let Some(field) = map.next_key_seed(Name(descriptor))? {
            let Some(field) = field else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            remove_earlier(&field, &mut written, out.bytes);
            let start = out.bytes.len();
            map.next_value_seed(Value {
                field: &field,
                is_element: false,
                out,
            })?;
            let bytes = out.bytes.len() - start;
            if bytes > 0 {
                check_oneof(&field, &written)?;
                written.push(Written { field, bytes });
            }
        }
        out.levels -= 1;
        Ok(())
    }
}

/// Removes the earlier value of a field that appears twice, because protobuf would merge the two.
/// `written` describes the end of `bytes`.
fn remove_earlier(field: &FieldDescriptor, written: &mut Vec<Written>, bytes: &mut Vec<u8>) {
    let Some(index) = written.iter().position(|it| it.field == *field) else {
        return;
    };
    let start = bytes.len() - written[index..].iter().map(|it| it.bytes).sum::<usize>();
    bytes.drain(start..start + written.remove(index).bytes);
}

fn check_oneof<E: Error>(field: &FieldDescriptor, written: &[Written]) -> Result<(), E> {
    let Some(oneof) = field.containing_oneof() else {
        return Ok(());
    };
    let mut oneofs = written.iter().filter_map(|it| it.field.containing_oneof());
    if oneofs.any(|it| it == oneof) {
        let name = oneof.name();
        return Err(E::custom(format!("oneof {name} has multiple fields")));
    }
    Ok(())
}

/// Looks up a field by either spelling of its name.
struct Name<'a>(&'a MessageDescriptor);

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = Option<FieldDescriptor>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Self::Value, D::Error> {
        parser.deserialize_str(self)
    }
}

impl Visitor<'_> for Name<'_> {
    type Value = Option<FieldDescriptor>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a field name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        let field = self.0.get_field_by_name(name);
        Ok(field.or_else(|| self.0.get_field_by_json_name(name)))
    }
}

/// Writes the value of a field, or one element of a list.
struct Value<'a, 'b> {
    field: &'a FieldDescriptor,
    is_element: bool,
    out: &'a mut Output<'b>,
}

impl Value<'_, '_> {
    fn invalid<E: Error>(&self) -> E {
        E::custom(format!("invalid value for field {}", self.field.name()))
    }

    fn expects_list(&self) -> bool {
        self.field.is_list() && !self.is_element
    }

    /// Returns the type of a single value, or `None` if a list is expected.
    fn kind(&self) -> Option<Kind> {
        (!self.expects_list()).then(|| self.field.kind())
    }

    /// Returns the lowest and the highest value, if an integer is expected.
    fn integer_bounds(&self) -> Option<(i128, i128)> {
        match self.kind()? {
            Kind::Int32 | Kind::Enum(_) => Some((i32::MIN.into(), i32::MAX.into())),
            Kind::Int64 => Some((i64::MIN.into(), i64::MAX.into())),
            Kind::Uint32 => Some((0, u32::MAX.into())),
            Kind::Uint64 => Some((0, u64::MAX.into())),
            _ => None,
        }
    }

    /// Default values are omitted, so that they do not count toward the size limit.
    fn omits_default(&self) -> bool {
        !self.is_element && !self.field.supports_presence()
    }

    fn write_integer<E: Error>(self, integer: i128) -> Result<(), E> {
        let bounds = self.integer_bounds();
        if !bounds.is_some_and(|(min, max)| (min..=max).contains(&integer)) {
            return Err(self.invalid());
        }
        // A negative integer is encoded as its 64-bit two's complement.
        self.write_varint(integer as u64);
        Ok(())
    }

    fn write_varint(self, varint: u64) {
        if varint == 0 && self.omits_default() {
            return;
        }
        if !self.field.is_packed() {
            encode_key(self.field.number(), WireType::Varint, self.out.bytes);
        }
        encode_varint(varint, self.out.bytes);
    }

    /// Writes a length-delimited field, whose content `write` appends.
    fn write_delimited<E>(
        &mut self,
        write: impl FnOnce(&mut Output<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let key_start = self.out.bytes.len();
        let number = self.field.number();
        encode_key(number, WireType::LengthDelimited, self.out.bytes);
        let start = self.out.bytes.len();
        write(self.out)?;
        if self.out.bytes.len() == start && self.omits_default() {
            self.out.bytes.truncate(key_start);
        } else {
            self.out.insert_length(start);
        }
        Ok(())
    }

    fn write_base64<E: Error>(mut self, text: &str) -> Result<(), E> {
        let text = strip_line_breaks(text).map_or(Cow::Borrowed(text), Cow::Owned);
        let written = self.write_delimited(|out| {
            let start = out.bytes.len();
            BASE64.decode_vec(&*text, out.bytes).or_else(|_| {
                out.bytes.truncate(start);
                BASE64_URL.decode_vec(&*text, out.bytes)
            })
        });
        let name = self.field.name();
        written.map_err(|_| E::custom(format!("invalid base64 in field {name}")))
    }
}

impl<'de> DeserializeSeed<'de> for Value<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a value for field {}", self.field.name())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        match self.is_element {
            true => Err(self.invalid()),
            false => Ok(()),
        }
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        if self.kind() != Some(Kind::Bool) {
            return Err(self.invalid());
        }
        self.write_varint(value.into());
        Ok(())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.write_integer(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.write_integer(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        match self.integer_bounds() {
            // The highest 64-bit integers are rounded up as floating-point numbers.
            Some((_, max)) if value == max as f64 => self.write_integer(max),
            _ if value.fract() == 0.0 => self.write_integer(value as i128),
            _ => Err(self.invalid()),
        }
    }

    fn visit_str<E: Error>(mut self, text: &str) -> Result<(), E> {
        match self.kind() {
            Some(Kind::String) => self.write_delimited(|out| {
                out.bytes.extend_from_slice(text.as_bytes());
                Ok(())
            }),
            Some(Kind::Bytes) => self.write_base64(text),
            Some(Kind::Enum(values)) => match values.get_value_by_name(text) {
                Some(value) => self.write_integer(value.number().into()),
                None => Ok(()),
            },
            _ => match normalize_integer(text).as_deref().unwrap_or(text).parse() {
                Ok(integer) => self.write_integer(integer),
                Err(_) => Err(self.invalid()),
            },
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, list: A) -> Result<(), A::Error> {
        let field = self.field;
        if !self.expects_list() {
            Err(self.invalid())
        } else if field.is_packed() {
            self.write_delimited(|out| write_elements(field, list, out))
        } else {
            write_elements(field, list, self.out)
        }
    }

    fn visit_map<A: MapAccess<'de>>(mut self, map: A) -> Result<(), A::Error> {
        let Some(Kind::Message(descriptor)) = &self.kind() else {
            return Err(self.invalid());
        };
        self.write_delimited(|out| Object { descriptor, out }.visit_map(map))
    }
}

fn write_elements<'de, A: SeqAccess<'de>>(
    field: &FieldDescriptor,
    mut list: A,
    out: &mut Output<'_>,
) -> Result<(), A::Error> {
    loop {
        let element = Value {
            field,
            is_element: true,
            out,
        };
        if list.next_element_seed(element)?.is_none() {
            return Ok(());
        }
    }
}
