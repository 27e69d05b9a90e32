//! Full consistency checks of a member's disk and memory against the committed log, used to find
//! the first bad event.
//!
//! A normal run can afford such checks only occasionally, so it often fails long after the damage
//! occurred. An inspection samples no random values and adds no trace events, so it does not change
//! the run.

use std::fmt;

use quorate_core::checkpoint::DATABASE;
use quorate_core::types::MemberId;

use super::machine::WalStage;
use super::{Event, ProcessEvent, World};
use crate::check::{Facts, Violation, durability, show, snapshot, state};

/// The kind of a simulation step, which identifies the code that the step ran.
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
    Image,
    /// A snapshot arrived from the leader.
    Snapshot,
    /// A watcher read from its watch stream.
    Pull,
    /// Any other step, such as a client or network event.
    Other,
}

/// Describes the step and names the core functions that it called.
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
    /// Returns the number of trace events so far.
    pub(crate) fn events(&self) -> u64 {
        self.trace.events()
    }

    /// Returns the kind of the next step in the event queue.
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

    /// Checks a member's WAL, checkpoint and in-memory state. The disk comes first, because damage
    /// there explains damage in memory.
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

    /// Checks that the checkpoint that would survive a power loss is valid and at least as recent
    /// as the checkpoint that the member relies on.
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
        // A process may have exited after renaming a checkpoint into place but before reporting it.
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
