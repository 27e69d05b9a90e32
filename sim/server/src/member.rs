//! The simulator's record of one machine that can run a member.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::machine::node::Status;
use quorate_core::primitives::types::MemberId;

use crate::promises::Promises;

/// The role that the operator wants a machine to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Role {
    #[default]
    Spare,
    Voter,
    StandbyLearner,
}

#[derive(Debug, Default)]
pub(crate) struct Member {
    pub(crate) role: Role,
    /// Whether the machine has a disk and a supervisor. A removed member stays installed.
    pub(crate) is_installed: bool,
    /// The value of `--initial-cluster` for a member that joins a running cluster.
    pub(crate) joins: Option<String>,
    /// Whether the member is to be reached on its second peer port.
    pub(crate) has_moved: bool,
    /// The peer port that no longer accepts connections.
    pub(crate) closed_port: Option<u16>,
    /// The latest ID and status of the member on this disk, even if its process has ended.
    pub(crate) status: Option<(MemberId, Status)>,
    /// Whether the current process has started its Raft node.
    pub(crate) has_node: bool,
    /// Whether a fault or a signal explains an exit of the current process.
    pub(crate) may_exit: bool,
    /// The error with which the current process stopped.
    pub(crate) error: Option<String>,
    pub(crate) promises: Promises,
    /// The highest index that a leader has sent to this machine in an append.
    pub(crate) sent_index: u64,
    /// Since when every read permit has been taken.
    pub(crate) reads_full_since: Option<Duration>,
    pub(crate) checkpoints: u64,
    /// The injected errors since the last complete checkpoint or snapshot.
    pub(crate) failed_checkpoints: u64,
    pub(crate) snapshots: u64,
    /// The number of active faults that block the disk.
    pub(crate) stalls: u32,
    /// Whether a fault has slowed the disk during the current process.
    pub(crate) was_slowed: bool,
    pub(crate) link: LinkQuality,
    pub(crate) started_at: Duration,
    /// Since when the current process has been ready for clients, unless it is shutting down.
    pub(crate) ready_since: Option<Duration>,
    /// The most tasks that a process has had when it became ready, by source location.
    pub(crate) initial_tasks: BTreeMap<String, usize>,
    /// Since when no fault has delayed the process or its traffic with clients. The time can lie in
    /// the future. A partition between members does not count.
    pub(crate) responsive_since: Duration,
    /// Since when no path, in either direction, has connected the member to a majority.
    pub(crate) isolated_since: Option<Duration>,
    /// An isolated member may miss a cancellation, so it does not propose a lost write again. This
    /// is the end of the latest such period.
    pub(crate) forgoes_retries_until: Option<Duration>,
    /// Since when the running node has known no leader.
    pub(crate) leaderless_since: Option<Duration>,
    /// Since when the member has been down, paused or isolated.
    pub(crate) absent_since: Option<Duration>,
    /// Whether the current process speaks only plain Raft, as etcd and the first releases do.
    pub(crate) is_legacy: bool,
    /// The level of the active `low-memory` fault, or zero.
    pub(crate) memory_pressure: u64,
}

/// The quality of a machine's links to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkQuality {
    pub(crate) loss_ppm: u32,
    /// Zero means unlimited.
    pub(crate) bytes_per_second: u64,
}

impl LinkQuality {
    pub(crate) fn transmission_time(self, bytes: usize) -> Duration {
        let micros = (bytes as u64 * 1_000_000).checked_div(self.bytes_per_second);
        Duration::from_micros(micros.unwrap_or(0))
    }
}

impl Member {
    pub(crate) fn id(&self) -> Option<MemberId> {
        self.status.as_ref().map(|it| it.0)
    }

    /// Returns the status of the running node.
    pub(crate) fn running(&self) -> Option<&Status> {
        self.status
            .as_ref()
            .filter(|_| self.has_node)
            .map(|it| &it.1)
    }

    /// Returns the memory limit while `pinned_bytes` cannot be evicted. Other programs take more of
    /// the machine at each level of pressure. Only at the last does the data no longer fit.
    pub(crate) fn memory_limit(&self, pinned_bytes: u64) -> u64 {
        // A member with little memory keeps half of it as headroom.
        2 * match self.memory_pressure {
            0 => 256 << 20,
            1 => 2 * pinned_bytes + (16 << 10),
            2 => pinned_bytes * 5 / 4 + (4 << 10),
            _ => pinned_bytes / 2,
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.running().is_some_and(|it| it.leader == self.id())
    }
}
