//! Client for the full etcd v3 API, with endpoint failover and the retry rules of etcd's Go client.
//!
//! ```text
//!   request ─► current endpoint ──ok──► response
//!                  │ cannot connect, or (reads only) Unavailable
//!                  └──► next endpoint, until the deadline
//! ```
//!
//! **A write that may have reached a server is never sent again.** A write is retried only if
//! connecting failed, or if the server rejected its auth token and so did not execute it
//! (`login.rs`). A read is retried for as long as servers return `Unavailable`. Streams (watch,
//! keep-alive) are opened on one endpoint, and the caller handles their failures.

#[cfg(not(madsim))]
mod alert;
mod calls;
mod endpoint;
mod error;
mod login;
mod security;
mod target;
mod watch;

use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use endpoint::Connection;
pub use endpoint::{Endpoint, EndpointError};
pub use error::ClientError;
use error::normalize_status;
pub use login::User;
pub use security::Security;
pub use watch::Watches;

/// Delay before retrying after every endpoint has failed. Same as in etcd.
const RETRY_DELAY: Duration = Duration::from_millis(25);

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

/// Whether a call may be retried when a server may already have executed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryPolicy {
    /// Executing the call twice is harmless.
    Idempotent,
    /// The call must not be executed twice.
    AtMostOnce,
}

/// An etcd v3 client. Calls may run concurrently.
#[derive(Debug)]
pub struct Client {
    config: Config,
    token: RwLock<Option<MetadataValue<Ascii>>>,
    connections: Vec<tokio::sync::Mutex<Option<Connection>>>,
    /// Selects the endpoint that requests currently go to. The endpoint's index is this value
    /// modulo the number of endpoints.
    current: AtomicUsize,
}

impl Client {
    /// Creates a client that connects lazily, on first use.
    pub fn new(config: Config) -> Result<Self, ClientError> {
        if config.endpoints.is_empty() {
            return Err(ClientError::NoEndpoints);
        }
        let token = config.token.as_deref().map(str::parse).transpose();
        let token = token.map_err(|_| ClientError::Token)?;
        let connections = config
            .endpoints
            .iter()
            .map(|_| tokio::sync::Mutex::default())
            .collect();
        Ok(Self {
            config,
            token: RwLock::new(token),
            connections,
            current: AtomicUsize::new(0),
        })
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
        let client = Self::new(Config {
            endpoints,
            ..self.config.clone()
        })?;
        client.set_token(self.token());
        Ok(client)
    }

    /// Returns the cached connection to the endpoint at `index`, connecting if there is none.
    async fn connection(&self, index: usize) -> Result<Connection, EndpointError> {
        let mut connection = self.connections[index].lock().await;
        if let Some(connection) = &*connection {
            return Ok(connection.clone());
        }
        let (config, endpoint) = (&self.config, &self.config.endpoints[index]);
        let connecting = endpoint.connect(config.dial_timeout, config.keep_alive, &config.security);
        let new_connection = connecting.await?;
        *connection = Some(new_connection.clone());
        Ok(new_connection)
    }

    /// Makes a call with `message`. If the server rejects the auth token, logs in and retries once.
    async fn call<M: Clone, T, F>(
        &self,
        policy: RetryPolicy,
        message: M,
        send: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let call = |channel| send(channel, self.request(message.clone()));
        let timeout = self.config.call_timeout;
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        match self.call_with_failover(deadline, policy, &call).await {
            Err(error) if self.needs_login(&error.to_string()) => {
                Box::pin(self.log_in()).await?;
                self.call_with_failover(deadline, policy, &call).await
            }
            response => response,
        }
    }

