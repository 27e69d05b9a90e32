//! Binds TCP listeners with the address semantics of Go's `net.Listen`.
//!
//! `0.0.0.0`, `[::]` and an empty host all mean every address of both families, whatever
//! `net.ipv6.bindv6only` says. On a host without IPv6 they mean every IPv4 address.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _};

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tracing::warn;

use super::keepalive::enable_tcp_keepalive;
use super::socket::canonical;

/// Maximum number of connections waiting to be accepted. The kernel caps it at `somaxconn`.
const BACKLOG: i32 = 4096;

/// Options for [`listen`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ListenOptions {
    /// Sets `SO_REUSEPORT`.
    pub reuse_port: bool,
    /// Whether a listener on `0.0.0.0` accepts only IPv4, so that another listener can bind the
    /// same port for IPv6. If this is false, the listener also accepts IPv6 where possible.
    pub ipv4_only: bool,
}

/// Binds a non-blocking listener to `host:port`. A host name resolves to one address, preferably
/// IPv4. Accepted connections have TCP keepalive enabled.
///
/// # Errors
/// If the name does not resolve or the address cannot be bound.
pub fn listen(host_port: &str, options: ListenOptions) -> io::Result<TcpListener> {
    listen_with(resolve(host_port)?, options, |address| {
        bind(address, options.reuse_port)
    })
}

fn resolve(host_port: &str) -> io::Result<SocketAddr> {
    let addresses = match host_port.strip_prefix(':').map(str::parse::<u16>) {
        Some(Ok(port)) => vec![(Ipv4Addr::UNSPECIFIED, port).into()].into_iter(),
        _ => host_port.to_socket_addrs()?,
    };
    let address = addresses.map(canonical).min_by_key(SocketAddr::is_ipv6);
    address.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            "the host name does not resolve to any address",
        )
    })
}

fn listen_with<T>(
    address: SocketAddr,
    options: ListenOptions,
    bind: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    if !address.ip().is_unspecified() || (options.ipv4_only && address.is_ipv4()) {
        return bind(address);
    }
    let ipv4 = (Ipv4Addr::UNSPECIFIED, address.port()).into();
    match bind((Ipv6Addr::UNSPECIFIED, address.port()).into()) {
        Ok(listener) => Ok(listener),
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => bind(ipv4),
        Err(error) if address.is_ipv6() => Err(error),
        Err(_) => {
            let listener = bind(ipv4)?;
            warn!(%address, "listening on IPv4 only: another socket uses this port for IPv6");
            Ok(listener)
        }
    }
}

fn bind(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if reuse_port {
        socket.set_reuse_port(true)?;
    }
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    enable_tcp_keepalive(&SockRef::from(&socket))?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::rt::{Bound, Listener, TcpStream};

    #[tokio::test]
    async fn every_wildcard_accepts_both_families_and_reports_plain_ipv4_addresses() {
        let mut loopbacks = vec![IpAddr::from(Ipv4Addr::LOCALHOST)];
        if TcpListener::bind("[::1]:0").is_ok() {
            loopbacks.push(Ipv6Addr::LOCALHOST.into());
        }
        for wildcard in ["0.0.0.0:0", "[::]:0", ":0", "[::ffff:0.0.0.0]:0"] {
            let bound = listen(wildcard, ListenOptions::default()).expect(wildcard);
            let port = bound.local_addr().unwrap().port();
            let listener = Listener::adopt(Bound::Tcp(bound)).unwrap();
            for &ip in &loopbacks {
                let client = TcpStream::connect((ip, port)).await.expect(wildcard);
                let (_, remote) = listener.accept().await.unwrap();
                assert_eq!(remote.address(), client.local_addr().ok(), "{wildcard}");
            }
        }
    }

    /// Listens on `address` on a simulated host where every IPv6 bind fails with `error`. Returns
    /// the address that was actually bound, or `None` if listening fails.
    fn bound_if_ipv6_fails(address: &str, error: io::ErrorKind) -> Option<String> {
        let bind = |address: SocketAddr| match address {
            SocketAddr::V4(_) => Ok(address.to_string()),
            SocketAddr::V6(_) => Err(error.into()),
        };
        listen_with(resolve(address).unwrap(), ListenOptions::default(), bind).ok()
    }

    #[test]
    fn wildcards_fall_back_to_ipv4_on_a_host_without_ipv6() {
        let bound = |address| bound_if_ipv6_fails(address, io::ErrorKind::Unsupported);
        assert_eq!(bound("0.0.0.0:7").as_deref(), Some("0.0.0.0:7"));
        assert_eq!(bound("[::]:7").as_deref(), Some("0.0.0.0:7"));
        assert_eq!(bound("[::ffff:10.0.0.1]:7").as_deref(), Some("10.0.0.1:7"));
        assert_eq!(bound("[::1]:7"), None);
    }

    #[test]
    fn a_port_in_use_for_ipv6_fails_only_the_ipv6_wildcard() {
        let bound = |address| bound_if_ipv6_fails(address, io::ErrorKind::AddrInUse);
        assert_eq!(bound("0.0.0.0:7").as_deref(), Some("0.0.0.0:7"));
        assert_eq!(bound("[::]:7"), None);
    }

    fn bind_tcp(host_port: &str, reuse_port: bool) -> io::Result<Bound> {
        let options = ListenOptions {
            reuse_port,
            ..ListenOptions::default()
        };
        listen(host_port, options).map(Bound::Tcp)
    }

    #[test]
    fn port_is_exclusive_and_reusable_right_after_close() {
        let first = bind_tcp("127.0.0.1:0", false).unwrap();
        let address = first.local_address().unwrap();
        let error = bind_tcp(&address, false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        let error = bind_tcp(&address, true).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(first);
        bind_tcp(&address, false).unwrap();
    }

    #[test]
    fn accepted_connections_have_tcp_keepalive() {
        let bound = bind_tcp("127.0.0.1:0", false).unwrap();
        let address = bound.local_address().unwrap();
        let Bound::Tcp(listener) = bound else {
            panic!("expected a TCP listener")
        };
        let _client = std::net::TcpStream::connect(address).unwrap();
        listener.set_nonblocking(false).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let accepted = SockRef::from(&accepted);
        assert!(accepted.keepalive().unwrap());
        let silence = accepted.tcp_keepalive_time().unwrap();
        assert_eq!(silence, std::time::Duration::from_secs(30));
    }

    #[test]
    fn port_is_shared_only_with_reuse_port() {
        let first = bind_tcp("127.0.0.1:0", true).unwrap();
        let address = first.local_address().unwrap();
        bind_tcp(&address, true).unwrap();
        bind_tcp(&address, false).unwrap_err();
    }

    #[test]
    fn unix_socket_replaces_a_stale_file_and_is_removed_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s.sock");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists(), "the stale socket file remains");
        let bound = Bound::unix(&path).unwrap();
        assert!(path.exists());
        drop(bound);
        assert!(!path.exists());
        std::fs::write(&path, "not a socket").unwrap();
        Bound::unix(&path).unwrap_err();
        assert!(path.exists());
    }
}
