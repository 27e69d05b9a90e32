//! Maps an observation from a replay to a phase, and to the modules that run in that phase.

use quorate_core::machine::node::Phase;

use super::damage::{Damage, Part, panic_site};
use super::phases::{AppliedEntry, EntryKind, ObservedPhase, Rejection};
use super::tables::Table;
use crate::engine::check::source_hints::Module;
use crate::engine::check::source_hints::modules::*;
use crate::engine::world::StepKind;

/// A phase of a member's work, and the modules that can contain the bug, the most likely first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Suspects {
    pub(super) phase: &'static str,
    pub(super) modules: Vec<Module>,
}

impl Suspects {
    pub(super) fn new(phase: &'static str, modules: &[Module]) -> Self {
        let modules = modules.to_vec();
        Self { phase, modules }
    }

    /// Returns the modules that do the work of a node's phase.
    pub(super) fn of_phase(phase: &ObservedPhase) -> Self {
        if let Some(entry) = &phase.entry {
            return Self::of_entry(entry);
        }
        match phase.phase {
            Phase::Raft => Self::new("Raft step", &[CONSENSUS, NODE]),
            Phase::Request => Self::new("request handling", &[NODE, REQUEST_IDS]),
            Phase::ReadIndex => Self::new("read index", &[NODE_READS]),
            Phase::Compaction => Self::new("compaction", &[MVCC]),
            Phase::Checkpoint => Self::new("checkpoint scheduling", &[NODE_CHECKPOINTS]),
            Phase::Snapshot => Self::new("snapshot install", &[NODE_SNAPSHOTS, APPLY_RESTORE]),
            Phase::LeaseTimer => Self::new("lease timer", &[LEASE, NODE_LEASES]),
            Phase::CorruptionCheck => Self::new("corruption check", &[CORRUPTION, NODE_CORRUPTION]),
            Phase::Policy => Self::new("membership policy", &[POLICY, NODE_POLICIES]),
            _ => Self::new("node's background work", &[NODE]),
        }
    }

    fn of_entry(entry: &AppliedEntry) -> Self {
        let (phase, modules): (_, &[_]) = match entry.kind {
            EntryKind::Kv => ("apply of a KV entry", &[APPLY, MVCC]),
            EntryKind::Compaction => ("apply of a compaction entry", &[MVCC, APPLY]),
            EntryKind::Lease => ("apply of a lease entry", &[LEASE, APPLY]),
            EntryKind::Auth => ("apply of an auth entry", &[AUTH, APPLY]),
            EntryKind::Alarm => ("apply of an alarm entry", &[APPLY, NODE_ANNOUNCER]),
            EntryKind::Membership => ("apply of a membership change", &[MEMBER, NODE_APPLYING]),
            EntryKind::Cluster => ("apply of a cluster entry", &[APPLY, MEMBER, NODE_APPLYING]),
            EntryKind::Empty => ("apply of an empty entry", &[NODE_LEASES, LEASE]),
        };
        let suspects = Self::new(phase, modules);
        match entry.rejection {
            Some(Rejection::Permission) => Self::new(phase, &[AUTH, APPLY]),
            Some(Rejection::Lease) => Self::new(phase, &[APPLY, LEASE]),
            Some(Rejection::Quota) => suspects.then(REQUEST),
            _ if entry.is_split => suspects.then(NODE_APPLYING),
            Some(Rejection::PossiblyPermission) => suspects.then(AUTH),
            None => suspects,
        }
    }

    /// Returns the modules that do a step's work outside the node.
    pub(super) fn of_step(step_kind: StepKind) -> Option<Self> {
        Some(match step_kind {
            StepKind::Start => Self::new("recovery", &[REPLICA, WAL, NODE_RECOVER]),
            StepKind::Append | StepKind::Sync | StepKind::FailedSync => {
                Self::new("WAL write", &[WAL, REPLICA, CONSENSUS])
            }
            StepKind::Checkpoint => Self::new("checkpoint write", &[CHECKPOINT, MVCC]),
            StepKind::Snapshot => Self::new("snapshot transfer", &[CHECKPOINT, APPLY_RESTORE]),
            StepKind::Pull => Self::new("watch delivery", &[WATCH, MVCC]),
            StepKind::Turn | StepKind::Other => return None,
        })
    }

    /// Returns the suspects for damage that a phase of the node caused.
    pub(super) fn of_damage_in_node(phase: &ObservedPhase, damage: &Damage) -> Self {
        let (suspects, part) = (Self::of_phase(phase), damage.part);
        let is_rejected = phase.entry.iter().any(|it| it.rejection.is_some());
        match (part, owner(part)) {
            _ if phase.phase == Phase::Snapshot && is_attachment(damage) => {
                Self::new(suspects.phase, ATTACHMENT_LOAD)
            }
            // The history is right, so the store was given the right changes.
            (Part::Index, _) => Self::new(suspects.phase, &[MVCC]),
            (Part::History, _) if panic_site(&damage.failure) == Some(MVCC) => {
                suspects.led_by(MVCC)
            }
            // `apply` deletes the keys of a lease, and the lease listed the right ones.
            (Part::History, _) if phase.entry.iter().any(|it| it.kind == EntryKind::Lease) => {
                suspects.led_by(APPLY)
            }
            // The store only records the changes that an entry's own module decides on.
            (Part::History, _) if phase.entry.is_some() => suspects,
            (_, Some(owner)) if is_rejected => suspects.then(owner),
            (_, Some(owner)) => suspects.led_by(owner),
            (_, None) => suspects,
        }
    }

