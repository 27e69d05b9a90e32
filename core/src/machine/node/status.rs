//! The node's read-only interface: its status, metrics and handles to its state.

use std::sync::Arc;

use quorate_proto::etcdserverpb as pb;

use super::{Counts, Node};
use crate::files::checkpoint::Downgrade;
use crate::primitives::types::{Index, MemberId, Revision, Term};
use crate::state::auth::AuthView;
use crate::store::mvcc::View;

/// A member's view of itself and its cluster, for RPCs, metrics and health checks.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Whether this member has published its name and client URLs, after which it may serve
    /// clients.
    pub is_published: bool,
    /// The current term.
    pub term: Term,
    /// The commit index.
    pub committed: Index,
    /// The applied index.
    pub applied: Index,
    /// The store's revision at the applied index.
    pub revision: Revision,
    /// The index and term of the last log entry.
    pub last: (Index, Term),
    /// Alarms raised anywhere in the cluster, sorted.
    pub alarms: Arc<Vec<pb::AlarmMember>>,
    /// All members, sorted by ID.
    pub members: Arc<Vec<pb::Member>>,
    /// The IDs of removed members, ascending.
    pub removed: Arc<Vec<MemberId>>,
    /// The cluster version (`X.Y.0`), once decided.
    pub cluster_version: Option<String>,
    /// The major and minor storage version of the durable checkpoint. `None` before the first
    /// checkpoint, and while the WAL has later entries that need a newer version.
    pub storage_version: Option<(u64, u64)>,
    /// The most recent downgrade, whether in progress or finished.
    pub downgrade: Option<Downgrade>,
    /// Whether this member has written a checkpoint (its `db` file) for the downgrade's target
    /// version. If so, an older binary can read the member's data.
    pub is_ready_for_downgrade: bool,
    /// Bytes counted against the quota.
    pub size_bytes: u64,
    /// The counterpart of etcd's `dbSizeInUse`. Always equal to `size_bytes`, because the store has
    /// no free pages.
    pub size_in_use_bytes: u64,
    /// The number of proposals that await a reply.
    pub proposals_pending: usize,
    /// The number of leader changes observed, counting the first leader.
    pub leader_changes: u64,
    /// Whether the store can serve linearizable reads without ReadIndex, until the outputs of the
    /// next flush take effect. That is so in a cluster of one member that has caught up: no other
    /// member can lead, or apply an entry first.
    pub can_skip_read_index: bool,
}

impl Node {
    /// Returns a read handle for the store.
    pub fn view(&self) -> View {
        self.cx.state.store.view()
    }

    /// Returns a handle for permission checks.
    pub fn auth(&self) -> AuthView {
        self.cx.state.auth.view()
    }

    /// Returns the member's current status.
    pub fn status(&self) -> Status {
        let (cx, lists) = (&self.cx, self.announcer.lists());
        let me = cx.state.membership.member(cx.config.member);
        Status {
            leader: cx.consensus.leader(),
            is_learner: me.is_some_and(|member| member.is_learner),
            is_published: self.upkeep.is_published(),
            term: cx.consensus.term(),
            committed: cx.consensus.committed(),
            applied: cx.state.index,
            revision: cx.state.store.revision(),
            last: (cx.consensus.last_index(), cx.consensus.last_term()),
            alarms: Arc::clone(&lists.alarms),
            members: Arc::clone(&lists.members),
            removed: Arc::clone(&lists.removed),
            cluster_version: cx.state.cluster_version.clone(),
            storage_version: self.checkpoints.version.current(cx),
            downgrade: cx.state.downgrade.clone(),
            is_ready_for_downgrade: self.checkpoints.version.is_ready_for_downgrade(cx),
            size_bytes: cx.state.size_bytes(),
            size_in_use_bytes: cx.state.size_bytes(),
            proposals_pending: cx.proposals.open_count(),
            leader_changes: self.leadership.changes(),
            can_skip_read_index: self.can_skip_read_index(),
        }
    }

    /// Returns [`Status::size_bytes`], without the cost of the other fields.
    pub fn size_bytes(&self) -> u64 {
        self.cx.state.size_bytes()
    }

    fn can_skip_read_index(&self) -> bool {
        let cx = &self.cx;
        cx.state.membership.members().count() == 1
            && cx.consensus.is_leader()
            && cx.consensus.can_confirm_reads()
            && cx.state.index == cx.consensus.committed()
            && !cx.lifecycle.is_stopped()
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.cx.consensus.term()
    }

    /// The commit index.
    pub fn committed(&self) -> Index {
        self.cx.consensus.committed()
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> Index {
        self.cx.state.index
    }

    /// The index of the checkpoint that is being written, or that waits for the WAL.
    pub fn checkpoint_in_progress(&self) -> Option<Index> {
        self.checkpoints.in_progress()
    }

    /// Whether Raft has a snapshot to send, and cannot use the current checkpoint for it.
    pub fn is_checkpoint_wanted(&self) -> bool {
        self.cx.consensus.wants_checkpoint()
    }

    /// The leader, as far as this member knows.
    pub fn leader(&self) -> Option<MemberId> {
        self.cx.consensus.leader()
    }

    /// Whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.cx.consensus.is_leader()
    }

    /// The voters and learners in the active Raft configuration.
    pub fn conf_state(&self) -> quorate_proto::raftpb::ConfState {
        self.cx.consensus.conf_state()
    }

    /// Returns all leases that are granted and not yet revoked, sorted by ID.
    pub fn leases(&self) -> impl Iterator<Item = quorate_proto::leasepb::Lease> + '_ {
        self.cx.state.lessor.export()
    }

    /// Returns the node's counters.
    pub fn counts(&self) -> Counts {
        Counts {
            store: self.cx.state.store.counts(),
            leases: self.cx.state.lessor.len() as u64,
            is_compacting: self.cx.state.store.is_compacting(),
            is_checkpoint_awaited: self.checkpoints.is_awaited(&self.cx),
            ..self.cx.metrics.counts
        }
    }
}
