//! Chooses the headline of a failure from its evidence.
//!
//! One property can be violated in several ways, and a headline must claim no more than the message
//! shows. Property IDs are released and cannot be split, so the message selects the name. If a new
//! message does not fit its property's own anomaly name, add a row here.

use super::Property;

/// Rows of (property, phrase in the message, anomaly). The first matching row wins.
#[rustfmt::skip]
const ANOMALIES: &[(&str, &str, &str)] = &[
    ("raft.confirmed", "a lease renewal", "Lease renewal without quorum confirmation"),
    ("raft.confirmed", "no quorum had confirmed", "Read without quorum confirmation"),
    ("raft.confirmed", "without confirmation from a quorum", "Read without quorum confirmation"),
    ("raft.monotone", "committed past the end", "Commit index beyond the log"),
    ("raft.monotone", "applied entries that are not committed", "Uncommitted entry applied"),
    ("members.urls", "without giving its transport", "Missing peer list"),
    ("members.urls", "was parsed wrongly", "Wrong peer URL validation"),
    ("members.urls", "a URL update had the wrong", "Wrong peer URL validation"),
    ("raft.purge-order", "has only applied up to", "Checkpoint ahead of the applied index"),
    ("raft.purge-order", "recorded a snapshot at", "WAL refers to a missing checkpoint"),
    ("snapshot.content", "failed before it was complete", "Failed snapshot download"),
    ("snapshot.content", "computed the wrong data hash", "Wrong data hash"),
    ("snapshot.content", "unreadable checkpoint", "Unreadable checkpoint"),
    ("durable.ack", "is missing from the Raft log", "Lost write"),
    ("durable.recovered", "reported damage on an intact disk", "False damage report"),
    ("durable.recovered", "cannot start from its data", "Member cannot start"),
    ("durable.recovered", "exited on a WAL error", "Unexpected exit"),
    ("durable.recovered", "a member accepted a damaged", "Undetected file damage"),
    ("durable.recovered", "a refused data directory was", "Rejected data directory modified"),
    ("durable.recovered", "recovered an altered log entry", "Corrupt log entry recovered"),
    ("durable.recovered", "has only committed up to", "Checkpoint ahead of the commit index"),
    ("durable.recovered", "a synced log entry", "Data loss on restart"),
    ("durable.recovered", "its term or vote", "Data loss on restart"),
    ("durable.copied", "copies of its WAL", "Wrong number of WAL copies"),
    ("state.content", "rejected HashKV", "Failed HashKV"),
    ("state.content", "cannot hash its intact", "Failed HashKV"),
    ("state.content", "computed HashKV", "HashKV mismatch"),
    ("linearizable.write", "does not match the result", "Wrong write response"),
    ("linearizable.write", "an old entry was reported", "Wrong write response"),
    ("linearizable.read", "served from old data", "Stale read"),
    ("linearizable.read", "saw uncommitted data", "Dirty read"),
    ("linearizable.read", "returned the wrong result", "Wrong read result"),
    ("linearizable.read", "a streamed range response", "Wrong or failed range response"),
    ("serializable.read", "a streamed range response", "Wrong or failed range response"),
    ("linearizable.history", "that matches the committed log", "Linearizability checkers disagree"),
    ("linearizable.history", "contradicts the committed log", "History contradicts the Raft log"),
    ("watch.delivery", "fragment is too large", "Oversized watch fragment"),
    ("watch.delivery", "was split across responses", "Revision split across watch responses"),
    ("watch.delivery", "header is behind", "Wrong watch response header"),
    ("watch.delivery", "has no such watch", "Wrong watch ID"),
    ("watch.delivery", "watch admission failed", "Wrong watch admission"),
    ("watch.delivery", "unexpectedly canceled", "Spurious watch cancellation"),
    ("watch.delivery", "canceled unexpectedly", "Spurious watch cancellation"),
    ("watch.delivery", "canceled without a request", "Spurious watch cancellation"),
    ("lease.never-early", "timer is too short", "Lease timer too short"),
    ("lease.never-early", "undid the renewal", "Lost lease renewal"),
    ("lease.renewal", "was never granted", "Response for an unknown lease"),
    ("lease.renewal", "a response reported a TTL", "Wrong lease TTL"),
    ("lease.keys", "wrong keys attached", "Wrong keys attached to a lease"),
    ("lease.keys", "wrong keys after revoking", "Wrong keys after a lease revocation"),
    ("lock.exclusive", "was ahead of it", "Lock acquired out of turn"),
    ("lock.exclusive", "no key was queued", "Lock acquired without its key"),
    ("converge.equal", "lists the leases", "Wrong lease list"),
    ("converge.equal", "no member has entry", "Gap in the Raft log"),
    ("converge.images", "has no checkpoint on", "Missing checkpoint"),
    ("converge.live", "the run did not finish within", "Simulation event limit reached"),
    ("converge.live", "has not repaired a file", "Unrepaired file damage"),
    ("converge.live", "did not both reject writes", "Wrong behavior under a CORRUPT alarm"),
    ("auth.decision", "holds other users or roles", "Auth state divergence"),
    ("recover.kept", "salvage", "Data loss in salvage"),
    ("recover.kept", "lost committed writes", "Data loss in --force-new-cluster"),
    ("recover.kept", "from etcd", "Wrong migration from etcd"),
    ("recover.works", "in a drill on a copy", "Failed operation on a copied data directory"),
    ("corruption.refusal", "reports the alarms", "Wrong alarm list"),
    ("quota.refused", "reports a database size", "Database size underestimated"),
    ("contract.patience", "still holds a proposal", "Proposal batched for too long"),
    ("contract.error", "in a drill on a copy", "Wrong result of an administrative request"),
    ("contract.output", "stopped unexpectedly", "Unexpected exit"),
    ("contract.output", "overtake an earlier proposal", "Reordered requests"),
    ("recover.works", "it is refused", "Safe recovery refused"),
    ("recover.works", "to a stopped member", "Wrong recovery advice"),
    ("backup.kept", "of another cluster wrote", "Backup of another cluster deleted"),
    ("backup.kept", "number of the copy's objects", "Wrong number of backup objects"),
    ("backup.content", "although no fault hit", "Failed restore"),
    ("backup.offered", "does not return the latest state", "Latest state not restorable"),
    ("backup.timeline", "timelines, expected", "Wrong number of backup timelines"),
    ("backup.live", "the final upload", "Slow final backup upload"),
    ("repair.new-id", "has not added", "Join under an unknown ID"),
    ("repair.completes", "exited instead of repairing", "Exit instead of a repair"),
    ("majority.progress", "has not responded", "Slow request in a healthy majority"),
];

