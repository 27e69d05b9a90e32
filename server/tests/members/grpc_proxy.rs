//! End-to-end tests of the gRPC proxy, `quorate grpc-proxy start`.

use quorate_net::grpc::etcdserverpb::auth_client::AuthClient;
use quorate_net::grpc::etcdserverpb::cluster_client::ClusterClient;
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::lease_client::LeaseClient;
use quorate_net::grpc::v3lockpb::lock_client::LockClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_testkit::requests::{enable_auth, open_watch, put, range, with_token};
use quorate_testkit::{
    CertificateAuthority, Cluster, Member, Signal, TIMEOUT, assert_contains, free_port, http,
    requests, tls_channel, wait_until,
};
use tonic::Code;
use tonic::transport::Channel;

use crate::assert_rejected;
use crate::client_security::{assert_rejects_plaintext, tls_member};
use crate::deadlines::lock;
use crate::metrics::Metrics;
use crate::proxy::Proxy;

pub(crate) fn proxy(member: &Member, flags: &[&str]) -> Proxy {
    let endpoint = member.client_address();
    let mut all = vec!["--endpoints", &endpoint];
    all.extend_from_slice(flags);
    Proxy::start("grpc-proxy", &all)
}

/// Sends a range request and returns the key-value pairs as strings.
async fn read(channel: Channel, request: pb::RangeRequest) -> Vec<(String, String)> {
    let result = KvClient::new(channel).range(request).await;
    let kvs = result.unwrap().into_inner().kvs;
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    kvs.iter()
        .map(|kv| (text(&kv.key), text(&kv.value)))
        .collect()
}

async fn write(channel: Channel, key: &str, value: &str) -> i64 {
    let result = KvClient::new(channel).put(put(key, value)).await;
    let header = result.unwrap().into_inner().header;
    header.unwrap().revision
}

/// A single watch on its own gRPC stream.
struct Watcher(requests::WatchStream);

impl Watcher {
    async fn new(channel: Channel, key: &str, start_revision: i64) -> Self {
        let (watcher, created) = Self::request(channel, key, start_revision).await;
        assert!(created.created && !created.canceled, "{created:?}");
        watcher
    }

    /// Sends a request to create a watch. Returns the watcher and the server's first response,
    /// which can be a rejection.
    async fn request(
        channel: Channel,
        key: &str,
        start_revision: i64,
    ) -> (Self, pb::WatchResponse) {
        let mut watcher = Self(open_watch(channel, key, start_revision).await);
        let created = watcher.next().await;
        (watcher, created)
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let response = tokio::time::timeout(TIMEOUT, self.0.message()).await;
        let response = response.unwrap();
        response.unwrap().unwrap()
    }

    /// Waits for the next event and returns its key and revision.
    async fn event(&mut self) -> (String, i64) {
        let response = self.next().await;
        assert_eq!(response.events.len(), 1, "{response:?}");
        let kv = response.events[0].kv.as_ref().unwrap();
        let key = String::from_utf8(kv.key.to_vec()).unwrap();
        (key, kv.mod_revision)
    }
}

/// Returns the proxy's own metric `etcd_grpc_proxy_<name>_total`.
fn proxy_metric(proxy: &Proxy, name: &str) -> f64 {
    let metrics = Metrics::scrape(&proxy.address, "/proxy/metrics");
    metrics.value(&format!("etcd_grpc_proxy_{name}_total"))
}

/// Waits until the member's metrics report `count` watchers. The member updates that metric only
/// periodically.
pub(crate) async fn wait_for_watchers(member: &Member, count: f64) {
    let watchers = || Metrics::of(member).value("etcd_debugging_mvcc_watcher_total");
    let description = format!("the member has {count} watchers");
    wait_until(&description, async || watchers() == count).await;
}

