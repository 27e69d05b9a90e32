//! Request loops and result checks that the cases share.

use std::fmt::Debug;

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb as pb;

use crate::http2::{Connection, EventKind, decode};

/// The number of repetitions of a cheap request, which lifts its CPU time above the noise.
pub(super) const MANY: usize = 200;
/// The number of repetitions of a request that is expensive on at least one server.
pub(super) const FEW: usize = 20;
/// The number of concurrent requests in [`pipelined`].
const IN_FLIGHT: usize = 256;

/// Fails unless `actual` equals `expected`. `subject` names the compared quantity.
pub(super) fn check<T: PartialEq + Debug>(
    subject: &str,
    actual: T,
    expected: T,
) -> Result<(), String> {
    if actual == expected {
        return Ok(());
    }
    Err(format!("{subject}: expected {expected:?}, got {actual:?}"))
}

/// Sends `count` requests one at a time, and fails if any is rejected.
pub(super) fn sequential<Request: Message>(
    connection: &mut Connection,
    method: &str,
    count: usize,
    request: impl Fn(usize) -> Request,
) -> Result<(), String> {
    connection.call_each(method, count, 1, request).map(drop)
}

/// Sends `count` requests with many in flight, and fails if any is rejected.
pub(super) fn pipelined<Request: Message>(
    connection: &mut Connection,
    method: &str,
    count: usize,
    request: impl Fn(usize) -> Request,
) -> Result<(), String> {
    let responses = connection.call_each(method, count, IN_FLIGHT, request);
    responses.map(drop)
}

/// Sends the same request `count` times, one at a time, and returns the last response.
pub(super) fn repeat<Response: Message + Default>(
    connection: &mut Connection,
    method: &str,
    count: usize,
    request: &impl Message,
) -> Result<Response, String> {
    let (headers, mut last) = (connection.method(method, &[]), Bytes::new());
    for _ in 0..count {
        let stream = connection.call(&headers, request);
        let response = connection.wait_for(stream, None);
        last = response.map_err(|error| format!("{method}: {error}"))?;
    }
    decode(last)
}

/// Calls a server-streaming method, and passes each response to `on_response` until the stream
/// ends.
pub(super) fn read_stream<Response: Message + Default>(
    connection: &mut Connection,
    method: &str,
    request: &impl Message,
    mut on_response: impl FnMut(Response),
) -> Result<(), String> {
    let (headers, mut events) = (connection.method(method, &[]), Vec::new());
    let stream = connection.call(&headers, request);
    loop {
        connection.exchange(None, &mut events)?;
        for event in events.drain(..).filter(|event| event.stream == stream) {
            match event.kind {
                EventKind::Message(message) => on_response(decode(message)?),
                EventKind::End => return Ok(()),
            }
        }
    }
}

/// Receives messages from all streams of the connection, until the values that `weigh` returns for
/// them add up to `total`. Fails if the sum exceeds `total`, or if a stream ends.
pub(super) fn receive<Response: Message + Default>(
    connection: &mut Connection,
    total: usize,
    mut weigh: impl FnMut(Response) -> Result<usize, String>,
) -> Result<(), String> {
    let (mut events, mut sum) = (Vec::new(), 0);
    while sum < total {
        connection.exchange(None, &mut events)?;
        for event in events.drain(..) {
            let EventKind::Message(message) = event.kind else {
                return Err(format!("a stream ended after {sum} of {total} results"));
            };
            sum += weigh(decode(message)?)?;
        }
    }
    check("results", sum, total)
}

/// Returns the number of keys that `range` covers.
pub(super) fn count(connection: &mut Connection, range: pb::RangeRequest) -> Result<usize, String> {
    let request = pb::RangeRequest {
        count_only: true,
        ..range
    };
    let response: pb::RangeResponse = connection.unary("KV/Range", &request)?;
    Ok(response.count as usize)
}
