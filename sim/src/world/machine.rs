//! A machine: its disk and clock, and the process on it while there is one.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_core::auth::Identity;
use quorate_core::boundary::{Input, RequestIds};
use quorate_core::checkpoint::Job;
use quorate_core::error::RequestError;
use quorate_core::mvcc::Compressor;
use quorate_core::node::Node;
use quorate_core::replica::Offloader;
use quorate_core::replica::{Replica, Work};
use quorate_core::types::{Index, MemberId, Ticket, Time};
use quorate_core::watch::{Hub, StreamId};

use crate::clock::Clock;
use crate::disk::{DiskFaults, SimDisk};
use crate::options::Options;
use crate::random::{Purpose, Stream};

use super::ProcessEvent;
use super::lifecycle::StartupState;
use super::links::PeerLinks;
use super::quota::SizeBeforeStep;
use super::workload::Call;

/// No disk operation takes longer.
const DISK_NS_MAX: u64 = 3_000_000_000;

/// One machine.
pub(super) struct Machine {
    /// Its place in the list of members, from 1.
    pub(super) number: u64,
    pub(super) disk: SimDisk,
    pub(super) clock: Clock,
    pub(super) timing: Stream,
    /// Counts the snapshots that it was sent.
    pub(super) snapshots_received: u64,
    /// Counts processes; events of an earlier one are void.
    pub(super) incarnation: u64,
    pub(super) process: Option<Process>,
    /// What it will start with, once it has compared that with the others.
    pub(super) startup: Option<Box<StartupState>>,
    /// It did not start last time, since the others hold other data.
    pub(super) failed_initial_check: bool,
    /// Its database before the present turn, where there is a quota.
    pub(super) size_before_step: SizeBeforeStep,
    pub(super) is_paused: bool,
    /// What would have happened while it stood still.
    pub(super) deferred: Vec<ProcessEvent>,
    /// Its disk takes so many times as long.
    pub(super) disk_delay_factor: u64,
    /// Its disk answers nothing before this.
    pub(super) stalled_until_ns: u64,
    /// It stays off whatever happens, until everything heals.
    pub(super) is_off: bool,
    /// It is gone for good.
    pub(super) is_lost: bool,
    /// It did not found the cluster, but joined it.
    pub(super) joins: bool,
    /// How long it stays off when it went off by itself.
    pub(super) restart_stream: Stream,
    /// Checkpoints written on it.
    pub(super) checkpoints: u64,
    /// The applied index of the last one.
    pub(super) checkpoint_index: u64,
    /// Snapshots of the leader installed on it.
    pub(super) snapshots: u64,
}

/// A running member.
pub(super) struct Process {
    pub(super) node: Node,
    pub(super) replica: Replica<SimDisk>,
    pub(super) hub: Hub,
    /// Packs all that is in its store.
    pub(super) compressor: Compressor,
    /// In runs where its files lend values.
    pub(super) offloader: Option<Offloader<SimDisk>>,
    /// Inputs since the last turn.
    pub(super) inbox: Vec<Input>,
    /// When the next turn is, if it is known.
    pub(super) next_step_ns: Option<u64>,
    /// When turns are queued, that one and others that will find nothing to do.
    pub(super) queued_steps_ns: Vec<u64>,
    /// Work for the log's writer.
    pub(super) wal_work: Vec<Work>,
    pub(super) wal_is_busy: bool,
    /// Copies of the log that its writer is making.
    pub(super) wal_copies_requested: usize,
    /// Whether its helper makes a segment.
    pub(super) is_preallocating: bool,
    /// The checkpoint that is to be written.
    pub(super) checkpoint: Option<Box<Job>>,
    /// Ids for the requests of clients.
    pub(super) ids: RequestIds,
    /// The entries after the snapshot that its log had when it began.
    pub(super) recovered_entries: Range<u64>,
    /// Requests of clients that are not answered.
    pub(super) pending: BTreeMap<Ticket, PendingRequest>,
    /// Promotions that wait until it has applied what it knew to be committed.
    pub(super) promotions: Vec<Promotion>,
    /// Its links to the others.
    pub(super) links: PeerLinks,
    /// Whether it has told its transport where the others are.
    pub(super) has_reported_peers: bool,
    /// The watcher of each stream.
    pub(super) streams: BTreeMap<StreamId, usize>,
    /// The highest revision that a local read has shown.
    pub(super) last_read_revision: i64,
    /// The applied index before the present turn.
    pub(super) applied_before: u64,
    /// Whether it led before the present turn.
    pub(super) was_leader: bool,
    /// Whether its disk was repaired under it: it may have read, and kept, what was wrong.
    pub(super) was_corrupted: bool,
}