#[tokio::test]
async fn namespace_hides_keys_outside_its_prefix() {
    let member = Member::single().started();
    let proxy = proxy(&member, &["--namespace", "p/"]);
    let (proxied, direct) = (proxy.channel(), member.channel());
    write(direct.clone(), "a", "other").await;
    write(direct.clone(), "z", "other").await;
    write(proxied.clone(), "k", "v").await;
    let text = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    assert_eq!(
        read(direct.clone(), range("p/k", "")).await,
        [text("p/k", "v")]
    );
    assert_eq!(
        read(proxied.clone(), range("\0", "\0")).await,
        [text("k", "v")]
    );
    let mut kv = KvClient::new(proxied.clone());
    let compare = pb::Compare {
        key: "k".into(),
        target_union: Some(pb::compare::TargetUnion::Version(1)),
        ..pb::Compare::default()
    };
    let get = Operation::RequestRange(range("k", ""));
    let txn = pb::TxnRequest {
        compare: vec![compare],
        ..requests::txn([get])
    };
    let result = kv.txn(txn).await.unwrap().into_inner();
    assert!(result.succeeded);
    let debug_text = format!("{result:?}");
    assert!(
        debug_text.contains("b\"k\"") && !debug_text.contains("p/k"),
        "{debug_text}"
    );
    let delete = pb::DeleteRangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        prev_kv: true,
    };
    let deleted = kv.delete_range(delete).await.unwrap();
    let deleted = deleted.into_inner().prev_kvs;
    assert_eq!((deleted.len(), &deleted[0].key[..]), (1, &b"k"[..]));
    assert_eq!(
        read(direct, range("\0", "\0")).await.len(),
        2,
        "keys outside the namespace are not deleted"
    );
    let empty = kv.range(range("", "")).await.unwrap_err();
    assert_eq!(empty.message(), "etcdserver: key is not provided");
    let mut watcher = Watcher::new(proxied.clone(), "k", 0).await;
    let revision = write(proxied, "k", "v").await;
    assert_eq!(watcher.event().await, ("k".to_owned(), revision));
}

#[tokio::test]
async fn serializable_ranges_are_cached_until_a_write_invalidates_them() {
    let member = Member::single().started();
    let proxy = proxy(&member, &[]);
    let (proxied, direct) = (proxy.channel(), member.channel());
    write(proxied.clone(), "k", "1").await;
    let stale = pb::RangeRequest {
        serializable: true,
        ..range("k", "")
    };
    let value = async |request: pb::RangeRequest| {
        let found = read(proxied.clone(), request).await;
        found[0].1.clone()
    };
    assert_eq!(value(stale.clone()).await, "1");
    write(direct.clone(), "k", "2").await;
    assert_eq!(
        value(stale.clone()).await,
        "1",
        "the write bypassed the proxy, so the cache is stale"
    );

    assert_eq!(proxy_metric(&proxy, "cache_hits"), 1.0);
    assert_eq!(proxy_metric(&proxy, "cache_misses"), 1.0);
    assert_eq!(proxy_metric(&proxy, "cache_keys"), 1.0);
    assert_eq!(
        value(range("k", "")).await,
        "2",
        "a linearizable read bypasses the cache"
    );
    assert_eq!(
        value(stale.clone()).await,
        "2",
        "the linearizable read refreshed the cache"
    );
    write(proxied.clone(), "k", "3").await;
    assert_eq!(proxy_metric(&proxy, "cache_keys"), 0.0);
    assert_eq!(value(stale.clone()).await, "3");
    let streamed = KvClient::new(proxied.clone()).range_stream(stale).await;
    let rejected = streamed.map(drop).unwrap_err();
    assert_eq!(rejected.code(), Code::Unimplemented);
}

#[tokio::test]
async fn watchers_of_one_range_are_coalesced_after_catching_up() {
    let member = Member::single().started();
    let proxy = proxy(&member, &[]);
    let first = member.put("k", "1").await;
    let mut watchers = Vec::new();
    for _ in 0..8 {
        watchers.push(Watcher::new(proxy.channel(), "k", 0).await);
    }

    wait_for_watchers(&member, 1.0).await;
    assert_eq!(proxy_metric(&proxy, "watchers_coalescing"), 7.0);
    let second = member.put("k", "2").await;
    for watcher in &mut watchers {
        assert_eq!(watcher.event().await, ("k".to_owned(), second));
    }
    // A watcher that starts at a past revision receives each past event once, then the same live
    // events as the other watchers.
    let mut late = Watcher::new(proxy.channel(), "k", first).await;
    let mut revisions = Vec::new();
    while revisions.len() < 2 {
        let response = late.next().await;
        let kvs = response.events.iter().filter_map(|event| event.kv.as_ref());
        revisions.extend(kvs.map(|kv| kv.mod_revision));
    }
    assert_eq!(revisions, [first, second]);
    for round in 3..6 {
        let revision = write(proxy.channel(), "k", &round.to_string()).await;
        for watcher in watchers.iter_mut().chain([&mut late]) {
            assert_eq!(watcher.event().await, ("k".to_owned(), revision));
        }
    }
    // After catching up, the late watcher is coalesced with the others, so the proxy again has only
    // one watch on the member.
    wait_for_watchers(&member, 1.0).await;
    let coalesced = proxy_metric(&proxy, "events_coalescing");
    assert!(coalesced >= 4.0 * 7.0, "{coalesced}");
}

