//! What else may stand in an encoded message than what the usual libraries write.
//!
//! A reader of protobuf keeps or skips fields that it does not know, takes the last of several values, merges messages that
//! come in parts, and takes numbers that are longer than they must be. All of that is legal, and so has to mean the same to
//! every member that reads it, from a client or from the log. A few messages are broken on purpose:
//! members must refuse them.

use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedMutRandom, IndexedRandom, SliceRandom};

use super::wire::{Field, Value, encode, parse, put_varint};

/// Of a hundred calls so many are left as they are.
const UNCHANGED_PERCENT: u32 = 15;
const MALFORMED_PERCENT: u32 = 2;
const MUTATIONS_MAX: usize = 4;
/// Numbers of fields that no message has, up to the highest there is.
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
/// Texts within the rules of UTF-8, and at the end some that are not.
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

/// Makes messages odd.
pub(super) struct Mutator<'a> {
    pub(super) random: &'a mut SmallRng,
}

impl Mutator<'_> {
    /// The message with some oddities, or as it was.
    pub(super) fn apply(&mut self, bytes: Vec<u8>, descriptor: &MessageDescriptor) -> Vec<u8> {
        if self.chance(UNCHANGED_PERCENT) {
            return bytes;
        }
        let mut fields = parse(&bytes, Some(descriptor)).expect("an ordinary message");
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

    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent, 100)
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(self.random).expect("a choice")
    }

    /// Goes down into messages for a while, then does one thing there.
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

    /// A value of any wire type.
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

    /// The number of a known field, with a value that it cannot have: a stranger to every reader.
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

    /// A value that the field may have.
    fn valid_value(&mut self, known: &FieldDescriptor) -> Value {
        match known.kind() {
            Kind::Message(_) => Value::Message(Vec::new()),
            Kind::String | Kind::Bytes => Value::Bytes(self.pick(&TEXTS[..8]).to_vec()),
            _ => Value::Varint(self.pick(&NUMBERS)),
        }
    }

    /// A known field once more, before what is there or after it; of a `oneof` perhaps another member.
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

    /// A message in two parts that merge.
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

    /// What no reader may take.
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
    use quorate_proto::etcdserverpb as pb;
    use rand::SeedableRng;

    use super::super::schema::methods;
    use super::*;

    #[test]
    fn mutations_are_diverse_and_deterministic() {
        let put = pb::PutRequest {
            key: "key".into(),
            value: "value".into(),
            ..Default::default()
        };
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
        assert!(distinct.len() > 150, "{} of 300", distinct.len());
        assert!(first.contains(&bytes));
    }
}
