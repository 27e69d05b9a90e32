//! gRPC compression negotiation. As in etcd, gzip is supported and a response uses the encoding of
//! its request.

use http::{HeaderMap, HeaderValue};
use tonic::Status;

use super::metadata::find;
pub use crate::compat::grpc_compression::*;

const ENCODING: &str = "grpc-encoding";
/// Header that holds the response encoding after [`negotiate`]. It is absent if the response is to
/// be uncompressed.
pub const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// Validates the request's encoding, and rewrites the headers so that the response uses the same
/// encoding.
///
/// # Errors
/// If the request is compressed with anything other than gzip.
pub fn negotiate(headers: &mut HeaderMap) -> Result<(), Status> {
    match find(headers, ENCODING).map(HeaderValue::as_bytes) {
        // Clients advertise their supported encodings on every call. Compression costs CPU time, so
        // ignore that list unless the request itself is compressed.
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