    /// Makes a call on the current endpoint. After an error that `policy` allows retrying, tries
    /// the other endpoints in turn until the deadline.
    async fn call_with_failover<T, F>(
        &self,
        deadline: Option<Instant>,
        policy: RetryPolicy,
        call: &impl Fn(Channel) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut last_error = None;
        loop {
            for _ in 0..self.config.endpoints.len() {
                let index = self.current.load(Ordering::Relaxed) % self.config.endpoints.len();
                let sent = AtomicBool::new(false);
                match with_deadline(deadline, self.attempt(index, &sent, call)).await {
                    // The deadline passed after the request was sent, so the server may have
                    // executed it. Do not return an earlier attempt's error, which could imply that
                    // the call was not executed.
                    None if sent.into_inner() => return Err(ClientError::Deadline),
                    None => return Err(last_error.unwrap_or(ClientError::Deadline)),
                    Some(Ok(response)) => return Ok(response.into_inner()),
                    Some(Err(error)) if !error.is_retryable(policy == RetryPolicy::Idempotent) => {
                        return Err(error);
                    }
                    Some(Err(error)) => {
                        last_error = Some(error);
                        let next = (index + 1) % self.config.endpoints.len();
                        self.current.store(next, Ordering::Relaxed);
                    }
                }
            }
            if deadline.is_some_and(|deadline| Instant::now() + RETRY_DELAY >= deadline) {
                return Err(last_error.unwrap_or(ClientError::Deadline));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt<T, F>(
        &self,
        index: usize,
        sent: &AtomicBool,
        call: &impl Fn(Channel) -> F,
    ) -> Result<Response<T>, ClientError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let connection = self.connection(index).await.map_err(ClientError::Connect)?;
        sent.store(true, Ordering::Relaxed);
        let error = match call(connection.channel.clone()).await {
            Ok(response) => return Ok(response),
            Err(status) => normalize_status(status),
        };
        let rejection = self.config.endpoints[index].rejection(&connection);
        if rejection.is_some() || error.code() == Code::Unavailable {
            // The connection may be broken, so reconnect on next use.
            *self.connections[index].lock().await = None;
        }
        Err(rejection.map_or_else(|| error.into(), ClientError::Connect))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.token() {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    /// Builds a request with etcd's `hasleader` metadata. A member rejects such a request while it
    /// has no leader.
    fn request_with_leader<T>(&self, message: T) -> Request<T> {
        let mut request = self.request(message);
        request
            .metadata_mut()
            .insert("hasleader", MetadataValue::from_static("true"));
        request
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
        let timeout = self.config.call_timeout;
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        let body = self.config.endpoints[0].http_get(path, &self.config.security);
        match with_deadline(deadline, body).await {
            Some(Ok(body)) => Ok(String::from_utf8_lossy(&body).into_owned()),
            Some(Err(error)) => Err(ClientError::Connect(error)),
            None => Err(ClientError::Deadline),
        }
    }

    /// Returns a channel to the first reachable endpoint, starting at the current one.
    async fn any_connection(&self) -> Result<Channel, ClientError> {
        self.channel().await.map(|(_, channel)| channel)
    }

    /// Returns a gRPC channel on which the caller can make its own RPCs. Tries the endpoints in
    /// order, starting with the current one, and uses the first that is reachable. Also returns
    /// that endpoint's index, to pass to [`Client::discard_connection`]. The caller is responsible
    /// for retrying its RPCs.
    pub async fn channel(&self) -> Result<(usize, Channel), ClientError> {
        let mut last_error = None;
        for _ in 0..self.config.endpoints.len() {
            let index = self.current.load(Ordering::Relaxed) % self.config.endpoints.len();
            match self.connection(index).await {
                Ok(connection) => return Ok((index, connection.channel)),
                Err(error) => {
                    last_error = Some(error);
                    self.current
                        .store((index + 1) % self.config.endpoints.len(), Ordering::Relaxed);
                }
            }
        }
        Err(last_error.map_or(ClientError::NoEndpoints, ClientError::Connect))
    }

    /// Switches to the next endpoint for later calls, without closing the current connection.
    pub fn rotate_endpoint(&self) {
        self.current.fetch_add(1, Ordering::Relaxed);
    }

    /// Drops the connection to the endpoint at `index`. If that is the current endpoint, switches
    /// to the next one.
    pub async fn discard_connection(&self, index: usize) {
        *self.connections[index].lock().await = None;
        let (count, ordering) = (self.config.endpoints.len(), Ordering::Relaxed);
        // A concurrent call may already have switched endpoints.
        let _ = self.current.fetch_update(ordering, ordering, |current| {
            (current % count == index).then_some((index + 1) % count)
        });
    }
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
