//! Tests of `--adaptive-availability`. `quorate-bench availability` measures how fast it reacts.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures_util::stream;
use quorate_net::grpc::etcdserverpb::lease_client::LeaseClient;
use quorate_net::grpc::etcdserverpb::watch_client::WatchClient;
use quorate_net::grpc::health::{HealthCheckRequest, HealthClient, HealthStatus};
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::requests::{self, GO_CLIENT_RETRY, as_go_client, with_metadata};
use quorate_testkit::{Cluster, Member, assert_contains, free_address, http, retry, wait_until};
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

use crate::assert_rejected;
use crate::auth::login;
use crate::metrics::Metrics;
use crate::slow_disk::SlowDisk;

const DIVERTED: (Code, &str) = (Code::Unavailable, GO_CLIENT_RETRY);
const NO_LEADER: (Code, &str) = (Code::Unavailable, "etcdserver: no leader");

fn actions(member: &Member, action: &str) -> f64 {
    Metrics::of(member).labeled("quorate_adaptive_actions_total", action)
}

fn from_go<T>(message: T) -> Request<T> {
    as_go_client(Request::new(message))
}

/// Watches the key `k` as the Go client does.
async fn go_watch(member: &Member, requires_leader: bool) -> Streaming<pb::WatchResponse> {
    let requests = stream::iter([requests::watch("k", "", 0)]);
    let requests = match requires_leader {
        true => with_metadata("hasleader", "true", requests),
        false => Request::new(requests),
    };
    let mut client = WatchClient::new(member.channel());
    let mut watch = client
        .watch(as_go_client(requests))
        .await
        .unwrap()
        .into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    watch
}

/// Renews lease 1 again and again. The Go client requires a leader for every such stream.
async fn go_keep_alive(
    channel: Channel,
    token: Option<&str>,
) -> Streaming<pb::LeaseKeepAliveResponse> {
    let ticks = tokio::time::interval(Duration::from_millis(50));
    let renewals = stream::unfold(ticks, async |mut ticks| {
        ticks.tick().await;
        Some((pb::LeaseKeepAliveRequest { id: 1 }, ticks))
    });
    let mut request = as_go_client(with_metadata("hasleader", "true", renewals));
    if let Some(token) = token {
        request
            .metadata_mut()
            .insert("token", token.parse().unwrap());
    }
    LeaseClient::new(channel)
        .lease_keep_alive(request)
        .await
        .unwrap()
        .into_inner()
}

/// Returns a put that fails at once, instead of waiting, if a leaderless member accepts it.
fn put_requiring_leader() -> Request<pb::PutRequest> {
    with_metadata("hasleader", "true", requests::put("diverted", ""))
}

#[tokio::test]
async fn isolated_member_diverts_clients_until_it_recovers() {
    let mut members = Cluster::temporary(2).started();
    members[1].pause(true);
    let member = &members[0];
    let mut health_client = HealthClient::new(member.channel());
    let health = health_client.watch(HealthCheckRequest::default()).await;
    let mut health = health.unwrap().into_inner();
    while health.message().await.unwrap().unwrap().status() != HealthStatus::NotServing {}
    wait_until("there is no leader", async || {
        member.status().await.leader == 0
    })
    .await;
    let readiness = http::get(&member.client_address(), "/readyz");
    assert_eq!(readiness.status, 503);
    assert_contains(&readiness.text, "the member cannot reach");
    assert_eq!(http::get(&member.client_address(), "/livez").status, 200);
    let liveness = health_client.check(HealthCheckRequest::default()).await;
    assert_eq!(liveness.unwrap().get_ref().status(), HealthStatus::Serving);

    let mut kv = member.kv();
    assert_rejected(
        kv.put(from_go(requests::put("diverted", ""))).await,
        DIVERTED,
    );
    assert_rejected(kv.range(from_go(requests::get("k"))).await, DIVERTED);
    let from_java = with_metadata("user-agent", "grpc-java-netty/1.70", requests::get("java"));
    let refused = kv.range(from_java).await.unwrap_err();
    assert_contains(&format!("{refused:?}"), "REFUSED_STREAM");
    assert_eq!(actions(member, "call_diverted"), 3.0);

    let renewal = stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]);
    let renewals = member.lease().lease_keep_alive(from_go(renewal)).await;
    assert_rejected(renewals.unwrap().get_mut().message().await, DIVERTED);

    let mut stale_read = requests::get("k");
    stale_read.serializable = true;
    kv.range(from_go(stale_read.clone())).await.unwrap();
    let requiring_leader = with_metadata("hasleader", "true", stale_read.clone());
    assert_rejected(kv.range(as_go_client(requiring_leader)).await, DIVERTED);
    kv.range_stream(stale_read).await.unwrap();
    member
        .maintenance()
        .status(from_go(pb::StatusRequest {}))
        .await
        .unwrap();

    // An unknown client gets etcd's error at once, and a Go client if it keeps coming back.
    assert_rejected(kv.put(put_requiring_leader()).await, NO_LEADER);
    let error = retry::wait_for("the member accepts the put", async || {
        let error = kv.put(as_go_client(put_requiring_leader())).await.err();
        error.filter(|it| it.message() != GO_CLIENT_RETRY)
    });
    assert_eq!(error.await.message(), NO_LEADER.1);

    members[1].pause(false);
    let recovered = health.message().await.unwrap().unwrap();
    assert_eq!(recovered.status(), HealthStatus::Serving);
    members.wait_until_serving().await.unwrap();
    members[0].put("later", "").await;
    assert!(!members[0].has_key("diverted").await);
}

