//! Tests of S3 endpoint selection, addressing styles and HTTP proxies.

use quorate_net::tls::{ServerTls, TlsInfo};
use quorate_testkit::CertificateAuthority;

use super::mock::Fault::{Close, Error};
use super::mock::Operation::{Connect, Get, List};
use super::*;

const STYLE: &str = "AWS_S3_ADDRESSING_STYLE";

/// The proxy authorization header for the credentials `user:p@ss:word`.
const PROXY_CREDENTIALS: &str = "Basic dXNlcjpwQHNzOndvcmQ=";

fn object_url(address: &str, variables: &[(&str, &str)]) -> Result<String, String> {
    let bucket = open(address, &[variables, &KEYS].concat())?;
    let key = bucket.key("object");
    Ok(bucket.0.address.object_url(&key).to_string())
}

#[test]
fn the_environment_selects_the_endpoint_and_addressing_style() {
    let region = ("AWS_REGION", "eu-west-1");
    let custom = ("AWS_ENDPOINT_URL", "http://s3.test:9000");
    let check = |address, variables: &[_], url: &str| {
        assert_eq!(object_url(address, variables), Ok(format!("{url}/object")));
    };
    check(
        "b/etcd/",
        &[region],
        "https://b.s3.eu-west-1.amazonaws.com/etcd",
    );
    check(
        "b",
        &[region, (STYLE, "path")],
        "https://s3.eu-west-1.amazonaws.com/b",
    );
    check(
        "my.b",
        &[("AWS_DEFAULT_REGION", "eu-west-1")],
        "https://s3.eu-west-1.amazonaws.com/my.b",
    );
    check(
        "b",
        &[("AWS_REGION", "cn-north-1")],
        "https://b.s3.cn-north-1.amazonaws.com.cn",
    );
    check("b/x/y", &[custom], "http://s3.test:9000/b/x/y");
    check("b", &[custom, (STYLE, "auto")], "http://s3.test:9000/b");
    check(
        "b/x",
        &[custom, (STYLE, "virtual")],
        "http://b.s3.test:9000/x",
    );
    check(
        "b",
        &[custom, ("AWS_ENDPOINT_URL_S3", "http://other")],
        "http://other/b",
    );
}

#[test]
fn invalid_settings_are_rejected_by_name() {
    let local = ("AWS_ENDPOINT_URL", "http://127.0.0.1:9000");
    let check = |address, variables: &[_], problem| {
        let error = object_url(address, variables).expect_err(problem);
        assert!(error.contains(problem), "{error}");
    };
    check("", &[local], "the bucket name is missing");
    check("b/../c", &[local], "must not contain");
    check("b", &[], "neither AWS_REGION nor AWS_ENDPOINT_URL");
    check(
        "b",
        &[local, ("AWS_ACCESS_KEY_ID", " ")],
        "neither AWS_ACCESS_KEY_ID nor AWS_WEB_IDENTITY_TOKEN_FILE is set",
    );
    check("b", &[("AWS_ENDPOINT_URL", "nowhere")], "nowhere: ");
    check("b", &[("AWS_ENDPOINT_URL", "minio:9000")], "http://");
    check("b", &[local, (STYLE, "host")], "auto, path or virtual");
    check("b", &[local, (STYLE, "virtual")], "not a valid host name");
    check("b", &[local, ("AWS_MAX_ATTEMPTS", "0")], "AWS_MAX_ATTEMPTS");
}

#[tokio::test]
async fn virtual_hosted_http_requests_go_through_the_proxy() {
    let mock = Mock::start().await;
    let proxy = mock.url.replace("//", "//user:p%40ss:word@");
    let bucket = open_with_keys(&[
        ("AWS_ENDPOINT_URL", "http://localhost:1"),
        (STYLE, "virtual"),
        ("http_proxy", &proxy),
    ]);
    assert_eq!(run_all_operations(&bucket).await, Ok(()));
    let get = &mock.requests(Get)[0];
    assert!(
        get.target
            .starts_with("http://bucket.localhost:1/multipart?")
    );
    assert_eq!(get.headers["host"], "bucket.localhost:1");
    assert_eq!(get.headers["proxy-authorization"], PROXY_CREDENTIALS);
    assert!(!format!("{bucket:?}").contains(PROXY_CREDENTIALS));
}

#[tokio::test]
async fn no_proxy_bypasses_the_proxy() {
    let (server, proxy) = (Mock::start().await, Mock::start().await);
    let bucket = open_with_keys(&[
        ("AWS_ENDPOINT_URL", &server.url),
        ("HTTP_PROXY", &proxy.url),
        ("NO_PROXY", "127.0.0.1"),
    ]);
    assert_eq!(run_all_operations(&bucket).await, Ok(()));
    assert!(proxy.state().requests.is_empty());
}

/// Returns a bucket at `https://localhost:1` behind a mock proxy. Inside the proxy's CONNECT
/// tunnels, the mock presents a TLS certificate for `host`.
async fn tunneled(host: &str) -> (Mock, Bucket, CertificateAuthority) {
    let (mock, ca) = (Mock::start().await, CertificateAuthority::new());
    ca.issue("s3", "s3", &[host]);
    let tls = ServerTls::new(&TlsInfo {
        cert_file: ca.path("s3.pem"),
        key_file: ca.path("s3.key"),
        ..TlsInfo::default()
    });
    mock.state().tls = Some(tls.unwrap());
    let bucket = open_with_keys(&[
        ("AWS_ENDPOINT_URL", "https://localhost:1"),
        ("AWS_CA_BUNDLE", &ca.ca_file()),
        ("HTTPS_PROXY", &mock.url.replace("//", "//user:p@ss:word@")),
    ]);
    (mock, bucket, ca)
}

#[tokio::test]
async fn https_requests_are_tunneled_and_only_the_proxy_sees_its_credentials() {
    let (mock, bucket, _ca) = tunneled("localhost").await;
    mock.inject(Connect, Error(502, ""), 1);
    mock.inject(Connect, Close, 1);
    assert_eq!(run_all_operations(&bucket).await, Ok(()));
    let (connect, get) = (&mock.requests(Connect)[0], &mock.requests(Get)[0]);
    assert_eq!(connect.target, "localhost:1");
    assert_eq!(connect.headers["proxy-authorization"], PROXY_CREDENTIALS);
    assert!(get.target.starts_with("/bucket/multipart?"));
    assert!(!get.headers.contains_key("proxy-authorization"));
}

#[tokio::test]
async fn rejected_proxy_credentials_are_not_retried_or_shown() {
    let (mock, bucket, _ca) = tunneled("localhost").await;
    mock.inject(Connect, Error(407, ""), 1);
    let problem = bucket.list("").await.unwrap_err().problem;
    assert!(problem.starts_with("proxy 127.0.0.1:"), "{problem}");
    assert!(problem.contains("407") && !problem.contains("word"));
}

#[tokio::test]
async fn the_server_certificate_is_verified_inside_the_tunnel() {
    let (mock, bucket, _ca) = tunneled("127.0.0.1").await;
    let problem = bucket.list("").await.unwrap_err().problem;
    assert!(problem.contains("TLS handshake"), "{problem}");
    assert_eq!(mock.requests(Connect).len(), 1);
    assert!(mock.requests(List).is_empty());
}
