//! `quorate gateway start`: a TCP proxy that balances connections across members round-robin.
//!
//! An endpoint that fails to accept a connection is marked inactive and skipped. The gateway tries
//! to connect to it every `--retry-delay`, and reactivates it on success. The gateway never
//! inspects the traffic, so TLS passes through.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_daemon::log::{self, LogLevel};
use quorate_daemon::notify;
use quorate_etcd_cli::cobra::{Arguments, Flag, Kind};
use quorate_etcd_cli::go::duration;
use quorate_net::rt::{ConnectionLimit, Stream, TcpStream, dial};
use tracing::{info, warn};

use super::{discovery, listener};

pub(super) const FLAGS: &[Flag] = &[
    Flag::text(
        "discovery-srv",
        "DNS domain used to bootstrap initial cluster",
    ),
    discovery::SERVICE_NAME,
    discovery::ENDPOINTS,
    discovery::INSECURE,
    Flag::new(
        "listen-addr",
        Kind::Text,
        "127.0.0.1:23790",
        "listen address",
    ),
    Flag::new(
        "retry-delay",
        Kind::Duration,
        "1m0s",
        "duration of delay before retrying failed endpoints",
    ),
    Flag::text(
        "trusted-ca-file",
        "path to the client server TLS CA file for verifying the discovered endpoints when discovery-srv is provided.",
    ),
];

/// The port for an endpoint that does not specify one.
const DEFAULT_PORT: u16 = 2379;
/// The retry delay that is used when `--retry-delay` is zero.
const RETRY_DELAY_IF_ZERO: Duration = Duration::from_secs(300);
/// The timeout for connecting to an endpoint. The kernel alone would wait for two minutes.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A member endpoint to which the gateway can forward connections.
#[derive(Debug)]
struct Backend {
    address: String,
    is_inactive: AtomicBool,
}

/// The member endpoints, selected round-robin.
#[derive(Debug)]
struct BackendPool {
    all: Vec<Backend>,
    /// The index of the next endpoint to try. The lock is held for the whole search for an active
    /// endpoint, so that concurrent searches cannot make each other skip an endpoint.
    next_index: Mutex<usize>,
    retry_delay: Duration,
}

/// Runs the gateway until the process is terminated.
pub(super) fn run(values: &Arguments, arguments: &[String]) -> Result<(), String> {
    log::to_stderr(LogLevel::Info, arguments)?;
    let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
    let listen = values.text("listen-addr");
    let found = runtime.block_on(discovery::endpoints(values))?;
    let endpoints: Vec<_> = found.iter().map(|endpoint| address(endpoint)).collect();
    validate_addresses(listen, &endpoints)?;
    let pool = Arc::new(BackendPool {
        all: endpoints.into_iter().map(Backend::new).collect(),
        next_index: Mutex::new(0),
        retry_delay: match values.duration("retry-delay") {
            Duration::ZERO => RETRY_DELAY_IF_ZERO,
            delay => delay,
        },
    });
    let served = runtime.block_on(serve(listen, pool));
    served.map_err(|error| format!("listen tcp {listen}: {error}"))
}

/// Converts an endpoint, which may be a URL, to `host:port`.
fn address(endpoint: &str) -> String {
    let bare = endpoint.split_once("://").map_or(endpoint, |(_, rest)| {
        rest.split(['/', '?', '#']).next().unwrap_or(rest)
    });
    let has_port = bare.rsplit_once(':').is_some_and(|(_, port)| {
        !port.is_empty() && port.bytes().all(|digit| digit.is_ascii_digit())
    });
    if has_port {
        bare.to_owned()
    } else {
        format!("{bare}:{DEFAULT_PORT}")
    }
}