#[tokio::test]
async fn calls_wait_for_a_leader_and_the_go_client_may_then_repeat_a_write() {
    let mut members = Cluster::temporary(2).started();
    members[1].pause(true);
    wait_until("there is no leader", async || {
        members[0].status().await.leader == 0
    })
    .await;
    let (mut lister, mut writer, mut go) = (members[0].kv(), members[0].kv(), members[0].kv());
    let go_put = retry::wait_for("the member accepts the put", async || {
        let error = go.put(from_go(requests::put("k", ""))).await.err();
        error.filter(|it| it.message() != GO_CLIENT_RETRY)
    });
    let list = lister.range_stream(requests::get("k"));
    let (list, put, go_error) = tokio::join!(list, writer.put(requests::put("k", "")), go_put);
    let timeout = (Code::Unavailable, "etcdserver: request timed out");
    assert_rejected(list, timeout);
    let metrics = http::get(&members[0].client_address(), "/metrics").text;
    assert_contains(&metrics, "etcd_server_slow_read_indexes_total 2\n");
    assert_rejected(put, timeout);
    assert_eq!(go_error.code(), Code::DeadlineExceeded);
}

#[tokio::test]
async fn go_session_moves_only_from_a_leader_that_etcd_would_let_renew() {
    for (is_leader, expected) in [(true, DIVERTED), (false, NO_LEADER)] {
        let mut members = Cluster::temporary(2).started();
        let at = members.leader().await ^ usize::from(!is_leader);
        members[at].grant_lease(1).await;
        let mut renewals = go_keep_alive(members[at].channel(), None).await;
        let mut result = renewals.message().await;
        members[at ^ 1].pause(true);
        while result.is_ok() {
            result = renewals.message().await;
        }
        assert_rejected(result, expected);
    }
}

