//! Sends one DNS query to one name server.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use hickory_resolver::proto::op::{Edns, Message, MessageType, Query};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;

use crate::rt::dial;

/// The size of a UDP response that this client accepts, as in Go.
const UDP_BYTES_MAX: u16 = 1232;

/// Returns the server's response. Uses TCP if `use_tcp` is set, or if the response is too large for
/// UDP. The caller sets the timeout.
pub(super) async fn exchange(
    server: SocketAddr,
    query: Query,
    use_tcp: bool,
) -> io::Result<Message> {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(query);
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_BYTES_MAX);
    request.set_edns(edns);
    if !use_tcp {
        let response = over_udp(server, &request).await?;
        if !response.metadata.truncation {
            return Ok(response);
        }
    }
    over_tcp(server, &request).await
}

async fn over_udp(server: SocketAddr, request: &Message) -> io::Result<Message> {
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
        if let Some(response) = parse_response(request, &buffer[..length]) {
            return Ok(response);
        }
    }
}

async fn over_tcp(server: SocketAddr, request: &Message) -> io::Result<Message> {
    let mut stream = dial(&server.to_string()).await?;
    let bytes = request.to_vec().map_err(io::Error::other)?;
    let length = (bytes.len() as u16).to_be_bytes();
    stream.write_all(&[&length[..], &bytes].concat()).await?;
    let mut buffer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut buffer).await?;
    parse_response(request, &buffer).ok_or_else(|| io::Error::other("invalid DNS response"))
}

fn parse_response(request: &Message, bytes: &[u8]) -> Option<Message> {
    // A server may cut a truncated response anywhere, so only its question is reliable.
    let response = Message::from_vec(bytes)
        .ok()
        .or_else(|| question_of_truncated(bytes))?;
    let is_response = response.metadata.message_type == MessageType::Response
        && response.metadata.id == request.metadata.id
        && response.queries == request.queries;
    is_response.then_some(response)
}

/// Parses a response without its records, if it is marked as truncated.
fn question_of_truncated(bytes: &[u8]) -> Option<Message> {
    const RECORD_COUNTS: std::ops::Range<usize> = 6..12;
    let mut bytes = bytes.to_vec();
    bytes.get_mut(RECORD_COUNTS)?.fill(0);
    let response = Message::from_vec(&bytes).ok();
    response.filter(|response| response.metadata.truncation)
}
