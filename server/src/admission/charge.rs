//! Keeps a response's memory charged to its client until the last byte has been sent.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use tonic::body::Body;

use super::Permit;

/// A response of at most this size needs no permit, so small reads never wait for memory.
pub(crate) const UNCHARGED_BYTES_MAX: usize = 16 * 1024;

/// A response extension with the permit for the response's memory.
#[derive(Clone, Debug)]
pub(crate) struct Charge(Arc<Permit>);

struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Charge {
    pub(crate) fn new(permit: Permit) -> Self {
        Self(Arc::new(permit))
    }

    /// Holds the permit as long as any part of `bytes` is buffered.
    pub(crate) fn attach(&self, bytes: Bytes) -> Bytes {
        let _charge = Self(Arc::clone(&self.0));
        Bytes::from_owner(ChargedBytes { bytes, _charge })
    }

    /// Holds the permit as long as `body` exists, or any of its data is buffered.
    pub(crate) fn attach_to_body(self, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| frame.map_data(|bytes| self.attach(bytes))))
    }
}
