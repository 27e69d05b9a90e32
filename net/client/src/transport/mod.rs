//! Custom transports, for members that are not behind a socket.
//!
//! A transport carries calls to one member. Failover, retries, timeouts and login are above this
//! layer, so they behave the same over a network, in process and in simulation.

mod codec;
mod handler;

use std::any::Any;
use std::error::Error as _;
use std::sync::Arc;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;

#[doc(hidden, alias = "unstable")]
pub use self::codec::BytesCodec;
pub use self::handler::{Call, Responses};

type Connecting = BoxFuture<'static, io::Result<Arc<dyn Connection>>>;

/// A way to connect to one member.
#[derive(Clone)]
pub struct Endpoint {
    name: String,
    connect: Arc<dyn Fn() -> Connecting + Send + Sync>,
}

impl Endpoint {
    /// Creates an endpoint that calls `connect` on first use, and again after a failure. `name`
    /// appears in error messages.
    pub fn new<C, F>(
        name: impl Into<String>,
        connect: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self
    where
        C: Connection,
        F: Future<Output = io::Result<C>> + Send + 'static,
    {
        let share = |connection: C| Arc::new(connection) as Arc<dyn Connection>;
        Self {
            name: name.into(),
            connect: Arc::new(move || connect().map_ok(share).boxed()),
        }
    }

    pub(crate) fn connect(&self) -> Connecting {
        (self.connect)()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Endpoint").field(&self.name).finish()
    }
}

/// A connection that carries concurrent gRPC calls.
pub trait Connection: Any + Send + Sync {
    /// Starts a call. The request's URI has only a path. A broken connection is reported as
    /// `Unavailable`, or with [`not_sent`].
    fn call(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Status>>;

    /// Returns a reason if the call that failed with `status` certainly never reached the member.
    /// The client sends such a call again, even if it is a write.
    fn unsent_reason(&self, status: &Status) -> Option<String> {
        let source = status.source()?;
        let is_unsent = source.is::<NotSent>() || source.is::<TlsFailure>();
        is_unsent.then(|| status.message().to_owned())
    }
}

impl fmt::Debug for dyn Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connection")
    }
}

/// Returns the error for a call that certainly never reached the member.
pub fn not_sent(reason: impl Into<String>) -> Status {
    let mut status = Status::unavailable(reason);
    status.set_source(Arc::new(NotSent));
    status
}

#[derive(Debug, thiserror::Error)]
#[error("the request was not sent")]
struct NotSent;

/// A failed TLS handshake. It is the source of a dial's `io::Error` or of an unsent call's status.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TlsFailure(pub(crate) String);
