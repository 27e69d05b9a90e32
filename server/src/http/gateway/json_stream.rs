//! Converts one large protobuf message to JSON in bounded steps, as its bytes arrive.
//!
//! A run of small fields is decoded as a message of its own, and its JSON is spliced into the
//! output. A large nested message is entered instead. The fields must arrive in the order of their
//! numbers, as prost encodes them.

use bytes::{Buf as _, BytesMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use tonic::Status;

use super::responses::write_json;

/// The input that one step converts. A single larger value is converted whole.
pub(super) const STEP_BYTES: usize = 16 * 1024;

/// A step of this size stays within prost's limit of 100 nested messages, as each takes two bytes.
const SHALLOW_STEP_BYTES: usize = 192;

#[derive(Debug)]
pub(super) struct JsonStream {
    /// The messages that have been entered, outermost first.
    open: Vec<Object>,
    step_bytes: usize,
}

/// A message whose JSON object has been started.
#[derive(Debug)]
struct Object {
    descriptor: MessageDescriptor,
    bytes_left: usize,
    /// The last field that was written. If it is a list, its array is still open.
    last: Option<FieldDescriptor>,
}

/// The position of one field in the input.
struct Field {
    number: u32,
    /// The size of its key and its length.
    head_bytes: usize,
    bytes: usize,
}

impl JsonStream {
    /// Starts the JSON of a message of `bytes` in `out`.
    pub(super) fn new(
        descriptor: MessageDescriptor,
        bytes: usize,
        step_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Self {
        let open = vec![Object::start(descriptor, bytes, out)];
        Self { open, step_bytes }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.open.is_empty()
    }

    /// Converts the start of `input`. Returns `false` if that needs more input.
    pub(super) fn step(&mut self, input: &mut BytesMut, out: &mut Vec<u8>) -> Result<bool, Status> {
        let Some(object) = self.open.last_mut() else {
            return Ok(false);
        };
        if object.bytes_left == 0 {
            object.close_list(out);
            out.push(b'}');
            self.open.pop();
            return Ok(true);
        }
        let available = &input[..input.len().min(object.bytes_left)];
        let Some(first) = Field::parse(available) else {
            return Ok(false);
        };
        if first.bytes > object.bytes_left {
            return Err(Status::internal("quorate: the response is malformed"));
        }
        let field = object.descriptor.get_field(first.number);
        if first.bytes > self.step_bytes
            && let Some(field) = field.clone()
            && let Kind::Message(nested) = field.kind()
        {
            object.start_field(field, out);
            object.bytes_left -= first.bytes;
            input.advance(first.head_bytes);
            self.open
                .push(Object::start(nested, first.bytes - first.head_bytes, out));
            return Ok(true);
        }
        if first.bytes > available.len() {
            return Ok(false);
        }
        // The further elements of a list are converted together with the first.
        let (limit, mut run) = (available.len().min(self.step_bytes), first.bytes);
        while let Some(next) = Field::parse(&available[run..])
            && next.number == first.number
            && run + next.bytes <= limit
        {
            run += next.bytes;
        }
        // The descriptors lack the fields that etcd 3.7 does not have.
        if let Some(field) = field {
            match DynamicMessage::decode(object.descriptor.clone(), &available[..run]) {
                Ok(message) => object.write_run(field, &message, out)?,
                // The response to a nested transaction can be too deep for prost.
                Err(_) if self.step_bytes > SHALLOW_STEP_BYTES => {
                    self.step_bytes = SHALLOW_STEP_BYTES;
                    return Ok(true);
                }
                Err(error) => return Err(Status::internal(error.to_string())),
            }
        }
        object.bytes_left -= run;
        input.advance(run);
        Ok(true)
    }
}

impl Object {
    fn start(descriptor: MessageDescriptor, bytes_left: usize, out: &mut Vec<u8>) -> Self {
        out.push(b'{');
        Self {
            descriptor,
            bytes_left,
            last: None,
        }
    }

    /// Writes whatever precedes the next value of `field`.
    fn start_field(&mut self, field: FieldDescriptor, out: &mut Vec<u8>) {
        if self.last.as_ref() == Some(&field) {
            return out.push(b',');
        }
        self.close_list(out);
        out.extend(self.last.is_some().then_some(b','));
        out.extend([b"\"", field.name().as_bytes(), b"\":"].concat());
        out.extend(field.is_list().then_some(b'['));
        self.last = Some(field);
    }

    fn close_list(&self, out: &mut Vec<u8>) {
        out.extend(self.last.as_ref().filter(|it| it.is_list()).map(|_| b']'));
    }

    /// Writes the values of `field` in `run`, which has no other field.
    fn write_run(
        &mut self,
        field: FieldDescriptor,
        run: &DynamicMessage,
        out: &mut Vec<u8>,
    ) -> Result<(), Status> {
        let mut text = Vec::new();
        write_json(run, &mut text)?;
        // The text is `{"name":value}` or `{"name":[values]}`, or `{}` for a default value.
        let bracket = usize::from(field.is_list());
        let (start, end) = (field.name().len() + 4 + bracket, text.len() - 1 - bracket);
        if let Some(values) = text.get(start..end) {
            self.start_field(field, out);
            out.extend_from_slice(values);
        }
        Ok(())
    }
}

impl Field {
    /// Measures the first field of `input`. Returns `None` if too little of it has arrived.
    fn parse(input: &[u8]) -> Option<Self> {
        let mut rest = input;
        let (number, wire_type) = encoding::decode_key(&mut rest).ok()?;
        let length = match wire_type {
            WireType::LengthDelimited => prost::decode_length_delimiter(&mut rest).ok()?,
            _ => {
                encoding::skip_field(wire_type, number, &mut rest, DecodeContext::default())
                    .ok()?;
                0
            }
        };
        let head_bytes = input.len() - rest.len();
        Some(Self {
            number,
            head_bytes,
            bytes: head_bytes.checked_add(length)?,
        })
    }
}
