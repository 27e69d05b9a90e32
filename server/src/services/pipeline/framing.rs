//! gRPC framing (length prefix and trailers) for responses that bypass the tonic stubs.

use http::{HeaderMap, HeaderValue};
use quorate_net::grpc::messages::FRAME_HEADER_BYTES;
use tonic::Status;

/// Returns the gRPC frame header for an uncompressed message of `len` bytes. Fails if `len` exceeds
/// gRPC's 4 GiB limit.
pub(crate) fn prefix(len: usize) -> Result<[u8; FRAME_HEADER_BYTES], Status> {
    let Ok([a, b, c, d]) = u32::try_from(len).map(u32::to_be_bytes) else {
        return Err(Status::resource_exhausted(format!(
            "quorate: the response has {len} bytes, which exceeds gRPC's 4 GiB message limit; set \
             a limit on the request and read the range in pages"
        )));
    };
    Ok([0, a, b, c, d])
}

/// Returns the trailers that end a gRPC call. They carry the status in `failure`, or OK if it is
/// `None`.
pub(crate) fn trailers(failure: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    match failure {
        None => _ = trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") }),
        Some(status) => status
            .add_header(&mut trailers)
            .expect("a status encodes to valid header values"),
    }
    trailers
}
