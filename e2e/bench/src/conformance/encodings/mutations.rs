//! Mutates protobuf messages into non-canonical encodings that common libraries never write.
//!
//! A protobuf decoder must accept unknown fields, duplicate fields (the last value wins), nested
//! messages split into parts, and overlong varints. Every member must interpret these identically,
//! whether they come from a client or from the Raft log. A few messages are corrupted on purpose,
//! and members must reject them.

use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedMutRandom, IndexedRandom, SliceRandom};

use super::wire::{Field, Value, encode, parse, put_varint};
use crate::conformance::random::Sampler;

/// The percentage of messages that are not mutated.
const UNCHANGED_PERCENT: u32 = 15;
const MALFORMED_PERCENT: u32 = 2;
const MUTATIONS_MAX: usize = 4;
/// Field numbers that no request defines, up to the largest that protobuf allows.
const UNKNOWN_FIELD_NUMBERS: [u32; 8] = [15, 16, 63, 99, 2047, 19_000, 65_536, (1 << 29) - 1];
const NUMBERS: [u64; 9] = [
    0,
    1,
    2,
    3,
    127,
    128,
    u64::MAX,
    i32::MAX as u64,
    i64::MIN as u64,
];
/// Strings to test. The first eight are valid UTF-8, and the rest are not.
const TEXTS: [&[u8]; 12] = [
    b"",
    b"a",
    b"b",
    b"\x00",
    b"\xef\xbf\xbf",
    b"\xf4\x8f\xbf\xbf",
    b"\xef\xbb\xbfa",
    b"\xe2\x80\xae",
    b"\xff",
    b"\xc0\x80",
    b"\xed\xa0\x80",
    b"\xf4\x90\x80\x80",
];

/// Applies random mutations to the encoding of a message.
pub(super) struct Mutator<'a> {
    pub(super) random: &'a mut SmallRng,
}

impl Sampler for Mutator<'_> {
    fn random(&mut self) -> &mut SmallRng {
        self.random
    }
}

