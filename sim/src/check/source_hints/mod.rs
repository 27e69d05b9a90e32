//! Lists the code that can violate each property while all stored state is correct.
//!
//! A property alone says little about the cause: a wrong read can come from the read path, or from
//! any code that wrote the data. A report therefore uses this table only after a replay has shown
//! that the members' WALs, checkpoints and in-memory state match the reference model.
//!
//! A property needs no row. Without one, or if more than two modules remain possible, the report
//! says that the module is unknown.

pub(crate) mod modules;

pub use crate::compat::check_source_hints::*;
pub use modules::Module;
use modules::{
    APPLY, AUTH, CHECKPOINT, CONSENSUS, CORRUPTION, LEASE, MEMBER, MVCC, NODE, OFFLINE, READS,
    REPLICA, REQUEST, WAL, WATCH,
};

/// A property ID, a text that the violation's message must contain, the phase that produces the
/// checked behavior, and the modules that run in that phase.
type Row = (&'static str, &'static str, &'static str, &'static [Module]);

/// The first matching row applies.
#[rustfmt::skip]
const ROWS: &[Row] = &[
    // The replica reports which writes are durable, and recovers the vote.
    ("raft.election-safety", "", "Raft step", &[CONSENSUS, REPLICA]),
    ("raft.one-vote", "", "Raft step", &[CONSENSUS, REPLICA]),
    ("raft.leader-completeness", "", "Raft step", &[CONSENSUS, REPLICA]),
    ("raft.committed-immutable", "", "Raft step", &[CONSENSUS, REPLICA]),
    ("raft.committed-on-quorum", "", "Raft step", &[CONSENSUS, REPLICA]),
    ("raft.promise", "", "Raft step", &[CONSENSUS, REPLICA]),
    ("durable.ack", "", "Raft step", &[CONSENSUS, REPLICA]),
    // A leader reads old entries back from its WAL.
    ("raft.log-matching", "", "Raft step", &[CONSENSUS, WAL]),
    ("raft.own-term", "", "Raft step", &[CONSENSUS]),
    ("raft.monotone", "", "Raft step", &[CONSENSUS, NODE]),
    ("raft.confirmed", "lease renewal", "lease renewal", &[CONSENSUS, NODE]),
    ("raft.confirmed", "", "read index", &[READS, CONSENSUS]),
    ("raft.conf-state", "a snapshot was sent", "snapshot transfer", &[CONSENSUS, CHECKPOINT]),
    ("raft.conf-state", "", "checkpoint write", &[CHECKPOINT, MEMBER]),
    ("raft.members", "", "checkpoint write", &[CHECKPOINT, MEMBER]),
    ("raft.purge-order", "", "WAL purge", &[CHECKPOINT, REPLICA]),
    ("raft.purged", "", "WAL purge", &[WAL, REPLICA]),
    ("members.intersection", "", "membership change", &[CONSENSUS, MEMBER]),
    ("members.urls", "", "membership change", &[MEMBER, APPLY]),
    ("members.promotion", "", "learner promotion", &[NODE, CONSENSUS]),
    ("members.strict", "", "membership change", &[MEMBER]),
    ("snapshot.rows", "", "checkpoint write", &[CHECKPOINT, MVCC]),
    ("snapshot.content", "unreadable", "checkpoint write or load", &[CHECKPOINT, MVCC]),
    ("snapshot.content", "a backup from", "checkpoint write", &[CHECKPOINT, MVCC]),
    // `apply` collects the metadata for a checkpoint.
    ("snapshot.content", "", "checkpoint write", &[CHECKPOINT, APPLY]),
    ("snapshot.discarded", "", "snapshot install", &[CHECKPOINT, REPLICA]),
    ("auth.stored", "", "checkpoint write", &[CHECKPOINT]),
    ("state.revision", "restoring a checkpoint", "checkpoint write or load", &[CHECKPOINT, MVCC]),
    ("state.content", "restoring a checkpoint", "checkpoint write or load", &[CHECKPOINT, MVCC]),
    ("state.content", "HashKV", "HashKV", &[MVCC]),
    ("state.content", "", "compression", &[MVCC, REPLICA]),
    ("durable.recovered", "are inconsistent", "recovery", &[]),
    ("durable.recovered", "snap", "recovery", &[CHECKPOINT, REPLICA]),
    ("durable.recovered", "cannot start", "recovery", &[WAL, REPLICA]),
    ("durable.recovered", "lost", "recovery", &[WAL, REPLICA]),
    ("durable.platter", "", "WAL write", &[WAL, REPLICA]),
    ("durable.copied", "", "WAL read", &[WAL, REPLICA]),
    ("linearizable.read", "served from old data", "read index", &[READS, CONSENSUS]),
    ("linearizable.read", "returned the wrong result", "read path", &[MVCC]),
    ("serializable.read", "returned the wrong result", "read path", &[MVCC]),
    // A watch reads events, previous values and the compact revision from the store.
    ("watch.delivery", "", "watch delivery", &[WATCH, MVCC]),
    ("watch.compacted", "", "watch delivery", &[WATCH, MVCC]),
    ("watch.progress", "", "watch delivery", &[WATCH]),
    // The node announces each new revision.
    ("watch.live", "", "watch delivery", &[WATCH, NODE]),
    ("lease.never-early", "", "lease timer", &[LEASE, NODE]),
    ("lease.ends", "", "lease timer", &[LEASE, NODE]),
    ("lease.noted", "", "lease timer", &[LEASE]),
    ("lease.renewal", "", "lease renewal", &[LEASE]),
    ("lease.known", "when the request arrived", "lease query", &[LEASE, READS]),
    ("lease.known", "", "lease query", &[LEASE]),
    ("converge.equal", "lists the leases", "lease query", &[LEASE]),
    ("auth.decision", "", "permission check", &[AUTH]),
    ("quota.refused", "reports a database size", "size accounting", &[MVCC]),
    ("quota.refused", "", "quota check", &[APPLY, REQUEST]),
    ("corruption.no-false-alarm", "", "corruption check", &[CORRUPTION, MVCC]),
    ("corruption.found", "", "corruption check", &[CORRUPTION, MVCC]),
    ("corruption.member", "", "corruption check", &[CORRUPTION]),
    ("corruption.start", "", "corruption check", &[CORRUPTION]),
    ("corruption.asked", "", "corruption check", &[CORRUPTION]),
    ("corruption.refusal", "", "alarm handling", &[APPLY, NODE]),
    ("recover.kept", "", "quorum recovery", &[OFFLINE]),
    ("recover.apart", "", "quorum recovery", &[OFFLINE]),
    ("contract.answer", "", "request handling", &[NODE, APPLY]),
    ("contract.patience", "", "request timeout", &[NODE]),
    ("contract.once", "", "proposal", &[NODE, CONSENSUS]),
    ("contract.id", "", "request ID generation", &[REQUEST, NODE]),
    ("contract.output", "member/snap", "snapshot install", &[CHECKPOINT, REPLICA]),
    ("contract.output", "WAL write", "Raft step", &[CONSENSUS, NODE]),
];

