//! The operations that tests perform on a [`Cluster`]: requests, and waiting for their effects.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_core::machine::node::{Node, Status};
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{Index, MemberId, Ticket};
use quorate_core::protocol::interface::{Input, MembersChange, Request, Response, StopReason};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Operation;

use super::cluster::Cluster;

pub(crate) type Reply = Result<Response, RequestError>;

pub(crate) fn put_request(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

pub(crate) fn txn(
    compare: Vec<pb::Compare>,
    operations: impl IntoIterator<Item = Operation>,
) -> pb::TxnRequest {
    let operation = |it| pb::RequestOp { request: Some(it) };
    pb::TxnRequest {
        compare,
        success: operations.into_iter().map(operation).collect(),
        failure: Vec::new(),
    }
}

/// Builds a transaction that runs `put` if `key` has the given value.
pub(crate) fn put_if_equal(key: &str, value: &str, put: pb::PutRequest) -> pb::TxnRequest {
    let compare = pb::Compare {
        key: key.to_owned().into(),
        target: pb::compare::CompareTarget::Value.into(),
        target_union: Some(pb::compare::TargetUnion::Value(value.to_owned().into())),
        ..Default::default()
    };
    txn(vec![compare], [Operation::RequestPut(put)])
}

impl Cluster {
    /// Returns a new cluster and its leader.
    pub(crate) fn with_leader(size: u64) -> (Self, u64) {
        let cluster = Self::new(size);
        let leader = cluster.leader();
        (cluster, leader)
    }

    pub(crate) fn status(&self, id: u64) -> Status {
        self.nodes[&id].status()
    }

    pub(crate) fn leader(&self) -> u64 {
        let leader = self.nodes.iter().find(|(_, node)| node.is_leader());
        *leader.unwrap().0
    }

    /// Returns the lowest member ID other than the leader's.
    pub(crate) fn follower(&self) -> u64 {
        if self.leader() == 1 { 2 } else { 1 }
    }

    pub(crate) fn run_until(&mut self, condition: &str, mut done: impl FnMut(&Self) -> bool) {
        for _ in 0..5_000 {
            if done(self) {
                return;
            }
            self.step();
        }
        panic!("timed out waiting for: {condition}");
    }

    pub(crate) fn run_steps(&mut self, steps: u64) {
        (0..steps).for_each(|_| self.step());
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        let end = self.now.after(time);
        while self.now < end {
            self.step();
        }
    }

    pub(crate) fn wait_for_leader(&mut self) -> u64 {
        self.run_until("a leader", |it| it.nodes.values().any(Node::is_leader));
        self.leader()
    }

    pub(crate) fn wait_until_leads(&mut self, id: u64) {
        self.run_until("an election", |it| it.nodes[&id].is_leader());
    }

    pub(crate) fn wait_until_published(&mut self, id: u64) {
        self.run_until("a publication", |it| it.status(id).is_published);
    }

    /// Waits until member `id` has applied everything that the leader has applied by now.
    pub(crate) fn wait_until_caught_up(&mut self, id: u64) {
        let applied = self.status(self.leader()).applied;
        self.run_until("a catch-up", |it| it.status(id).applied >= applied);
    }

    /// Waits until member `id` has stopped itself, and returns the reason that it gave.
    pub(crate) fn wait_for_exit(&mut self, id: u64) -> StopReason {
        self.run_until("an exit", |it| it.stopped.contains_key(&id));
        self.stopped[&id].clone()
    }

    /// Reports to member `id` that its connection to `peer` came up or went down.
    pub(crate) fn set_connected(&mut self, id: u64, peer: u64, is_active: bool) {
        let member = MemberId(peer);
        self.handle(id, Input::PeerActivity { member, is_active });
    }

    /// Marks all peer connections as active, and then waits just over five seconds. The strict
    /// reconfiguration check counts a peer as healthy only after it has been connected for that
    /// long.
    pub(crate) fn connect_all(&mut self) {
        for id in self.ids() {
            for peer in self.ids().into_iter().filter(|peer| *peer != id) {
                self.set_connected(id, peer, true);
            }
        }
        self.run_for(Duration::from_millis(5_100));
    }

    /// Sends a request to member `id` without waiting. Returns the request's ticket, the ID to pass
    /// to [`Self::response`].
    pub(crate) fn request(&mut self, id: u64, request: Request) -> u64 {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.handle(id, Input::Request { ticket, request });
        ticket.0
    }

    pub(crate) fn response(&mut self, ticket: u64) -> Reply {
        self.run_until("a response", |it| it.responses.contains_key(&ticket));
        self.responses.remove(&ticket).unwrap()
    }

    /// Sends a request to member `id`, and waits for the response.
    pub(crate) fn call(&mut self, id: u64, request: Request) -> Reply {
        let ticket = self.request(id, request);
        self.response(ticket)
    }

    /// Builds a Raft request, lets `fill` set its operation, and proposes it through member `id`.
    /// Returns the ticket (request ID) to pass to [`Self::response`].
    pub(crate) fn propose(
        &mut self,
        id: u64,
        fill: impl FnOnce(&mut pb::InternalRaftRequest),
    ) -> u64 {
        let mut request = pb::InternalRaftRequest::default();
        request.header.get_or_insert_default().id = self.next_ticket;
        fill(&mut request);
        self.request(id, Request::Propose(Bytes::from(request.encode_to_vec())))
    }

    /// Like [`Self::propose`], but waits until the operation has succeeded.
    #[track_caller]
    pub(crate) fn apply(&mut self, id: u64, fill: impl FnOnce(&mut pb::InternalRaftRequest)) {
        let ticket = self.propose(id, fill);
        self.response(ticket).unwrap();
    }

    pub(crate) fn start_put(&mut self, id: u64, key: &str, value: &str) -> u64 {
        self.propose(id, |request| request.put = Some(put_request(key, value)))
    }

    pub(crate) fn put(&mut self, id: u64, key: &str, value: &str) -> Reply {
        let ticket = self.start_put(id, key, value);
        self.response(ticket)
    }

    /// Sets the keys `key0`, `key1`, ... to `value` through the leader, one at a time.
    pub(crate) fn put_keys(&mut self, count: u64, value: &str) {
        for key in (0..count).map(|number| format!("key{number}")) {
            self.put(self.leader(), &key, value).unwrap();
        }
    }

    pub(crate) fn start_compaction(&mut self, id: u64, revision: i64, physical: bool) -> u64 {
        let compaction = pb::CompactionRequest { revision, physical };
        self.propose(id, |request| request.compaction = Some(compaction))
    }

    pub(crate) fn compact(&mut self, id: u64, revision: i64, physical: bool) -> Reply {
        let ticket = self.start_compaction(id, revision, physical);
        self.response(ticket)
    }

    pub(crate) fn grant(&mut self, id: u64, lease: i64, ttl: i64) {
        let grant = pb::LeaseGrantRequest { id: lease, ttl };
        self.apply(id, |request| request.lease_grant = Some(grant));
    }

    pub(crate) fn revoke(&mut self, id: u64, lease: i64) {
        let revoke = pb::LeaseRevokeRequest { id: lease };
        self.apply(id, |request| request.lease_revoke = Some(revoke));
    }

    /// Raises or disarms the NOSPACE alarm for member `member_id`. The request is sent to member
    /// `id`.
    pub(crate) fn set_no_space(&mut self, id: u64, member_id: u64, is_active: bool) {
        use pb::alarm_request::AlarmAction::{Activate, Deactivate};
        let alarm = pb::AlarmRequest {
            action: if is_active { Activate } else { Deactivate } as i32,
            member_id,
            alarm: pb::AlarmType::Nospace as i32,
        };
        self.apply(id, |request| request.alarm = Some(alarm));
    }

    pub(crate) fn checkpoint(&mut self, id: u64) -> Index {
        match self.call(id, Request::Checkpoint) {
            Ok(Response::Checkpointed(index)) => index,
            other => panic!("expected a checkpoint: {other:?}"),
        }
    }

    /// Asks member `id` to transfer leadership to `target`, and waits for the response.
    pub(crate) fn transfer(&mut self, id: u64, target: u64) -> Reply {
        self.call(id, Request::TransferLeader(Some(MemberId(target))))
    }

    #[track_caller]
    pub(crate) fn assert_transfers(&mut self, id: u64, target: u64) {
        let done = Response::LeaderTransferred(MemberId(target));
        assert_eq!(self.transfer(id, target), Ok(done));
    }

    /// Sends a membership change to member `id`, and waits for the new member list.
    pub(crate) fn change_members(
        &mut self,
        id: u64,
        change: MembersChange,
    ) -> Result<Vec<pb::Member>, RequestError> {
        match self.call(id, Request::ChangeMembers(change))? {
            Response::Members(members) => Ok(members),
            other => panic!("unexpected response: {other:?}"),
        }
    }

    /// Reads a key from member `id` with a linearizable read.
    pub(crate) fn read(&mut self, id: u64, key: &str) -> Option<String> {
        assert_eq!(self.call(id, Request::ReadIndex), Ok(Response::ReadReady));
        self.read_locally(id, key)
    }

    pub(crate) fn read_locally(&self, id: u64, key: &str) -> Option<String> {
        let request = pb::RangeRequest {
            key: key.to_owned().into(),
            ..Default::default()
        };
        let found = self.nodes[&id].view().range(&request).unwrap().kvs.pop()?;
        Some(String::from_utf8(found.value.to_vec()).unwrap())
    }
}
