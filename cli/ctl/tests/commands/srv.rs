//! Tests of endpoint discovery through DNS SRV records. Messages match etcdctl 3.7.1.

use std::net::Ipv4Addr;

use quorate_testkit::{CertificateAuthority, DnsServer, in_network_namespace};

use super::{run_at, security, server};

fn run(line: &str) -> String {
    let arguments: Vec<_> = line.split_whitespace().collect();
    run_at("127.0.0.1:1", &arguments, b"", &[])
}

#[test]
#[ignore = "needs network namespaces: run ci/all.sh ignored-tests"]
fn dns_lists_the_endpoints() {
    if !in_network_namespace() {
        return;
    }
    let test_ca = CertificateAuthority::new();
    test_ca.issue("server", "server", &["secure.test"]);
    let (plain, _) = server::start();
    let secure = security::serve(&test_ca, false);
    let host = "m1.plain.test.";
    let (port, tls_port) = (plain.port(), secure.port());
    DnsServer::default()
        .host(host, Ipv4Addr::LOCALHOST)
        .service("_etcd-client._tcp.plain.test.", 0, host, port)
        .service("_etcd-client-blue._tcp.plain.test.", 0, host, port)
        .service("_etcd-client-ssl._tcp.secure.test.", 0, host, tls_port)
        .serve("127.0.0.1:53");
    let success = run("--discovery-srv plain.test put a b");
    assert_eq!(success, "OK\nexit 0\n");
    assert_eq!(
        run("-d plain.test --discovery-srv-name blue put a b"),
        success
    );

    // `--insecure-discovery=false` discards plaintext endpoints. The client then falls back to
    // `--endpoints`, where nothing is listening.
    let rejected =
        run("--discovery-srv plain.test --insecure-discovery=false --dial-timeout 100ms put a b");
    let message =
        format!("2> ignoring discovered insecure endpoint \"http://m1.plain.test.:{port}\"\n");
    assert!(rejected.starts_with(&message), "{rejected}");
    assert!(rejected.ends_with("exit 1\n"), "{rejected}");

    // The first put has `--insecure-discovery=false`, so the client checks the server's certificate
    // against the SRV domain, `secure.test`. That check passes. The second put lacks the flag, so
    // the client checks the certificate against the host in the SRV record, `m1.plain.test`. That
    // check fails.
    let ca = test_ca.ca_file();
    let verified =
        format!("--discovery-srv secure.test --insecure-discovery=false --cacert {ca} put a b");
    assert_eq!(run(&verified), success);
    let by_host = format!("--discovery-srv secure.test --cacert {ca} --command-timeout 1s put a b");
    assert!(run(&by_host).ends_with("exit 1\n"));

    assert_eq!(
        run("--discovery-srv nowhere.test get a"),
        "2> Error: dns lookup errors: lookup _etcd-client-ssl._tcp.nowhere.test on 127.0.0.1:53: no such host and \
         lookup _etcd-client._tcp.nowhere.test on 127.0.0.1:53: no such host\nexit 1\n"
    );
}
