//! TLS as a client speaks it that believes any certificate: members under test show one that no authority has signed.
//!
//! No session is resumed, so each handshake costs the server its full price.

use std::io;
use std::sync::LazyLock;

use quorate_net::tls::{ClientStream, ClientTls, TlsInfo};
use tokio::io::{AsyncRead, AsyncWrite};

static CLIENT: LazyLock<ClientTls> = LazyLock::new(|| {
    let info = TlsInfo {
        insecure_skip_verify: true,
        ..TlsInfo::default()
    };
    let client = ClientTls::new(&info).expect("no file is named that could be missing");
    client.with_alpn_protocols(&["h2"])
});

/// Shakes hands with any server.
pub(crate) async fn handshake<IO>(io: IO) -> io::Result<ClientStream<IO>>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    CLIENT.connect("127.0.0.1", io).await
}
