//! HTTP/2 flow control windows and limits that bound the server memory used by one connection.
//!
//! Exceeding a limit closes the connection, including all its calls and watches. Each limit is
//! therefore far above the needs of a busy etcd client, but still bounds the cost of a hostile one.

mod frame;
mod hpack;
pub mod inbound;
mod outbound;
pub mod stream;

use std::sync::Arc;

use http::{Request, Response, StatusCode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tonic::body::Body;

/// Flow control window of one HTTP/2 stream. The window covers most of the largest allowed value,
/// so a client on a high-latency link rarely waits for window updates.
pub const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// Flow control window shared by all streams of a connection.
///
/// The window is this large because the `h2` crate derives a second limit from it. `h2` charges 256
/// bytes of overhead for each unread message. The total overhead must not exceed 64 MiB, which is
/// half of this window.
///
/// The smallest gRPC message has 5 bytes. If such messages fill a stream's 1 MiB window, their
/// overhead is about 50 MiB, which is below the limit. A client can therefore keep sending lease
/// renewals, which are tiny, while the member waits for its leader: flow control blocks the client
/// before `h2`'s limit is reached.
pub const CONNECTION_WINDOW_BYTES: u32 = 128 * 1024 * 1024;

/// Maximum number of calls on one connection that are already canceled by the client but not yet
/// accepted by the server.
///
/// Such calls accumulate when a client's calls time out while the server is stalled. A canceled
/// call costs the server as much as an open call. Even so, these calls have a bounded effect on
/// other connections, because each connection runs for only a limited time slice.
pub const CANCELLED_CALLS_MAX: usize = 16_384;

/// Maximum number of HTTP/2 stream errors over the lifetime of a connection. Each of these counts
/// as a stream error:
///
/// - A frame that is invalid for its stream.
/// - A call that exceeds the limit on concurrent calls.
/// - A frame that arrives too late, such as the body of a call that was already rejected.
///
/// A connection that exceeds this maximum is closed. The maximum is high because tolerating a
/// stream error uses no memory, whereas closing a connection and all its calls blocks the thread
/// for milliseconds.
pub const STREAM_ERRORS_MAX: usize = 1 << 20;

/// Maximum total size of the headers of one call, measured as RFC 9113 defines it. This is
/// gRPC-Go's default.
pub const HEADER_BYTES_MAX: u32 = 16 * 1024 * 1024;

/// If a call's headers total more than this many bytes, they count against the connection's
/// [`HeaderBudget`].
const LARGE_HEADER_BYTES: usize = 16 * 1024;

/// The limit on the total size of large headers, summed over all open RPCs on one connection.
const LARGE_HEADERS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Bytes that RFC 9113 adds to the size of each header field.
const HEADER_OVERHEAD: usize = 32;

/// Interprets `--max-concurrent-streams`. As in etcd, the default is no limit: jetcd needs a stream
/// for each watcher, and a client at the limit waits forever, even with its other calls.
pub fn streams_max(flag: u32) -> Option<u32> {
    Some(flag).filter(|it| ![0, u32::MAX].contains(it))
}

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
    /// If the request's headers are large, reserves their size from the connection's memory budget.
    /// Returns `false` if the budget has too little left.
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
mod tests;