/// Fails if an address cannot be resolved, if there are no endpoints, or if an endpoint resolves to
/// the gateway's own listen address.
fn validate_addresses(listen: &str, endpoints: &[String]) -> Result<(), String> {
    let (host, _) = listen
        .rsplit_once(':')
        .ok_or_else(|| format!("failed to validate listen address: {listen}"))?;
    let listen_addresses =
        resolve(listen).map_err(|_| format!("failed to resolve listen host: {host}"))?;
    if endpoints.is_empty() {
        return Err("no endpoints found".to_owned());
    }
    for endpoint in endpoints {
        let host = endpoint.rsplit_once(':').map_or("", |(host, _)| host);
        let found =
            resolve(endpoint).map_err(|_| format!("failed to resolve endpoint host: {host}"))?;
        if let Some(address) = found
            .iter()
            .find(|address| listen_addresses.contains(address))
        {
            return Err(format!(
                "SRV or endpoint ({endpoint}->{address}) should not resolve to the gateway listen addr ({listen})"
            ));
        }
    }
    Ok(())
}

fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(address.to_socket_addrs()?.collect())
}

async fn serve(listen: &str, pool: Arc<BackendPool>) -> io::Result<()> {
    let listener = listener::bind(listen).await?;
    // Halve the limit, because each client also needs a file descriptor for the connection to a
    // member. Running out of descriptors would make those connections fail, which would mark every
    // endpoint inactive.
    let limit = ConnectionLimit::new("client", listener::client_descriptors() / 2);
    let endpoints: Vec<_> = pool.all.iter().map(|backend| &backend.address).collect();
    info!(endpoints = ?endpoints, "ready to proxy client requests");
    notify::ready();
    tokio::spawn(Arc::clone(&pool).monitor());
    loop {
        let (client, _, permit) = limit.accept(&listener).await;
        let pool = Arc::clone(&pool);
        tokio::spawn(async move {
            forward(client, pool).await;
            drop(permit);
        });
    }
}

/// Copies bytes between the client and a member until both sides close. Closes the client's
/// connection if no endpoint is available.
async fn forward(mut client: Stream, pool: Arc<BackendPool>) {
    let Some(mut member) = pool.connect().await else {
        return;
    };
    let _ = client.set_nodelay(true);
    let _ = member.set_nodelay(true);
    // Ignore the result. After an error on either connection, returning closes both connections.
    let _ = tokio::io::copy_bidirectional(&mut client, &mut member).await;
}

impl Backend {
    fn new(address: String) -> Self {
        Self {
            address,
            is_inactive: AtomicBool::new(false),
        }
    }

    fn is_active(&self) -> bool {
        !self.is_inactive.load(Ordering::Relaxed)
    }
}

impl BackendPool {
    /// Connects to the next active endpoint, deactivating each endpoint that fails. Returns `None`
    /// if no connection can be made.
    async fn connect(&self) -> Option<TcpStream> {
        while let Some(backend) = self.pick() {
            match self.dial(backend).await {
                Ok(stream) => {
                    #[cfg(not(madsim))]
                    quorate_net::rt::enable_tcp_keepalive(&(&stream).into()).ok()?;
                    return Some(stream);
                }
                Err(error) => {
                    backend.is_inactive.store(true, Ordering::Relaxed);
                    let interval = duration::format(self.retry_delay);
                    warn!(address = backend.address, interval, %error, "deactivated endpoint");
                }
            }
        }
        None
    }