/// A learner is to become a voter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promotion {
    pub(super) ticket: Ticket,
    pub(super) learner: MemberId,
    /// Looked at once this is applied.
    pub(super) after: Index,
}

/// A request of a client that is not answered yet.
#[derive(Clone, Debug)]
pub(super) struct PendingRequest {
    pub(super) client: usize,
    pub(super) operation: u64,
    pub(super) call: Call,
    /// The last committed index when it came.
    pub(super) commit_at_arrival: u64,
    /// The user that asks.
    pub(super) identity: Identity,
    /// The newest term that had a leader then.
    pub(super) latest_leader_term: u64,
    /// The term in which the member itself led then.
    pub(super) own_leader_term: Option<u64>,
    /// When it came.
    pub(super) arrived_ns: u64,
    /// When the node took it, by the member's clock.
    pub(super) handled_at: Time,
    /// How large the database of the member was then, where there is a quota.
    pub(super) size_bytes: u64,
    /// Why the member must refuse this change of the members, if it must.
    pub(super) expected_rejection: Option<RequestError>,
}

impl PendingRequest {
    /// Whether it is given up when its time is over.
    pub(super) fn has_timeout(&self) -> bool {
        match &self.call {
            Call::Checkpoint | Call::Backup | Call::Transfer | Call::ChangeMembers(_) => false,
            // Once it is applied, it waits for its rows to go.
            Call::Propose(request) => !request.compaction.is_some_and(|it| it.physical),
            _ => true,
        }
    }
}

/// A step of the log's writer.
#[derive(Clone, Copy, Debug)]
pub(super) enum WalStage {
    /// Takes all work and writes it.
    Append,
    /// Makes it durable and answers it.
    Finish,
}

impl Machine {
    /// Puts everything on the disk right.
    pub(super) fn repair_disk(&mut self) {
        if let Some(process) = &mut self.process {
            process.was_corrupted |= self.disk.is_corrupted();
        }
        self.disk.repair();
    }

    /// Whether the process may find its data to be other than it should be.
    pub(super) fn may_see_corruption(&self) -> bool {
        let was_corrupted = self
            .process
            .as_ref()
            .is_some_and(|process| process.was_corrupted);
        was_corrupted || self.disk.is_corrupted()
    }

    pub(super) fn new(seed: u64, number: u64, options: &Options) -> Self {
        // Each point leaves something else of what was not synced.
        let point = options.crash_point.map_or(0, |point| point.operation + 1);
        let disk = SimDisk::new(
            Stream::new(seed, Purpose::Disk, number + (point << 8)),
            DiskFaults {
                torn_ppm: options.disk.torn_ppm,
                capacity_bytes: None,
            },
        );
        if let Some(point) = options.crash_point.filter(|it| it.member == number) {
            disk.set_crash_point(point.operation);
        }
        Self {
            number,
            disk,
            clock: Clock::sample(seed, number, options.clocks.rate_ppm),
            timing: Stream::new(seed, Purpose::DiskTiming, number),
            snapshots_received: 0,
            incarnation: 0,
            process: None,
            startup: None,
            failed_initial_check: false,
            size_before_step: SizeBeforeStep::default(),
            is_paused: false,
            deferred: Vec::new(),
            disk_delay_factor: 1,
            stalled_until_ns: 0,
            is_off: false,
            is_lost: false,
            joins: false,
            restart_stream: Stream::new(seed, Purpose::Restart, number),
            checkpoints: 0,
            checkpoint_index: 0,
            snapshots: 0,
        }
    }

    /// When a disk operation is done that begins now and usually takes this long, and whether it stalls.
    pub(super) fn disk_done_ns(
        &mut self,
        now_ns: u64,
        typical_ns: u64,
        stall_ppm: u32,
    ) -> (u64, bool) {
        let stalls = self.timing.chance(stall_ppm);
        let delay_factor = if stalls {
            self.disk_delay_factor.max(100)
        } else {
            self.disk_delay_factor
        };
        let duration_ns = (self.timing.with_tail(typical_ns) * delay_factor).min(DISK_NS_MAX);
        let begins_ns = now_ns.max(self.stalled_until_ns);
        (begins_ns + duration_ns, stalls || begins_ns > now_ns)
    }
}
