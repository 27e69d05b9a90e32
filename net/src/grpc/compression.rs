//! gRPC compression negotiation. As in etcd, gzip is supported and a response uses the encoding of
//! its request.

use http::{HeaderMap, HeaderValue};
use tonic::Status;

use super::metadata::find;
pub use crate::compat::grpc_compression::*;

const ENCODING: &str = "grpc-encoding";
/// Name of the request header that lists the encodings that the client accepts. [`negotiate`] sets
/// it to the encoding that the response must use, or removes it if the response must be
/// uncompressed.
pub const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// Validates the request's encoding, and rewrites the headers so that the response uses the same
/// encoding.
///
/// # Errors
/// If the request is compressed with anything other than gzip.
pub fn negotiate(headers: &mut HeaderMap) -> Result<(), Status> {
    match find(headers, ENCODING).map(HeaderValue::as_bytes) {
        // The request is uncompressed, so leave the response uncompressed too, which saves CPU
        // time. Clients list the encodings that they accept on every call, so remove that header to
        // keep the response from being compressed.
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
