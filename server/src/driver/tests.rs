//! Tests the consensus worker by calling it directly, without its thread.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::machine::node::{Node, Recovered};
use quorate_core::machine::replica::Work;
use quorate_core::primitives::types::{MemberId, Ticket};
use quorate_core::protocol::interface::{Input, Request, RequestIds};
use quorate_net::peer::{Identity, Transport, TransportConfig};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb::{Message, MessageType};
use tokio::sync::mpsc::unbounded_channel;

use super::consensus::{Consensus, OutputSinks};
use super::peers::PeerOutbox;
use crate::config::testing::config;
use crate::event_loop::tests::{MEMBER, METADATA, state};
use crate::host::Worker as _;
use crate::host::clock::Clock;
use crate::lifecycle::bootstrap::lease_config;
use crate::lifecycle::member::node_config;
use crate::state::{Limits, ServerState};

const LEADER: MemberId = MemberId(2);

/// Returns a follower in a three-member cluster. The follower knows the leader but has no addresses
/// for its peers, so its proposals stay in flight.
fn follower(state: &Arc<ServerState>) -> Consensus {
    let mut config = config("");
    // Prevent an election timeout, however slow the test machine is.
    config.heartbeat_interval = Duration::from_secs(3600);
    config.initial_election_tick_advance = false;
    config.repair.adaptive_availability = false;
    let members = [MEMBER, LEADER, MemberId(3)].map(|id| MemberRecord {
        id,
        ..MemberRecord::default()
    });
    let recovered = Recovered::fresh(&members, lease_config(&config));
    let ids = RequestIds::new(MEMBER, 0, 0, 1);
    let config = node_config(&config, METADATA, ids, false);
    let clock = Clock::start();
    let identity = Identity {
        member: MEMBER,
        cluster: METADATA.cluster,
        peer_urls: Vec::new(),
        process: 1,
    };
    let runtime = tokio::runtime::Handle::current();
    let transport = Transport::new(
        identity,
        TransportConfig::new(Duration::ZERO),
        runtime,
        drop,
    );
    let sinks = OutputSinks {
        mailboxes: vec![Arc::default()],
        wal: Arc::default(),
        checkpoints: Arc::default(),
        peers: PeerOutbox::new(Arc::new(transport), Vec::new()),
        peer_tasks: unbounded_channel().0,
        stop: unbounded_channel().0,
    };
    let wal_queue = Arc::clone(&sinks.wal);
    let node = Node::new(config, recovered, clock.now());
    let mut consensus = Consensus::new(node, clock, Arc::clone(state), sinks);
    let message = Message {
        r#type: MessageType::MsgHeartbeat.into(),
        from: LEADER.0,
        to: MEMBER.0,
        term: 2,
        ..Message::default()
    };
    consensus.work(&mut vec![Input::Receive {
        from: LEADER,
        message,
    }]);
    while !wal_queue.is_empty() {
        let mut work = Vec::new();
        wal_queue.take(&mut work, None);
        let written = work.into_iter().filter_map(|work| match work {
            Work::Append(write) => Some(Input::Written(write.number)),
            _ => None,
        });
        consensus.work(&mut written.collect());
    }
    consensus
}

#[tokio::test]
async fn proposal_is_held_under_load_until_the_batch_deadline() {
    let state = state(Limits::default());
    let mut consensus = follower(&state);
    let propose = |id| {
        let request = pb::InternalRaftRequest {
            id,
            put: Some(pb::PutRequest::default()),
            ..Default::default()
        };
        Input::Request {
            ticket: Ticket(id),
            request: Request::Propose(prost::Message::encode_to_vec(&request).into()),
        }
    };
    let before = state.status().proposals_pending;
    let in_flight = || state.status().proposals_pending - before;
    consensus.work(&mut (1_000..1_100).map(propose).collect());
    assert_eq!(in_flight(), 100);
    let tick = consensus.deadline().unwrap();
    consensus.work(&mut vec![propose(2_000)]);
    assert_eq!(in_flight(), 100);
    let due = consensus.deadline().unwrap();
    assert!(due < tick);
    tokio::time::sleep_until(due.into()).await;
    consensus.work(&mut Vec::new());
    assert_eq!(in_flight(), 101);
}