/// Serves the peer URL of `member` with a relay. Once `is_stalled` is set, the relay stalls every
/// connection that carries Raft messages, as a large message does on a link that loses large packets.
fn behind_relay(member: Member, is_stalled: &Arc<AtomicBool>) -> Member {
    let listener = TcpListener::bind(member.peer_address()).unwrap();
    let (inner, is_stalled) = (free_address(), Arc::clone(is_stalled));
    let member = member.with_flag("--listen-peer-urls", format!("http://{inner}"));
    std::thread::spawn(move || {
        for outer in listener.incoming().flatten() {
            let Ok(inner) = TcpStream::connect(&inner) else {
                continue;
            };
            let is_raft = Arc::new(AtomicBool::new(false));
            let back = (inner.try_clone().unwrap(), outer.try_clone().unwrap());
            for (mut from, mut to) in [(outer, inner), back] {
                let (is_raft, is_stalled) = (Arc::clone(&is_raft), Arc::clone(&is_stalled));
                std::thread::spawn(move || {
                    let mut buffer = [0; 4096];
                    while let Ok(length @ 1..) = from.read(&mut buffer) {
                        let data = &buffer[..length];
                        if data.starts_with(b"GET /raft/stream") || data.starts_with(b"POST /raft")
                        {
                            is_raft.store(true, SeqCst);
                        }
                        if !(is_raft.load(SeqCst) && is_stalled.load(SeqCst)) {
                            _ = to.write_all(data);
                        }
                    }
                    _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
    member
}

#[tokio::test]
async fn go_session_with_a_login_leaves_a_leader_only_if_a_voter_does_not_respond() {
    for (is_voter_down, expected) in [(true, DIVERTED), (false, NO_LEADER)] {
        let is_stalled = Arc::new(AtomicBool::new(false));
        let mut members = Cluster::temporary(3)
            .map(|it| behind_relay(it, &is_stalled))
            .started();
        members[0].grant_lease(1).await;
        let at = members.leader().await;
        requests::enable_auth(members[at].channel()).await;
        let token = login(&members[at], "root").await;
        let mut renewals = go_keep_alive(members[at].channel(), Some(&token)).await;
        renewals.message().await.unwrap();
        if is_voter_down {
            members[(at + 1) % 3].pause(true);
        }
        is_stalled.store(true, SeqCst);
        let mut result = renewals.message().await;
        while result.is_ok() {
            result = renewals.message().await;
        }
        assert_rejected(result, expected);
    }
}

#[tokio::test]
async fn go_keep_alive_stream_leaves_a_member_that_has_not_applied_its_login() {
    let member = Member::single().started();
    requests::enable_auth(member.channel()).await;
    // A simple token ends with the Raft index of its login.
    let renewal = stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]);
    let request = as_go_client(requests::with_token("abcdefghijklmnop.1000000", renewal));
    let renewals = member.lease().lease_keep_alive(request).await;
    assert_rejected(renewals.unwrap().get_mut().message().await, DIVERTED);
}

#[tokio::test]
async fn isolated_member_diverts_a_serializable_read_whose_login_it_lacks() {
    let mut members = Cluster::temporary(2).started();
    requests::enable_auth(members[0].channel()).await;
    members[1].pause(true);
    wait_until("the member cannot serve", async || {
        let readiness = http::get(&members[0].client_address(), "/readyz");
        readiness.text.contains("the member cannot reach")
    })
    .await;
    let mut read = requests::get("k");
    read.serializable = true;
    let request = as_go_client(requests::with_token("abcdefghijklmnop.1000000", read));
    assert_rejected(members[0].kv().range(request).await, DIVERTED);
}

#[tokio::test]
async fn watch_outlasts_an_outage_unless_it_requires_a_leader() {
    let mut members = Cluster::temporary(2).started();
    let mut quiet = go_watch(&members[0], false).await;
    let mut requiring_leader = go_watch(&members[0], true).await;
    members[1].pause(true);
    assert_rejected(requiring_leader.message().await, NO_LEADER);
    members[1].pause(false);
    members.wait_until_serving().await.unwrap();
    members[0].put("k", "").await;
    assert_eq!(quiet.message().await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test]
async fn flag_restores_etcds_behavior() {
    let mut members = Cluster::temporary(2)
        .with_args(&["--adaptive-availability=false"])
        .started();
    // This stream ends after three election timeouts, when an adaptive member would be diverting.
    let renewals = with_metadata("hasleader", "true", stream::pending());
    let renewals = members[0].lease().lease_keep_alive(renewals).await;
    members[1].kill();
    assert_rejected(renewals.unwrap().get_mut().message().await, NO_LEADER);
    let put = as_go_client(put_requiring_leader());
    assert_rejected(members[0].kv().put(put).await, NO_LEADER);
}

#[tokio::test]
async fn member_with_a_hung_disk_serves_writes_reads_watches_and_leases() {
    let disk = SlowDisk::build();
    let members = Cluster::temporary(3).map(|it| disk.attach(it)).started();
    let member = &members[(members.leader().await + 1) % 3];
    let _hung = disk.hang(member);
    let revision = member.put("k", "v").await;
    assert_eq!(member.get("k").await.unwrap(), "v");
    let mut watch = requests::open_watch(member.channel(), "k", revision).await;
    while watch.message().await.unwrap().unwrap().events.is_empty() {}
    member.grant_lease(1).await;
    let renewal = stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]);
    let mut renewed = member.lease().lease_keep_alive(renewal).await.unwrap();
    assert!(renewed.get_mut().message().await.unwrap().unwrap().ttl > 0);
    assert!(actions(member, "entry_applied_early") > 0.0);
}

#[tokio::test]
async fn stalled_member_keeps_a_watch_that_requires_a_leader_and_renews_leases() {
    let disk = SlowDisk::build();
    let members = Cluster::temporary(3).map(|it| disk.attach(it)).started();
    let leader = members.leader().await;
    let (leader, member) = (&members[leader], &members[(leader + 1) % 3]);
    member.grant_lease(1).await;
    let mut watch = go_watch(member, true).await;
    let hung = disk.hang(member);
    // A member does not apply a membership change before its own disk has it.
    leader.add_member(&Member::temporary(3), true).await;
    leader.put("k", "").await;
    // This read fails after the request timeout, which is longer than a stream's wait for a leader.
    member.kv().range(requests::get("k")).await.unwrap_err();
    let mut read = requests::get("k");
    read.serializable = true;
    let read = as_go_client(with_metadata("hasleader", "true", read));
    member.kv().range(read).await.unwrap();
    retry::wait_for("a renewal succeeds", async || {
        go_keep_alive(member.channel(), None)
            .await
            .message()
            .await
            .ok()
    })
    .await;
    drop(hung);
    assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test]
async fn member_with_a_hung_disk_is_not_ready() {
    let disk = SlowDisk::build();
    let members = Cluster::temporary(3).map(|it| disk.attach(it)).started();
    let member = &members[(members.leader().await + 1) % 3];
    let get = |path| http::get(&member.client_address(), path);
    let hung = disk.hang(member);
    member.put("k", "v").await;
    wait_until("the disk counts as hung", async || {
        get("/readyz").text.contains("[-]durable_write failed")
    })
    .await;
    assert_eq!(get("/health").status, 503);
    assert_contains(&member.status().await.errors.concat(), "disk");
    for path in [
        "/livez",
        "/health?serializable=true",
        "/readyz?exclude=durable_write",
    ] {
        assert_eq!(get(path).status, 200, "{path}");
    }
    drop(hung);
    wait_until("the member is ready", async || get("/readyz").status == 200).await;
}

#[tokio::test]
async fn leadership_leaves_a_hung_disk() {
    let disk = SlowDisk::build();
    let members = Cluster::temporary(3).map(|it| disk.attach(it)).started();
    let leader = &members[members.leader().await];
    let (id, _hung) = (leader.id().await, disk.hang(leader));
    wait_until("another member leads", async || {
        leader.put("k", "").await;
        ![0, id].contains(&leader.status().await.leader)
    })
    .await;
    leader.put("k", "").await;
}

#[tokio::test]
async fn write_that_was_forwarded_to_a_frozen_leader_is_applied_once() {
    let mut members = Cluster::temporary(3).started();
    // The first attempt can fail, because new members have yet to detect each other's features.
    for key in ["first", "second"] {
        let leader = members.leader().await;
        members[leader].pause(true);
        let result = members[(leader + 1) % 3].try_put(key, "").await;
        // The old leader now receives the first copy.
        members[leader].pause(false);
        members.wait_until_serving().await.unwrap();
        if result.is_ok() {
            members[leader].put("later", "").await;
            let stored = members[leader].range(requests::get(key)).await;
            return assert_eq!(stored.kvs[0].version, 1);
        }
    }
    panic!("both writes failed");
}

#[tokio::test]
async fn write_is_not_proposed_after_its_client_has_given_up() {
    let mut members = Cluster::temporary(2).started();
    members[1].pause(true);
    wait_until("there is no leader", async || {
        members[0].status().await.leader == 0
    })
    .await;
    let pending = |it: &Member| Metrics::of(it).value("etcd_server_proposals_pending");
    let mut kv = members[0].kv();
    let mut same_connection = kv.clone();
    tokio::select! {
        result = kv.put(requests::put("canceled", "")) => drop(result.unwrap_err()),
        () = wait_until("the put is pending", async || pending(&members[0]) == 1.0) => {}
    }
    // This read follows the cancellation on the connection.
    let mut stale_read = requests::get("canceled");
    stale_read.serializable = true;
    same_connection.range(stale_read).await.unwrap();
    members[1].pause(false);
    members.wait_until_serving().await.unwrap();
    members[0].put("later", "").await;
    assert!(!members[0].has_key("canceled").await);
}
