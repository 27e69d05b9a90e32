//! Lists the code that can violate each property while all stored state is correct.
//!
//! A property alone says little about the cause: a wrong read can come from the read path, or from
//! any code that wrote the data. A report therefore uses a hint only after a replay has shown
//! that the members' WALs, checkpoints and in-memory state match the reference model.
//!
//! A hint must list every module that remains possible, the most likely first. If there are more
//! than [`Module::NAMED_MAX`], give no hint, and the report says that the module is unknown.
//! An action that is late can be waiting for a commit or a read index, so its hint includes
//! `consensus`.

pub(crate) mod modules;

use super::symptoms::Symptom;
pub use modules::Module;
use modules::*;

/// The phase that produces a checked behavior, and the modules that run in that phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hint {
    pub(crate) phase: &'static str,
    pub(crate) modules: &'static [Module],
}

/// The phase in which the leader expires leases.
pub(crate) const LEASE_TIMER: &str = "lease timer";

/// The phase and the modules for each property, unless a [`Symptom`] has a hint of its own.
#[rustfmt::skip]
const DEFAULTS: &[(&str, &str, &[Module])] = &[
    ("recover.works", "offline tool", &[OFFLINE, CHECKPOINT, WAL]),
    ("recover.kept", "offline tool", &[OFFLINE]),
    ("backup.kept", "backup upload or retention", &[BACKUP]),
    ("backup.content", "backup upload", &[BACKUP_WRITER, WAL, CHECKPOINT]),
    ("backup.timestamps", "backup upload", &[BACKUP]),
    ("backup.restore", "backup restore", &[BACKUP, OFFLINE, CHECKPOINT]),
    ("backup.offered", "backup restore", &[BACKUP]),
    ("backup.timeline", "backup upload", &[BACKUP_WRITER]),
    ("backup.alarms", "backup audit", &[BACKUP_WRITER]),
    ("backup.live", "backup upload", &[BACKUP_WRITER]),
    ("backup.retention", "backup retention", &[BACKUP]),
    ("recover.tools", "offline tool", &[OFFLINE, CHECKPOINT, WAL]),
    ("recover.apart", "quorum recovery", &[OFFLINE]),

    ("raft.election-safety", "election", &[CONSENSUS, NODE_RECOVER]),
    ("raft.one-vote", "election", &[CONSENSUS, NODE_RECOVER]),
    ("raft.leader-completeness", "election", &[CONSENSUS, NODE_RECOVER]),
    ("raft.committed-immutable", "Raft step", &[CONSENSUS, NODE]),
    // The replica reports which writes are durable.
    ("raft.committed-on-quorum", "Raft step", &[CONSENSUS, REPLICA]),
    ("raft.promise", "Raft step", &[CONSENSUS, REPLICA]),
    ("durable.ack", "Raft step", &[CONSENSUS, REPLICA]),
    // A leader reads old entries back from its WAL.
    ("raft.log-matching", "replication", &[CONSENSUS, REPLICA, WAL]),
    ("raft.own-term", "Raft step", &[CONSENSUS]),
    ("raft.monotone", "Raft step", &[CONSENSUS, NODE]),
    ("raft.confirmed", "read index", &[CONSENSUS, NODE_READS]),
    ("raft.conf-state", "checkpoint write", &[CHECKPOINT, APPLY, MEMBER]),
    ("raft.members", "checkpoint write", &[CHECKPOINT, APPLY]),
    ("raft.purge-order", "WAL purge", &[NODE_CHECKPOINTS, CONSENSUS, REPLICA]),
    ("raft.purged", "WAL purge", &[WAL, REPLICA]),

    ("repair.new-id", "rejoin", &[REJOIN, NODE_REPLACEMENT]),
    ("repair.one-cluster", "rejoin", &[REJOIN, NODE]),
    ("repair.last-copy", "rejoin", &[REJOIN, NODE_REPLACEMENT]),
    ("repair.source", "rejoin", &[NODE, MVCC]),
    ("repair.eviction", "rejoin", &[NODE_REPLACEMENT]),
    ("repair.one-at-a-time", "rejoin", &[NODE_REPLACEMENT]),
    ("repair.stays-out", "rejoin", &[NODE_REPLACEMENT, REJOIN]),
    ("repair.detects", "scrubbing", &[WAL, CHECKPOINT]),
    ("repair.old-files", "rejoin", &[REJOIN]),
    ("repair.quorum", "value repair", &[NODE, MVCC]),

    ("members.intersection", "membership change", &[CONSENSUS, NODE_PROPOSALS]),
    ("members.urls", "membership change", &[NODE_ANNOUNCER, MEMBER]),
    ("members.promotion", "learner promotion", &[NODE_MEMBERSHIP, CONSENSUS]),
    ("members.strict", "membership change", &[NODE_MEMBERSHIP, MEMBER]),

    // `apply` collects the metadata for a checkpoint, and the node chooses the moment.
    ("snapshot.rows", "checkpoint write", &[CHECKPOINT, MVCC]),
    ("snapshot.content", "checkpoint write", &[CHECKPOINT, APPLY]),
    ("converge.released", "background work", &[NODE, REPLICA]),
    ("snapshot.discarded", "snapshot install", &[NODE_SNAPSHOTS, CHECKPOINT, REPLICA]),
    ("auth.stored", "checkpoint write", &[CHECKPOINT, APPLY]),
    ("converge.images", "checkpoint write", &[CHECKPOINT, MVCC, APPLY]),

    ("durable.platter", "WAL write", &[WAL, REPLICA]),
    ("durable.copied", "WAL read", &[WAL, REPLICA]),

    ("linearizable.write", "response to a write", &[NODE_APPLYING, APPLY, REQUEST_IDS]),

    // A watch reads events, previous values and the compact revision from the store. The node
    // announces each new revision.
    ("watch.delivery", "watch delivery", &[WATCH, MVCC]),
    ("watch.compacted", "watch delivery", &[WATCH, MVCC]),
    ("watch.progress", "watch delivery", &[WATCH]),
    ("watch.live", "watch delivery", &[WATCH, NODE_ANNOUNCER, MVCC]),
    ("timely.watch", "watch delivery", &[WATCH, NODE_ANNOUNCER, MVCC]),
    ("timely.progress", "watch delivery", &[WATCH]),

    ("lease.never-early", LEASE_TIMER, &[LEASE, NODE_LEASES]),
    ("lease.ends", LEASE_TIMER, &[LEASE, NODE_LEASES, CONSENSUS]),
    ("lease.noted", LEASE_TIMER, &[LEASE]),
    ("lease.renewal", "lease renewal", &[LEASE, NODE_LEASES]),
    ("lease.known", "lease query", &[LEASE, NODE_LEASES]),
    ("timely.lease", LEASE_TIMER, &[LEASE, NODE_LEASES]),

    ("auth.decision", "permission check", &[AUTH]),
    ("token.changes", "token update", &[AUTH, NODE_APPLYING]),

    ("quota.refused", "quota check", &[APPLY, REQUEST]),
    ("quota.space", "quota check", &[APPLY, REQUEST]),
    ("space.exit", "disk space", &[WAL, REPLICA]),
    ("space.reaction", "shortage handling", &[NODE]),
    ("space.shortage", "disk space", &[POLICY, NODE]),

    ("corruption.no-false-alarm", "corruption check", &[CORRUPTION, MVCC, NODE_CORRUPTION]),
    ("corruption.found", "corruption check", &[CORRUPTION, MVCC, NODE_CORRUPTION]),
    ("corruption.member", "corruption check", &[CORRUPTION, NODE_CORRUPTION]),
    ("corruption.start", "corruption check", &[CORRUPTION]),
    ("corruption.asked", "corruption check", &[CORRUPTION, NODE_CORRUPTION]),
    ("corruption.refusal", "alarm handling", &[APPLY, NODE_ANNOUNCER]),
    ("timely.hash-check", "corruption check", &[CORRUPTION, NODE_CORRUPTION]),

    ("contract.answer", "request handling", &[NODE, APPLY, REQUEST_IDS]),
    ("contract.patience", "request timeout", &[NODE]),
    ("contract.once", "proposal", &[NODE_PROPOSALS, CONSENSUS, REQUEST_IDS]),
    ("contract.canceled", "proposal", &[NODE_PROPOSALS]),
    ("contract.id", "request ID generation", &[REQUEST_IDS, NODE_RECOVER]),
    ("contract.retention", "auto-compaction", &[POLICY]),
    ("contract.error", "request handling", &[NODE, APPLY]),

    ("majority.election", "election", &[CONSENSUS, NODE_LEADERSHIP]),
    ("majority.available", "failover", &[CONSENSUS, NODE, POLICY]),
    ("majority.stable", "health comparison", &[POLICY, NODE, CONSENSUS]),
    ("majority.condition", "health comparison", &[POLICY, NODE, CONSENSUS]),

    ("timely.leader", "election", &[CONSENSUS, NODE_LEADERSHIP]),
    ("timely.apply", "replication", &[CONSENSUS, NODE]),
    ("timely.request", "request handling", &[NODE, CONSENSUS]),
    ("timely.checkpoint", "checkpoint scheduling", &[NODE_CHECKPOINTS, CONSENSUS]),
    ("timely.purge", "WAL purge", &[NODE_SNAPSHOTS, CONSENSUS]),
    ("timely.policy", "membership policy", &[POLICY, NODE_POLICIES]),
    ("timely.lifecycle", "member exit", &[NODE_LIFECYCLE]),
];

