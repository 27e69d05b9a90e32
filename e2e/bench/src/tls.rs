//! A TLS client that skips certificate verification, because members under test use self-signed
//! certificates.
//!
//! Sessions are never resumed, so the server performs a full handshake every time.

use std::io;
use std::sync::LazyLock;

use quorate_net::tls::{ClientStream, ClientTls, TlsInfo};
use tokio::io::{AsyncRead, AsyncWrite};

static CLIENT: LazyLock<ClientTls> = LazyLock::new(|| {
    let info = TlsInfo {
        insecure_skip_verify: true,
        ..TlsInfo::default()
    };
    let client = ClientTls::new(&info).expect("the TLS config refers to no files");
    client.with_alpn_protocols(&["h2"])
});

/// Performs a TLS handshake without verifying the server's certificate.
pub(crate) async fn handshake<IO>(io: IO) -> io::Result<ClientStream<IO>>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    CLIENT.connect("127.0.0.1", io).await
}