    /// Connects to `backend`. Only times out while another endpoint is active, because deactivating
    /// the last endpoint for being slow would reject all clients until the next retry.
    async fn dial(&self, backend: &Backend) -> io::Result<TcpStream> {
        let is_alternative =
            |other: &Backend| other.is_active() && other.address != backend.address;
        let mut dialing = pin!(dial(&backend.address));
        loop {
            if let Ok(dialed) = tokio::time::timeout(DIAL_TIMEOUT, &mut dialing).await {
                return dialed;
            }
            if self.all.iter().any(is_alternative) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    /// Returns the next active endpoint in round-robin order.
    fn pick(&self) -> Option<&Backend> {
        let mut next_index = self
            .next_index
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        (0..self.all.len())
            .map(|_| {
                let index = *next_index % self.all.len();
                *next_index = index + 1;
                &self.all[index]
            })
            .find(|backend| backend.is_active())
    }

    /// Probes the inactive endpoints every `retry_delay`, and reactivates those that accept a
    /// connection.
    async fn monitor(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.retry_delay).await;
            for index in 0..self.all.len() {
                if !self.all[index].is_active() {
                    tokio::spawn(Arc::clone(&self).retry(index));
                }
            }
        }
    }

    async fn retry(self: Arc<Self>, index: usize) {
        let backend = &self.all[index];
        let interval = duration::format(self.retry_delay);
        match dial(&backend.address).await {
            Ok(_) => {
                backend.is_inactive.store(false, Ordering::Relaxed);
                info!(address = backend.address, "activated");
            }
            Err(error) => warn!(
                address = backend.address,
                interval,
                %error,
                "failed to activate endpoint (stay inactive for another interval)"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_urls_or_addresses_and_have_a_port() {
        for (endpoint, expected) in [
            ("127.0.0.1:1", "127.0.0.1:1"),
            ("localhost", "localhost:2379"),
            ("https://a:7/path", "a:7"),
            ("http://a", "a:2379"),
        ] {
            assert_eq!(address(endpoint), expected);
        }
    }

    #[test]
    fn round_robin_skips_inactive_endpoints() {
        let pool = BackendPool {
            all: ["a", "b", "c"]
                .into_iter()
                .map(|name| Backend::new(name.to_owned()))
                .collect(),
            next_index: Mutex::new(0),
            retry_delay: RETRY_DELAY_IF_ZERO,
        };
        let pick = || pool.pick().map(|backend| backend.address.clone());
        let picks: Vec<_> = (0..4).filter_map(|_| pick()).collect();
        assert_eq!(picks, ["a", "b", "c", "a"]);
        pool.all[1].is_inactive.store(true, Ordering::Relaxed);
        let picks: Vec<_> = (0..3).filter_map(|_| pick()).collect();
        assert_eq!(picks, ["c", "a", "c"]);
        for backend in &pool.all {
            backend.is_inactive.store(true, Ordering::Relaxed);
        }
        assert_eq!(pick(), None);
    }

    #[test]
    fn invalid_and_self_referencing_addresses_are_rejected() {
        let own = ["127.0.0.1:23791".to_owned()];
        assert!(validate_addresses("127.0.0.1:23791", &own).is_err());
        assert!(validate_addresses("127.0.0.1:23790", &own).is_ok());
        assert!(validate_addresses("127.0.0.1:23790", &[]).is_err());
        assert!(validate_addresses("nothing", &own).is_err());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test(start_paused = true)]
    async fn silent_endpoint_times_out_unless_it_is_the_last() {
        // A listener with a full accept queue drops connection attempts.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(0).unwrap().into_std().unwrap();
        let silent = listener.local_addr().unwrap().to_string();
        let _queued = std::net::TcpStream::connect(&silent).unwrap();
        // Only a `TcpStream` can wait for the queue to fill without accepting from it.
        let listener = TcpStream::from_std(std::os::fd::OwnedFd::from(listener).into()).unwrap();
        listener.readable().await.unwrap();
        let pool = BackendPool {
            all: [silent, "other".to_owned()].map(Backend::new).into(),
            next_index: Mutex::new(0),
            retry_delay: RETRY_DELAY_IF_ZERO,
        };
        let attempt = || tokio::time::timeout(3 * DIAL_TIMEOUT, pool.dial(&pool.all[0]));
        let error = attempt().await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        pool.all[1].is_inactive.store(true, Ordering::Relaxed);
        assert!(attempt().await.is_err(), "the last endpoint timed out");
    }
}
