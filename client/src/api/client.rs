//! The client and its connection options.

use std::time::Duration;

use crate::error::Result;
use crate::raw::{self, Rpc, Streaming, StreamingRpc};
use crate::transport::Endpoint;

/// A client for one cluster. Clones are cheap and share their connections. Calls need a tokio
/// runtime.
///
/// Calls go to one member at a time, and move to another if that member fails or stalls. A read is
/// retried until its timeout. A write is retried only if it was certainly not applied. Dropping the
/// future of a write leaves its outcome unknown.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) raw: raw::Client,
}

impl Client {
    /// Creates a client for endpoints such as `host:port`, `https://host:port` or `unix:///path`.
    /// Logs in if the options name a user, and otherwise connects on first use.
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
    pub fn from_endpoints(
        endpoints: Vec<Endpoint>,
        options: Option<ConnectOptions>,
    ) -> Result<Self> {
        raw::Client::new(endpoints, options.unwrap_or_default().config).map(Self::from)
    }

    /// Returns a clone with another call timeout. With `None`, calls wait out any outage.
    #[must_use]
    pub fn with_timeout(&self, timeout: impl Into<Option<Duration>>) -> Self {
        let mut client = self.clone();
        client.raw.call_timeout = timeout.into();
        client
    }

    /// Logs in now. The client also does this whenever a member rejects its token.
    pub async fn refresh_token(&self) -> Result<()> {
        self.raw.log_in_until(self.raw.deadline()).await
    }

    /// Sends a protobuf request, with the same failover and errors as the other methods.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response> {
        self.raw.call(request).await
    }

    /// Sends a protobuf request to the `RangeStream`, `Snapshot` or `Observe` RPC.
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
