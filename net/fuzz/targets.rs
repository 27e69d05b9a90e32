//! Fuzz targets, shared by the fuzzer and by `replay.rs`, which replays the saved inputs.
//!
//! A target panics when a property is violated. Any other panic is also a bug.

use bytes::BytesMut;
use quorate_core::primitives::types::MemberId;
use quorate_net::peer::{Decoder, Stream};
use quorate_proto::raftpb::{Message, MessageType};

/// The messages decoded from a stream, and whether decoding finished without an error.
type Decoded = (Vec<Message>, bool);

/// Fuzzes the decoder of the streams that carry Raft messages between members.
///
/// The first byte of `input` configures the run, and the remaining bytes are decoded as a stream.
/// Bit 0 of the first byte selects the format: 1 for the msgapp stream, 0 for the message stream.
/// Bits 1-7 hold a number N, and the decoder is fed chunks of N + 1 bytes.
///
/// Checks that the result does not depend on how the input is split into chunks, and that decoded
/// messages survive an encode and decode round trip.
pub(crate) fn peer_frames(input: &[u8]) {
    let Some((&flags, bytes)) = input.split_first() else {
        return;
    };
    let stream = Stream::ALL[usize::from(flags & 1 == 0)];
    let (messages, is_valid) = decode(stream, bytes, bytes.len());
    let chunked = decode(stream, bytes, usize::from(flags >> 1) + 1);
    assert!(
        messages == chunked.0 && is_valid == chunked.1,
        "the decoded messages depend on the chunk size"
    );
    let mut encoded = BytesMut::new();
    for message in &messages {
        if stream == Stream::MsgApp {
            assert_eq!(message.r#type, i32::from(MessageType::MsgApp));
        }
        stream.encode(message, &mut encoded);
    }
    let round_trip = decode(stream, &encoded, encoded.len());
    assert!(
        messages == round_trip.0 && round_trip.1,
        "a message changed in an encode and decode round trip"
    );
}

fn decode(stream: Stream, bytes: &[u8], chunk_bytes: usize) -> Decoded {
    let mut decoder = Decoder::new(stream, MemberId(1), MemberId(2));
    let (mut buffer, mut messages) = (BytesMut::new(), Vec::new());
    for chunk in bytes.chunks(chunk_bytes.max(1)) {
        buffer.extend_from_slice(chunk);
        if decoder.decode(&mut buffer, &mut messages).is_err() {
            return (messages, false);
        }
    }
    (messages, true)
}
