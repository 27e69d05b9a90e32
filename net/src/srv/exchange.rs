//! Sends one DNS query to one name server.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::op::{Edns, Message, Query};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::response::Response;
use crate::rt::dial;

/// The size of a UDP response that this client accepts, as in Go.
const UDP_BYTES_MAX: u16 = 1232;

/// Returns the server's response. Uses TCP if `use_tcp` is set, or if the response is too large for
/// UDP. As in Go, each of the two protocols gets the whole `time_limit`.
pub(super) async fn exchange(
    server: SocketAddr,
    query: Query,
    use_tcp: bool,
    time_limit: Duration,
) -> io::Result<Response> {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(query);
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_BYTES_MAX);
    request.set_edns(edns);
    let timed_out = |_| io::Error::from(io::ErrorKind::TimedOut);
    if !use_tcp {
        let response = timeout(time_limit, over_udp(server, &request)).await;
        let response = response.map_err(timed_out)??;
        if !response.metadata.truncation {
            return Ok(response);
        }
    }
    let response = timeout(time_limit, over_tcp(server, &request)).await;
    response.map_err(timed_out)?
}

async fn over_udp(server: SocketAddr, request: &Message) -> io::Result<Response> {
    let local: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(local).await?;
    // A connected socket fails at once if nothing listens on the server's port.
    socket.connect(server).await?;
    let bytes = request.to_vec().map_err(io::Error::other)?;
    socket.send(&bytes).await?;
    let mut buffer = vec![0; u16::MAX.into()];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // Any other datagram may be forged, and must not end the wait.
        if let Some(response) = Response::parse(request, &buffer[..length]) {
            return Ok(response);
        }
    }
}

async fn over_tcp(server: SocketAddr, request: &Message) -> io::Result<Response> {
    let mut stream = dial(&server.to_string()).await?;
    let bytes = request.to_vec().map_err(io::Error::other)?;
    let length = (bytes.len() as u16).to_be_bytes();
    stream.write_all(&[&length[..], &bytes].concat()).await?;
    let mut buffer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut buffer).await?;
    Response::parse(request, &buffer).ok_or_else(|| io::Error::other("invalid DNS response"))
}
