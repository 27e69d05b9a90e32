//! HTTP/2 flow control windows and limits that bound the server memory used by one connection.
//!
//! Exceeding a limit closes the connection, including all its calls and watches. Each limit is
//! therefore far above the needs of a busy etcd client, but still bounds the cost of a hostile one.

use std::sync::Arc;

pub use crate::compat::http2::*;
use http::{Request, Response, StatusCode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tonic::body::Body;

/// Flow control window of one stream. It holds most of a maximum-size value, so a client on a
/// high-latency link rarely waits for window updates.
pub const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// Flow control window shared by all streams of a connection.
///
/// The window is this large because the `h2` crate also derives a second limit from it: each unread
/// message counts as 256 bytes of overhead, and the total may not exceed half of the window. The
/// smallest gRPC message has 5 bytes, so a stream window (1 MiB) full of them counts as about 50
/// MiB. That is below the 64 MiB limit, so a client can queue any number of lease renewals while
/// the member waits for its leader.
pub const CONNECTION_WINDOW_BYTES: u32 = 128 * 1024 * 1024;

/// Maximum number of calls on one connection that the client has canceled before the server
/// accepted them.
///
/// Such calls accumulate when a client times out while the member is stalled. Each costs as much as
/// an open call. The server gives each connection a limited time slice, which bounds the effect on
/// other connections.
pub const CANCELLED_CALLS_MAX: usize = 16_384;

/// Maximum number of HTTP/2 stream errors over the lifetime of a connection. A stream error is a
/// frame that is invalid for its stream, or a call beyond the limit on concurrent calls.
///
/// Frames that arrive too late also count, such as the body of a call that was already rejected.
/// The limit is high because these errors use no memory, whereas closing a connection with all its
/// calls blocks the thread for milliseconds.
pub const STREAM_ERRORS_MAX: usize = 1 << 20;

/// Maximum header size of one call, measured as RFC 9113 defines it. Auth tokens that list a user's
/// groups can be tens of kilobytes long.
pub const HEADER_BYTES_MAX: u32 = 1024 * 1024;

/// Header size above which a call is charged to the connection's [`HeaderBudget`].
const LARGE_HEADER_BYTES: usize = 16 * 1024;

/// Total size of large headers that the open calls of one connection may hold.
const LARGE_HEADERS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Bytes that RFC 9113 adds to the size of each header field.
const HEADER_OVERHEAD: usize = 32;

/// Per-connection memory budget for calls with large headers.
#[derive(Clone, Debug)]
pub struct HeaderBudget(Arc<Semaphore>);

/// A call's share of the [`HeaderBudget`], released when the request is dropped.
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
    /// Reserves budget for the request's headers if they are large. Returns `false` if the budget
    /// is exhausted.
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

/// Returns the error response for a call that [`HeaderBudget::admit`] rejected.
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
            .unwrap()
    }

    #[test]
    fn large_headers_share_a_budget_that_is_released_on_drop() {
        let budget = HeaderBudget::default();
        let mut calls: Vec<_> = (0..17).map(|_| call(1_000_000)).collect();
        let admitted = calls
            .iter_mut()
            .filter_map(|call| budget.admit(call).then_some(()));
        assert_eq!(admitted.count(), 16);
        assert!(
            budget.admit(&mut call(16_000)),
            "small headers need no budget"
        );
        calls.truncate(15);
        assert!(budget.admit(&mut call(1_000_000)));
    }
}
