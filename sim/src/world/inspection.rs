//! Inspections: everything that members hold, on their disks and in memory, against what the committed log makes.
//!
//! A run can afford that only now and then, so it fails when damage is used, which may be long after it was done. An
//! inspection draws nothing and leaves no event: the run goes on as if there had been none.

use std::fmt;

use quorate_core::checkpoint::DATABASE;
use quorate_core::types::MemberId;

use super::machine::WalStage;
use super::{Event, ProcessEvent, World};
use crate::check::{Facts, Violation, durability, show, snapshot, state};

/// What a step of a run was, as far as that tells which code has run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// A process began, and read its disk.
    Start,
    /// A node took its inputs.
    Turn,
    /// The log was written.
    Append,
    /// The log was synced.
    Sync,
    /// The disk refused a sync.
    FailedSync,
    /// A checkpoint or a backup was written.
    Image,
    /// A snapshot arrived.
    Snapshot,
    /// A watcher read its stream.
    Pull,
    /// Something outside of the members.
    Other,
}

/// With the function of the core that was called.
impl fmt::Display for StepKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Start => "at startup (replica::open, Found::recover)",
            Self::Turn => "during a Raft step (Node::flush, Hub::advance)",
            Self::Append => "during a WAL append (Replica::append)",
            Self::Sync => "during a WAL fsync (Replica::finish)",
            Self::FailedSync => "during a failed WAL fsync (Replica::finish)",
            Self::Image => "while writing a checkpoint or backup (checkpoint::Job)",
            Self::Snapshot => "while receiving a snapshot (checkpoint::Arrival)",
            Self::Pull => "while delivering watch events (Hub::next)",
            Self::Other => "outside any member",
        })
    }
}

impl World {
    /// Events so far.
    pub(crate) fn events(&self) -> u64 {
        self.trace.events()
    }

    /// What the next step will be.
    pub(crate) fn next_step_kind(&self) -> StepKind {
        match self.queue.peek() {
            Some(Event::Boot { .. }) => StepKind::Start,
            Some(Event::Snapshot(_)) => StepKind::Snapshot,
            Some(Event::Process {
                member,
                event: what,
                ..
            }) => match what {
                ProcessEvent::NodeStep => StepKind::Turn,
                ProcessEvent::Wal(WalStage::Finish)
                    if self.machines[member].disk.fails_next_sync() =>
                {
                    StepKind::FailedSync
                }
                ProcessEvent::Wal(WalStage::Append) => StepKind::Append,
                ProcessEvent::Wal(WalStage::Finish) => StepKind::Sync,
                ProcessEvent::Checkpoint | ProcessEvent::Backup(..) => StepKind::Image,
                ProcessEvent::ReadWatchStream(_) => StepKind::Pull,
                ProcessEvent::PreallocateSegment(_) | ProcessEvent::HashQuery(_) => StepKind::Other,
            },
            _ => StepKind::Other,
        }
    }

    /// From the disk upwards: what is wrong there explains what is wrong in memory.
    pub(crate) fn inspect(&mut self, member: MemberId) -> Result<(), Violation> {
        self.inspect_wal(member)?;
        if self.corruption.any_altered() {
            return Ok(());
        }
        self.inspect_checkpoint(member)?;
        let process = self.machines[&member].process.as_ref();
        let Some(process) = process.filter(|_| self.member_with_bit_rot() != Some(member)) else {
            return Ok(());
        };
        let (applied, view) = (process.node.applied().0, process.node.view());
        let (facts, ledger) = (&mut Facts::new(), &self.ledger);
        state::check_history(facts, ledger, member, applied, &view)?;
        state::check_revisions(facts, ledger, member, applied, &view)?;
        state::check_content(facts, ledger, member, &view)?;
        process.node.check_content();
        process.hub.check();
        self.inspect_watches(member)?;
        self.audit_auth(member)
    }

    fn inspect_wal(&self, member: MemberId) -> Result<(), Violation> {
        let (disk, shadow) = (&self.machines[&member].disk, self.raft.shadow(member));
        let facts = &mut Facts::new();
        self.raft.check_written(facts, member)?;
        durability::check_power_loss(facts, member, disk, &self.wal_options(), shadow)
            .map_err(|it| it.with_summary("a power loss now would lose synced data"))
    }

    /// The image that a power loss would leave is whole, and not older than the member believes.
    fn inspect_checkpoint(&self, member: MemberId) -> Result<(), Violation> {
        let disk = &self.machines[&member].disk;
        let checkpoint = disk.durable_copy_of(DATABASE).read_file(DATABASE);
        let loaded = checkpoint.clone().map(snapshot::load).transpose();
        let loaded = loaded.map_err(|error| {
            let detail = format!(
                "{} would have no valid checkpoint after a power loss: {error}",
                show::member(member)
            );
            Violation::new("durable.platter", detail)
        })?;
        let found = loaded.as_ref().map_or(0, |(it, _)| it.consistent_index.0);
        let expected = self.checkpoints.index_of(member);
        let is_durable = checkpoint == disk.read_file(DATABASE);
        let has_process = self.machines[&member].process.is_some();
        if found < expected && !(is_durable && has_process) {
            let detail = format!(
                "{} would revert to an older checkpoint after a power loss: it relies on index \
                 {expected}, but the durable checkpoint is at index {found}",
                show::member(member)
            );
            return Err(Violation::new("durable.platter", detail));
        }
        // A process may have ended between putting an image in its place and saying so.
        let index = if has_process { expected } else { found };
        let Some(loaded) = loaded.filter(|_| is_durable) else {
            return Ok(());
        };
        let known = (&self.ledger, &self.raft.history);
        snapshot::CheckpointChecker::default().check_written(
            &mut Facts::new(),
            known,
            member,
            index,
            loaded,
        )
    }
}
