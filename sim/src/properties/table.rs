//! The ID, anomaly name and description of each property.

use super::Property;

const fn property(id: &'static str, anomaly: &'static str, description: &'static str) -> Property {
    Property {
        id,
        anomaly,
        description,
    }
}

/// Every property that the simulator checks.
pub const PROPERTIES: &[Property] = &[
    property(
        "raft.election-safety",
        "Split brain",
        "At most one leader is elected in each term (Raft paper, figure 3).",
    ),
    property(
        "raft.one-vote",
        "Double vote",
        "A member votes for at most one candidate per term, even across restarts.",
    ),
    property(
        "raft.log-matching",
        "Log mismatch",
        "If two logs have an entry with the same index and term, they are identical up to and including that entry.",
    ),
    property(
        "raft.leader-completeness",
        "Leader missing a committed entry",
        "A leader's log contains every entry that was committed in an earlier term.",
    ),
    property(
        "raft.committed-immutable",
        "Committed entry overwritten",
        "No member replaces a committed entry or commits a different entry at the same index.",
    ),
    property(
        "raft.committed-on-quorum",
        "Commit without quorum",
        "An entry is committed only after a quorum of voters has synced it to disk.",
    ),
    property(
        "raft.own-term",
        "Unsafe commit of an earlier term",
        "A leader commits entries by counting replicas only if they are from its own term (Raft paper, section 5.4.2).",
    ),
    property(
        "raft.confirmed",
        "Stale read",
        "A linearizable read or lease renewal is served only after a quorum has confirmed the leader since the request arrived.",
    ),
    property(
        "raft.monotone",
        "Raft state regression",
        "A member restarts in its synced term, its term, commit index and applied index never decrease while it runs, and it applies only committed entries from its log.",
    ),
    property(
        "raft.promise",
        "Acknowledgment before fsync",
        "A member syncs a vote or log entries to disk before it sends the vote or acknowledges the entries.",
    ),
    property(
        "raft.members",
        "Membership divergence",
        "Each member's list of voters and learners matches the committed log at its applied index.",
    ),
    property(
        "raft.conf-state",
        "Raft configuration divergence",
        "The configuration that Raft uses for quorums matches the committed log at the applied index and is never joint.",
    ),
    property(
        "members.intersection",
        "Unsafe membership change",
        "Membership changes happen one at a time, and every quorum before a change overlaps every quorum after it.",
    ),
    property(
        "members.urls",
        "Peer URL divergence",
        "The peer URLs that a member stores and connects to match the committed log at its applied index.",
    ),
    property(
        "members.promotion",
        "Premature learner promotion",
        "A learner is promoted only after it has synced at least 90% of the leader's log.",
    ),
    property(
        "members.strict",
        "Wrong reconfiguration check",
        "The strict reconfiguration check rejects a membership change if, and only if, too few voters are started or connected to form a quorum afterward.",
    ),
    property(
        "raft.purge-order",
        "Unsafe log truncation",
        "A member purges only log entries that its checkpoint covers, and a checkpoint covers only entries that the member has applied and synced.",
    ),
    property(
        "raft.purged",
        "Wrong WAL retention",
        "A WAL purge removes every segment that is no longer needed and keeps every segment that is.",
    ),
    property(
        "snapshot.content",
        "Inconsistent snapshot",
        "A checkpoint or snapshot contains exactly the state that the committed log produces at its index.",
    ),
    property(
        "snapshot.rows",
        "Wrong history in snapshot",
        "A checkpoint or snapshot contains exactly the key revisions that compaction has not removed.",
    ),
    property(
        "snapshot.discarded",
        "Leaked snapshot file",
        "After all faults end, no member keeps a snapshot file that it received but did not install.",
    ),
    property(
        "durable.ack",
        "Write acknowledged before durable",
        "A write is acknowledged to the client only after a quorum of voters has synced it to disk.",
    ),
    property(
        "durable.recovered",
        "Wrong recovery from disk",
        "A member that restarts recovers everything that it had synced to disk, unchanged.",
    ),
    property(
        "durable.platter",
        "Synced data not durable",
        "Everything that the WAL reports as synced would survive an immediate power loss.",
    ),
    property(
        "durable.copied",
        "Inconsistent WAL copy",
        "A copy of a member's WAL contains the entries as they were written, without gaps.",
    ),
    property(
        "state.revision",
        "Revision divergence",
        "A member's revision and compact revision match the committed log at its applied index.",
    ),
    property(
        "state.content",
        "Data inconsistency",
        "A member's keys, history, leases, alarms and member attributes match the reference model, and HashKV is the same on all members.",
    ),
    property(
        "linearizable.write",
        "Lost or misreported write",
        "An acknowledged write is committed after the request arrived, and its response matches the reference model.",
    ),
    property(
        "linearizable.read",
        "Stale or incorrect read",
        "A linearizable read reflects every write that was committed before the request arrived, and only committed writes.",
    ),
    property(
        "linearizable.history",
        "Non-linearizable history",
        "The history that clients observed is linearizable, and the black-box checker agrees with the committed log.",
    ),
    property(
        "serializable.read",
        "Inconsistent serializable read",
        "A serializable read matches the reference model at the member's revision, and that revision never decreases.",
    ),
    property(
        "watch.delivery",
        "Missed or wrong watch event",
        "A watch delivers every matching event exactly once, in revision order, and no other events.",
    ),
    property(
        "watch.progress",
        "Wrong watch progress notification",
        "A progress notification is never ahead of an undelivered event or behind the watch's position.",
    ),
    property(
        "watch.compacted",
        "Spurious watch cancellation",
        "A watch is canceled as compacted only if the next revision that it needs is below the compact revision.",
    ),
    property(
        "watch.live",
        "Stalled watch",
        "After all faults end, every watch receives all of its remaining events.",
    ),
    property(
        "lease.never-early",
        "Early lease expiry",
        "A lease lasts at least its TTL after the last acknowledged grant or renewal, measured on the fastest clock.",
    ),
    property(
        "lease.ends",
        "Late lease expiry",
        "After all faults end, every lease that is not renewed expires within a bounded time.",
    ),
    property(
        "lease.renewal",
        "Invalid lease renewal",
        "A renewal succeeds only for a lease that still exists, and it returns the granted TTL.",
    ),
    property(
        "lease.noted",
        "Unexpected lease checkpoint",
        "Lease checkpoints are written to the Raft log only if lease checkpointing is enabled.",
    ),
    property(
        "lease.known",
        "Wrong lease information",
        "A lease query reports the leases that existed when it arrived, with the correct keys and TTL, and none that were already gone.",
    ),
    property(
        "lease.keys",
        "Non-atomic lease revocation",
        "Revoking a lease deletes all of its keys in one revision that changes nothing else.",
    ),
    property(
        "lock.exclusive",
        "Mutual exclusion violation",
        "Only the client whose key has the lowest create revision holds a lock or leads an election.",
    ),
    property(
        "lock.own-key",
        "Lock acquired without its key",
        "A client's own key exists at the revision at which it acquires a lock or wins an election.",
    ),
    property(
        "converge.equal",
        "Replica divergence",
        "After all faults end, all members reach the same state.",
    ),
    property(
        "converge.images",
        "Checkpoint divergence",
        "After all faults end, all members write byte-identical checkpoints at the same index.",
    ),
    property(
        "converge.released",
        "Resource leak",
        "After the cluster converges, every member releases its requests, pins, tasks and replaced files.",
    ),
    property(
        "converge.live",
        "Liveness failure",
        "After all faults end, the cluster serves writes and reads within a bounded time.",
    ),
    property(
        "auth.decision",
        "Wrong authorization decision",
        "A member allows or denies each request by etcd's rules, using the users and roles at its applied index.",
    ),
    property(
        "auth.stored",
        "Wrong auth data in snapshot",
        "A checkpoint or snapshot contains the users and roles that existed at its index.",
    ),
    property(
        "contract.answer",
        "Invalid response",
        "Each request receives at most one response, and the response matches the type of the request.",
    ),
    property(
        "backup.kept",
        "Lost backup",
        "A state that a leader reported as backed up stays restorable for the retention period, and no other cluster deletes it.",
    ),
    property(
        "backup.content",
        "Corrupt backup",
        "Every uploaded object is readable, and holds the committed entries and the revision that its name gives.",
    ),
    property(
        "backup.timestamps",
        "Wrong backup timestamp",
        "A backup dates no entry earlier than it was applied, apart from clock skew.",
    ),
    property(
        "backup.restore",
        "Wrong restore result",
        "A restore returns the state of the requested revision or time, or fails if an object is missing or damaged.",
    ),
    property(
        "backup.offered",
        "Unrestorable backup",
        "The latest state, and every revision and time that a listing offers, can be restored.",
    ),
    property(
        "backup.timeline",
        "Forked backup timeline",
        "A leader starts a timeline only if it cannot continue one, and only while it still leads.",
    ),
    property(
        "backup.alarms",
        "Wrong backup alarm",
        "A leader reports lag, conflicts and lost objects while they exist, and only then.",
    ),
    property(
        "backup.live",
        "Stalled backup",
        "Once the faults end, the backup catches up, takes snapshots and replaces lost objects.",
    ),
    property(
        "backup.retention",
        "Backup storage leak",
        "Expired backup objects are deleted.",
    ),
    property(
        "recover.tools",
        "Wrong result of an offline tool",
        "Offline replay, status, restore and defragmentation keep the state, also across a power loss, and reject damaged input.",
    ),
    property(
        "recover.kept",
        "Wrong result of a recovery or migration",
        "A member that is recovered after quorum loss keeps every entry that it knew was committed, and its state matches the log.",
    ),
    property(
        "recover.apart",
        "Unsafe quorum recovery",
        "Quorum recovery is rejected while another member may still be serving, and it reuses no ID from the old cluster.",
    ),
    property(
        "recover.works",
        "Failed recovery or restore",
        "A recovered cluster accepts a write within two minutes, at a revision that the old cluster never reached.",
    ),
    property(
        "repair.new-id",
        "Amnesia",
        "A member that has lost its state never runs Raft under its old ID.",
    ),
    property(
        "repair.one-cluster",
        "Second cluster",
        "No member bootstraps while a peer that it knows has data, and a second cluster stops once the first reaches it.",
    ),
    property(
        "repair.justified",
        "Needless rejoin",
        "A member gives up its data only if a fault has damaged it, or its WAL leaves no space for a checkpoint.",
    ),
    property(
        "repair.quorum",
        "Repair without a quorum",
        "A member is replaced, or exits because of a damaged value, only while the others form a quorum.",
    ),
    property(
        "repair.last-copy",
        "Data discarded without a quorum",
        "A member sets its files aside only after it has reached a leader with a quorum, and keeps them while they fit.",
    ),
    property(
        "repair.source",
        "Spread of corruption",
        "A leader with corrupt data that no quorum shares replaces no member.",
    ),
    property(
        "repair.eviction",
        "Evicted member",
        "A rejoin removes only a member that has given up its data.",
    ),
    property(
        "repair.one-at-a-time",
        "Concurrent rejoins",
        "No member is replaced while another one is rejoining.",
    ),
    property(
        "repair.stays-out",
        "Zombie member",
        "A duplicate process, or a member that the operator removed, gets no place in the cluster.",
    ),
    property(
        "repair.old-files",
        "Old files leaked",
        "A member keeps the files of at most one rejoin.",
    ),
    property(
        "repair.detects",
        "Undetected damage",
        "The scrubber reports any damage to a checkpoint or closed WAL segment that recovery would reject.",
    ),
    property(
        "repair.completes",
        "Unfinished repair",
        "If a quorum has its data, all members return without an operator and stop using damaged files.",
    ),
    property(
        "majority.leader",
        "Disrupted majority",
        "A leader that a healthy majority follows stays leader, whatever happens to the other members.",
    ),
    property(
        "majority.election",
        "No leader despite a healthy majority",
        "A healthy majority elects a leader, whatever has happened before and happens to the other members.",
    ),
    property(
        "majority.progress",
        "Stalled majority",
        "A healthy majority responds to reads, writes and lease renewals, whatever happens to the other members.",
    ),
    property(
        "majority.available",
        "Outage from a single fault",
        "With one faulty member or link, requests to the other members wait at most for one failover, and a slow disk delays no member.",
    ),
    property(
        "majority.stable",
        "Needless leadership transfer",
        "With at most one faulty member or link, leadership moves automatically only away from that fault, and at a limited rate.",
    ),
    property(
        "majority.condition",
        "Wrong health report",
        "A member of a healthy majority reports that it can serve, and an isolated member soon reports that it cannot.",
    ),
    property(
        "corruption.no-false-alarm",
        "False corruption alarm",
        "No corruption check reports damage and no member raises CORRUPT unless data was corrupted.",
    ),
    property(
        "corruption.member",
        "Wrong member blamed for corruption",
        "A CORRUPT alarm names the corrupted member, or no member if there is no majority.",
    ),
    property(
        "corruption.start",
        "Wrong initial corruption check",
        "The initial corruption check stops a member from starting if, and only if, a peer has a different hash for the same revisions.",
    ),
    property(
        "corruption.found",
        "Undetected corruption",
        "Corruption that a hash comparison can detect is reported within a bounded time.",
    ),
    property(
        "corruption.asked",
        "Misplaced corruption check",
        "Only the leader runs the full corruption check.",
    ),
    property(
        "corruption.refusal",
        "CORRUPT alarm not enforced",
        "While CORRUPT is raised, every member reports the alarm, rejects writes and still serves reads.",
    ),
    property(
        "quota.space",
        "Wrong NOSPACE handling",
        "Only a member over its quota, or short of disk space or memory, rejects writes for lack of space, and it then raises NOSPACE.",
    ),
    property(
        "space.exit",
        "Exit on a full disk",
        "A running member never exits because its disk is full, and a member whose data fits its volume can start.",
    ),
    property(
        "space.reaction",
        "Wrong reaction to a shortage",
        "A member delays writes and rejects them at the documented levels of memory pressure, and preallocates WAL segments while its volume has room.",
    ),
    property(
        "space.shortage",
        "Needless lack of space",
        "Every checkpoint fits, and a member is not full on a volume of 2.2 times its data plus a few WAL segments.",
    ),
    property(
        "quota.refused",
        "Quota not enforced",
        "A member never acknowledges a write that exceeds its quota, and it never underestimates its database size.",
    ),
    property(
        "contract.patience",
        "Missed request timeout",
        "Every request either completes or fails with a timeout error by its deadline.",
    ),
    property(
        "contract.once",
        "Duplicate write",
        "A request is committed to the Raft log at most once.",
    ),
    property(
        "contract.canceled",
        "Canceled write applied late",
        "A member does not propose a write after its client has canceled it.",
    ),
    property(
        "contract.id",
        "Request ID reuse",
        "A member never assigns a request ID that is already in its own log, even if its clock moves backward.",
    ),
    property(
        "contract.error",
        "Unexpected error",
        "A request fails only with an error that is valid for its type and for the state of the cluster.",
    ),
    property(
        "contract.retention",
        "Wrong auto-compaction",
        "Auto-compaction keeps the configured period or number of revisions, and not much more.",
    ),
    property(
        "contract.output",
        "Core output contract violation",
        "The core honors its contract with the server: WAL writes are consecutive, the snapshots that it sends are readable, and it never stops without cause.",
    ),
    property(
        "timely.leader",
        "Unstable leadership",
        "In a healthy cluster, the leader does not step down and no member starts an election.",
    ),
    property(
        "timely.apply",
        "Replication lag",
        "In a healthy cluster, every member applies a committed entry without waiting for a heartbeat or another write.",
    ),
    property(
        "timely.request",
        "Slow request",
        "In a healthy cluster, a request completes without waiting for a heartbeat, a retry or another request.",
    ),
    property(
        "timely.watch",
        "Delayed watch event",
        "A member offers a watch its events as soon as it has applied them.",
    ),
    property(
        "timely.progress",
        "Missed or mistimed progress notification",
        "A synced watch receives current progress notifications on request, and periodically if it enabled them.",
    ),
    property(
        "timely.lease",
        "Mistimed lease expiry or checkpoint",
        "In a healthy cluster, a lease is revoked as soon as it expires, and a long lease is checkpointed at the configured interval.",
    ),
    property(
        "timely.checkpoint",
        "Mistimed checkpoint",
        "A member starts a checkpoint when its log is long enough or its oldest unsaved change is old enough, and not earlier without cause.",
    ),
    property(
        "timely.purge",
        "Mistimed WAL purge",
        "A finished checkpoint releases the WAL entries that it covers, except those that follow a recently sent snapshot.",
    ),
    property(
        "timely.hash-check",
        "Mistimed corruption check",
        "Once per configured interval, the leader compares all data, and the newest compaction of which it has an unverified hash.",
    ),
    property(
        "timely.policy",
        "Mistimed automatic action",
        "The leader promotes a learner, removes a dead voter or leaves a slow disk no earlier and not much later than configured.",
    ),
    property(
        "timely.lifecycle",
        "Mistimed member startup or exit",
        "A member of a healthy cluster publishes its name and client URLs promptly, and a removed member exits one second after it applies its removal.",
    ),
    property(
        "token.changes",
        "Wrong auth token change",
        "A member issues and invalidates auth tokens exactly as its new entries require, also when a snapshot replaces those entries.",
    ),
];
