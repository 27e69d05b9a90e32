//! Calls on protobuf messages, with endpoint failover, retries and automatic login. The typed API
//! and `quorate_net::client` are both built on this module. It is not meant for applications.
//!
//! Calls go to one endpoint at a time. The client moves to another if that member is unreachable,
//! frozen, cut off from its peers or a learner. `policy.rs` makes these decisions.
//!
//! **A write whose outcome is unknown is never sent again.** A write is retried only if it was not
//! sent, or if the member rejected it without executing it. A read is retried until its deadline.
//! [`Watches`] and [`LeaseKeeper`] resume on the new endpoint. Any other stream fails with
//! `Unavailable`, and its caller must open another.

mod channel;
mod create_queue;
mod execute;
mod fault;
mod history;
mod lease;
mod login;
mod monitor;
mod policy;
mod pool;
mod retry_log;
mod rpc;
mod single_flight;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tonic::Request;
use tonic::metadata::MetadataValue;

pub use self::channel::MemberChannel;
pub use self::create_queue::CreateQueue;
pub use self::fault::normalize_status;
pub use self::history::History;
pub use self::lease::LeaseKeeper;
pub use self::login::User;
pub use self::policy::CallKind;
use self::policy::Persistence;
use self::pool::Pool;
pub use self::retry_log::RetryLog;
pub use self::rpc::{Rpc, Streaming, StreamingRpc};
pub use self::watch::Watches;
use crate::error::{Error, Result};
use crate::transport::Endpoint;

/// The settings that apply to every transport.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// Timeout for establishing one connection.
    pub dial_timeout: Duration,
    /// Timeout for one call, including its retries. `None` waits indefinitely.
    pub call_timeout: Option<Duration>,
    /// Maximum size of a request, in bytes.
    pub request_bytes_max: usize,
    /// Maximum size of a response, in bytes.
    pub response_bytes_max: usize,
    /// Credentials, for clusters with authentication enabled.
    pub user: Option<User>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            dial_timeout: Duration::from_secs(2),
            call_timeout: Some(Duration::from_secs(5)),
            request_bytes_max: 2 << 20,
            response_bytes_max: i32::MAX as usize,
            user: None,
        }
    }
}

/// A client for protobuf messages. Clones share their connections and their auth token.
#[derive(Clone, Debug)]
pub struct Client {
    pool: Arc<Pool>,
    pub(crate) call_timeout: Option<Duration>,
    without_deadline: Persistence,
}

impl Client {
    /// Creates a client that connects lazily, on first use.
    pub fn new(endpoints: Vec<Endpoint>, config: Config) -> Result<Self> {
        if endpoints.is_empty() {
            return Err(Error::InvalidArgs("no endpoints".to_owned()));
        }
        Ok(Self {
            call_timeout: config.call_timeout,
            pool: Arc::new(Pool::new(endpoints, config)),
            without_deadline: Persistence::Forever,
        })
    }

    /// Makes writes wait unsent while no endpoint is healthy, instead of timing out on a member
    /// with an unknown outcome. Applies only to a client without a call timeout.
    #[must_use]
    pub fn holding_writes(mut self) -> Self {
        self.without_deadline = Persistence::HoldingWrites;
        self
    }

    /// Returns a client for `endpoints` with the same settings and auth token. The two clients
    /// share no connections.
    pub fn with_endpoints(&self, endpoints: Vec<Endpoint>) -> Result<Self> {
        let pool = Self::new(endpoints, self.pool.config.clone())?.pool;
        pool.set_token(self.pool.token());
        Ok(Self { pool, ..*self })
    }

    /// Returns the deadline of a call that starts now.
    pub fn deadline(&self) -> Option<Instant> {
        Instant::now().checked_add(self.call_timeout?)
    }

    /// Builds a request that carries the auth token.
    pub fn request<T>(&self, message: T) -> Request<T> {
        self.pool.request(message)
    }

    /// Switches to the next endpoint for later calls, without closing the current connection.
    pub fn rotate_endpoint(&self) {
        self.pool.move_past(self.pool.current());
    }
}

/// Adds etcd's `hasleader` metadata. A member rejects such a request while it has no leader.
pub fn require_leader<T>(mut request: Request<T>) -> Request<T> {
    let value = MetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", value);
    request
}

/// Awaits `future`. Returns `None` if the deadline passes first.
pub async fn with_deadline<T>(
    deadline: Option<Instant>,
    future: impl Future<Output = T>,
) -> Option<T> {
    let Some(deadline) = deadline else {
        return Some(future.await);
    };
    // madsim has no `timeout_at`.
    tokio::select! {
        biased;
        output = future => Some(output),
        () = sleep_until(deadline) => None,
    }
}
