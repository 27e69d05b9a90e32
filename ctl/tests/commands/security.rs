//! Tests of the TLS flags. Messages and exit codes match etcdctl 3.7.1, except for the log lines on
//! stderr.

use std::net::SocketAddr;

use expect_test::expect;
use quorate_net::tls::{ServerTls, TlsInfo};

use super::authority::Authority;
use super::{run_at, server};

const LOCAL_NAMES: &[&str] = &["localhost", "127.0.0.1"];

/// Starts a mock server behind a TLS proxy, which requires client certificates if `is_mutual`.
pub(crate) fn serve(test_ca: &Authority, is_mutual: bool) -> SocketAddr {
    let (inner, _) = server::start();
    let mut info = TlsInfo {
        cert_file: test_ca.path("server.pem"),
        key_file: test_ca.path("server.key"),
        ..TlsInfo::default()
    };
    if is_mutual {
        info.trusted_ca_file = test_ca.certificate();
    }
    let tls = ServerTls::new(&info).unwrap();
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(async move {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
            let listener = listener.unwrap();
            let address = listener.local_addr().unwrap();
            sender.send(address).unwrap();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let tls = tls.clone();
                tokio::spawn(async move {
                    let mut accepted = tls.accept(stream, None).await?;
                    let mut backend = tokio::net::TcpStream::connect(inner).await?;
                    tokio::io::copy_bidirectional(&mut accepted.stream, &mut backend).await
                });
            }
        });
    });
    receiver.recv().unwrap()
}

fn new_ca() -> Authority {
    let test_ca = Authority::new();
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
    let (ca, cert, key) = (
        test_ca.certificate(),
        test_ca.path("client.pem"),
        test_ca.path("client.key"),
    );
    let get = ["put", "a", "2"];
    let tls_flags = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    let done = "OK\nexit 0\n";
    let call = |endpoint: &str, flags: &[&str], variables: &[(&str, &str)]| {
        run_at(endpoint, &[flags, &get].concat(), b"", variables)
    };
    for endpoint in [format!("https://{address}"), address.to_string()] {
        assert_eq!(call(&endpoint, &tls_flags, &[]), done, "{endpoint}");
    }
    let variables = [
        ("ETCDCTL_CACERT", ca.as_str()),
        ("ETCDCTL_CERT", cert.as_str()),
        ("ETCDCTL_KEY", key.as_str()),
    ];
    assert_eq!(call(&address.to_string(), &[], &variables), done);
    let unverified = ["--insecure-skip-tls-verify", "--cert", &cert, "--key", &key];
    assert_eq!(call(&address.to_string(), &unverified, &[]), done);
    // An `http://` scheme takes precedence over the TLS flags.
    let (plain, _) = server::start();
    assert_eq!(call(&format!("http://{plain}"), &tls_flags, &[]), done);
}

#[test]
fn untrusted_server_certificate_is_rejected() {
    let (test_ca, other) = (new_ca(), new_ca());
    let address = serve(&test_ca, true);
    let (ca, cert, key) = (
        other.certificate(),
        test_ca.path("client.pem"),
        test_ca.path("client.key"),
    );
    let short = ["--command-timeout=500ms", "put", "a", "2"];
    let tls_flags = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    for flags in [&tls_flags[..], &[]] {
        let text = run_at(
            &format!("https://{address}"),
            &[flags, &short].concat(),
            b"",
            &[],
        );
        assert!(
            text.contains("x509: certificate signed by unknown authority"),
            "{text}"
        );
        assert!(
            text.ends_with("2> Error: context deadline exceeded\nexit 1\n"),
            "{text}"
        );
    }
}

#[test]
fn missing_client_certificate_error_is_reported() {
    let test_ca = new_ca();
    let address = serve(&test_ca, true);
    let ca = test_ca.certificate();
    let put = ["--command-timeout=500ms", "--cacert", &ca, "put", "a", "2"];
    let reports_alert = || {
        let text = run_at(&format!("https://{address}"), &put, b"", &[]);
        assert!(
            text.ends_with("2> Error: context deadline exceeded\nexit 1\n"),
            "{text}"
        );
        text.contains("remote error: tls: certificate required")
    };
    // Retry: on a busy machine, the command can time out before the server's TLS alert arrives.
    assert!((0..100).any(|_| reports_alert()));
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
