//! Helpers for the requests that tools such as kubeadm send to etcd: HTTP probes, health checks and
//! membership RPCs.

use std::io;

use quorate_net::client::{Client, ClientError, Config, Security};
use quorate_net::tls::TlsInfo;
use quorate_testkit::retry::{NOT_IN_SYNC, UNHEALTHY, wait_for};
use quorate_testkit::{CertificateAuthority, TIMEOUT, http, requests, wait_until};

/// Issues a client certificate for the user `root`. Returns TLS settings that present this
/// certificate and trust `ca`.
pub(crate) fn client_tls(ca: &CertificateAuthority) -> TlsInfo {
    ca.issue("client", "root", &[]);
    ca.identity("client")
}

/// Sends a GET request to `url` and returns the status code and the body.
pub(crate) async fn http_get(url: &str, tls_info: &TlsInfo) -> io::Result<(u16, String)> {
    let (scheme, rest) = url.split_once("://").unwrap();
    let (address, path) = rest.split_once('/').unwrap();
    let request = http::get_request(&format!("/{path}"));
    let response = match scheme {
        "http" => http::send(address, &request)?,
        _ => http::send_tls(address, tls_info, &request).await?,
    };
    Ok((response.status, response.text))
}

/// Polls `url` until it returns 200. Like a kubelet probe, the request has no client certificate.
pub(crate) async fn wait_until_ok(url: &str) {
    let is_ok = async || matches!(http_get(url, &TlsInfo::default()).await, Ok((200, _)));
    wait_until(&format!("{url} returns 200"), is_ok).await;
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
    let check = |error: &ClientError| {
        let message = error.to_string();
        assert!([NOT_IN_SYNC, UNHEALTHY].contains(&&*message), "{message}");
    };
    let attempt = async || change().await.inspect_err(check).ok();
    wait_for("the change is accepted", attempt).await
}

/// Adds a learner with `peer_url` and returns its member ID.
pub(crate) async fn add_learner(client: &Client, peer_url: &str) -> u64 {
    let added =
        retry_until_accepted(async || client.member_add(vec![peer_url.to_owned()], true).await);
    added.await.member.unwrap().id
}

pub(crate) async fn put(client: &Client, key: &str) {
    client.put(requests::put(key, "")).await.unwrap();
}

/// Returns whether `key` exists, using a linearizable read.
pub(crate) async fn has_key(client: &Client, key: &str) -> bool {
    client.range(requests::get(key)).await.unwrap().count == 1
}
