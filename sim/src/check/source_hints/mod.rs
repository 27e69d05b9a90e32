//! Lists the code that can violate each property while all stored state is correct.
//!
//! A property alone says little about the cause: a wrong read can come from the read path, or from
//! any code that wrote the data. A report therefore uses this table only after a replay has shown
//! that the members' WALs, checkpoints and in-memory state match the reference model.
//!
//! A row must list every module that remains possible, the most likely first. If there are more
//! than [`Module::NAMED_MAX`], leave the row out, and the report says that the module is unknown.
//! An action that is late can be waiting for a commit or a read index, so its row includes
//! `consensus`.

pub(crate) mod modules;

pub use crate::compat::check_source_hints::*;
pub use modules::Module;
use modules::*;

/// A property ID, a text that the violation's message must contain, the phase that produces the
/// checked behavior, and the modules that run in that phase.
type Row = (&'static str, &'static str, &'static str, &'static [Module]);

/// The property ID of a row that applies to every property.
const ANY: &str = "";

/// The first matching row applies. A row without modules makes an exception from a later row.
#[rustfmt::skip]
const ROWS: &[Row] = &[
    // A recovered cluster runs the same code as any other, whichever tool wrote its files.
    ("auth.decision", "while administering", "permission check", &[AUTH, APPLY]),
    ("lease.never-early", "while administering", "lease renewal", &[LEASE, NODE_LEASES, APPLY]),
    ("members.urls", "while administering", "membership change", &[MEMBER, NODE_MEMBERSHIP, CHECKPOINT]),
    (ANY, "while administering", "", &[]),
    (ANY, "growing a restored cluster", "replication after a restore", &[CONSENSUS, OFFLINE, NODE_RECOVER]),
    ("durable.recovered", "in a drill", "recovery from damage", &[WAL, CHECKPOINT, REPLICA]),
    // A drill opens data directories that several tools have written.
    ("recover.works", "startup failed", "", &[]),
    ("recover.works", "reading the checkpoint", "checkpoint load", &[CHECKPOINT, OFFLINE]),
    ("recover.works", "--force-new-cluster", "forced new cluster", &[NODE_FORCE_NEW_CLUSTER, CONSENSUS]),
    ("recover.works", "reading failed", "read path", &[MVCC]),
    ("recover.works", "migration", "migration", &[OFFLINE, APPLY_RECONCILE, CHECKPOINT]),
    ("recover.works", "the first write", "quorum recovery", &[OFFLINE, MVCC, NODE]),
    ("recover.works", "", "offline tool", &[OFFLINE, CHECKPOINT, WAL]),
    ("recover.kept", "salvage", "offline tool", &[OFFLINE]),
    ("recover.kept", "changed committed data", "forced new cluster", &[NODE_FORCE_NEW_CLUSTER, MVCC]),
    ("recover.kept", "--force-new-cluster", "forced new cluster", &[NODE_FORCE_NEW_CLUSTER, CONSENSUS]),
    ("recover.kept", "migration from etcd", "migration", &[APPLY_RECONCILE, OFFLINE, MEMBER]),
    ("recover.kept", "revision", "offline tool", &[OFFLINE, MVCC]),
    ("recover.kept", "", "offline tool", &[OFFLINE]),
    ("backup.kept", "", "backup upload or retention", &[BACKUP]),
    ("backup.content", "", "backup upload", &[BACKUP_WRITER, WAL, CHECKPOINT]),
    ("backup.timestamps", "", "backup upload", &[BACKUP]),
    ("backup.restore", "", "backup restore", &[BACKUP, OFFLINE, CHECKPOINT]),
    ("backup.offered", "", "backup restore", &[BACKUP]),
    ("backup.timeline", "", "backup upload", &[BACKUP_WRITER]),
    ("backup.alarms", "", "backup audit", &[BACKUP_WRITER]),
    ("backup.live", "", "backup upload", &[BACKUP_WRITER]),
    ("backup.retention", "", "backup retention", &[BACKUP]),
    ("recover.tools", "", "offline tool", &[OFFLINE, CHECKPOINT, WAL]),
    ("recover.apart", "", "quorum recovery", &[OFFLINE]),
    (ANY, "in a drill", "offline tool", &[OFFLINE, CHECKPOINT, MVCC]),

    ("raft.election-safety", "", "election", &[CONSENSUS, NODE_RECOVER]),
    ("raft.one-vote", "", "election", &[CONSENSUS, NODE_RECOVER]),
    ("raft.leader-completeness", "", "election", &[CONSENSUS, NODE_RECOVER]),
    ("raft.committed-immutable", "", "Raft step", &[CONSENSUS, NODE]),
    // The replica reports which writes are durable.
    ("raft.committed-on-quorum", "", "Raft step", &[CONSENSUS, REPLICA]),
    ("raft.promise", "", "Raft step", &[CONSENSUS, REPLICA]),
    ("durable.ack", "", "Raft step", &[CONSENSUS, REPLICA]),
    // A leader reads old entries back from its WAL.
    ("raft.log-matching", "", "replication", &[CONSENSUS, REPLICA, WAL]),
    ("raft.own-term", "", "Raft step", &[CONSENSUS]),
    ("raft.monotone", "", "Raft step", &[CONSENSUS, NODE]),
    ("raft.confirmed", "lease renewal", "lease renewal", &[NODE_LEASES, CONSENSUS]),
    ("raft.confirmed", "", "read index", &[CONSENSUS, NODE_READS]),
    ("raft.conf-state", "a snapshot was sent", "snapshot transfer", &[CONSENSUS, NODE_CHECKPOINTS]),
    ("raft.conf-state", "", "checkpoint write", &[CHECKPOINT, APPLY, MEMBER]),
    ("raft.members", "", "checkpoint write", &[CHECKPOINT, APPLY]),
    ("raft.purge-order", "has only applied", "checkpoint scheduling", &[NODE_CHECKPOINTS, APPLY]),
    ("raft.purge-order", "ahead of its WAL", "checkpoint scheduling", &[CONSENSUS, NODE_CHECKPOINTS]),
    ("raft.purge-order", "", "WAL purge", &[NODE_CHECKPOINTS, CONSENSUS, REPLICA]),
    ("raft.purged", "", "WAL purge", &[WAL, REPLICA]),

    ("repair.new-id", "", "rejoin", &[REJOIN, NODE_REPLACEMENT]),
    ("repair.one-cluster", "still runs", "rejoin", &[NODE, CONSENSUS]),
    ("repair.one-cluster", "", "rejoin", &[REJOIN, NODE]),
    ("repair.quorum", "replace", "rejoin", &[NODE_REPLACEMENT]),
    ("repair.last-copy", "", "rejoin", &[REJOIN, NODE_REPLACEMENT]),
    ("repair.source", "", "rejoin", &[NODE, MVCC]),
    ("repair.eviction", "", "rejoin", &[NODE_REPLACEMENT]),
    ("repair.one-at-a-time", "", "rejoin", &[NODE_REPLACEMENT]),
    ("repair.stays-out", "", "rejoin", &[NODE_REPLACEMENT, REJOIN]),
    ("repair.old-files", "", "rejoin", &[REJOIN]),
    ("repair.quorum", "", "value repair", &[NODE, MVCC]),

    ("members.intersection", "", "membership change", &[CONSENSUS, NODE_PROPOSALS]),
    ("members.urls", "", "membership change", &[NODE_ANNOUNCER, MEMBER]),
    ("members.promotion", "", "learner promotion", &[NODE_MEMBERSHIP, CONSENSUS]),
    ("members.strict", "", "membership change", &[NODE_MEMBERSHIP, MEMBER]),

    // `apply` collects the metadata for a checkpoint, and the node chooses the moment.
    ("snapshot.rows", "", "checkpoint write", &[CHECKPOINT, MVCC]),
    ("snapshot.content", "unreadable", "checkpoint write or load", &[CHECKPOINT, MVCC]),
    ("snapshot.content", "a backup from", "checkpoint write", &[CHECKPOINT, MVCC]),
    ("snapshot.content", "data hash", "checkpoint write", &[CHECKPOINT, MVCC]),
    ("snapshot.content", "wrong leases", "checkpoint write", &[CHECKPOINT, APPLY, NODE_CHECKPOINTS]),
    ("snapshot.content", "unfinished compaction", "checkpoint write", &[APPLY, CHECKPOINT, MVCC]),
    ("snapshot.content", "", "checkpoint write", &[CHECKPOINT, APPLY]),
    ("snapshot.discarded", "", "snapshot install", &[NODE_SNAPSHOTS, CHECKPOINT, REPLICA]),
    ("auth.stored", "", "checkpoint write", &[CHECKPOINT, APPLY]),
    ("converge.images", "", "checkpoint write", &[CHECKPOINT, MVCC, APPLY]),
    ("state.revision", "restoring a checkpoint", "checkpoint write or load", &[MVCC, CHECKPOINT, APPLY]),
    ("state.content", "restoring a checkpoint", "checkpoint write or load", &[MVCC, CHECKPOINT]),
    ("state.content", "HashKV", "HashKV", &[MVCC]),
    ("state.content", "learner flag", "status report", &[NODE, MEMBER]),
    // The store was correct when the node returned, and the compressor ran next.
    ("state.content", "wrong data", "value eviction", &[MVCC, REPLICA_OFFLOAD]),
    ("converge.equal", "lists the leases", "lease query", &[LEASE, NODE_QUERIES]),
    ("converge.equal", "hash", "HashKV", &[MVCC]),
    ("converge.equal", "earlier", "HashKV", &[MVCC]),

    // Each file is valid, but several modules decide the order in which they are written.
    ("durable.recovered", "are inconsistent", "", &[]),
    ("durable.recovered", "snap", "recovery", &[CHECKPOINT, REPLICA, MVCC]),
    ("durable.recovered", "hit a WAL error", "WAL write", &[WAL, REPLICA, CONSENSUS]),
    ("durable.recovered", "cannot start", "recovery", &[WAL, REPLICA]),
    ("durable.recovered", "lost", "recovery", &[WAL, REPLICA]),
    ("durable.platter", "", "WAL write", &[WAL, REPLICA]),
    ("durable.copied", "", "WAL read", &[WAL, REPLICA]),

    ("linearizable.write", "an old entry", "request ID generation", &[REQUEST_IDS, NODE]),
    ("linearizable.write", "not in the committed log", "proposal", &[NODE_PROPOSALS, CONSENSUS]),
    ("linearizable.write", "", "response to a write", &[NODE_APPLYING, APPLY, REQUEST_IDS]),
    ("linearizable.read", "served from old data", "read index", &[NODE_READS, CONSENSUS]),
    ("serializable.read", "served from old data", "snapshot install", &[NODE_SNAPSHOTS, MVCC]),
    (ANY, "a read-only transaction returned", "read path", &[MVCC, REQUEST]),
    (ANY, "a read returned the wrong result", "read path", &[MVCC]),
    (ANY, "a streamed range response", "streamed read", &[MVCC, REPLICA_OFFLOAD]),

    // A watch reads events, previous values and the compact revision from the store. The node
    // announces each new revision.
    ("watch.delivery", "watch admission", "watch admission", &[WATCH]),
    ("watch.delivery", "", "watch delivery", &[WATCH, MVCC]),
    ("watch.compacted", "", "watch delivery", &[WATCH, MVCC]),
    ("watch.progress", "overtook an event", "watch delivery", &[WATCH, MVCC]),
    ("watch.progress", "", "watch delivery", &[WATCH]),
    ("watch.live", "", "watch delivery", &[WATCH, NODE_ANNOUNCER, MVCC]),
    ("timely.watch", "", "watch delivery", &[WATCH, NODE_ANNOUNCER, MVCC]),
    ("timely.progress", "outdated", "watch delivery", &[WATCH, NODE_ANNOUNCER]),
    ("timely.progress", "", "watch delivery", &[WATCH]),

    ("lease.never-early", "", "lease timer", &[LEASE, NODE_LEASES]),
    ("lease.ends", "", "lease timer", &[LEASE, NODE_LEASES, CONSENSUS]),
    ("lease.noted", "", "lease timer", &[LEASE]),
    ("lease.renewal", "", "lease renewal", &[LEASE, NODE_LEASES]),
    ("lease.known", "when the request arrived", "lease query", &[NODE_QUERIES, LEASE, CONSENSUS]),
    ("lease.known", "", "lease query", &[LEASE, NODE_LEASES]),
    ("timely.lease", "is late", "lease timer", &[LEASE, NODE_LEASES, CONSENSUS]),
    ("timely.lease", "", "lease timer", &[LEASE, NODE_LEASES]),

    ("auth.decision", "lease access", "permission check", &[AUTH, NODE]),
    ("auth.decision", "on a watch", "permission check", &[AUTH, WATCH]),
    ("auth.decision", "", "permission check", &[AUTH]),
    ("token.changes", "", "token update", &[AUTH, NODE_APPLYING]),

    ("quota.refused", "reports a database size", "size accounting", &[MVCC]),
    ("quota.refused", "", "quota check", &[APPLY, REQUEST]),
    ("quota.space", "NOSPACE was raised", "alarm handling", &[NODE_UPKEEP, APPLY]),
    ("quota.space", "", "quota check", &[APPLY, REQUEST]),

    ("corruption.no-false-alarm", "", "corruption check", &[CORRUPTION, MVCC, NODE_CORRUPTION]),
    ("corruption.found", "", "corruption check", &[CORRUPTION, MVCC, NODE_CORRUPTION]),
    ("corruption.member", "", "corruption check", &[CORRUPTION, NODE_CORRUPTION]),
    ("corruption.start", "", "corruption check", &[CORRUPTION]),
    ("corruption.asked", "", "corruption check", &[CORRUPTION, NODE_CORRUPTION]),
    ("corruption.refusal", "", "alarm handling", &[APPLY, NODE_ANNOUNCER]),
    // A full check first waits for a read index.
    ("timely.hash-check", "overdue for a full", "corruption check", &[CORRUPTION, NODE_CORRUPTION, CONSENSUS]),
    ("timely.hash-check", "", "corruption check", &[CORRUPTION, NODE_CORRUPTION]),

    (ANY, "proposal batching", "proposal batching", &[NODE_BATCHING]),
    ("contract.answer", "", "request handling", &[NODE, APPLY, REQUEST_IDS]),
    ("contract.patience", "", "request timeout", &[NODE]),
    ("contract.once", "", "proposal", &[NODE_PROPOSALS, CONSENSUS, REQUEST_IDS]),
    ("contract.canceled", "", "proposal", &[NODE_PROPOSALS]),
    ("contract.id", "", "request ID generation", &[REQUEST_IDS, NODE_RECOVER]),
    ("contract.retention", "", "auto-compaction", &[POLICY]),
    ("contract.error", "validation rejected", "request validation", &[REQUEST]),
    ("contract.error", "(renew", "lease renewal", &[NODE_LEASES, LEASE, CONSENSUS]),
    ("contract.error", "no fault prevented", "request handling", &[NODE, CONSENSUS]),
    ("contract.error", "", "request handling", &[NODE, APPLY]),
    ("contract.output", "cannot read", "snapshot transfer", &[CHECKPOINT, APPLY_RESTORE, MVCC]),
    ("contract.output", "member/snap", "snapshot install", &[CHECKPOINT, REPLICA, NODE_SNAPSHOTS]),
    ("contract.output", "one of its own files", "WAL write", &[WAL, REPLICA]),
    ("contract.output", "WAL write", "Raft step", &[CONSENSUS]),
    ("contract.output", "stopped unexpectedly", "apply of an entry", &[NODE_APPLYING, APPLY, CONSENSUS]),

    ("majority.available", "", "failover", &[CONSENSUS, NODE, POLICY]),
    ("majority.stable", "", "health comparison", &[POLICY, NODE, CONSENSUS]),
    ("majority.condition", "", "health comparison", &[POLICY, NODE, CONSENSUS]),

    ("timely.leader", "", "election", &[CONSENSUS, NODE_LEADERSHIP]),
    ("timely.apply", "", "replication", &[CONSENSUS, NODE]),
    ("timely.request", "(renew", "lease renewal", &[NODE_LEASES, LEASE, CONSENSUS]),
    ("timely.request", "", "request handling", &[NODE, CONSENSUS]),
    ("timely.checkpoint", "", "checkpoint scheduling", &[NODE_CHECKPOINTS, CONSENSUS]),
    ("timely.purge", "", "WAL purge", &[NODE_SNAPSHOTS, CONSENSUS]),
    ("timely.policy", "overdue", "membership policy", &[POLICY, NODE_POLICIES, CONSENSUS]),
    ("timely.policy", "", "membership policy", &[POLICY, NODE_POLICIES]),
    ("timely.lifecycle", "publish", "member startup", &[NODE_UPKEEP, CONSENSUS]),
    ("timely.lifecycle", "", "member exit", &[NODE_LIFECYCLE]),

    // These messages give the first unmet condition for convergence. A condition that is tested
    // before replication can also be unmet because replication has stalled.
    ("converge.live", "membership change", "membership change", &[NODE_MEMBERSHIP, CONSENSUS, MEMBER]),
    ("converge.live", "has not raised NOSPACE", "alarm handling", &[NODE_UPKEEP, CONSENSUS]),
    ("converge.live", "full corruption check", "corruption check", &[CORRUPTION, NODE, CONSENSUS]),
    ("converge.live", "(0 writes and 0 reads", "replication", &[CONSENSUS, NODE, REPLICA]),
    ("converge.live", "(0 writes", "proposal", &[NODE_PROPOSALS, CONSENSUS]),
    ("converge.live", "and 0 reads", "read index", &[NODE_READS, CONSENSUS]),
    ("converge.live", "commit index", "replication", &[CONSENSUS, NODE, REPLICA]),
    ("converge.live", "(compact", "compaction", &[MVCC, NODE_UPKEEP]),
    ("converge.live", "has not responded", "request handling", &[NODE, CONSENSUS]),
    ("converge.live", "has not expired", "lease timer", &[LEASE, NODE_LEASES, CONSENSUS]),
    ("converge.live", "watch", "watch delivery", &[WATCH, NODE_ANNOUNCER, MVCC]),
    ("converge.live", "final checkpoint", "checkpoint scheduling", &[NODE_CHECKPOINTS, CONSENSUS, CHECKPOINT]),
    ("converge.live", "while CORRUPT was raised", "alarm handling", &[APPLY, NODE]),
    ("converge.live", "leader", "election", &[CONSENSUS, NODE_LEADERSHIP]),
];

