//! Interoperability test of the peer transport against a real etcd: headers, streams, frames and
//! requests.
//!
//! ```text
//! ETCD=/usr/bin/etcd cargo test -p quorate-net --test slow_peer etcd:: -- --ignored
//! ```

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use quorate_core::primitives::types::{ClusterId, LeaseId, MemberId, Revision};
use quorate_net::grpc::etcdserverpb::kv_client::KvClient;
use quorate_net::grpc::etcdserverpb::lease_client::LeaseClient;
use quorate_net::peer::{Endpoint, PeerEvent};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::{EntryType, Message, MessageType};
use tokio::net::TcpListener;
use tokio::time::{interval, sleep, timeout};

use super::member::{Member, config, peer_client};
use super::probes::first_probe;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the test waits without sending requests. This exceeds Quorate's stream read timeout, so
/// the streams stay open only if heartbeats arrive. etcd 3.7 enforces no such timeout itself.
const IDLE_PERIOD: Duration = Duration::from_secs(7);

/// A running etcd process, which is killed on drop.
struct Etcd {
    process: Child,
    peer_url: String,
    client_url: String,
    _directory: tempfile::TempDir,
}

impl Etcd {
    async fn start(our_url: &str) -> Self {
        let binary = std::env::var("ETCD").expect("set ETCD to the path of an etcd 3.7 binary");
        let directory = tempfile::tempdir().unwrap();
        let peer_url = format!("http://{}", free_address().await);
        let client_url = format!("http://{}", free_address().await);
        let data_directory = directory.path().join("data");
        let log = std::fs::File::create(directory.path().join("log")).unwrap();
        let process = Command::new(binary)
            .args(["--name", "real", "--initial-cluster"])
            .arg(format!("real={peer_url},ours={our_url}"))
            .args(["--listen-peer-urls", &peer_url])
            .args(["--initial-advertise-peer-urls", &peer_url])
            .args(["--listen-client-urls", &client_url])
            .args(["--advertise-client-urls", &client_url])
            .arg("--data-dir")
            .arg(data_directory)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        Self {
            process,
            peer_url,
            client_url,
            _directory: directory,
        }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self._directory.path().join("log")).unwrap()
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn free_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap()
}

/// A fake Raft follower whose leader is a real etcd server. The follower grants every vote and
/// accepts every append.
struct Follower {
    member: Member,
    /// Raft index and value of each received put, in order of arrival.
    puts: Vec<(u64, String)>,
}

impl Follower {
    /// Responds to Raft messages until `done` completes.
    async fn follow(&mut self, done: impl Future<Output = ()>) {
        let mut done = std::pin::pin!(timeout(TEST_TIMEOUT, done));
        loop {
            tokio::select! {
                result = &mut done => return result.unwrap(),
                event = self.member.events.recv() => self.on_event(event.unwrap()),
            }
        }
    }

    fn on_event(&mut self, event: PeerEvent) {
        let message = match event {
            PeerEvent::Received { message, .. } => message,
            PeerEvent::Unreachable(_) => return,
            PeerEvent::Removed { by } => panic!("removed by {by:?}"),
        };
        let Some((kind, index)) = self.response_to(&message) else {
            return;
        };
        let response = Message {
            r#type: kind.into(),
            term: message.term,
            index,
            context: if kind == MessageType::MsgHeartbeatResp {
                message.context
            } else {
                Default::default()
            },
            ..Message::default()
        };
        self.member.send(MemberId(message.from), [response]);
    }

    fn response_to(&mut self, message: &Message) -> Option<(MessageType, u64)> {
        match message.r#type() {
            MessageType::MsgPreVote => Some((MessageType::MsgPreVoteResp, 0)),
            MessageType::MsgVote => Some((MessageType::MsgVoteResp, 0)),
            MessageType::MsgHeartbeat => Some((MessageType::MsgHeartbeatResp, 0)),
            MessageType::MsgApp => {
                self.record_puts(message);
                Some((
                    MessageType::MsgAppResp,
                    message.index + message.entries.len() as u64,
                ))
            }
            _ => None,
        }
    }

    fn record_puts(&mut self, message: &Message) {
        for (position, entry) in message.entries.iter().enumerate() {
            assert_eq!(
                entry.index,
                message.index + 1 + position as u64,
                "{message:?}"
            );
            if entry.r#type() != EntryType::EntryNormal {
                continue;
            }
            let content = entry.data.clone().unwrap_or_default();
            let request = pb::InternalRaftRequest::decode(content).unwrap();
            if let Some(put) = request.put {
                self.puts.push((
                    entry.index,
                    String::from_utf8_lossy(&put.value).into_owned(),
                ));
            }
        }
    }
}

