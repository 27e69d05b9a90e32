//! Client for the full etcd v3 API, with endpoint failover, retries and automatic login.
//!
//! Calls go to one endpoint at a time. The client moves to another if that member is unreachable,
//! frozen, cut off from its peers or a learner. `policy.rs` makes these decisions.
//!
//! **A write whose outcome is unknown is never sent again.** A write is retried only if it was not
//! sent, or if the member rejected it without executing it. A read is retried until its deadline.
//! [`Watches`] and [`LeaseKeeper`] resume on the new endpoint. A raw stream fails with
//! `Unavailable`, and its caller must open another.

#[cfg(not(madsim))]
mod alert;
mod calls;
mod channel;
mod endpoint;
mod error;
mod execute;
mod lease;
mod login;
mod monitor;
mod policy;
mod pool;
mod security;
mod target;
mod watch;

use std::sync::{Arc, Once};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

pub use channel::MemberChannel;
pub use endpoint::{Endpoint, EndpointError};
pub use error::ClientError;
pub use lease::LeaseKeeper;
pub use login::User;
use policy::Persistence;
use pool::Pool;
pub use security::Security;
pub use watch::Watches;

/// Client configuration: endpoints, timeouts, size limits and credentials.
#[derive(Clone, Debug)]
pub struct Config {
    /// The servers to connect to, tried in order. Each endpoint has the form `host:port`,
    /// `http://host:port`, `https://host:port`, `unix:///path` or `unixs:///path`.
    pub endpoints: Vec<Endpoint>,
    /// Timeout for establishing one connection.
    pub dial_timeout: Duration,
    /// Timeout for one call, including its retries. `None` waits indefinitely.
    pub call_timeout: Option<Duration>,
    /// Interval and timeout of HTTP/2 keepalive pings. Intervals below 10 seconds are raised to 10
    /// seconds. `None` or a zero interval disables pings.
    pub keep_alive: Option<(Duration, Duration)>,
    /// Maximum size of a request, in bytes.
    pub request_bytes_max: usize,
    /// Maximum size of a response, in bytes. For comparison, etcd's own clients have no such limit.
    pub response_bytes_max: usize,
    /// Credentials, for clusters with authentication enabled.
    pub user: Option<User>,
    /// Initial auth token, sent as `token` metadata. Logging in replaces it.
    pub token: Option<String>,
    /// TLS settings for the endpoints that use TLS.
    pub security: Security,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            endpoints: vec![Endpoint::default()],
            dial_timeout: Duration::from_secs(2),
            call_timeout: Some(Duration::from_secs(5)),
            keep_alive: None,
            request_bytes_max: 2 << 20,
            response_bytes_max: i32::MAX as usize,
            user: None,
            token: None,
            security: Security::default(),
        }
    }
}

/// An etcd v3 client. Calls may run concurrently.
#[derive(Debug)]
pub struct Client {
    pool: Arc<Pool>,
    /// Starts the health monitor on the first call, because `new` may run outside a runtime.
    monitor: Once,
    without_deadline: Persistence,
}

impl Client {
    /// Creates a client that connects lazily, on first use.
    pub fn new(config: Config) -> Result<Self, ClientError> {
        if config.endpoints.is_empty() {
            return Err(ClientError::NoEndpoints);
        }
        let token = config.token.as_deref().map(str::parse).transpose();
        let token = token.map_err(|_| ClientError::Token)?;
        Ok(Self {
            pool: Arc::new(Pool::new(config, token)),
            monitor: Once::new(),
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

    /// Returns the configured endpoints, in order.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.pool.config.endpoints
    }

    /// Returns a new client with the same settings that uses only `endpoint`.
    pub fn with_endpoint(&self, endpoint: Endpoint) -> Result<Self, ClientError> {
        self.with_endpoints(vec![endpoint])
    }

    /// Returns a new client for `endpoints`, with the same settings and auth token as this client.
    /// The two clients share no connections.
    pub fn with_endpoints(&self, endpoints: Vec<Endpoint>) -> Result<Self, ClientError> {
        let mut client = Self::new(Config {
            endpoints,
            ..self.pool.config.clone()
        })?;
        client.pool.set_token(self.pool.token());
        client.without_deadline = self.without_deadline;
        Ok(client)
    }

    /// Returns the deadline of a call that starts now.
    fn deadline(&self) -> Option<Instant> {
        Some(Instant::now() + self.pool.config.call_timeout?)
    }

    /// Fetches the first endpoint's metrics, in the Prometheus text format.
    #[cfg(not(madsim))]
    pub async fn metrics(&self) -> Result<String, ClientError> {
        self.http_get("/metrics").await
    }

    /// Sends an HTTP `GET` for `path` to the first endpoint. Returns the response body regardless
    /// of the status code.
    #[cfg(not(madsim))]
    pub async fn http_get(&self, path: &str) -> Result<String, ClientError> {
        let body = self.pool.config.endpoints[0].http_get(path, &self.pool.config.security);
        match with_deadline(self.deadline(), body).await {
            Some(Ok(body)) => Ok(String::from_utf8_lossy(&body).into_owned()),
            Some(Err(error)) => Err(ClientError::Connect(error)),
            None => Err(ClientError::Deadline),
        }
    }

    /// Returns a gRPC channel on which the caller can make its own RPCs. Tries the endpoints in
    /// order, starting with the current one, and uses the first that is reachable. Also returns
    /// that endpoint's index, to pass to [`Client::discard_connection`]. The caller is responsible
    /// for retrying its RPCs.
    pub async fn channel(&self) -> Result<(usize, Channel), ClientError> {
        let take = |member: MemberChannel| std::future::ready(Ok((member.index, member.channel)));
        self.forward_idempotent(take).await
    }

    /// Switches to the next endpoint for later calls, without closing the current connection.
    pub fn rotate_endpoint(&self) {
        self.pool.move_past(self.pool.current());
    }

    /// Drops the connection to the endpoint at `index`. If that is the current endpoint, switches
    /// to the next one.
    pub async fn discard_connection(&self, index: usize) {
        self.pool.avoid(index);
    }
}

/// Adds etcd's `hasleader` metadata. A member rejects such a request while it has no leader.
fn require_leader<T>(mut request: Request<T>) -> Request<T> {
    let value = MetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", value);
    request
}

/// Awaits `future`. Returns `None` if the deadline passes first.
async fn with_deadline<T>(deadline: Option<Instant>, future: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => crate::rt::timeout_at(deadline, future).await.ok(),
        None => Some(future.await),
    }
}

/// Returns whether `member` is a learner that replaces a voter whose data was lost. Such a learner
/// promotes itself once it has caught up.
pub fn is_rejoining(member: &quorate_proto::etcdserverpb::Member) -> bool {
    member.is_learner && quorate_core::repair::is_rejoining_voter(quorate_core::MemberId(member.id))
}
