//! Tests of the per-client metrics, which identify the clients that cause the most load.

use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb as pb;
use tonic::transport::Channel;

use crate::auth::{login, set_up, with_token};
use crate::http_endpoints::get;
use crate::support::Member;

fn put(value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: "k".into(),
        value: vec![b'v'; value_bytes].into(),
        ..pb::PutRequest::default()
    }
}

/// Returns the value of the series of `metric` whose labels contain `client`.
fn rate(metrics: &str, metric: &str, client: &str) -> f64 {
    let mut lines = metrics.lines().filter(|line| line.starts_with(metric));
    let line = lines.find(|line| line.contains(client));
    let line = line.unwrap_or_else(|| panic!("{metric} has no {client}:\n{metrics}"));
    let value = line.rsplit_once(' ').unwrap().1;
    value.parse().unwrap()
}

#[tokio::test]
async fn clients_are_labeled_by_address_and_agent_or_by_user() {
    let member = Member::alone();
    let url = format!("http://{}", member.client_address());
    let connect = async |agent: &'static str| {
        let endpoint = Channel::from_shared(url.clone()).unwrap();
        let endpoint = endpoint.user_agent(agent).unwrap();
        KvClient::new(endpoint.connect().await.unwrap())
    };
    let (mut heavy, mut light) = (connect("greedy/\"1\"").await, connect("modest/1").await);
    light.put(put(1)).await.unwrap();
    for _ in 0..200 {
        heavy.put(put(10_000)).await.unwrap();
    }
    let (_, metrics) = get(&member.client_address(), "/metrics");
    let heavy = r#"{address="127.0.0.1",agent="greedy/\"1\" tonic/"#;
    let rate_of = |metric, client| rate(&metrics, metric, client);
    let [heavy_rates, light_rates] = [heavy, "modest/1"].map(|client| {
        let requests = rate_of("quorate_client_requests_per_second", client);
        let bytes = rate_of("quorate_client_received_bytes_per_second", client);
        assert!(rate_of("quorate_client_sent_bytes_per_second", client) > 0.0);
        assert!(rate_of("quorate_client_processor_ratio", client) > 0.0);
        (requests, bytes)
    });
    assert!(
        (heavy_rates.0 / light_rates.0 - 200.0).abs() < 0.1,
        "{heavy_rates:?} {light_rates:?}"
    );
    assert!(heavy_rates.1 > 10_000.0 * heavy_rates.0 && light_rates.1 < heavy_rates.1 / 200.0);

    set_up(&member).await.unwrap();
    let token = login(&member, "alice", "ap").await.unwrap();
    for _ in 0..10 {
        let request = with_token(&token, put(1));
        light.put(request).await.unwrap();
    }
    let (_, metrics) = get(&member.client_address(), "/metrics");
    let alice = r#"{address="",agent="",user="alice"}"#;
    assert!(rate(&metrics, "quorate_client_requests_per_second", alice) > 0.0);
}
