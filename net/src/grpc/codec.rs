//! gRPC protobuf codec with small buffers. It encodes with prost, and decodes as leniently as
//! etcd's Go protobuf code.
//!
//! tonic's default codec preallocates 8 KiB per call in each direction, which wastes server memory
//! when a client has thousands of open calls or watches.

use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use quorate_core::primitives::error::RequestError;
use quorate_proto::read::{Fields, ReadError, decode};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

/// Initial buffer size. Most messages fit, and the buffer grows for larger ones.
const INITIAL_BUFFER_BYTES: usize = 1024;

/// The encoder batches a stream's pending messages into one write until they reach this size. Same
/// as tonic's default.
const YIELD_THRESHOLD_BYTES: usize = 32 * 1024;

/// The protobuf codec that all generated stubs use.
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

/// The decoding half of [`MessageCodec`].
#[derive(Debug)]
pub struct MessageDecoder<U>(PhantomData<fn() -> U>);

impl<U: Fields> Decoder for MessageDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let bytes = buffer.copy_to_bytes(buffer.remaining());
        decode(bytes).map(Some).map_err(|error| match error {
            // Only transactions can be nested, so a message that is nested too deeply gets etcd's
            // error for a transaction with too many operations.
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
