//! How consumers talk to a member: pages for probes, and calls for health and membership.

use std::io;
use std::time::Duration;

use quorate_net::client::{Client, ClientError, Config, Security};
use quorate_net::tls::{ClientTls, TlsInfo};
use quorate_proto::etcdserverpb as pb;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::authority::Authority;

/// Longer than anything takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What passes once a learner has the log.
pub(crate) const NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";

/// What passes once links are five seconds old.
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";

/// What a client of this authority shows and trusts.
pub(crate) fn client_tls(ca: &Authority) -> TlsInfo {
    ca.issue("client", "root", &[]);
    TlsInfo {
        trusted_ca_file: ca.certificate(),
        cert_file: ca.path("client.pem"),
        key_file: ca.path("client.key"),
        ..TlsInfo::default()
    }
}

/// The code and the body of a page.
pub(crate) async fn http_get(url: &str, tls_info: &TlsInfo) -> io::Result<(u16, String)> {
    let (scheme, rest) = url.split_once("://").expect("it has a scheme");
    let (address, path) = rest.split_once('/').expect("it has a path");
    let stream = TcpStream::connect(address).await?;
    if scheme == "http" {
        return send_get(stream, path).await;
    }
    let tls = ClientTls::new(tls_info).expect("the files are there");
    let host = address.split(':').next().expect("it has a host");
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
    Ok((code.expect("a status line"), body.to_owned()))
}

/// Probes a page without certificates, as a kubelet does, until it answers with 200.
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
        .unwrap_or_else(|_| panic!("{url} is never well"));
}

/// A client of one endpoint.
pub(crate) fn client(endpoint: &str, tls_info: &TlsInfo) -> Client {
    let config = Config {
        endpoints: vec![endpoint.parse().expect("an endpoint")],
        call_timeout: Some(TIMEOUT),
        security: Security::tls(tls_info).expect("the files are there"),
        ..Config::default()
    };
    Client::new(config).expect("it has an endpoint")
}

/// Repeats a change of the members for as long as it is refused for a reason that passes by itself.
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
    accepted.await.expect("refusals pass")
}

/// Repeats a change of the members that is refused for as long as it is for this reason; gives the next one.
pub(crate) async fn retry_until_other_error<T>(
    transient_error: &str,
    change: impl AsyncFn() -> Result<T, ClientError>,
) -> String {
    let mut attempts = tokio::time::interval(Duration::from_millis(50));
    let rejected = tokio::time::timeout(TIMEOUT, async {
        loop {
            attempts.tick().await;
            let error = change().await.err().expect("it is refused").to_string();
            if error != transient_error {
                return error;
            }
        }
    });
    let error = rejected.await;
    error.unwrap_or_else(|_| panic!("still refused: {transient_error}"))
}

/// Adds a learner with this peer URL; gives its id.
pub(crate) async fn add_learner(client: &Client, peer_url: &str) -> u64 {
    let added =
        retry_until_accepted(async || client.member_add(vec![peer_url.to_owned()], true).await);
    added.await.member.expect("it was added").id
}

pub(crate) async fn put(client: &Client, key: &str) {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        ..pb::PutRequest::default()
    };
    client.put(put).await.expect("there is a leader");
}

/// Whether a key is there, by a linearizable read.
pub(crate) async fn has_key(client: &Client, key: &str) -> bool {
    let range = pb::RangeRequest {
        key: key.to_owned().into(),
        ..pb::RangeRequest::default()
    };
    client.range(range).await.expect("there is a leader").count == 1
}
