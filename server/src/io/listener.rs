//! Binds listening sockets.
//!
//! Each URL has one socket. `SO_REUSEPORT` is set only with `--socket-reuse-port`, because it lets
//! a second server of the same user silently share the port. `SO_REUSEADDR` lets a restarted server
//! bind its port immediately.
//!
//! Accepted connections inherit TCP keepalive. It keeps load balancers and firewalls from dropping
//! an idle watch, and closes the connection of a client that has vanished.

use std::io;

pub(crate) use quorate_net::rt::Bound;

/// Binds `host:port` in the simulated network.
#[cfg(madsim)]
pub async fn bind(host_port: &str) -> io::Result<Bound> {
    let listener = quorate_net::rt::TcpListener::bind(host_port).await?;
    Ok(listener.into())
}

/// Binds `host:port` as [`quorate_net::rt::listen`] does. If `reuse_port` is set, the port can be
/// shared with other sockets that also set `SO_REUSEPORT`.
#[cfg(not(madsim))]
pub(crate) fn bind(host_port: &str, reuse_port: bool) -> io::Result<Bound> {
    let mut options = quorate_net::rt::ListenOptions::default();
    options.reuse_port = reuse_port;
    quorate_net::rt::listen(host_port, options).map(Bound::Tcp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_exclusive_and_reusable_right_after_close() {
        let first = bind("127.0.0.1:0", false).unwrap();
        let address = first.local_address().unwrap();
        let error = bind(&address, false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        let error = bind(&address, true).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(first);
        bind(&address, false).unwrap();
    }

    #[test]
    fn accepted_connections_have_tcp_keepalive() {
        let bound = bind("127.0.0.1:0", false).unwrap();
        let address = bound.local_address().unwrap();
        let Bound::Tcp(listener) = bound else {
            panic!("expected a TCP listener")
        };
        let _client = std::net::TcpStream::connect(address).unwrap();
        listener.set_nonblocking(false).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let accepted = socket2::SockRef::from(&accepted);
        assert!(accepted.keepalive().unwrap());
        let silence = accepted.tcp_keepalive_time().unwrap();
        assert_eq!(silence, std::time::Duration::from_secs(30));
    }

    #[test]
    fn port_is_shared_only_with_reuse_port() {
        let first = bind("127.0.0.1:0", true).unwrap();
        let address = first.local_address().unwrap();
        bind(&address, true).unwrap();
        bind(&address, false).unwrap_err();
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
