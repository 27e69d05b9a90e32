//! Client helpers for the requests that consumers send: HTTP probes, health checks and membership
//! RPCs.

use std::io;
use std::time::Duration;

use quorate_net::client::{Client, ClientError, Config, Security};
use quorate_net::tls::{ClientTls, TlsInfo};
use quorate_proto::etcdserverpb as pb;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::authority::Authority;

/// Generous timeout that no operation should reach, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Transient error, returned until a learner has caught up with the leader.
pub(crate) const NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";

/// Transient error, returned until the peer connections have been up for five seconds.
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";

/// Issues a client certificate for `root`, and returns TLS settings that present it and trust `ca`.
pub(crate) fn client_tls(ca: &Authority) -> TlsInfo {
    ca.issue("client", "root", &[]);
    TlsInfo {
        trusted_ca_file: ca.certificate(),
        cert_file: ca.path("client.pem"),
        key_file: ca.path("client.key"),
        ..TlsInfo::default()
    }
}

/// Sends a GET request to `url` and returns the status code and the body.
pub(crate) async fn http_get(url: &str, tls_info: &TlsInfo) -> io::Result<(u16, String)> {
    let (scheme, rest) = url.split_once("://").unwrap();
    let (address, path) = rest.split_once('/').unwrap();
    let stream = TcpStream::connect(address).await?;
    if scheme == "http" {
        return send_get(stream, path).await;
    }
    let tls = ClientTls::new(tls_info).unwrap();
    let host = address.split(':').next().unwrap();
    send_get(tls.connect(host, stream).await?, path).await
}

async fn send_get(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
) -> io::Result<(u16, String)> {
    let request = format!("GET /{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok((code.unwrap(), body.to_owned()))
}

/// Polls `url` until it returns 200. Like a kubelet probe, the request has no client certificate.
pub(crate) async fn wait_until_ok(url: &str) {
    let mut attempts = tokio::time::interval(Duration::from_millis(50));
    let outcome = tokio::time::timeout(TIMEOUT, async {
        loop {
            attempts.tick().await;
            if let Ok((200, _)) = http_get(url, &TlsInfo::default()).await {
                return;
            }
        }
    });
    outcome
        .await
        .unwrap_or_else(|_| panic!("{url} never returned 200"));
}

/// Creates a client for a single endpoint.
pub(crate) fn client(endpoint: &str, tls_info: &TlsInfo) -> Client {
    let config = Config {
        endpoints: vec![endpoint.parse().unwrap()],
        call_timeout: Some(TIMEOUT),
        security: Security::tls(tls_info).unwrap(),
        ..Config::default()
    };
    Client::new(config).unwrap()
}

/// Retries a membership change while it fails with a transient error. Panics on any other error.
pub(crate) async fn retry_until_accepted<T>(change: impl AsyncFn() -> Result<T, ClientError>) -> T {
    let mut attempts = tokio::time::interval(Duration::from_millis(50));
    let accepted = tokio::time::timeout(TIMEOUT, async {
        loop {
            attempts.tick().await;
            match change().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    let error = error.to_string();
                    assert!([NOT_READY, UNHEALTHY].contains(&&*error), "{error}");
                }
            }
        }
    });
    accepted.await.unwrap()
}

/// Retries a membership change while it fails with `transient_error`, and returns the first
/// different error. Panics if the change succeeds.
pub(crate) async fn retry_until_other_error<T>(
    transient_error: &str,
    change: impl AsyncFn() -> Result<T, ClientError>,
) -> String {
    let mut attempts = tokio::time::interval(Duration::from_millis(50));
    let rejected = tokio::time::timeout(TIMEOUT, async {
        loop {
            attempts.tick().await;
            let error = change().await.err().unwrap().to_string();
            if error != transient_error {
                return error;
            }
        }
    });
    let error = rejected.await;
    error.unwrap_or_else(|_| panic!("still rejected with: {transient_error}"))
}

/// Adds a learner with `peer_url` and returns its member ID.
pub(crate) async fn add_learner(client: &Client, peer_url: &str) -> u64 {
    let added =
        retry_until_accepted(async || client.member_add(vec![peer_url.to_owned()], true).await);
    added.await.member.unwrap().id
}

pub(crate) async fn put(client: &Client, key: &str) {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        ..pb::PutRequest::default()
    };
    client.put(put).await.unwrap();
}

/// Returns whether `key` exists, using a linearizable read.
pub(crate) async fn has_key(client: &Client, key: &str) -> bool {
    let range = pb::RangeRequest {
        key: key.to_owned().into(),
        ..pb::RangeRequest::default()
    };
    client.range(range).await.unwrap().count == 1
}
