//! What one HTTP/2 connection may ask of a server's memory, and how much of that a busy client of etcd needs.
//!
//! A limit that is exceeded ends the connection, and with it every call and watch on it. So each is far above what
//! clients do by themselves, and what hostile ones reach below it is still bounded.

use std::sync::Arc;

pub use crate::compat::http2::*;
use http::{Request, Response, StatusCode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tonic::body::Body;

/// What may be sent on a stream before it is read: most of the largest value, so that a client far away does not wait for
/// each part of one.
pub const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// What may be sent on all streams of a connection before it is read.
///
/// Half of it is also what the HTTP/2 library lets unread messages cost beside their own bytes, each as if it had 256.
/// The smallest message has five: a stream full of them costs fifty times its window. So much goes into half of this,
/// and a client may renew any number of leases at once while the member waits for its leader.
pub const CONNECTION_WINDOW_BYTES: u32 = 128 * 1024 * 1024;

/// Calls that are cancelled before anybody has looked at them: all that a client began and gave up while the member
/// stood still. Each costs as much as one that is open, and a member's turns bound what they cost others.
pub const CANCELLED_CALLS_MAX: usize = 16_384;

/// Frames that are wrong for their stream, and calls beyond those that may be open, in the whole life of a connection. Those
/// that come late count, too: the body of a call that was refused long ago. They cost no memory. To end a connection with all
/// its calls takes its thread milliseconds, which must come seldom.
pub const STREAM_ERRORS_MAX: usize = 1 << 20;

/// The headers of one call, counted as in RFC 9113: tokens that list the groups of a user have tens of kilobytes.
pub const HEADER_BYTES_MAX: u32 = 1024 * 1024;

/// Headers of more than this are large.
const LARGE_HEADER_BYTES: usize = 16 * 1024;

/// What calls with large headers may hold together on one connection.
const LARGE_HEADERS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// What the standard adds for each header.
const HEADER_OVERHEAD: usize = 32;

/// Room for the large headers of one connection.
#[derive(Clone, Debug)]
pub struct HeaderBudget(Arc<Semaphore>);

/// Room that a call has taken, for as long as it keeps its headers.
#[derive(Clone, Debug)]
struct HeaderPermit {
    _permit: Arc<OwnedSemaphorePermit>,
}

impl Default for HeaderBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(LARGE_HEADERS_BYTES_MAX)))
    }
}

impl HeaderBudget {
    /// Whether there is room for the headers of this call, which then has it.
    pub fn admit<B>(&self, request: &mut Request<B>) -> bool {
        let headers = request.headers().iter();
        let bytes: usize = headers
            .map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD)
            .sum();
        if bytes <= LARGE_HEADER_BYTES {
            return true;
        }
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(&self.0).try_acquire_many_owned(bytes) else {
            return false;
        };
        request.extensions_mut().insert(HeaderPermit {
            _permit: Arc::new(permit),
        });
        true
    }
}

/// The answer to a call that was not admitted.
pub fn refuse_headers(is_grpc: bool) -> Response<Body> {
    if is_grpc {
        let text = "quorate: too many calls with large headers on one connection";
        return Status::resource_exhausted(text).into_http();
    }
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(header_bytes: usize) -> Request<()> {
        let token = "t".repeat(header_bytes);
        Request::builder()
            .header("authorization", token)
            .body(())
            .expect("it is legal")
    }

    #[test]
    fn large_headers_share_a_budget_that_is_released_on_drop() {
        let budget = HeaderBudget::default();
        let mut calls: Vec<_> = (0..17).map(|_| call(1_000_000)).collect();
        let admitted = calls
            .iter_mut()
            .filter_map(|call| budget.admit(call).then_some(()));
        assert_eq!(admitted.count(), 16);
        assert!(budget.admit(&mut call(16_000)), "small ones need none");
        calls.truncate(15);
        assert!(budget.admit(&mut call(1_000_000)));
    }
}
