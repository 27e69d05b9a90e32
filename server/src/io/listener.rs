//! Listening sockets.
//!
//! One socket a URL, owned by one process unless `--socket-reuse-port` is given: with `SO_REUSEPORT` a second server of
//! the same user silently shares the port. `SO_REUSEADDR` lets a restarted server have its port at once.
//!
//! What is accepted has the socket's probes of silent connections: they keep balancers and firewalls between from
//! forgetting a watch on which nothing happens, and end the connection of a client that has vanished.

use std::io;

pub use quorate_net::rt::Bound;

/// Binds `host:port` in the simulated network.
#[cfg(madsim)]
pub async fn bind(host_port: &str) -> io::Result<Bound> {
    let listener = quorate_net::rt::TcpListener::bind(host_port).await?;
    Ok(listener.into())
}

/// Binds `host:port` as [`quorate_net::rt::listen`] does. With `reuse_port`, other sockets that set
/// it too may share the port.
#[cfg(not(madsim))]
pub fn bind(host_port: &str, reuse_port: bool) -> io::Result<Bound> {
    let mut options = quorate_net::rt::ListenOptions::default();
    options.reuse_port = reuse_port;
    quorate_net::rt::listen(host_port, options).map(Bound::Tcp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_exclusive_and_reusable_right_after_close() {
        let first = bind("127.0.0.1:0", false).expect("some port is free");
        let address = first.local_address().expect("it is bound");
        let error = bind(&address, false).expect_err("the port is taken");
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        let error = bind(&address, true).expect_err("its owner does not share it");
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(first);
        bind(&address, false).expect("the port is free again");
    }

    #[test]
    fn accepted_connections_have_tcp_keepalive() {
        let bound = bind("127.0.0.1:0", false).expect("some port is free");
        let address = bound.local_address().expect("it is bound");
        let Bound::Tcp(listener) = bound else {
            panic!("it was bound to an address")
        };
        let _client = std::net::TcpStream::connect(address).expect("it listens");
        listener.set_nonblocking(false).expect("it is a socket");
        let (accepted, _) = listener.accept().expect("there is one");
        let accepted = socket2::SockRef::from(&accepted);
        assert!(accepted.keepalive().expect("it is TCP"));
        let silence = accepted.tcp_keepalive_time().expect("it is TCP");
        assert_eq!(silence, std::time::Duration::from_secs(30));
    }

    #[test]
    fn port_is_shared_only_with_reuse_port() {
        let first = bind("127.0.0.1:0", true).expect("some port is free");
        let address = first.local_address().expect("it is bound");
        bind(&address, true).expect("both share it");
        bind(&address, false).expect_err("this one does not");
    }

    #[test]
    fn unix_socket_replaces_a_stale_file_and_is_removed_on_drop() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("s.sock");
        drop(std::os::unix::net::UnixListener::bind(&path).expect("nobody has it"));
        assert!(path.exists(), "the dead one is left behind");
        let bound = Bound::unix(&path).expect("the dead one gives way");
        assert!(path.exists());
        drop(bound);
        assert!(!path.exists());
        std::fs::write(&path, "not a socket").expect("it is writable");
        Bound::unix(&path).expect_err("a file is not removed");
        assert!(path.exists());
    }
}
