//! The in-memory state of a running member.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, DerefMut, Range};
use std::time::Duration;

use quorate_core::files::checkpoint::Job;
use quorate_core::files::wal::Purge;
use quorate_core::machine::node::{Node, ProposalBatcher};
use quorate_core::machine::replica::{Replica, Work};
use quorate_core::primitives::disk::Disk;
use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::{MemberId, Ticket, Time};
use quorate_core::protocol::interface::{
    InFlight, Input, Output, RequestIds, Response, StopReason,
};
use quorate_core::store::lease;
use quorate_core::store::watch::Hub;
use quorate_proto::raftpb::Message;

use super::eviction::Eviction;
use super::repair::DamageSearch;
use super::space::SpaceThread;
use crate::runtime::disk::SimDisk;

/// The state that a member loses when it crashes. It dereferences to `S`, the state that the host
/// keeps for the process, such as its pending requests.
pub(crate) struct Process<S> {
    pub(crate) member: MemberId,
    pub(crate) node: Node,
    pub(crate) replica: Replica<SimDisk>,
    pub(crate) hub: Hub,
    pub(crate) eviction: Eviction,
    pub(crate) damage_search: DamageSearch,
    pub(crate) space: SpaceThread,
    /// The ID generator for client requests.
    pub(crate) ids: RequestIds,
    pub(crate) host: S,
    /// The index range of the entries that were recovered from the WAL at startup.
    pub(crate) recovered_entries: Range<u64>,
    /// The term of the last of those entries.
    pub(crate) recovered_term: u64,
    /// The applied index before the node's latest step.
    pub(crate) applied_before: u64,
    /// Whether the member was the leader before the node's latest step.
    pub(crate) was_leader: bool,
    /// The number of `Work::Copy` requests in the WAL writer's current batch.
    pub(crate) wal_copies_requested: usize,
    /// The member's own open requests, each with its response once that has arrived.
    pub(super) responses: BTreeMap<Ticket, Option<Result<Response, RequestError>>>,
    /// The operations that are open between the node and this driver.
    pub(super) in_flight: InFlight,
    pub(super) tick: Duration,
    pub(super) lease: lease::Config,
    pub(super) batcher: ProposalBatcher,
    /// Whether the inbox has requests that the batcher released after the previous step.
    pub(super) has_released_batch: bool,
    /// The inputs that wait for the node's next step.
    pub(super) inbox: Vec<Input>,
    /// A reusable buffer for the node's outputs. It is empty between steps.
    pub(super) outputs: Vec<Output>,
    /// The time of the next node step, if one is scheduled.
    pub(super) next_step_ns: Option<u64>,
    /// The times at which the host's queue holds a node step. If a step is rescheduled to an
    /// earlier time, the original task stays in the queue but does nothing.
    pub(super) queued_steps_ns: Vec<u64>,
    /// The time at which the watches learn that the store has advanced, if it has.
    pub(super) watches_due_ns: Option<u64>,
    /// Work queued for the WAL writer.
    pub(super) wal_work: Vec<Work>,
    pub(super) wal_is_busy: bool,
    /// The size of the batch that is written and not yet synced.
    pub(super) wal_batch_bytes: u64,
    /// Whether a WAL segment is being preallocated.
    pub(super) is_preallocating: bool,
    /// The obsolete WAL segments that have not been deleted yet, oldest first.
    pub(super) purges: VecDeque<Purge<<SimDisk as Disk>::File>>,
    /// The checkpoint job that is waiting to be written.
    pub(super) checkpoint: Option<Box<Job>>,
    /// The snapshot messages that wait for `checkpoint`, because one thread does both jobs.
    pub(super) queued_snapshots: Vec<(MemberId, Message)>,
    /// The reason in the node's `Output::Stop`, if it has emitted one.
    pub(crate) stop_reason: Option<StopReason>,
    /// Whether the simulator repaired a corrupted disk while this process was running. The process
    /// might still hold corrupted data that it read before the repair.
    pub(super) was_corrupted: bool,
}

impl<S> Process<S> {
    /// Returns whether the watches have no work due at `now`, and no notification from the store
    /// is on its way to them.
    pub(crate) fn are_watches_current(&self, now: Time) -> bool {
        self.watches_due_ns.is_none() && self.hub.deadline() > now
    }

    /// Returns whether the disk has yet to carry out the deletion of a WAL segment.
    pub(crate) fn is_purging(&self) -> bool {
        !self.purges.is_empty()
    }

    /// Returns the member's storage, unless the WAL writer has work in progress.
    pub(crate) fn idle_replica(&mut self) -> Option<&mut Replica<SimDisk>> {
        (!self.wal_is_busy).then_some(&mut self.replica)
    }
}

impl<S> Deref for Process<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.host
    }
}

impl<S> DerefMut for Process<S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.host
    }
}
