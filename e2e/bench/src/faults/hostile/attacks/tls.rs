//! Attacks on the TLS handshake, sent to the server's TLS port.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::{Attack, attacks, http1};
use crate::tls::handshake;

pub(super) const ATTACKS: &[Attack] = attacks! {
    "TLS handshakes that come and go", 50 => complete_handshake();
    "TLS handshakes that are begun only", 500 => stall_handshake();
    "TLS handshakes cut off", 50 => abort_handshake();
};

/// A recorded `ClientHello`. Replaying it costs the attacker no computation, but the server must
/// compute a response each time.
static CLIENT_HELLO: OnceCell<Vec<u8>> = OnceCell::const_new();

async fn complete_handshake(stream: TcpStream) -> io::Result<()> {
    handshake(stream).await.map(drop)
}

async fn stall_handshake(mut stream: TcpStream) -> io::Result<()> {
    stream
        .write_all(CLIENT_HELLO.get_or_try_init(client_hello).await?)
        .await?;
    http1::read_until_closed(stream).await
}

/// Sends a `ClientHello`, and disconnects after the first byte of the response. By then, the server
/// has already spent the CPU time for its handshake signature.
async fn abort_handshake(mut stream: TcpStream) -> io::Result<()> {
    stream
        .write_all(CLIENT_HELLO.get_or_try_init(client_hello).await?)
        .await?;
    stream.read_u8().await.map(|_| ())
}

async fn client_hello() -> io::Result<Vec<u8>> {
    let (client, mut server) = duplex(16 * 1024);
    // With a zero timeout, the handshake is polled only until it has written its `ClientHello`. It
    // is then dropped, which closes the in-memory pipe.
    let _ = timeout(Duration::ZERO, handshake(client)).await;
    let mut bytes = Vec::new();
    server.read_to_end(&mut bytes).await?;
    Ok(bytes)
}
