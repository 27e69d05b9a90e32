//! Tests of the HTTP endpoints, on the gRPC port and on separate ports.

use quorate_testkit::{Member, assert_contains, free_address, http};

use crate::metrics::Metrics;

#[tokio::test]
async fn health_version_and_metrics_share_the_port_with_grpc() {
    let member = Member::single().started();
    let address = member.client_address();
    for (path, text) in [
        ("/health", r#"{"health":"true","reason":""}"#),
        ("/readyz", "ok\n"),
    ] {
        let response = http::get(&address, path);
        assert_eq!((response.status, response.text.as_str()), (200, text));
    }
    let version = http::get(&address, "/version").text;
    assert_contains(&version, r#""etcdserver":"3.7.5""#);

    member.put("k", "").await;
    let metrics = Metrics::of(&member);
    assert_eq!(metrics.value("etcd_server_has_leader"), 1.0);
    assert_eq!(metrics.value("etcd_debugging_mvcc_keys_total"), 1.0);
    let put =
        r#"{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    assert_eq!(metrics.labeled("grpc_server_handled_total", put), 1.0);
    assert!(metrics.value("etcd_disk_wal_fsync_duration_seconds_count") > 0.0);
}

#[tokio::test]
async fn http_and_metrics_can_use_separate_ports() {
    let (http, metrics) = (free_address(), free_address());
    let member = Member::single()
        .with_flag("--listen-client-http-urls", format!("http://{http}"))
        .with_flag("--listen-metrics-urls", format!("http://{metrics}"))
        .started();
    assert_eq!(http::get(&member.client_address(), "/health").status, 404);
    assert_eq!(http::get(&http, "/version").status, 200);
    assert_eq!(http::get(&metrics, "/health").status, 200);
    assert_eq!(http::get(&metrics, "/version").status, 404);
    assert!(!member.has_key("k").await);
}
