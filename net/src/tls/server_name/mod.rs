//! Accepts a TLS client whose server name (SNI) is not a host name, such as `db.example:2379`.
//!
//! Load balancers copy such names from the `Host` header. Neither etcd nor Quorate uses the name,
//! but rustls 0.23 rejects it. rustls 0.24 has `InvalidSniPolicy`, which can replace this module.
//!
//! After that rejection, the handshake starts again with a ClientHello in which the extension has
//! a private type, so rustls skips it. The original type is restored wherever rustls hashes or
//! verifies the transcript, so both sides authenticate the bytes that the client sent. An attacker
//! on the path can thus hide the name from the server, but cannot change anything else.

mod hello;
mod transcript;

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::rustls::{Error, HandshakeKind, PeerMisbehaved, ServerConfig, ServerConnection};

pub use self::hello::fuzz_client_hello;
pub(super) use self::hello::restore;
pub(super) use self::transcript::restore_in_hashes;

/// The size of one read, which fits a ClientHello with a post-quantum key share.
const READ_BYTES: usize = 4096;

/// Reads the ClientHello, and returns a connection that has processed it.
pub(super) async fn begin_handshake<IO: AsyncRead + AsyncWrite + Unpin>(
    config: &Arc<ServerConfig>,
    io: &mut IO,
) -> io::Result<ServerConnection> {
    let new_connection = || ServerConnection::new(Arc::clone(config)).map_err(io::Error::other);
    let mut connection = new_connection()?;
    let mut received = Vec::new();
    let mut result = Ok(());
    while result.is_ok() && !connection.wants_write() && received.len() < hello::BYTES_MAX {
        let start = received.len();
        read_more(io, &mut received).await?;
        result = process(&mut connection, &received[start..]);
    }
    if result == Err(PeerMisbehaved::ServerNameMustContainOneHostName.into())
        && let Some(hello) = hello::hide_server_name(&received)
    {
        connection = new_connection()?;
        result = process(&mut connection, &hello);
        if result.is_ok()
            && connection.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest)
        {
            send(&mut connection, io).await?;
            result = process(&mut connection, &read_second_hello(io).await?);
        }
    }
    if let Err(error) = result {
        // Best effort: the client may have left without waiting for the alert.
        let _ = send(&mut connection, io).await;
        return Err(io::Error::new(io::ErrorKind::InvalidData, error));
    }
    Ok(connection)
}

/// Reads the ClientHello that follows a HelloRetryRequest, and hides its server name too.
async fn read_second_hello(io: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut received = Vec::new();
    while received.len() < hello::BYTES_MAX {
        read_more(io, &mut received).await?;
        if let Some(hello) = hello::hide_server_name(&received) {
            return Ok(hello);
        }
    }
    // rustls reports what is wrong with it.
    Ok(received)
}

async fn read_more(io: &mut (impl AsyncRead + Unpin), received: &mut Vec<u8>) -> io::Result<()> {
    received.reserve(READ_BYTES);
    match io.read_buf(received).await? {
        0 => Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "tls handshake eof",
        )),
        _ => Ok(()),
    }
}

fn process(connection: &mut ServerConnection, mut records: &[u8]) -> Result<(), Error> {
    while !records.is_empty() {
        match connection.read_tls(&mut records) {
            // The client has sent `close_notify`.
            Ok(0) => return Err(Error::HandshakeNotComplete),
            Ok(_) => connection.process_new_packets()?,
            Err(error) => return Err(Error::General(error.to_string())),
        };
    }
    Ok(())
}

async fn send(
    connection: &mut ServerConnection,
    io: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut records = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut records)?;
    }
    io.write_all(&records).await?;
    io.flush().await
}
