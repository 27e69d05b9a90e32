//! Tests of the per-client metrics, which identify the clients that cause the most load.

use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::{enable_auth, with_token};
use quorate_testkit::{Member, requests};
use tonic::transport::Channel;

use crate::auth::login;
use crate::metrics::Metrics;

fn put(value_bytes: usize) -> pb::PutRequest {
    requests::put("k", vec![b'v'; value_bytes])
}

#[tokio::test]
async fn clients_are_labeled_by_address_and_agent_or_by_user() {
    let member = Member::single().started();

    let connect = async |agent: &'static str| {
        let endpoint = Channel::from_shared(member.client_url.clone()).unwrap();
        let endpoint = endpoint.user_agent(agent).unwrap();
        KvClient::new(endpoint.connect().await.unwrap())
    };
    let (mut heavy, mut light) = (connect("heavy/\"1\"").await, connect("light/1").await);
    light.put(put(1)).await.unwrap();
    for _ in 0..200 {
        heavy.put(put(10_000)).await.unwrap();
    }
    let metrics = Metrics::of(&member);
    let heavy = r#"{address="127.0.0.1",agent="heavy/\"1\" tonic/"#;
    let rate_of = |metric, client| metrics.labeled(metric, client);
    let [heavy_rates, light_rates] = [heavy, "light/1"].map(|client| {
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

    enable_auth(member.channel()).await;
    let token = login(&member, "alice").await;
    for _ in 0..10 {
        let request = with_token(&token, put(1));
        light.put(request).await.unwrap();
    }
    let metrics = Metrics::of(&member);
    let alice = r#"{address="",agent="",user="alice"}"#;
    assert!(metrics.labeled("quorate_client_requests_per_second", alice) > 0.0);
}