/// Polls etcd until it returns its member list. Returns the cluster ID, the member ID that belongs
/// to `our_url`, and etcd's own member ID.
async fn learn_ids(endpoint: &Endpoint, our_url: &str) -> (ClusterId, MemberId, MemberId) {
    let client = peer_client();
    let mut attempts = interval(Duration::from_millis(20));
    let ids = timeout(TEST_TIMEOUT, async {
        loop {
            attempts.tick().await;
            if let Ok((cluster, members)) = client.members(endpoint).await {
                let (ours, etcd_members): (Vec<_>, Vec<_>) = members
                    .into_iter()
                    .partition(|member| member.peer_urls == [our_url]);
                return (cluster, MemberId(ours[0].id), MemberId(etcd_members[0].id));
            }
        }
    });
    ids.await.unwrap()
}

async fn join() -> (Etcd, Follower, MemberId) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let our_url = format!("http://{}", listener.local_addr().unwrap());
    let etcd = Etcd::start(&our_url).await;
    let endpoint = Endpoint::parse(&etcd.peer_url).unwrap();
    let (cluster, id, etcd_id) = learn_ids(&endpoint, &our_url).await;

    let member = Member::serve(id, cluster, listener, config());
    member.set_peer(etcd_id, etcd.peer_url.clone());
    let puts = Vec::new();
    (etcd, Follower { member, puts }, etcd_id)
}

#[tokio::test]
#[ignore = "needs etcd: run ci/all.sh ignored-tests"]
async fn etcd_leader_replicates_over_both_streams() {
    const PUTS: usize = 300;
    let (etcd, mut follower, etcd_id) = join().await;
    let transport = Arc::clone(&follower.member.transport);

    let client_url = etcd.client_url.clone();
    follower
        .follow(async {
            let mut ticker = interval(Duration::from_millis(10));
            while transport.statuses()[0].streams != [true, true] {
                ticker.tick().await;
            }
            let mut kv = KvClient::connect(client_url.clone()).await.unwrap();
            for number in 0..PUTS {
                let request = pb::PutRequest {
                    key: "key".into(),
                    value: number.to_string().into(),
                    ..Default::default()
                };
                kv.put(request).await.unwrap();
            }
        })
        .await;
    let values: Vec<&str> = follower
        .puts
        .iter()
        .map(|(_, value)| value.as_str())
        .collect();
    let expected: Vec<String> = (0..PUTS).map(|number| number.to_string()).collect();
    assert_eq!(values, expected);

    follower
        .follow(async {
            let mut leases = LeaseClient::connect(client_url).await.unwrap();
            let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
            let lease = LeaseId(leases.lease_grant(grant).await.unwrap().into_inner().id);
            // These two start as a batch, which etcd does not know.
            let renew = || transport.lease_renew(etcd_id, lease);
            assert_eq!(tokio::try_join!(renew(), renew()).unwrap(), (60, 60));
            let response = transport.lease_time_to_live(etcd_id, lease, true).await;
            assert_eq!(response.unwrap().granted_ttl, 60);
            let unknown = transport.lease_renew(etcd_id, LeaseId(1)).await;
            let unknown = unknown.unwrap_err();
            assert_eq!(unknown.to_string(), "not found: lease not found");

            let at = &transport.endpoints(etcd_id)[0];
            let cluster = transport.identity().cluster;
            let hash = transport.client().hash_kv(at, cluster, Revision(0)).await;
            assert_eq!(hash.unwrap().hash_revision, PUTS as i64 + 1);
            assert!(!transport.client().downgrade_enabled(at).await.unwrap());
            let (_, versions) = transport.peer_versions().await.remove(0);
            assert!(versions.unwrap().server.starts_with("3.7."));

            sleep(IDLE_PERIOD).await;
        })
        .await;
    let status = transport.statuses()[0];
    assert_eq!(
        (status.streams, status.disconnects, status.received_failures),
        ([true, true], 0, 0)
    );
    assert!(status.healthy && status.round_trip.is_some());
    assert_eq!(transport.probe_summaries()[0].connect_error, None);
    let log = etcd.log();
    for pattern in ["lost TCP streaming connection", "became inactive", "panic"] {
        assert!(!log.contains(pattern), "etcd logs {pattern:?}:\n{log}");
    }

    // etcd reveals that it is not the member that a probe expects.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cluster = transport.identity().cluster;
    let prober = Member::serve(MemberId(1), cluster, listener, config());
    let summary = first_probe(&prober, MemberId(2), vec![etcd.peer_url.clone()]).await;
    let error = summary.connect_error.unwrap();
    assert!(error.ends_with("another member of this cluster"), "{error}");
}
