//! Tests for whether the client library uses TLS on a `unix://` endpoint.

use tokio::net::UnixListener;

use super::*;
use crate::client::{Client, Config, Security};

/// The first bytes of a plaintext HTTP/2 connection.
const PREFACE: &[u8; 3] = b"PRI";

/// Runs a TLS-configured client that sends one request over a Unix socket. The socket file is named
/// `localhost` and is in the temporary directory of `ca`. This function never returns, so the
/// server side decides when the test ends.
async fn run_client(ca: &TestCa) {
    let endpoint = format!("unix://{}", ca.path("localhost"));
    let client = Client::new(Config {
        endpoints: vec![endpoint.parse().unwrap()],
        security: Security::tls(&ca.anonymous_client()).unwrap(),
        call_timeout: None,
        ..Config::default()
    });
    let _ = client.unwrap().range(Default::default()).await;
    std::future::pending().await
}

async fn first_bytes(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> [u8; 3] {
    let mut bytes = [0; 3];
    stream.read_exact(&mut bytes).await.unwrap();
    bytes
}

#[tokio::test]
async fn tls_settings_apply_to_a_unix_socket_unless_it_is_plaintext() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    let server = ServerTls::new(&ca.settings("server", false)).unwrap();
    let listener = UnixListener::bind(ca.path("localhost")).unwrap();
    let accept = async || listener.accept().await.unwrap().0;

    let secure = async {
        let accepted = server.accept(accept().await, None).await;
        let mut stream = accepted.unwrap().stream;
        assert_eq!(&first_bytes(&mut stream).await, PREFACE);
    };
    tokio::select! { () = secure => {}, () = run_client(&ca) => {} }

    let plaintext = async {
        let mut first = accept().await;
        assert_ne!(&first_bytes(&mut first).await, PREFACE);
        first
            .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            .await
            .unwrap();
        assert_eq!(&first_bytes(&mut accept().await).await, PREFACE);
    };
    tokio::select! { () = plaintext => {}, () = run_client(&ca) => {} }
}
