//! gRPC compression negotiation. As in etcd, gzip is supported and a response uses the encoding of
//! its request.

use http::{HeaderMap, HeaderValue};
use tonic::Status;

use super::metadata::find;

const ENCODING: &str = "grpc-encoding";
/// Name of the request header in which the client lists the encodings that it accepts.
/// [`negotiate`] overwrites this header with the encoding that the response must use. If the
/// response must be uncompressed, `negotiate` removes the header.
pub const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// Validates the request's encoding, and rewrites the headers so that the response uses the same
/// encoding.
///
/// # Errors
/// If the request is compressed with anything other than gzip.
pub fn negotiate(headers: &mut HeaderMap) -> Result<(), Status> {
    match find(headers, ENCODING).map(HeaderValue::as_bytes) {
        // The request is uncompressed, so leave the response uncompressed too, which saves CPU
        // time. Clients send `grpc-accept-encoding` with every call, and that header would enable
        // response compression, so remove it.
        None | Some(b"" | b"identity") => {
            for name in [ENCODING, ACCEPT_ENCODING] {
                if find(headers, name).is_some() {
                    headers.remove(name);
                }
            }
            Ok(())
        }
        Some(b"gzip") => {
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
            Ok(())
        }
        Some(unknown) => Err(Status::unimplemented(format!(
            "grpc: Decompressor is not installed for grpc-encoding {:?}",
            String::from_utf8_lossy(unknown)
        ))),
    }
}
