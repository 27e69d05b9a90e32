//! Reaches an endpoint through the forward proxy in `HTTPS_PROXY`, as Go's gRPC client does.

use std::error::Error;
use std::fmt::Display;
use std::io;

use hyper_util::rt::TokioIo;
use quorate_client::socket::{Target, root_cause};

use crate::forward_proxy::ForwardProxy;
use crate::rt::{BoxedStream, Stream, dial};

/// A forward proxy, and the endpoint to reach through it.
pub(super) struct Tunnel {
    proxy: ForwardProxy,
    /// The endpoint's `host:port`.
    address: String,
}

impl Tunnel {
    /// Returns the tunnel that the environment selects for `target`, if any.
    pub(super) fn for_target(target: &Target) -> io::Result<Option<Self>> {
        let address = match target {
            Target::Tcp(address) if !cfg!(madsim) => address.clone(),
            _ => return Ok(None),
        };
        let variable = |names: &[&str]| {
            let mut values = names.iter().filter_map(|name| std::env::var(name).ok());
            values.find(|value| !value.trim().is_empty())
        };
        let proxy = ForwardProxy::for_grpc(&address, variable).map_err(io::Error::other)?;
        Ok(proxy.map(|proxy| Self { proxy, address }))
    }

    /// Returns a stream to the endpoint. The caller sets the timeout.
    pub(super) async fn open(&self) -> io::Result<BoxedStream> {
        let opened = self.connect().await;
        opened.map_err(|error| self.failure(root_cause(&*error)))
    }

    /// Returns an error that names the proxy, because the user may not know that it is used.
    pub(super) fn failure(&self, reason: impl Display) -> io::Error {
        let proxy = self.proxy_address();
        io::Error::other(format!(
            "proxy {proxy} in HTTPS_PROXY: {reason}; to connect directly, add the endpoint's host \
             to NO_PROXY"
        ))
    }

    fn proxy_address(&self) -> String {
        let url = &self.proxy.url;
        let host = url.host_str().unwrap_or_default();
        let port = url.port_or_known_default().unwrap_or_default();
        format!("{host}:{port}")
    }

    async fn connect(&self) -> Result<BoxedStream, Box<dyn Error + Send + Sync>> {
        let stream = dial(&self.proxy_address()).await?;
        stream.set_nodelay(true)?;
        let stream = Stream::from(stream);
        let response = self.proxy.request_tunnel(stream, &self.address).await?;
        if !response.status().is_success() {
            return Err(format!("CONNECT failed with {}", response.status()).into());
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
    }
}
