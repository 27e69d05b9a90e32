//! The metadata of a call, which every call is asked for a dozen times.

use http::{HeaderMap, HeaderValue};

/// The first value of a name in lower case. Calls have a handful of headers: to compare them all costs a fraction of what
/// it does to validate and hash the name.
#[inline]
pub fn find<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.get(headers.keys().find(|key| key.as_str() == name)?)
}
