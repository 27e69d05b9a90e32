//! Which calls are compressed: etcd answers in the encoding in which it is asked, and takes gzip.

use http::{HeaderMap, HeaderValue};
use tonic::Status;

use super::metadata::find;
pub use crate::compat::grpc_compression::*;

const ENCODING: &str = "grpc-encoding";
/// Tells in what encoding a settled call is answered; absent if in none.
pub const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// Refuses a call in an unknown encoding, and settles in which one it is answered.
///
/// # Errors
/// When the call is in another encoding than gzip.
pub fn negotiate(headers: &mut HeaderMap) -> Result<(), Status> {
    match find(headers, ENCODING).map(HeaderValue::as_bytes) {
        // Clients list what they can read with each call. Compressed answers cost time, and only some want them.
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
