//! Tests of requests with very many operations, deep nesting or large headers.

use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_testkit::{Member, assert_contains, http, requests};
use tonic::Code;

use crate::assert_rejected;
use crate::grpc_proxy::proxy;
use crate::quota::NO_SPACE;

const TOO_MANY: &str = "etcdserver: too many operations in txn request";

#[tokio::test]
async fn the_quota_is_checked_before_the_number_of_operations() {
    let member = Member::single().with_flag("--quota-backend-bytes", 1_000_000);
    let member = member.started();
    let puts = |count| requests::txn(vec![Request::RequestPut(requests::put("k", "v")); count]);
    let result = member.kv().txn(puts(1_000)).await;
    assert_rejected(result, (Code::InvalidArgument, TOO_MANY));
    assert_eq!(member.alarms().await, []);
    let result = member.kv().txn(puts(10_000)).await;
    assert_rejected(result, (Code::ResourceExhausted, NO_SPACE));
    assert_eq!(member.alarms().await.len(), 1);
}

#[test]
fn a_json_transaction_can_be_nested_as_deeply_as_any_other() {
    let member = Member::single().with_flag("--max-txn-ops", 1_000).started();
    let post = |depth: usize, operation: &str| {
        let open = r#"{"success":[{"request_txn":"#.repeat(depth);
        let json = format!(
            r#"{open}{{"success":[{operation}]}}{}"#,
            "}]}".repeat(depth)
        );
        // HTTP/1.0 has no chunks, so the response is plain JSON.
        let request = http::request("POST /v3/kv/txn", &[], &json).replacen("/1.1", "/1.0", 1);
        http::send(&member.client_address(), &request).unwrap().text
    };
    // The response to the range is large, so it is converted in steps.
    let value = "dmFs".repeat(10_000);
    let put = format!(r#"{{"request_put":{{"key":"YQ==","value":"{value}"}}}}"#);
    for depth in [127, 254] {
        for (operation, expected) in [
            (put.as_str(), "response_put"),
            (r#"{"request_range":{"key":"YQ=="}}"#, value.as_str()),
        ] {
            let response = post(depth, operation);
            assert_contains(&response, expected);
            assert_eq!(response.matches("response_txn").count(), depth);
            assert_eq!(response.matches('{').count(), response.matches('}').count());
        }
    }
    for depth in [255, 100_000] {
        assert_contains(&post(depth, &put), TOO_MANY);
    }
}

#[tokio::test]
async fn the_proxy_rejects_a_request_over_its_send_limit_as_etcd_does() {
    let member = Member::single().started();
    let proxy = proxy(&member, &["--max-send-bytes", "1000"]);
    let mut kv = KvClient::new(proxy.channel());
    let txn = |bytes| requests::txn([Request::RequestPut(requests::put("k", vec![0; bytes]))]);
    let error = "trying to send message larger than max (1001 vs. 1000)";
    assert_rejected(kv.txn(txn(989)).await, (Code::ResourceExhausted, error));
    kv.txn(txn(988)).await.unwrap();
    let (key, expected) = ("k".repeat(998), (Code::ResourceExhausted, error));
    assert_rejected(kv.put(requests::put(&key, "")).await, expected);
    assert_rejected(kv.range(requests::get(&key)).await, expected);
    assert_rejected(kv.delete_range(requests::delete(&key, "")).await, expected);
}
