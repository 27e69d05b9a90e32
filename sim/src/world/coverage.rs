//! Counts the coverage points from `crate::points` that no other module counts. This code observes
//! the run and never affects the cluster.

use quorate_core::boundary::{Response, Write};
use quorate_core::error::RequestError;
use quorate_core::types::MemberId;
use quorate_proto::raftpb::{Message, MessageType};
use quorate_proto::{decode, etcdserverpb as pb};

use super::World;
use super::workload::Call;
use crate::check::Violation;
use crate::check::raft::Position;
use crate::load::WatchStart;

/// Earlier observations, kept to detect transitions such as a leader change.
#[derive(Debug, Default)]
pub(super) struct CoverageState {
    /// The most recently elected leader.
    leader: Option<MemberId>,
    /// The highest committed index that has been examined.
    committed: u64,
    /// The client that last acquired a lock, and the Raft term at that time.
    lock: Option<(u64, u64)>,
}

impl World {
    /// Counts a WAL write that overwrites existing log entries.
    pub(super) fn cover_write(&mut self, member: MemberId, write: &Write) {
        let last = self.raft.shadow(member).memory.last();
        let first = write.entries.first();
        if first.is_some_and(|first| first.index <= last) {
            self.count("entries overwritten");
        }
    }

    /// Counts leader changes and newly committed entries after a node step.
    pub(super) fn cover_position(
        &mut self,
        member: MemberId,
        before: Position,
        now: Position,
    ) -> Result<(), Violation> {
        if now.leads && !before.leads {
            let previous = self.coverage.leader.replace(member);
            if previous.is_some_and(|previous| previous != member) {
                self.count("leader changed");
            }
            if self.leaders().count() > 1 {
                self.count("two leaders at once");
            }
        }
        let first = self.coverage.committed + 1;
        self.coverage.committed = self.ledger.last();
        for index in first..=self.ledger.last() {
            self.cover_committed(index, now)?;
        }
        Ok(())
    }

    fn cover_committed(&mut self, index: u64, position: Position) -> Result<(), Violation> {
        let committed = self.ledger.get(index).expect("the index is committed");
        let entry = &committed.entry;
        let is_of_earlier_term = position.leads && entry.term < position.term;
        let request = committed
            .applied
            .as_ref()
            .and_then(|_| decode::<pb::InternalRaftRequest>(entry.data.clone()?).ok());
        if is_of_earlier_term && index > self.options.members {
            self.count("entries of an earlier term committed");
        }
        let Some(request) = request else {
            return Ok(());
        };
        if request.lease_revoke.is_some() {
            // In simulation, client requests have even IDs and a member's own requests have odd
            // IDs.
            let is_own = request
                .header
                .as_ref()
                .is_some_and(|header| header.id % 2 == 1);
            self.count(if is_own {
                "lease expired"
            } else {
                "lease revoked"
            });
        }
        if request.compaction.is_some() {
            self.count("compaction done");
        }
        if let Some(alarm) = &request.alarm {
            let id = request.header.as_ref().map_or(request.id, |it| it.id);
            self.check_alarm(id, alarm)?;
        }
        Ok(())
    }

    /// Counts rejected votes, pre-votes and appends.
    pub(super) fn cover_message(&mut self, message: &Message) {
        let kind = match message.kind() {
            Ok(MessageType::MsgVoteResp) => "vote refused",
            Ok(MessageType::MsgPreVoteResp) => "pre-vote refused",
            Ok(MessageType::MsgAppResp) => "append refused",
            _ => return,
        };
        if message.reject {
            self.count(kind);
        }
    }

    /// Counts a successful response by its type.
    pub(super) fn cover_response(&mut self, response: &Response) {
        match response {
            Response::Txn(response) if response.succeeded => self.count("txn succeeded"),
            Response::Txn(_) => self.count("txn failed"),
            Response::LeaseGrant(_) => self.count("lease granted"),
            Response::LeaseRenewed { ttl: 0 } => self.count("lease not renewed"),
            Response::LeaseRenewed { .. } => self.count("lease renewed"),
            Response::AuthChanged(_) => self.count("users or roles changed"),
            _ => {}
        }
    }

    /// Counts a failed request by its error.
    pub(super) fn cover_error(&mut self, call: &Call, error: &RequestError) {
        self.count("request refused");
        self.cover_auth_error(error);
        let is_txn = matches!(call, Call::Propose(request) if request.txn.is_some());
        if is_txn && *error == RequestError::Compacted {
            self.count("txn refused: compacted");
        }
    }

    /// Counts a request that failed authentication or authorization.
    pub(super) fn cover_auth_error(&mut self, error: &RequestError) {
        match error {
            RequestError::PermissionDenied => self.count("user denied"),
            RequestError::UserEmpty => self.count("nobody denied"),
            RequestError::AuthOldRevision => {
                self.count("credentials of an earlier revision refused")
            }
            _ => {}
        }
    }

    /// Counts a lock or election that passes to another client in a later Raft term.
    pub(super) fn cover_lock_acquired(&mut self, client: u64) {
        let members = self.machines.keys();
        let term = members.map(|member| self.raft.position(*member).term).max();
        let now = (client, term.unwrap_or_default());
        let before = self.coverage.lock.replace(now);
        if before.is_some_and(|(holder, term)| holder != client && term < now.1) {
            self.count("lock handed over");
        }
    }

    /// Counts a new watch by its start position. `start` is `None` for a resumed watch, and
    /// `revision` is the member's current revision.
    pub(super) fn cover_watch(&mut self, start: Option<WatchStart>, next: i64, revision: i64) {
        let kind = match start {
            None => "watch resumed",
            Some(WatchStart::Now) => return,
            Some(WatchStart::Future { .. }) => "watch from the future",
            Some(WatchStart::Compacted) => "watch from below the compact revision",
            Some(WatchStart::Beginning | WatchStart::Past { .. }) if next <= revision => {
                "watch from the past"
            }
            Some(_) => return,
        };
        self.count(kind);
    }
}
