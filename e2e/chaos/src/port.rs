//! Loopback ports that can stop listening without becoming free for other processes.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};

const BACKLOG: u32 = 1024;
/// The delay after an error, which usually means that no file descriptor is free.
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) address: SocketAddr,
    /// A socket that is bound but never listens. The kernel does not assign its port to others.
    _reservation: TcpSocket,
    listener: Option<TcpListener>,
}

impl Port {
    /// Listens on a free port.
    pub(crate) fn open() -> Result<Self, String> {
        Self::open_at(0)
    }

    /// Listens on `port`, or on a free port if that is 0.
    pub(crate) fn open_at(port: u16) -> Result<Self, String> {
        let open = || {
            let reservation = bind((Ipv4Addr::LOCALHOST, port).into())?;
            let address = reservation.local_addr()?;
            Ok(Self {
                address,
                _reservation: reservation,
                listener: Some(bind(address)?.listen(BACKLOG)?),
            })
        };
        open().map_err(|error: io::Error| format!("cannot listen on 127.0.0.1:{port}: {error}"))
    }

    /// Refuses connections until the next call to [`Self::accept`].
    pub(crate) fn close(&mut self) {
        self.listener = None;
    }

    pub(crate) async fn accept(&mut self) -> TcpStream {
        loop {
            if self.listener.is_none() {
                self.listener = bind(self.address).and_then(|it| it.listen(BACKLOG)).ok();
            }
            if let Some(listener) = &self.listener
                && let Ok((stream, _)) = listener.accept().await
            {
                let _ = stream.set_nodelay(true);
                return stream;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
