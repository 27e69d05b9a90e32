//! The client and its connection options.

use std::time::Duration;

use crate::error::Result;
use crate::raw::{self, Rpc, Streaming, StreamingRpc};
use crate::transport::Endpoint;
#[cfg(doc)]
use crate::{Code, Error};

/// A client for one cluster. Clones are cheap and share their connections. Calls need a tokio
/// runtime.
///
/// Calls go to one member at a time, and move to another if that member fails or stalls. A read is
/// retried until its timeout. A write is retried only if it was certainly not applied.
///
/// # Errors
/// Any call to the cluster can fail with these errors:
///
/// - [`Error::Timeout`], [`Error::Unreachable`] or another [transient](Error::is_transient) error
///   if the cluster is unavailable or overloaded. The default timeout is 5 seconds.
/// - [`Error::Tls`] if the TLS handshake fails on every endpoint.
/// - [`Error::is_auth_failed`] if the credentials are wrong, [`Code::InvalidArgument`] if they are
///   required but missing, and [`Error::is_permission_denied`] if the user lacks a permission.
/// - [`Code::ResourceExhausted`], [`Code::InvalidArgument`] or [`Code::OutOfRange`] if a message
///   exceeds a size limit of the client or the member.
///
/// If a failed write may have been applied, [`Error::OutcomeUnknown`] wraps the cause. Each method
/// lists its other errors by the method of [`Error`] that tests for them, or by their
/// [`Error::code`].
///
/// # Cancel safety
/// Dropping the future of a read has no effect. Dropping the future of a write, for example in
/// `tokio::select!`, leaves its outcome unknown.
///
/// # Examples
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_client::Client;
///
/// let client = Client::connect(["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"], None).await?;
///
/// // Give each task a clone. No mutex is needed.
/// let writer = client.clone();
/// tokio::spawn(async move { writer.put("color", "blue", None).await }).await??;
///
/// let response = client.get("color", None).await?;
/// assert_eq!(response.kvs()[0].value_str()?, "blue");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) raw: raw::Client,
}

impl Client {
    /// Creates a client for endpoints such as `host:port`, `https://host:port` or `unix:///path`.
    /// Logs in if the options name a user, and otherwise connects on first use.
    ///
    /// # Errors
    /// Returns [`Error::InvalidArgs`] if `endpoints` is empty, or if an endpoint or a TLS setting
    /// is invalid. The login can fail with the [common errors](crate::Client#errors). Without a
    /// user, success does not show that the cluster is reachable.
    #[cfg(all(feature = "network", not(madsim)))]
    pub async fn connect<E: AsRef<str>, S: AsRef<[E]>>(
        endpoints: S,
        options: Option<ConnectOptions>,
    ) -> Result<Self> {
        let options = options.unwrap_or_default();
        let parse = |address: &E| Endpoint::from_address(address.as_ref(), &options.network);
        let endpoints: Result<_> = endpoints.as_ref().iter().map(parse).collect();
        let client = Self::from_endpoints(endpoints?, Some(options))?;
        client.refresh_token().await?;
        Ok(client)
    }

    /// Creates a client with custom transports, which connects and logs in on first use.
    ///
    /// # Errors
    /// Returns [`Error::InvalidArgs`] if `endpoints` is empty.
    pub fn from_endpoints(
        endpoints: Vec<Endpoint>,
        options: Option<ConnectOptions>,
    ) -> Result<Self> {
        raw::Client::new(endpoints, options.unwrap_or_default().config).map(Self::from)
    }