    /// Returns the suspects for damage that no phase of the node caused. `has_started` is whether
    /// the member's process started in the step.
    pub(super) fn of_damage_outside_node(
        damage: &Damage,
        step_kind: StepKind,
        has_started: bool,
    ) -> Option<Self> {
        let owner = owner(damage.part)?;
        Some(match (damage.part, step_kind) {
            // The node only requests writes, so the files cannot have changed in this step.
            (Part::Wal | Part::Checkpoint, StepKind::Turn) => return None,
            (Part::Wal, StepKind::Start) => Self::new("WAL recovery", &[WAL, REPLICA]),
            (Part::Wal, StepKind::Checkpoint) => Self::new("checkpoint write", &[CHECKPOINT, WAL]),
            (Part::Wal, _) => Self::new("WAL write", &[WAL, REPLICA]),
            (Part::Checkpoint, StepKind::Start) => Self::new("recovery", &[CHECKPOINT, REPLICA]),
            (Part::Checkpoint, StepKind::Checkpoint) => {
                // Memory is right, so the data went wrong on its way into the file.
                let failure = &damage.failure;
                let hint = failure
                    .hint()
                    .filter(|_| failure.checker != "durable.platter");
                let modules = hint.map_or(&[CHECKPOINT, MVCC][..], |it| it.modules);
                Self::new("checkpoint write", modules)
            }
            (Part::Checkpoint, _) => Self::new("snapshot install", &[CHECKPOINT, REPLICA]),
            (Part::Term | Part::Configuration, _) if has_started => {
                Self::new("recovery", &[NODE_RECOVER, CONSENSUS])
            }
            (Part::Term, _) => Self::new("Raft step", &[CONSENSUS]),
            _ if has_started && is_attachment(damage) => {
                Self::new("checkpoint load", ATTACHMENT_LOAD)
            }
            // The checkpoint's decoder has already returned the right contents to the file check.
            _ if has_started => Self::new("checkpoint load", &[APPLY_RESTORE]).led_by(owner),
            (Part::Watches, _) => Self::new("watch delivery", &[WATCH, MVCC]),
            _ if owner == WATCH => Self::new("watch delivery", &[WATCH]),
            // Outside the node, only the compressor and the offloader change the store.
            _ if owner == MVCC => Self::new("value eviction", &[MVCC, REPLICA_OFFLOAD]),
            _ => return None,
        })
    }

    /// Returns the suspects for a panic in `site`: that module and its callers. If those are
    /// unknown, the module that supplies most of the site's input takes their place.
    pub(super) fn of_panic(site: Module, running: Option<Self>) -> Self {
        let running = running.unwrap_or_else(|| Self::new("call from the server", &[]));
        let supplier = match site {
            AUTH | LEASE | MEMBER => APPLY,
            APPLY | CHECKPOINT | WATCH => MVCC,
            MVCC => REPLICA_OFFLOAD,
            OFFLINE | WAL => REPLICA,
            REPLICA => WAL,
            NODE => CONSENSUS,
            _ => NODE,
        };
        let suspects = running.led_by(site);
        match suspects.modules.len() {
            1 => suspects.then(supplier),
            _ => suspects,
        }
    }

    /// Makes `module` the first suspect.
    pub(super) fn led_by(mut self, module: Module) -> Self {
        let known = self
            .modules
            .iter()
            .position(|it| it.name() == module.name());
        let first = known.map_or(module, |position| self.modules.remove(position));
        self.modules.insert(0, first);
        self.modules.truncate(Module::NAMED_MAX);
        self
    }

    /// Adds `module` as the last suspect, if the list has room.
    fn then(mut self, module: Module) -> Self {
        if self.modules.iter().all(|it| it.name() != module.name()) {
            self.modules.push(module);
        }
        self.modules.truncate(Module::NAMED_MAX);
        self
    }
}

/// A checkpoint does not store which keys a lease has. The store derives that while it loads.
const ATTACHMENT_LOAD: &[Module] = &[MVCC, LEASE, APPLY_RESTORE];

fn is_attachment(damage: &Damage) -> bool {
    damage.failure.checker == "lease.keys"
}

/// Returns the module that maintains `part`.
fn owner(part: Part) -> Option<Module> {
    Some(match part {
        Part::Wal => WAL,
        Part::Checkpoint => CHECKPOINT,
        Part::Term | Part::Configuration => CONSENSUS,
        Part::History | Part::Index => MVCC,
        Part::Table(Table::Leases) => LEASE,
        Part::Table(Table::Alarms) => APPLY,
        Part::Table(Table::Members) => MEMBER,
        Part::Auth => AUTH,
        Part::Watches => WATCH,
        Part::Invariant(module) => module,
        Part::Other => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_names_its_site_first_and_each_module_once() {
        let running = Suspects::new("lease timer", &[LEASE, NODE_LEASES]);
        let suspects = Suspects::of_panic(NODE, Some(running));
        assert_eq!(suspects.modules, [NODE_LEASES, LEASE]);
        assert_eq!(Suspects::of_panic(WAL, None).modules, [WAL, REPLICA]);
    }
}
