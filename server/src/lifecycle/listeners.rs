//! Binds a member's listening sockets. This happens before the data directory is opened.

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;

use quorate_net::rt::{Bound, ConnectionLimit, ListenOptions, bind_tcp};

use super::descriptors::Budget;
use super::start_error::StartError;
use crate::config::{Config, Url};
use crate::io::Traffic;

/// All listening sockets of a member.
pub(super) struct Listeners {
    pub(super) clients: ClientListeners,
    /// The bound peer sockets, each with a flag that is true if it serves TLS.
    pub(super) peers: Vec<(Bound, bool)>,
    /// The connection limit of each peer listener.
    pub(super) peer_connections_max: usize,
    pub(super) urls: BoundUrls,
}

/// The configured listen URLs in their order, with each port 0 replaced by the assigned port.
#[derive(Clone, Debug, Default)]
pub(crate) struct BoundUrls {
    pub(crate) clients: Vec<Url>,
    pub(crate) peers: Vec<Url>,
}

/// The client and metrics sockets, and their connection limits.
pub(super) struct ClientListeners {
    pub(super) sockets: Vec<ClientListener>,
    pub(super) client_limit: ConnectionLimit,
    pub(super) metrics_limit: ConnectionLimit,
}

/// A listening socket for client or metrics traffic.
pub(super) struct ClientListener {
    pub(super) bound: Bound,
    pub(super) traffic: Traffic,
    /// The listen URL for which this socket was bound. Later listen URLs with the same address and
    /// the same kind of traffic share the socket.
    pub(super) url: Url,
    /// Whether the socket accepts plaintext connections.
    pub(super) is_plain: bool,
    /// Whether the socket accepts TLS connections.
    pub(super) is_secure: bool,
}

impl Listeners {
    pub(super) async fn bind(config: &Config) -> Result<Self, StartError> {
        let grpc = if config.listen_client_http_urls.is_empty() {
            Traffic::GrpcAndHttp
        } else {
            Traffic::Grpc
        };
        let mut clients = Vec::new();
        for (urls, traffic) in [
            (&config.listen_client_urls, grpc),
            (&config.listen_client_http_urls, Traffic::Http),
            (&config.listen_metrics_urls, Traffic::Metrics),
        ] {
            for url in urls {
                add_client(config, &mut clients, url, traffic).await?;
            }
        }
        let mut urls = BoundUrls::default();
        for url in &config.listen_client_urls {
            let listener = clients.iter().find(|it| it.serves(url, grpc));
            let listener = listener.expect("every client URL has been bound");
            urls.clients.push(bound_url(url, &listener.bound)?);
        }
        let mut peers = Vec::new();
        for url in &config.listen_peer_urls {
            let bound = bind(config, url).await?;
            urls.peers.push(bound_url(url, &bound)?);
            peers.push((bound, url.scheme.is_tls()));
        }
        let budget = Budget::of_process();
        // Each accept loop holds one connection permit while it waits for a connection. The limit
        // must therefore be at least the number of listeners. Otherwise, some listener could never
        // accept a connection.
        let limit = |kind, share: usize| ConnectionLimit::new(kind, share.max(clients.len()));
        Ok(Self {
            peer_connections_max: budget.peers / peers.len().max(1),
            clients: ClientListeners {
                client_limit: limit("client", budget.clients),
                metrics_limit: limit("metrics", budget.metrics),
                sockets: clients,
            },
            peers,
            urls,
        })
    }

    /// Puts the assigned port into each advertised client URL that is also a listen URL with port
    /// 0. Peer URLs stay as configured, because the cluster keeps them across restarts.
    pub(super) fn advertise<'a>(&self, config: &'a Config) -> Cow<'a, Config> {
        let mut updated = Cow::Borrowed(config);
        let urls = config.listen_client_urls.iter().zip(&self.urls.clients);
        for (configured, bound) in urls.filter(|(configured, bound)| configured != bound) {
            for advertised in &mut updated.to_mut().advertise_client_urls {
                if advertised == configured {
                    advertised.clone_from(bound);
                }
            }
        }
        updated
    }
}

impl ClientListener {
    fn serves(&self, url: &Url, traffic: Traffic) -> bool {
        self.traffic == traffic && self.url.address() == url.address()
    }
}

fn bound_url(url: &Url, bound: &Bound) -> io::Result<Url> {
    if url.port != 0 || url.scheme.is_unix() {
        return Ok(url.clone());
    }
    let address: SocketAddr = bound.local_address()?.parse().map_err(io::Error::other)?;
    Ok(Url::at(url.scheme, &url.host, address.port()))
}

/// Binds a listener for `url` and adds it to `clients`. If `clients` already has a listener with
/// the same address and the same protocols (`traffic`), that listener is reused, so one port can
/// serve both plaintext and TLS.
async fn add_client(
    config: &Config,
    clients: &mut Vec<ClientListener>,
    url: &Url,
    traffic: Traffic,
) -> Result<(), StartError> {
    let is_secure = url.scheme.is_tls();
    let existing = clients.iter_mut().find(|it| it.serves(url, traffic));
    if let Some(existing) = existing {
        existing.is_secure |= is_secure;
        existing.is_plain |= !is_secure;
        return Ok(());
    }
    clients.push(ClientListener {
        bound: bind(config, url).await?,
        traffic,
        url: url.clone(),
        is_plain: !is_secure,
        is_secure,
    });
    Ok(())
}

async fn bind(config: &Config, url: &Url) -> Result<Bound, StartError> {
    let address = url.address();
    let bound = if url.scheme.is_unix() {
        Bound::unix(address.as_ref())
    } else {
        let mut options = ListenOptions::default();
        options.reuse_port = config.socket_reuse_port;
        options.ipv4_only = has_ipv6_listener(config, url.port);
        bind_tcp(&address, options).await
    };
    bound.map_err(|source| StartError::Listen {
        url: url.to_string(),
        source,
    })
}

/// Returns whether any listen URL binds `port` on a specific IPv6 address. A listener on `0.0.0.0`
/// must then be IPv4-only, because a dual-stack socket would conflict with that URL.
fn has_ipv6_listener(config: &Config, port: u16) -> bool {
    let urls = config.listen_urls();
    let mut addresses = urls.filter(|url| url.port == port).filter_map(Url::ip);
    port != 0 && addresses.any(|ip| ip.is_ipv6() && !ip.is_unspecified())
}
