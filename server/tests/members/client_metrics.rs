//! Tests of per-client usage. The Diagnostics service names the clients, and the endpoints that
//! need no login do not.

use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::member_report::ClientUsage;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::{enable_auth, with_token};
use quorate_testkit::{Member, free_address, http, requests};
use tonic::transport::Channel;

use crate::auth::login;
use crate::diagnostics::member_report;
use crate::metrics::Metrics;

fn put(value_bytes: usize) -> pb::PutRequest {
    requests::put("k", vec![b'v'; value_bytes])
}

async fn connect(member: &Member, agent: &'static str) -> KvClient<Channel> {
    let endpoint = Channel::from_shared(member.client_url.clone()).unwrap();
    let endpoint = endpoint.user_agent(agent).unwrap();
    KvClient::new(endpoint.connect().await.unwrap())
}

#[tokio::test]
async fn clients_are_reported_by_address_and_agent() {
    let member = Member::single().started();
    let mut heavy = connect(&member, "heavy/\"1\"").await;
    let mut light = connect(&member, "light/1").await;
    light.put(put(1)).await.unwrap();
    for _ in 0..200 {
        heavy.put(put(10_000)).await.unwrap();
    }
    let report = member_report(member.channel(), "").await.unwrap();
    let [heavy, light] = ["heavy/\"1\" tonic/", "light/1"].map(|agent| {
        let mut clients = report.clients.iter();
        let client = clients.find(|it| it.agent.starts_with(agent)).unwrap();
        assert_eq!(client.address, "127.0.0.1");
        assert!(client.sent_bytes > 0.0 && client.cpu > 0.0, "{client:?}");
        client
    });
    assert!(
        (heavy.requests / light.requests - 200.0).abs() < 0.1,
        "{report:?}"
    );
    assert!(heavy.received_bytes > 10_000.0 * heavy.requests);
    assert!(light.received_bytes < heavy.received_bytes / 200.0);

    let metrics = Metrics::of(&member);
    assert!(metrics.labeled("quorate_client_requests_per_second", r#"{rank="1"}"#) > 0.0);
}

#[tokio::test]
async fn endpoints_without_a_login_name_no_client_or_key() {
    let metrics_address = free_address();
    let member = Member::single()
        .with_flag("--listen-metrics-urls", format!("http://{metrics_address}"))
        .with_flag("--prefix-quota-bytes", "/payroll/=1000000")
        .with_args(&["--enable-pprof"])
        .started();
    let assert_nothing_is_named = || {
        let paths = [
            "/metrics",
            "/debug/history",
            "/debug/vars",
            "/debug/pprof/cmdline",
        ];
        let pages = paths.map(|path| http::get(&member.client_address(), path));
        let metrics = http::get(&metrics_address, "/metrics");
        assert!(!metrics.text.contains("127.0.0.1"), "{metrics:?}");
        for page in pages.iter().chain([&metrics]) {
            assert_eq!(page.status, 200);
            let is_named = |name: &&str| page.text.contains(name);
            assert_eq!(["payroll", "alice"].into_iter().find(is_named), None);
        }
    };
    let mut kv = connect(&member, "payroll/1").await;
    kv.put(requests::put("/payroll/a", "")).await.unwrap();
    assert_nothing_is_named();

    enable_auth(member.channel()).await;
    let token = login(&member, "alice").await;
    kv.put(with_token(&token, put(1))).await.unwrap();
    assert_nothing_is_named();
}

#[tokio::test]
async fn only_root_sees_the_names_of_other_clients() {
    let member = Member::single().started();
    member.grant_lease(1).await;
    enable_auth(member.channel()).await;
    let (root, alice) = (login(&member, "root").await, login(&member, "alice").await);
    for token in [&root, &alice] {
        let mut kv = connect(&member, "app/1").await;
        kv.put(with_token(token, put(1))).await.unwrap();
    }
    let name = |it: &ClientUsage| format!("{}{}{}", it.user, it.address, it.agent);

    let report = member_report(member.channel(), &root).await.unwrap();
    assert!(
        report.clients.iter().any(|it| name(it) == "alice"),
        "{report:?}"
    );
    assert_eq!(report.leases[0].address, "127.0.0.1");

    let report = member_report(member.channel(), &alice).await.unwrap();
    assert_eq!(report.clients.iter().map(name).collect::<String>(), "alice");
    let holder = &report.leases[0];
    assert_eq!(
        (&*holder.address, &*holder.agent, holder.count),
        ("", "", 1)
    );

    member_report(member.channel(), "").await.unwrap_err();
}
