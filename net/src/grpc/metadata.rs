//! Fast lookup of gRPC metadata, which the server queries about a dozen times per call.

use http::{HeaderMap, HeaderValue};

/// Returns the first value of the header `name`, which must be lowercase. A call has few headers,
/// so a linear scan is much cheaper than validating and hashing the name.
#[inline]
pub fn find<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.get(headers.keys().find(|key| key.as_str() == name)?)
}