    /// Returns a clone with another call timeout. With `None`, calls wait out any outage.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// client.with_timeout(Duration::from_secs(60)).defragment().await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_timeout(&self, timeout: impl Into<Option<Duration>>) -> Self {
        let mut client = self.clone();
        client.raw.call_timeout = timeout.into();
        client
    }

    /// Logs in now. The client also does this whenever a member rejects its token.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors). Succeeds if the client has no user
    /// or authentication is disabled.
    pub async fn refresh_token(&self) -> Result<()> {
        self.raw.log_in_until(self.raw.deadline()).await
    }

    /// Sends a protobuf request, with the same failover and errors as the other methods.
    ///
    /// # Errors
    /// Fails like the typed method for the same RPC.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::proto::etcdserverpb::MemberListRequest;
    ///
    /// // Unlike `member_list`, this request needs no quorum.
    /// let response = client.call(MemberListRequest { linearizable: false }).await?;
    /// println!("{} members", response.members.len());
    /// # Ok(()) }
    /// ```
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response> {
        self.raw.call(request).await
    }

    /// Sends a protobuf request to the `RangeStream`, `Snapshot` or `Observe` RPC.
    ///
    /// # Errors
    /// Returns the [common errors](crate::Client#errors), or the member's rejection. The timeout
    /// and failover apply only until the stream is open. The stream returns any later error.
    pub async fn call_streaming<R: StreamingRpc>(
        &self,
        request: R,
    ) -> Result<Streaming<R::Response>> {
        self.raw.call_streaming(request).await
    }

    pub(super) async fn send<R: Rpc, T: From<R::Response>>(&self, request: R) -> Result<T> {
        self.raw.call(request).await.map(T::from)
    }
}

#[doc(hidden)]
impl From<raw::Client> for Client {
    fn from(raw: raw::Client) -> Self {
        Self { raw }
    }
}

macro_rules! service_clients {
    ($($method:ident -> $name:ident,)*) => {$(
        /// An alias for code that was written for `etcd-client`.
        pub type $name = Client;

        impl Client {
            /// Returns a clone, for code that was written for `etcd-client`.
            pub fn $method(&self) -> $name {
                self.clone()
            }
        }
    )*};
}

service_clients! {
    kv_client -> KvClient,
    watch_client -> WatchClient,
    lease_client -> LeaseClient,
    auth_client -> AuthClient,
    maintenance_client -> MaintenanceClient,
    cluster_client -> ClusterClient,
    lock_client -> LockClient,
    election_client -> ElectionClient,
}

/// Credentials, timeouts and limits of a [`Client`].
///
/// # Examples
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use quorate_client::{Client, ConnectOptions};
///
/// let options = ConnectOptions::new()
///     .with_user("app", std::env::var("APP_PASSWORD")?)
///     .with_timeout(Duration::from_secs(2));
/// let client = Client::connect(["localhost:2379"], Some(options)).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ConnectOptions {
    config: raw::Config,
    #[cfg(all(feature = "network", not(madsim)))]
    network: crate::network::NetworkOptions,
}

impl ConnectOptions {
    /// Creates the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the credentials, which are ignored while authentication is disabled.
    pub fn with_user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        let (name, password) = (name.into(), password.into());
        self.config.user = Some(raw::User { name, password });
        self
    }

    /// Sets the timeout of a call, including its retries. The default is 5 seconds.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.config.call_timeout = Some(timeout);
        self
    }

    /// Sets the timeout for connecting to one member. The default is 2 seconds.
    pub fn with_connect_timeout(mut self, timeout: Duration) -> Self {
        self.config.dial_timeout = timeout;
        self
    }

    /// Sets the size limit of a request. The default is 2 MiB.
    pub fn with_max_encoding_message_size(mut self, bytes: usize) -> Self {
        self.config.request_bytes_max = bytes;
        self
    }

    /// Sets the size limit of a response. The default is 2 GiB.
    pub fn with_max_decoding_message_size(mut self, bytes: usize) -> Self {
        self.config.response_bytes_max = bytes;
        self
    }

    /// Sets the interval and timeout of HTTP/2 pings, which default to 10 and 20 seconds. A shorter
    /// interval is raised to 10 seconds, and zero disables pings.
    #[cfg(all(feature = "network", not(madsim)))]
    pub fn with_keep_alive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.network.keep_alive = (!interval.is_zero()).then_some((interval, timeout));
        self
    }

    /// Uses TLS for all endpoints. An `http://` endpoint is then an error.
    #[cfg(all(feature = "tls-no-provider", not(madsim)))]
    pub fn with_tls(mut self, tls: crate::network::TlsOptions) -> Self {
        self.network.tls = Some(tls);
        self
    }
}
