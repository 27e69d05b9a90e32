//! An adapter for [`quorate_client`], which does all failover, retries and login. Applications
//! should use that crate directly.
//!
//! The adapter has one method per protobuf request. Its transport applies etcdctl's TLS rules and
//! error messages, exposes tonic channels to the proxy, and runs under madsim.

mod calls;
mod channel;
mod endpoint;
mod error;
mod security;
mod streams;
mod tunnel;

use std::sync::Arc;
use std::time::Duration;

use quorate_client::raw;
use tonic::transport::Channel;

pub use channel::MemberChannel;
pub use endpoint::{Endpoint, EndpointError};
pub use error::ClientError;
pub use quorate_client::raw::{CreateQueue, History, RetryLog};
pub use raw::User;
pub use security::Security;
pub use streams::Watches;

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
        let defaults = raw::Config::default();
        Self {
            endpoints: vec![Endpoint::default()],
            dial_timeout: defaults.dial_timeout,
            call_timeout: defaults.call_timeout,
            keep_alive: None,
            request_bytes_max: defaults.request_bytes_max,
            response_bytes_max: defaults.response_bytes_max,
            user: None,
            token: None,
            security: Security::default(),
        }
    }
}

impl Config {
    fn transports(&self) -> Result<Vec<quorate_client::transport::Endpoint>, ClientError> {
        if self.endpoints.is_empty() {
            return Err(ClientError::NoEndpoints);
        }
        Ok(self.endpoints.iter().map(|it| it.transport(self)).collect())
    }
}

/// An etcd v3 client. Calls may run concurrently.
#[derive(Debug)]
pub struct Client {
    raw: raw::Client,
    config: Arc<Config>,
}

impl Client {
    /// Creates a client that connects lazily, on first use.
    pub fn new(config: Config) -> Result<Self, ClientError> {
        let mut settings = raw::Config::default();
        settings.dial_timeout = config.dial_timeout;
        settings.call_timeout = config.call_timeout;
        settings.request_bytes_max = config.request_bytes_max;
        settings.response_bytes_max = config.response_bytes_max;
        settings.user = config.user.clone();
        let raw = raw::Client::new(config.transports()?, settings)?;
        raw.set_token(config.token.as_deref())?;
        let config = Arc::new(config);
        Ok(Self { raw, config })
    }

    /// Returns the underlying client, which shares this client's connections and auth token.
    pub fn inner(&self) -> quorate_client::Client {
        self.raw.clone().into()
    }

    /// Obtains a token for the configured user, within the dial timeout. This is optional, and only
    /// reports login errors earlier than the first request would.
    pub async fn log_in(&self) -> Result<(), ClientError> {
        Ok(self.raw.log_in().await?)
    }

    /// Makes writes wait unsent while no endpoint is healthy, instead of timing out on a member
    /// with an unknown outcome. Applies only to a client without a call timeout.
    #[must_use]
    pub fn holding_writes(mut self) -> Self {
        self.raw = self.raw.holding_writes();
        self
    }

    /// Returns the configured endpoints, in order.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.config.endpoints
    }

    /// Returns a new client with the same settings that uses only `endpoint`.
    pub fn with_endpoint(&self, endpoint: Endpoint) -> Result<Self, ClientError> {
        self.with_endpoints(vec![endpoint])
    }

    /// Returns a new client for `endpoints`, with the same settings and auth token as this client.
    /// The two clients share no connections.
    pub fn with_endpoints(&self, endpoints: Vec<Endpoint>) -> Result<Self, ClientError> {
        let config = Arc::new(Config {
            endpoints,
            ..Config::clone(&self.config)
        });
        let raw = self.raw.with_endpoints(config.transports()?)?;
        Ok(Self { raw, config })
    }

    /// Fetches the first endpoint's metrics, in the Prometheus text format.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        self.http_get("/metrics").await
    }

    /// Sends an HTTP `GET` for `path` to the first endpoint. Returns the response body regardless
    /// of the status code.
    pub async fn http_get(&self, path: &str) -> Result<String, ClientError> {
        let body = self.config.endpoints[0].http_get(path, &self.config.security);
        match raw::with_deadline(self.raw.deadline(), body).await {
            Some(Ok(body)) => Ok(String::from_utf8_lossy(&body).into_owned()),
            Some(Err(error)) => Err(ClientError::Connect(error)),
            None => Err(ClientError::Deadline),
        }
    }

    /// Returns a gRPC channel on which the caller can make its own RPCs. Tries the endpoints in
    /// order, starting with the current one, and uses the first that is reachable. Also returns
    /// that endpoint's index. The caller is responsible for retrying its RPCs.
    pub async fn channel(&self) -> Result<(usize, Channel), ClientError> {
        let take =
            |member: MemberChannel| std::future::ready(Ok((member.raw.index(), member.channel)));
        self.forward_idempotent(take).await
    }

    /// Switches to the next endpoint for later calls, without closing the current connection.
    pub fn rotate_endpoint(&self) {
        self.raw.rotate_endpoint();
    }
}

/// Returns whether `member` is a learner that replaces a voter whose data was lost. Such a learner
/// promotes itself once it has caught up.
pub fn is_rejoining(member: &quorate_proto::etcdserverpb::Member) -> bool {
    member.is_learner
        && quorate_core::primitives::repair::is_rejoining_voter(
            quorate_core::primitives::types::MemberId(member.id),
        )
}
