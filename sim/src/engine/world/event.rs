//! The events in the simulator's queue.

use std::fmt;

use quorate_core::primitives::types::MemberId;

use super::machine::Machines;
use crate::engine::clients::slow_reads::SlowRead;
use crate::engine::clients::traffic::{ServerEvent, TrafficEvent};
use crate::engine::machine::Task;
use crate::engine::members::hash_queries::HashQueryStep;
use crate::engine::members::rejoin::{Query, RejoinEvent};
use crate::engine::members::slow_disk::SlowTask;
use crate::engine::members::snapshots::{Download, SnapshotTransfer};
use crate::runtime::network::Delivery;

/// An event in the simulator's queue.
#[derive(Debug)]
pub(crate) enum Event {
    /// A Raft message arrives.
    Deliver(Delivery),
    /// A snapshot arrives.
    Snapshot(Box<SnapshotTransfer>),
    /// An event inside a member's process. The number identifies the process: it counts the
    /// member's earlier process exits. If that process has exited by the time the event is due, the
    /// event is dropped.
    Process(MemberId, u64, ProcessEvent),
    /// Starts the member's process. The event is dropped if the machine's incarnation (its count of
    /// process exits) no longer equals the given number.
    Boot(MemberId, u64),
    /// A message travels between an application and a member, or the application's timer expires.
    Application(Box<crate::engine::clients::application::ApplicationEvent>),
    /// An event of the open-loop clients.
    Traffic(Box<TrafficEvent>),
    /// The client with this index starts the operation after this one, unless it already has.
    ClientStarts(usize, u64),
    /// A request arrives at a member. The fields are the client's index and its operation number.
    RequestArrives(usize, u64),
    /// A client gives up on a request. The fields are the client's index and its operation number.
    ClientTimesOut(usize, u64),
    /// The watcher with this index connects to a member.
    WatcherConnects(usize),
    /// The fault with this index in the run's list of faults starts.
    FaultBegins(usize),
    /// A multi-step fault, such as a rolling restart, takes its next step.
    FaultSteps(usize),
    /// The fault with this index in the run's list of faults ends.
    FaultEnds(usize),
    /// An event in a process that runs no member of the cluster. The number is as in `Process`.
    Rejoin(MemberId, u64, RejoinEvent),
    /// A joiner's request or its response arrives.
    RejoinQuery(Box<Query>),
    /// Checks that a healthy majority works while faults are active.
    CheckMajority,
    /// Notifies each member of the peer links that have gone up or down.
    PollLinks,
    /// Runs the timers of the peer streams, on the production base.
    PollStreams,
    /// The simulated operator takes the next step in changing the membership.
    Reconfigure,
    /// The simulated operator checks for NOSPACE alarms.
    OperatorStep,
    /// Runs the next step of a query in which a member collects the `HashKV` values of its peers.
    HashQuery(Box<HashQueryStep>),
    /// Repairs a member's corrupted disk. The number is the machine's `incarnation` when the repair
    /// was scheduled. If the member's process has exited since then, the number is outdated and the
    /// event is dropped.
    Repair(MemberId, u64),
    /// The offline tools and `--force-new-cluster` run on a copy of a member's disk.
    Drill,
    /// The backup writers and the object store run.
    BackupTick,
    /// Checks whether the workload can stop now that its planned end, the field, has passed.
    Overtime(u64),
    /// The workload and the faults stop, and the cluster must start to recover.
    Heal,
    /// Checks whether the cluster has recovered from the faults.
    CheckConvergence,
}

/// An event inside a member's process. It is deferred while the process is paused.
#[derive(Debug)]
pub(crate) enum ProcessEvent {
    /// One of the server's threads does a piece of work.
    Task(Task),
    /// A disk operation that a fault has slowed down may complete.
    SlowTask(Box<SlowTask>),
    /// The member serves the open-loop clients.
    Traffic(Box<ServerEvent>),
    /// The watcher with this index reads from its watch stream.
    ReadWatchStream(usize),
    /// Runs the next step of a query in which a member collects the `HashKV` values of its peers.
    HashQuery(Box<HashQueryStep>),
    /// A client finishes downloading a backup.
    Backup(Box<Download>),
    /// A slow client reads the next part of a range response.
    ReadRange(Box<SlowRead>),
    /// The member checks whether an auto-compaction is due.
    AutoCompact,
    /// The transport reports that the process of this peer has exited.
    PeerDown(MemberId),
}

/// The kind of a simulation step. Each kind corresponds to a different part of the code under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// A process started and recovered from its disk.
    Start,
    /// A node processed its inputs.
    Turn,
    /// Records were appended to the WAL.
    Append,
    /// The WAL was synced.
    Sync,
    /// A WAL sync failed.
    FailedSync,
    /// A checkpoint or backup was written.
    Checkpoint,
    /// A snapshot arrived from the leader.
    Snapshot,
    /// A watcher read from its watch stream.
    Pull,
    /// Any other step, such as a client or network event.
    Other,
}

/// Describes the step and names the `quorate_core` functions that it called.
impl fmt::Display for StepKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Start => "at startup (replica::open, ExistingData::recover_state)",
            Self::Turn => "during a Raft step (Node::flush, Hub::advance)",
            Self::Append => "during a WAL append (Replica::append)",
            Self::Sync => "during a WAL fsync (Replica::finish_batch)",
            Self::FailedSync => "during a failed WAL fsync (Replica::finish_batch)",
            Self::Checkpoint => "while writing a checkpoint or backup (checkpoint::Job)",
            Self::Snapshot => "while receiving a snapshot (checkpoint::SnapshotFileWriter)",
            Self::Pull => "while delivering watch events (Hub::next)",
            Self::Other => "between Raft steps",
        })
    }
}

impl Event {
    /// Returns the kind of step that handles this event.
    pub(crate) fn step_kind(&self, machines: &Machines) -> StepKind {
        match self {
            Self::Boot(..) => StepKind::Start,
            Self::Snapshot(_) => StepKind::Snapshot,
            Self::Process(member, _, event) => match event {
                ProcessEvent::Task(Task::NodeStep) => StepKind::Turn,
                ProcessEvent::Task(Task::AppendWal) => StepKind::Append,
                ProcessEvent::Task(Task::FinishWal) if machines[member].disk.fails_next_sync() => {
                    StepKind::FailedSync
                }
                ProcessEvent::Task(Task::FinishWal) => StepKind::Sync,
                ProcessEvent::Task(Task::Checkpoint) | ProcessEvent::Backup(_) => {
                    StepKind::Checkpoint
                }
                ProcessEvent::ReadWatchStream(_) => StepKind::Pull,
                ProcessEvent::Task(
                    Task::PreallocateSegment(_) | Task::PurgeSegment | Task::ManageSpace,
                )
                | ProcessEvent::SlowTask(_)
                | ProcessEvent::Traffic(_)
                | ProcessEvent::HashQuery(_)
                | ProcessEvent::ReadRange(_)
                | ProcessEvent::PeerDown(_)
                | ProcessEvent::AutoCompact => StepKind::Other,
            },
            _ => StepKind::Other,
        }
    }

    /// Returns the member whose code handles this event, if any.
    pub(crate) fn member(&self) -> Option<MemberId> {
        match self {
            Self::Process(member, ..) | Self::Boot(member, _) | Self::Rejoin(member, ..) => {
                Some(*member)
            }
            Self::Snapshot(transfer) => Some(transfer.delivery.to),
            _ => None,
        }
    }
}
