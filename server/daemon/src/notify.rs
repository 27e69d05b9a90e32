//! systemd readiness notification (`sd_notify`): sends one datagram to the socket named by
//! `NOTIFY_SOCKET`. The `sd-notify` crate cannot send to an abstract socket, which etcd can.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use tracing::{error, info};

/// The environment variable that systemd sets for a unit with `Type=notify`.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Notifies systemd that the process is ready to serve. Does nothing unless `NOTIFY_SOCKET` is set.
pub fn ready() {
    let Some(socket) = std::env::var_os(SOCKET_VARIABLE).filter(|socket| !socket.is_empty()) else {
        return;
    };
    info!("notifying init daemon");
    match send(&socket, "READY=1") {
        Ok(()) => info!("successfully notified init daemon"),
        Err(error) => error!(%error, "failed to notify systemd for readiness"),
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = address(socket)?;
    let sent = UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)?;
    if sent < state.len() {
        return Err(io::ErrorKind::WriteZero.into());
    }
    Ok(())
}

/// Parses a socket path, or a Linux abstract socket name if the value starts with `@`.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::ffi::OsStrExt;
        if let Some(name) = socket.as_bytes().strip_prefix(b"@") {
            return SocketAddr::from_abstract_name(name);
        }
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_a_path_or_an_abstract_name() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let name = format!("@quorate-test-{}", std::process::id());
        for socket in [path.as_os_str(), OsStr::new(&name)] {
            let listening = UnixDatagram::bind_addr(&address(socket).unwrap()).unwrap();
            send(socket, "READY=1").unwrap();
            let mut buffer = [0; 100];
            let length = listening.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], b"READY=1");
        }
        assert!(
            send(path.as_os_str(), "READY=1").is_err(),
            "sending must fail after the socket is closed"
        );
    }
}
