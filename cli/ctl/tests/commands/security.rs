//! Tests of the TLS flags. Messages and exit codes match etcdctl 3.7.1, except for the log lines on
//! stderr.

use std::net::SocketAddr;

use expect_test::expect;
use quorate_net::tls::ServerTls;
use quorate_testkit::CertificateAuthority;

use super::{run_at, server};

const LOCAL_NAMES: &[&str] = &["localhost", "127.0.0.1"];

/// Starts a mock server behind a TLS proxy. If `is_mutual` is true, the proxy requires client
/// certificates.
pub(crate) fn serve(test_ca: &CertificateAuthority, is_mutual: bool) -> SocketAddr {
    let (inner, _) = server::start();
    let mut info = test_ca.identity("server");
    if !is_mutual {
        info.trusted_ca_file.clear();
    }
    let tls = ServerTls::new(&info).unwrap();
    server::serve_in_background(async move |listener| {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let tls = tls.clone();
            tokio::spawn(async move {
                let mut accepted = tls.accept(stream, None).await?;
                let mut backend = tokio::net::TcpStream::connect(inner).await?;
                tokio::io::copy_bidirectional(&mut accepted.stream, &mut backend).await
            });
        }
    })
}

fn new_ca() -> CertificateAuthority {
    let test_ca = CertificateAuthority::new();
    test_ca.issue("server", "server", LOCAL_NAMES);
    test_ca.issue("client", "client", LOCAL_NAMES);
    test_ca
}

#[test]
fn endpoints_may_be_quoted_and_have_a_path_or_no_host() {
    let port = server::start().0.port();
    for endpoint in [
        format!("\"127.0.0.1:{port}\""),
        format!("HTTP://127.0.0.1:{port}/v3"),
        format!(":{port}"),
    ] {
        let output = run_at(&endpoint, &["put", "a", "2"], b"", &[]);
        assert_eq!(output, "OK\nexit 0\n", "{endpoint}");
    }
}

#[test]
fn mutual_tls_succeeds() {
    let test_ca = new_ca();
    let address = serve(&test_ca, true);
    let (ca, client) = (test_ca.ca_file(), test_ca.identity("client"));
    let (cert, key) = (client.cert_file, client.key_file);
    let put = ["put", "a", "2"];
    let tls_flags = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    let success = "OK\nexit 0\n";
    let call = |endpoint: &str, flags: &[&str], variables: &[(&str, &str)]| {
        run_at(endpoint, &[flags, &put].concat(), b"", variables)
    };
    for endpoint in [format!("https://{address}"), address.to_string()] {
        assert_eq!(call(&endpoint, &tls_flags, &[]), success, "{endpoint}");
    }
    let variables = [
        ("ETCDCTL_CACERT", ca.as_str()),
        ("ETCDCTL_CERT", cert.as_str()),
        ("ETCDCTL_KEY", key.as_str()),
    ];
    assert_eq!(call(&address.to_string(), &[], &variables), success);
    let unverified = ["--insecure-skip-tls-verify", "--cert", &cert, "--key", &key];
    assert_eq!(call(&address.to_string(), &unverified, &[]), success);
    let without_limit = [&tls_flags[..], &["--dial-timeout=0s"]].concat();
    assert_eq!(call(&address.to_string(), &without_limit, &[]), success);
    // An endpoint with an `http://` scheme uses plaintext even if TLS flags are given, so the put
    // succeeds against a server without TLS.
    let (plain, _) = server::start();
    assert_eq!(call(&format!("http://{plain}"), &tls_flags, &[]), success);
}

/// Asserts that a put with `flags` times out, and that quoratectl logs `reason` as the cause.
fn assert_handshake_fails(address: SocketAddr, flags: &[&str], reason: &str) {
    let put = [flags, &["--command-timeout=500ms", "put", "a", "2"]].concat();
    let reports_reason = || {
        let text = run_at(&format!("https://{address}"), &put, b"", &[]);
        let timeout = "2> Error: context deadline exceeded\nexit 1\n";
        assert!(text.ends_with(timeout), "{text}");
        text.contains(reason)
    };
    // Retry, because on a busy machine the command can time out before the handshake fails. The
    // output then does not contain `reason`.
    assert!(
        (0..100).any(|_| reports_reason()),
        "the output never contained {reason:?}"
    );
}

#[test]
fn untrusted_server_certificate_is_rejected() {
    let (test_ca, other) = (new_ca(), new_ca());
    let address = serve(&test_ca, true);
    let (ca, client) = (other.ca_file(), test_ca.identity("client"));
    let (cert, key) = (client.cert_file, client.key_file);

    let tls_flags = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    for flags in [&tls_flags[..], &[]] {
        assert_handshake_fails(
            address,
            flags,
            "x509: certificate signed by unknown authority",
        );
    }
}

#[test]
fn missing_client_certificate_error_is_reported() {
    let test_ca = new_ca();
    let address = serve(&test_ca, true);
    let alert = "remote error: tls: certificate required";
    assert_handshake_fails(address, &["--cacert", &test_ca.ca_file()], alert);
}

#[test]
fn unusable_tls_files_are_rejected() {
    let test_ca = new_ca();
    test_ca.issue("other", "other", LOCAL_NAMES);
    let run_with_files = |flags: &[(&str, &str)]| {
        let flags: Vec<_> = flags
            .iter()
            .map(|(flag, file)| format!("--{flag}={}", test_ca.path(file)))
            .collect();
        let mut arguments: Vec<_> = flags.iter().map(String::as_str).collect();
        arguments.extend(["get", "a"]);
        let text = run_at("127.0.0.1:1", &arguments, b"", &[]);
        text.replace(&test_ca.path(""), "")
    };
    expect![[r#"
        2> Error: KeyFile and CertFile must both be present[key: , cert: client.pem]
        exit 128
    "#]]
    .assert_eq(&run_with_files(&[("cert", "client.pem")]));
    expect![[r#"
        2> Error: open nosuch: no such file or directory
        exit 128
    "#]]
    .assert_eq(&run_with_files(&[("cacert", "nosuch")]));
    expect![[r#"
        2> Error: tls: private key does not match public key
        exit 128
    "#]]
    .assert_eq(&run_with_files(&[
        ("cert", "client.pem"),
        ("key", "other.key"),
    ]));
}

/// Measuring CPU jitter would slow down every command over TLS. `.cargo/config.toml` turns it off.
#[test]
fn tls_library_is_built_without_cpu_jitter_entropy() {
    assert!(aws_lc_rs::try_fips_cpu_jitter_entropy().is_err());
}