impl Property {
    /// Returns the name of the anomaly that `message`, a violation of this property, shows.
    pub fn anomaly_of(&self, message: &str) -> &'static str {
        let row = ANOMALIES
            .iter()
            .find(|(id, phrase, _)| *id == self.id() && message.contains(phrase));
        row.map_or(self.anomaly(), |(.., anomaly)| anomaly)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn data_loss_is_claimed_only_if_data_was_lost() {
        let name = |message| {
            Property::find("durable.recovered")
                .unwrap()
                .anomaly_of(message)
        };
        assert_eq!(name("m1 lost a synced log entry"), "Data loss on restart");
        assert_eq!(
            name("m1 reported damage on an intact disk"),
            "False damage report"
        );
        assert_eq!(name("a new message"), "Wrong recovery from disk");
    }

    /// Concatenates the other Rust sources under `path`, with continued string literals joined.
    fn sources(path: &Path) -> String {
        if let Ok(entries) = fs::read_dir(path) {
            return entries.map(|it| sources(&it.unwrap().path())).collect();
        }
        if path.extension() != Some("rs".as_ref()) || path.ends_with("anomalies.rs") {
            return String::new();
        }
        fs::read_to_string(path)
            .unwrap()
            .split("\\\n")
            .map(str::trim_start)
            .collect()
    }

    #[test]
    fn every_row_matches_a_property_and_a_message() {
        let sources = sources(env!("CARGO_MANIFEST_DIR").as_ref());
        for (id, phrase, _) in ANOMALIES {
            assert!(Property::find(id).is_some(), "{id}");
            assert!(sources.contains(phrase), "no message says {phrase:?}");
        }
    }
}
