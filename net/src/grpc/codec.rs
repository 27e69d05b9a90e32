//! Messages as bytes: written by prost, read as leniently as Go does it, in buffers that begin small.
//!
//! tonic sets 8 KiB aside for the messages of each call in each direction, before there is one. A client that begins
//! calls by the thousand, or holds as many watches, would have the server's memory for nothing.

use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use quorate_core::error::RequestError;
use quorate_proto::read::{Fields, ReadError, decode};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

/// Most requests and answers fit in; for others it grows.
const INITIAL_BUFFER_BYTES: usize = 1024;

/// Messages of a stream that are ready leave together until they are this long; the same as tonic's own.
const YIELD_THRESHOLD_BYTES: usize = 32 * 1024;

/// The codec of all stubs.
#[derive(Debug)]
pub struct MessageCodec<T, U>(PhantomData<fn(T) -> U>);

impl<T, U> Default for MessageCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for MessageCodec<T, U>
where
    T: Message + Send + 'static,
    U: Fields + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = MessageDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(buffers())
    }

    fn decoder(&mut self) -> Self::Decoder {
        MessageDecoder(PhantomData)
    }
}

/// Reads messages.
#[derive(Debug)]
pub struct MessageDecoder<U>(PhantomData<fn() -> U>);

impl<U: Fields> Decoder for MessageDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let bytes = buffer.copy_to_bytes(buffer.remaining());
        decode(bytes).map(Some).map_err(|error| match error {
            // Only transactions stand inside one another.
            ReadError::TooDeep => Status::invalid_argument(RequestError::TooManyOps.message()),
            ReadError::Malformed(error) => Status::internal(error.to_string()),
        })
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

fn buffers() -> BufferSettings {
    BufferSettings::new(INITIAL_BUFFER_BYTES, YIELD_THRESHOLD_BYTES)
}