/// Returns the phase and the modules that can cause this violation of `property` if all stored
/// state is correct.
pub(crate) fn by_elimination(
    property: &str,
    message: &str,
) -> Option<(&'static str, &'static [Module])> {
    let (.., phase, modules) = ROWS.iter().find(|row| matches(row, property, message))?;
    (!modules.is_empty()).then_some((phase, modules))
}

fn matches(row: &Row, property: &str, message: &str) -> bool {
    [ANY, property].contains(&row.0) && message.contains(row.1)
}

/// Returns the source path of the module that most directly implements `property`, if there is one.
/// The result does not depend on any run, so it is no evidence for the cause of a failure.
pub fn source_paths(property: &str) -> &'static [&'static str] {
    let row = ROWS.iter().rfind(|row| row.0 == property);
    let module = row.and_then(|(.., modules)| modules.first());
    module.map_or(&[], |it| std::slice::from_ref(&it.path))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::check::Property;

    #[test]
    fn every_row_is_reachable_and_names_few_modules_that_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (number, (property, text, _, modules)) in ROWS.iter().enumerate() {
            let is_known = *property == ANY || Property::find(property).is_some();
            assert!(is_known, "{property}");
            let is_hidden = ROWS[..number].iter().any(|it| matches(it, property, text));
            assert!(!is_hidden, "{property}: {text}");
            assert!(modules.len() <= Module::NAMED_MAX, "{property}: {text}");
            for module in *modules {
                assert!(root.join(module.path()).exists(), "{module}");
            }
        }
    }

    #[test]
    fn an_unlisted_property_or_message_names_no_module() {
        assert_eq!(by_elimination("watch.something-new", ""), None);
        assert_eq!(by_elimination("linearizable.read", "a new message"), None);
        assert_eq!(by_elimination("recover.works", "startup failed"), None);
    }

    #[test]
    fn a_violation_in_a_drill_points_to_the_offline_tools() {
        let first = |message| by_elimination("state.content", message).map(|it| it.1[0]);
        assert_eq!(first("m1 has the wrong data"), Some(MVCC));
        assert_eq!(first("m1 has the wrong data (in a drill)"), Some(OFFLINE));
    }
}