#[tokio::test]
async fn watch_resumes_after_a_member_restart() {
    let mut member = Member::single().started();
    let proxy = proxy(&member, &[]);
    let mut watcher = Watcher::new(proxy.channel(), "k", 0).await;
    let before = write(proxy.channel(), "k", "1").await;
    assert_eq!(watcher.event().await, ("k".to_owned(), before));
    // Start a watcher at a past revision on `quiet`, a key that has no events. Until its first
    // event, the proxy treats such a watcher as still catching up, and serves it from a dedicated
    // upstream watch. That watch must resume after the member restarts, just like the shared
    // watch.
    write(proxy.channel(), "other", "1").await;
    let mut late = Watcher::new(proxy.channel(), "quiet", before).await;
    member.kill();
    proxy
        .process
        .wait_for_log("failed to watch a member; retrying");
    member.start();
    let after = member.put("k", "2").await;
    assert_eq!(watcher.event().await, ("k".to_owned(), after));
    let after = member.put("quiet", "2").await;
    assert_eq!(late.event().await, ("quiet".to_owned(), after));
}

#[tokio::test]
async fn watch_dropped_during_catch_up_releases_its_upstream_watches() {
    let member = Member::single().started();
    let proxy = proxy(&member, &[]);
    let first = member.put("k", "1").await;
    member.put("other", "1").await;
    let watcher = Watcher::new(proxy.channel(), "k", first + 1).await;

    // The proxy opens two watches on the member: a dedicated watch that replays past events, and a
    // shared watch that the watcher will join once it has caught up.
    wait_for_watchers(&member, 2.0).await;
    drop(watcher);
    wait_for_watchers(&member, 0.0).await;
}

#[tokio::test]
async fn unauthorized_watcher_cannot_join_a_coalesced_watch() {
    let member = Member::single().started();
    let proxy = proxy(&member, &[]);
    let _watcher = Watcher::new(proxy.channel(), "k", 0).await;
    enable_auth(member.channel()).await;
    let (_rejected, created) = Watcher::request(proxy.channel(), "k", 0).await;
    assert!(created.created && created.canceled, "{created:?}");
    assert_eq!(created.cancel_reason, "etcdserver: user name is empty");
}

#[tokio::test]
async fn a_cancellation_repeats_the_header_of_the_watchers_last_response() {
    let member = Member::single().started();
    let proxy = proxy(&member, &[]);
    for has_event in [false, true] {
        let (mut watcher, mut last) = Watcher::request(proxy.channel(), "k", 0).await;
        if has_event {
            member.put("k", "v").await;
            last = watcher.next().await;
        }
        // A client may resume after the header's revision, so this one must not show.
        member.put("other", "v").await;
        watcher.0.cancel(last.watch_id).await;
        let canceled = watcher.next().await;
        assert!(canceled.canceled && last.header.unwrap().cluster_id != 0);
        assert_eq!(canceled.header, last.header);
    }
}

