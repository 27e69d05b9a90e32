//! The proxy in front of a member's peer socket, which implements partitions.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpStream, UnixStream};

use crate::port::Port;
use crate::state::{Block, State};

/// The longest request head that is searched for the sender.
const HEAD_BYTES_MAX: usize = 4096;

/// Forwards the connections on `port` to `member`'s `socket`. `urls` holds the advertised peer
/// URL of every member.
pub(super) async fn serve(
    state: Arc<State>,
    mut port: Port,
    member: usize,
    socket: PathBuf,
    urls: Vec<String>,
) {
    loop {
        let peer = port.accept().await;
        let (state, socket, urls) = (state.clone(), socket.clone(), urls.clone());
        tokio::spawn(async move { forward(&state, peer, member, socket, &urls).await });
    }
}

async fn forward(
    state: &State,
    mut peer: TcpStream,
    member: usize,
    socket: PathBuf,
    urls: &[String],
) -> Option<()> {
    let mut head = Vec::new();
    while head.len() < HEAD_BYTES_MAX && !head.windows(4).any(|it| it == b"\r\n\r\n") {
        peer.read_buf(&mut head).await.ok().filter(|it| *it > 0)?;
    }
    // A new member first asks its peers whether it was bootstrapped before. Peers that start at the
    // same time cannot respond yet, so each would wait for a one-second timeout.
    if head.starts_with(b"GET /members ") {
        return None;
    }
    let sender = sender(&head, urls);
    if sender.is_none() {
        // A partition would miss any Raft messages that reused this connection, so prevent reuse.
        let headers = head.iter().position(|byte| *byte == b'\n')? + 1;
        head.splice(headers..headers, *b"connection: close\r\n");
    }
    let ends = sender.into_iter().chain([member]);
    let blocks: Vec<_> = ends.map(Block::Peers).collect();
    let (from_member, to_member) = UnixStream::connect(socket).await.ok()?.into_split();
    let (from_peer, to_peer) = peer.into_split();
    tokio::select! {
        () = state.relay(head.as_slice().chain(from_peer), to_member, &blocks) => Some(()),
        () = state.relay(from_member, to_peer, &blocks) => Some(()),
    }
}

/// Identifies the member that sent a request. Every request that carries Raft messages names the
/// sender's peer URLs in a header.
fn sender(head: &[u8], urls: &[String]) -> Option<usize> {
    let head = String::from_utf8_lossy(head).to_lowercase();
    let url = head.lines().find_map(|it| it.strip_prefix("x-peerurls:"))?;
    urls.iter().position(|known| known == url.trim())
}
