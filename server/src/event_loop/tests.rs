//! Tests of the event loop, and fixtures for tests that need one or a server state.

use std::sync::Arc;

use quorate_core::files::wal::Metadata;
use quorate_core::machine::node::Status;
use quorate_core::primitives::types::{ClusterId, Index, MemberId, Revision, Term};
use quorate_core::protocol::interface::{Input, Request, RequestIds};
use quorate_core::state::auth::Auth;
use quorate_core::store::mvcc::{Store, View};

use super::{EventLoop, LoopParts};
use crate::auth::Authenticator;
use crate::config::testing::config;
use crate::host::clock::Clock;
use crate::http::HttpEndpoints;
use crate::state::{Limits, ServerState};
use crate::telemetry::metrics::{Identity, Metrics};

pub(crate) const MEMBER: MemberId = MemberId(0x77);
pub(crate) const METADATA: Metadata = Metadata {
    member: MEMBER,
    cluster: ClusterId(0x88),
};

fn status() -> Status {
    Status {
        leader: Some(MEMBER),
        is_learner: false,
        is_published: true,
        leader_changes: 1,
        can_skip_read_index: false,
        term: Term(3),
        committed: Index(1),
        applied: Index(1),
        revision: Revision(1),
        last: (Index(1), Term(3)),
        alarms: Arc::default(),
        members: Arc::default(),
        removed: Arc::default(),
        cluster_version: None,
        storage_version: None,
        downgrade: None,
        is_ready_for_downgrade: false,
        size_bytes: 0,
        size_in_use_bytes: 0,
        proposals_pending: 0,
    }
}

/// Returns a server state with an empty store.
pub(crate) fn state(limits: Limits) -> Arc<ServerState> {
    state_with_store(Store::new().view(), limits)
}

/// Returns a server state that reads the store through `view`.
pub(crate) fn state_with_store(view: View, limits: Limits) -> Arc<ServerState> {
    let config = config("");
    let metrics = Arc::new(Metrics::new(Identity {
        member: MEMBER,
        gates: config.gates.clone(),
        extensive: false,
    }));
    Arc::new(ServerState::new(
        METADATA,
        limits,
        view,
        Authenticator::new(&config, Auth::default().view(), Clock::start()).unwrap(),
        status(),
        Arc::clone(&metrics),
        HttpEndpoints::new(&config, metrics, Vec::new()),
        std::path::PathBuf::new(),
    ))
}

/// Returns an event loop that is not connected to a Raft node, so its requests get no reply.
pub(crate) fn event_loop() -> EventLoop {
    EventLoop::new(LoopParts {
        inbox: Arc::default(),
        mailbox: Arc::default(),
        state: state(Limits::default()),
        ids: RequestIds::new(MEMBER, 0, 0, 1),
        clock: Clock::start(),
        seed: 1,
        peers: None,
    })
}

#[test]
fn dropped_write_is_canceled_unless_it_was_detached() {
    let event_loop = event_loop();
    let write = || Request::Propose("entry".into());
    let ticket = event_loop.take_ticket();
    drop(event_loop.request_with_ticket(ticket, write(), None));
    event_loop.request(write()).detach();
    drop(event_loop.request(Request::ReadIndex));
    event_loop.local().send_requests();
    let mut inputs = Vec::new();
    event_loop.local().inbox.take(&mut inputs, None);
    let is_request = |it: &Input| matches!(it, Input::Request { .. });
    assert!(matches!(inputs[0], Input::Canceled(it) if it == ticket));
    assert!(inputs[1..].iter().all(is_request));
}

#[tokio::test]
async fn retained_history_is_needed_once_it_keeps_too_many_deleted_files() {
    let event_loop = event_loop();
    let (state, mut retention) = (event_loop.state(), super::retention::Retention::default());
    for (beyond_data, needed) in [(128 << 20, 0), (129 << 20, i64::MAX)] {
        let (bytes, space) = (state.size_bytes() + beyond_data, &state.vitals.space);
        space
            .replaced_bytes
            .store(bytes, std::sync::atomic::Ordering::Relaxed);
        assert_eq!(retention.needed_history(state), needed);
    }
}

#[tokio::test]
async fn retained_history_is_needed_before_memory_is_full() {
    let event_loop = event_loop();
    let (state, memory) = (event_loop.state(), &event_loop.state().vitals.memory);
    for (used, cached, needed) in [(80, 0, 0), (90, 10, 0), (90, 0, i64::MAX)] {
        memory.set(used, 100, false);
        memory
            .cached_bytes
            .store(cached, std::sync::atomic::Ordering::Relaxed);
        assert_eq!(state.needed_history(), needed);
    }
}