#[tokio::test]
async fn requests_fail_over_to_a_live_member() {
    let member = Member::single().started();
    let endpoints = format!("127.0.0.1:{},{}", free_port(), member.client_address());
    let proxy = Proxy::start("grpc-proxy", &["--endpoints", &endpoints]);
    write(proxy.channel(), "k", "v").await;
    assert_eq!(read(proxy.channel(), range("k", "")).await.len(), 1);
    for path in ["/health", "/proxy/health"] {
        let health = http::get(&proxy.address, path);
        assert_eq!(health.status, 200);
        assert_eq!(health.text, r#"{"health":"true","reason":""}"#);
    }
    drop(member);
    let health = http::get(&proxy.address, "/health");
    assert_eq!(health.status, 503, "{health:?}");
    assert_contains(&health.text, r#"{"health":"false","reason":"GET ERROR:"#);
}

#[tokio::test]
async fn watches_and_requests_leave_a_frozen_member() {
    let mut cluster = Cluster::temporary(3).started();
    let leader = cluster.leader().await;
    cluster.swap(leader, 2);
    let endpoints = cluster.client_urls().join(",");
    let proxy = Proxy::start("grpc-proxy", &["--endpoints", &endpoints]);
    let mut watcher = Watcher::new(proxy.channel(), "k", 0).await;
    // A member that has just been probed gets the next call without another probe.
    write(proxy.channel(), "other", "v").await;
    cluster[0].signal(Signal::STOP);
    let mut auth = AuthClient::new(proxy.channel());
    let login = auth.authenticate(requests::authenticate("root", "x")).await;
    let response = "etcdserver: authentication is not enabled";
    assert_rejected(login, (Code::FailedPrecondition, response));
    cluster[2].put("k", "v").await;
    assert_eq!(watcher.next().await.events.len(), 1);
    write(proxy.channel(), "k", "w").await;
}

#[tokio::test]
async fn auto_sync_switches_to_the_advertised_client_urls() {
    let member = Member::single().started();
    let member_address = member.client_address();
    let gateway = Proxy::start("gateway", &["--endpoints", &member_address]);
    let endpoint = gateway.address.clone();
    let flags = [
        ["--endpoints", &endpoint],
        ["--endpoints-auto-sync-interval", "50ms"],
    ];
    let proxy = Proxy::start("grpc-proxy", flags.as_flattened());
    proxy
        .process
        .wait_for_log(&format!("[\"http://{}\"]", member.client_address()));
    drop(gateway);
    write(proxy.channel(), "k", "v").await;
    assert_eq!(read(proxy.channel(), range("k", "")).await.len(), 1);
}

#[tokio::test]
async fn serializable_ordering_rejects_reads_from_a_lagging_member() {
    // Start two independent single-member clusters. To the proxy, they look like two members of one
    // cluster. Only `ahead` gets the write, so `behind` appears to lag.
    let (ahead, behind) = (Member::single().started(), Member::single().started());
    write(ahead.channel(), "k", "v").await;
    let endpoints = format!("{},{}", ahead.client_address(), behind.client_address());
    let flags = ["--endpoints", &endpoints];
    let ordered = [&flags[..], &["--experimental-serializable-ordering"]].concat();
    let plain = Proxy::start("grpc-proxy", &flags);
    let ordered = Proxy::start("grpc-proxy", &ordered);
    for proxy in [&plain, &ordered] {
        assert_eq!(read(proxy.channel(), range("k", "")).await.len(), 1);
    }
    drop(ahead);
    assert_eq!(read(plain.channel(), range("k", "")).await, []);
    let rejected = KvClient::new(ordered.channel()).range(range("k", "")).await;
    let expected_message = "etcdclient: no cluster members have a revision higher than the previously received revision";
    assert_rejected(rejected, (Code::Unknown, expected_message));
}

#[tokio::test]
async fn pprof_is_opt_in_and_zero_size_limits_mean_the_default() {
    let member = Member::single().started();
    let path = "/debug/pprof/cmdline";
    let without_pprof = proxy(&member, &[]);
    assert_eq!(http::get(&without_pprof.address, path).status, 404);
    let limits = ["--max-send-bytes", "0", "--max-recv-bytes", "0"];
    let proxy = proxy(&member, &[&limits[..], &["--enable-pprof"]].concat());
    let response = http::get(&proxy.address, path);
    assert_eq!(response.status, 200);
    assert!(response.text.ends_with("--enable-pprof"), "{response:?}");
    write(proxy.channel(), "k", "v").await;
    assert_eq!(read(proxy.channel(), range("k", "")).await.len(), 1);
}

#[tokio::test]
async fn leases_locks_and_tokens_pass_through() {
    let member = Member::single().started();
    let proxy = proxy(&member, &[]);
    let mut leases = LeaseClient::new(proxy.channel());
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    leases.lease_grant(grant).await.unwrap();
    let renewals = [7, 8, 7].map(|id| pb::LeaseKeepAliveRequest { id });
    let renewed = leases.lease_keep_alive(tokio_stream::iter(renewals)).await;
    let mut renewed = renewed.unwrap().into_inner();
    for (id, ttl) in [(7, 600), (8, 0), (7, 600)] {
        let response = renewed.message().await.unwrap().unwrap();
        assert_eq!((response.id, response.ttl), (id, ttl));
    }
    let locked = LockClient::new(proxy.channel()).lock(lock(7)).await;
    assert_eq!(locked.unwrap().into_inner().key, "l/7");
    let mut auth = AuthClient::new(proxy.channel());
    let status = auth.auth_status(pb::AuthStatusRequest {}).await;
    assert!(!status.unwrap().into_inner().enabled);

    // Alice's serializable read is cacheable, but the proxy must not serve her response to a caller
    // without a token.
    member.put("k", "v").await;
    enable_auth(member.channel()).await;
    let alice = crate::auth::login(&member, "alice").await;
    let stale = || pb::RangeRequest {
        serializable: true,
        ..range("k", "")
    };
    let mut kv = KvClient::new(proxy.channel());
    let allowed = kv.range(with_token(&alice, stale())).await;
    assert_eq!(allowed.unwrap().into_inner().kvs.len(), 1);
    let rejected = kv.range(stale()).await.unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: user name is empty");
}

#[tokio::test]
async fn tls_works_toward_both_clients_and_members() {
    let ca = CertificateAuthority::new();
    let member = tls_member(&ca).started();
    let (ca_file, server) = (ca.ca_file(), ca.identity("server"));
    let flags = [
        ["--endpoints", &member.client_url],
        ["--cacert", &ca_file],
        ["--cert-file", &server.cert_file],
        ["--key-file", &server.key_file],
    ];
    let proxy = Proxy::start("grpc-proxy", flags.as_flattened());
    let channel = tls_channel(&proxy.address, &ca.trust()).await.unwrap();
    write(channel.clone(), "k", "v").await;
    assert_eq!(read(channel, range("k", "")).await.len(), 1);
    assert_rejects_plaintext(&proxy.address).await;
}

#[tokio::test]
async fn registered_proxies_list_each_other() {
    let member = Member::single().started();
    let addresses = ["10.0.0.1:1", "10.0.0.2:2"];
    let proxies = addresses.map(|address| {
        let flags = ["--resolver-prefix", "_proxies", "--resolver-ttl", "60"];
        let proxy = proxy(
            &member,
            &[&flags[..], &["--advertise-client-url", address]].concat(),
        );
        proxy.process.wait_for_log("registered session with lease");
        proxy
    });
    for proxy in &proxies {
        let mut cluster = ClusterClient::new(proxy.channel());
        let listed = cluster.member_list(pb::MemberListRequest::default()).await;
        let members = listed.unwrap().into_inner().members;
        let urls: Vec<_> = members
            .iter()
            .flat_map(|member| &member.client_urls)
            .collect();
        assert_eq!(urls, addresses);
    }
}

#[tokio::test]
async fn grpc_logging_omits_passwords() {
    let member = Member::single().started();
    let proxy = proxy(&member, &["--experimental-enable-grpc-logging"]);
    write(proxy.channel(), "k", "v").await;
    let user = requests::user_add("alice");
    let mut auth = AuthClient::new(proxy.channel());
    auth.user_add(user.clone()).await.unwrap();
    let rejected = auth.user_add(user).await.unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: user name already exists");
    // The log lines match those of etcd 3.7.4, except that the password is omitted.
    let put = r#""grpc.service":"etcdserverpb.KV","grpc.method":"Put","peer.address":"127.0.0.1:"#;
    let add =
        r#""grpc.service":"etcdserverpb.Auth","grpc.method":"UserAdd","peer.address":"127.0.0.1:"#;
    let request_prefix =
        r#""msg":"received payload logged as grpc.request.content field","grpc.request.content":"#;
    let response_prefix =
        r#""msg":"returned response payload logged as grpc.response.content field","#;
    for line in [
        format!(r#"{request_prefix}"{{\"key\":\"aw==\",\"value\":\"dg==\"}}",{put}"#),
        format!(r#"{request_prefix}"{{\"name\":\"alice\"}}",{add}"#),
        format!(r#"{response_prefix}"grpc.response.content":"{{\"header\":{{\"clusterId\":\""#),
        format!(
            r#"{response_prefix}"grpc.response.error":"{}","grpc.response.content":"",{add}"#,
            rejected.message()
        ),
    ] {
        proxy.process.wait_for_log(&line);
    }
}

#[test]
fn crl_without_a_ca_is_reported() {
    let member = Member::single().started();
    let proxy = proxy(&member, &["--client-crl-file", "revoked.crl"]);
    proxy
        .process
        .wait_for_log("--client-crl-file is not enforced");
}
