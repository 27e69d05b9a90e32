//! What stands before and after the messages of an answer that is not written by the stubs.

use http::{HeaderMap, HeaderValue};
use quorate_net::grpc::messages::FRAME_HEADER_BYTES;
use tonic::Status;

/// Announces a message that is not compressed. Refused if it is longer than one can be.
pub(super) fn prefix(len: usize) -> Result<[u8; FRAME_HEADER_BYTES], Status> {
    let Ok([a, b, c, d]) = u32::try_from(len).map(u32::to_be_bytes) else {
        return Err(Status::resource_exhausted(format!(
            "quorate: the response has {len} bytes, which exceeds gRPC's 4 GiB message limit; set \
             a limit on the request and read the range in pages"
        )));
    };
    Ok([0, a, b, c, d])
}

/// Says how a call has ended.
pub(crate) fn trailers(failure: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    match failure {
        None => _ = trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") }),
        Some(status) => status
            .add_header(&mut trailers)
            .expect("a status is made of what headers may hold"),
    }
    trailers
}