impl Hint {
    pub(crate) const fn new(phase: &'static str, modules: &'static [Module]) -> Self {
        Self { phase, modules }
    }

    pub(super) fn of_property(property: &str) -> Option<Self> {
        let (_, phase, modules) = DEFAULTS.iter().find(|row| row.0 == property)?;
        Some(Self::new(phase, modules))
    }
}

/// Returns the source path of the module that most directly implements `property`, if there is one.
/// The result does not depend on any run, so it is no evidence for the cause of a failure.
pub fn source_paths(property: &str) -> &'static [&'static str] {
    let symptoms = Symptom::ALL.iter().filter(|it| it.property() == property);
    let hint = Hint::of_property(property).or_else(|| symptoms.rev().find_map(|it| it.hint()));
    hint.map_or(&[], |it| std::slice::from_ref(&it.modules[0].path))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::engine::check::Property;

    #[test]
    fn every_hint_is_for_a_property_and_names_few_modules_that_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let defaults = DEFAULTS.iter().map(|row| Symptom::Other(row.0));
        for symptom in defaults.chain(Symptom::ALL.iter().copied()) {
            assert!(Property::find(symptom.property()).is_some(), "{symptom:?}");
            let modules = symptom.hint().map_or(&[][..], |it| it.modules);
            assert!(modules.len() <= Module::NAMED_MAX, "{symptom:?}");
            for module in modules {
                assert!(root.join(module.path()).exists(), "{module}");
            }
        }
    }
}