impl Mutator<'_> {
    /// Returns the message with a few random mutations. Occasionally returns the message unchanged,
    /// or corrupts it.
    pub(super) fn apply(&mut self, bytes: Vec<u8>, descriptor: &MessageDescriptor) -> Vec<u8> {
        if self.chance(UNCHANGED_PERCENT) {
            return bytes;
        }
        let mut fields =
            parse(&bytes, Some(descriptor)).expect("the generator encodes valid messages");
        for _ in 0..self.random.random_range(1..=MUTATIONS_MAX) {
            self.mutate_nested(&mut fields, descriptor);
        }
        let bytes = encode(&fields);
        if self.chance(MALFORMED_PERCENT) {
            self.corrupt(bytes)
        } else {
            bytes
        }
    }

    /// Descends to a random nesting depth and applies one mutation there.
    fn mutate_nested(&mut self, fields: &mut Vec<Field>, descriptor: &MessageDescriptor) {
        let messages: Vec<_> = fields
            .iter()
            .enumerate()
            .filter(|(_, field)| matches!(field.value, Value::Message(_)))
            .map(|(index, _)| index)
            .collect();
        if !messages.is_empty() && self.chance(70) {
            let field = &mut fields[self.pick(&messages)];
            let kind = descriptor.get_field(field.number).map(|known| known.kind());
            if let (Value::Message(inner), Some(Kind::Message(message))) = (&mut field.value, kind)
            {
                return self.mutate_nested(inner, &message);
            }
        }
        self.mutate_fields(fields, descriptor);
    }

    fn mutate_fields(&mut self, fields: &mut Vec<Field>, descriptor: &MessageDescriptor) {
        match self.random.random_range(0..10) {
            0..2 => {
                let number = self.pick(&UNKNOWN_FIELD_NUMBERS);
                let value = self.arbitrary_value(0);
                self.insert(fields, Field::new(number, value));
            }
            2..4 => self.insert_wrong_wire_type(fields, descriptor),
            4 => self.duplicate_field(fields, descriptor),
            5 => self.split_message(fields),
            6 => fields.shuffle(self.random),
            7..9 => self.pad_varints(fields),
            _ => self.replace_value(fields, descriptor),
        }
    }

    fn insert(&mut self, fields: &mut Vec<Field>, field: Field) {
        let index = self.random.random_range(0..=fields.len());
        fields.insert(index, field);
    }

    /// Returns a value of a random wire type.
    fn arbitrary_value(&mut self, depth: usize) -> Value {
        match self.random.random_range(0..6) {
            0 => Value::Varint(self.pick(&NUMBERS)),
            1 => Value::Fixed64(self.pick(&NUMBERS)),
            2 => Value::Fixed32(self.pick(&NUMBERS) as u32),
            3 if depth < 3 => {
                let count = self.random.random_range(0..3);
                let inner = (0..count).map(|_| {
                    let number = self.pick(&UNKNOWN_FIELD_NUMBERS);
                    Field::new(number, self.arbitrary_value(depth + 1))
                });
                Value::Group(inner.collect())
            }
            4 if self.chance(5) => {
                let mut group = Value::Group(Vec::new());
                for _ in 0..self.pick(&[50, 99, 101, 150]) {
                    group = Value::Group(vec![Field::new(1, group)]);
                }
                group
            }
            _ => Value::Bytes(self.pick(&TEXTS).to_vec()),
        }
    }

    fn known_field(&mut self, descriptor: &MessageDescriptor) -> Option<FieldDescriptor> {
        let known: Vec<_> = descriptor.fields().collect();
        known.choose(self.random).cloned()
    }

    /// Inserts a field that has a known field number but the wrong wire type. Decoders must treat
    /// it as an unknown field.
    fn insert_wrong_wire_type(&mut self, fields: &mut Vec<Field>, descriptor: &MessageDescriptor) {
        let Some(known) = self.known_field(descriptor) else {
            return;
        };
        let is_varint = !matches!(known.kind(), Kind::String | Kind::Bytes | Kind::Message(_));
        let value = self.arbitrary_value(0);
        let fits = match value {
            Value::Varint(_) => is_varint,
            Value::Bytes(_) => !is_varint,
            _ => false,
        };
        if !fits {
            self.insert(fields, Field::new(known.number(), value));
        }
    }

    /// Returns a value of the field's declared type.
    fn valid_value(&mut self, known: &FieldDescriptor) -> Value {
        match known.kind() {
            Kind::Message(_) => Value::Message(Vec::new()),
            Kind::String | Kind::Bytes => Value::Bytes(self.pick(&TEXTS[..8]).to_vec()),
            _ => Value::Varint(self.pick(&NUMBERS)),
        }
    }

    /// Inserts a valid value for one of the fields that the message type declares, even if the
    /// message already has that field. The new field is usually inserted first, and otherwise at a
    /// random position. If the field is part of a `oneof`, the message can end up with two variants
    /// of that `oneof`.
    fn duplicate_field(&mut self, fields: &mut Vec<Field>, descriptor: &MessageDescriptor) {
        let Some(known) = self.known_field(descriptor) else {
            return;
        };
        let field = Field::new(known.number(), self.valid_value(&known));
        if known.cardinality() == Cardinality::Repeated || self.chance(70) {
            fields.insert(0, field);
        } else {
            self.insert(fields, field);
        }
    }

    /// Splits a nested message into two occurrences of its field, which decoders must merge.
    fn split_message(&mut self, fields: &mut Vec<Field>) {
        let index = fields
            .iter()
            .position(|field| matches!(field.value, Value::Message(_)));
        let Some(index) = index else { return };
        let Value::Message(inner) = &mut fields[index].value else {
            return;
        };
        let second = inner.split_off(self.random.random_range(0..=inner.len()));
        let second = Field::new(fields[index].number, Value::Message(second));
        let position = self.random.random_range(index + 1..=fields.len());
        fields.insert(position, second);
    }

    fn pad_varints(&mut self, fields: &mut [Field]) {
        if let Some(field) = fields.choose_mut(self.random) {
            field.tag_padding = self.random.random_range(0..9);
            field.padding = self.random.random_range(0..10);
        }
    }

    fn replace_value(&mut self, fields: &mut [Field], descriptor: &MessageDescriptor) {
        let Some(field) = fields.choose_mut(self.random) else {
            return;
        };
        let Some(known) = descriptor.get_field(field.number) else {
            return;
        };
        field.value = match known.kind() {
            Kind::String => Value::Bytes(self.pick(&TEXTS).to_vec()),
            Kind::Message(_) => return,
            _ => self.valid_value(&known),
        };
    }

    /// Truncates the message or appends invalid wire data.
    fn corrupt(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        match self.random.random_range(0..6) {
            0 => bytes.truncate(self.random.random_range(0..=bytes.len())),
            1 => bytes.extend(b"\x00\x01"),
            2 => bytes.extend([0x0e + self.random.random_range(0..2)]),
            3 => bytes.extend([0x0c]),
            4 => bytes.extend(b"\x78\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02"),
            _ => {
                put_varint(&mut bytes, 1 << 32, 0);
                bytes.push(0);
            }
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_testkit::requests;
    use rand::SeedableRng;

    use super::super::schema::methods;
    use super::*;

    #[test]
    fn mutations_are_diverse_and_deterministic() {
        let put = requests::put("key", "value");
        let bytes = put.encode_to_vec();
        let descriptor = &methods()["KV/Put"].request;
        let generate = |seed| {
            let random = &mut SmallRng::seed_from_u64(seed);
            let mut mutator = Mutator { random };
            (0..300)
                .map(|_| mutator.apply(bytes.clone(), descriptor))
                .collect::<Vec<_>>()
        };
        let first = generate(1);
        assert_eq!(first, generate(1));
        let distinct: std::collections::BTreeSet<_> = first.iter().collect();
        assert!(
            distinct.len() > 150,
            "only {} of 300 messages are distinct",
            distinct.len()
        );
        assert!(first.contains(&bytes));
    }
}