/// Returns the phase and the modules that can cause this violation of `property` if all stored
/// state is correct.
pub(crate) fn by_elimination(
    property: &str,
    message: &str,
) -> Option<(&'static str, &'static [Module])> {
    let mut rows = ROWS.iter();
    let (.., phase, modules) = rows.find(|row| row.0 == property && message.contains(row.1))?;
    (!modules.is_empty()).then_some((phase, modules))
}

/// Returns the source paths of the module that most directly implements `property`, if there is
/// one. The result does not depend on any run, so it is no evidence for the cause of a failure.
pub fn source_paths(property: &str) -> &'static [&'static str] {
    let row = ROWS.iter().rfind(|row| row.0 == property);
    let module = row.and_then(|(.., modules)| modules.first());
    module.map_or(&[], |it| it.paths())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Property;

    #[test]
    fn every_row_is_reachable_and_names_at_most_two_modules() {
        for (number, (property, text, _, modules)) in ROWS.iter().enumerate() {
            assert!(Property::find(property).is_some(), "{property}");
            assert!(modules.len() <= 2, "{property}");
            let hides = |row: &Row| row.0 == *property && text.contains(row.1);
            assert!(!ROWS[..number].iter().any(hides), "{property}: {text}");
        }
    }

    #[test]
    fn an_unlisted_property_or_message_names_no_module() {
        assert_eq!(by_elimination("watch.something-new", ""), None);
        assert_eq!(by_elimination("linearizable.read", "a new message"), None);
    }
}
