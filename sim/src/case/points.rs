//! Coverage points, also known as "sometimes" assertions. A point is a situation, such as a leader
//! change, that at least one run must reach. Passing runs prove nothing about a situation that
//! never occurred.
//!
//! The simulator counts how often each situation occurs. A scenario file can list points by name.
//! Each listed point must then be reached with at least one of the scenario's seeds.

use std::collections::BTreeMap;

/// A coverage point: a situation whose occurrences the simulator counts. A scenario file can
/// require that the situation occurs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The point's name in scenario files.
    pub name: &'static str,
    /// A description of the situation, for reports.
    pub meaning: &'static str,
    /// The name of the counter that records how often this situation occurred in a run.
    pub count: &'static str,
}

const fn point(name: &'static str, count: &'static str, meaning: &'static str) -> Point {
    Point {
        name,
        meaning,
        count,
    }
}

/// All coverage points. A coverage point is a situation that the simulator counts, such as a leader
/// change. A scenario file can require that the situation occurs in at least one of the scenario's
/// runs.
#[rustfmt::skip]
pub const POINTS: &[Point] = &[
    point("backup.restored", "promise: kept",
        "a state that was reported as backed up was restored"),
    point("backup.timeline", "backup timeline chosen",
        "a leader started or resumed a backup timeline"),
    point("backup.conflict", "notice: conflict", "a leader found the backup of another cluster"),
    point("backup.script", "backup script finished", "a backup script ran to its end"),
    point("leader.elected", "Raft leader elected", "a member became leader"),
    point("leader.changed", "leader changed", "leadership moved from one member to another"),
    point("leader.two", "deposed leader still acting as leader",
        "a deposed leader still acted as leader after a new one was elected"),
    point("leader.transferred", "leader transfer", "a leadership transfer was requested"),
    point("adaptive.election", "early election", "a follower campaigned because its leader exited"),
    point("adaptive.retry", "write proposed again", "a write was retried after a leader change"),
    point("request.canceled", "write canceled", "a client canceled a pending write"),
    point("adaptive.bypass", "entries applied before the local fsync",
        "a member applied committed entries that its own disk lacked"),
    point("adaptive.move", "leadership moved to a healthier member",
        "a leader started a transfer because a peer was healthier"),
    point("adaptive.unavailable", "member reported that it cannot serve",
        "a member reported that clients should go elsewhere"),
    point("vote.refused", "vote rejected", "a vote request was rejected"),
    point("pre-vote.refused", "pre-vote rejected", "a pre-vote request was rejected"),
    point("log.overwritten", "entries overwritten",
        "a member overwrote log entries with those of a newer leader"),
    point("log.old-term-committed", "entries of an earlier term committed",
        "a leader committed an entry from an earlier term"),
    point("log.old-entries-read", "log entries read from disk for a lagging follower",
        "entries were read back from the WAL for a lagging follower"),
    point("append.refused", "append rejected",
        "a follower rejected an append because its log did not match"),
    point("member.restarted", "restart", "a member restarted from its data directory"),
    point("member.refused-damage", "start refused: damaged disk",
        "a member refused to start from a corrupted disk"),
    point("borrowed.rotted", "file-backed value corrupted",
        "a file-backed value was corrupted while its member was running"),
    point("borrowed.refused", "corrupt file-backed value detected",
        "a member read a corrupted file-backed value, and requested a copy"),
    point("value.repaired", "damaged value repaired",
        "a member repaired a corrupted file-backed value without a restart"),
    point("member.stopped-by-disk", "member exited: disk error",
        "a member exited after a disk error"),
    point("member.stopped-by-damage", "member exited: corrupt data on disk",
        "a running member found a corrupted file that holds its only copy of a value, and exited"),
    point("member.found-damage", "damage found while running",
        "a member found a corrupted checkpoint or WAL segment, and began to repair it"),
    point("member.replaced", "member replaced",
        "a replacement member was added and promoted to voter"),
    point("policy.promoted", "promotes a learner",
        "a leader promoted a learner automatically"),
    point("policy.removed", "removes a lost member",
        "a leader removed a lost member automatically"),
    point("policy.left-slow-disk", "transfers leadership because its disk is slow",
        "a leader with a slow disk transferred leadership automatically"),
    point("power.lost", "power lost", "a machine lost power"),
    point("power.lost-within-operation", "power lost during disk I/O",
        "a machine lost power during a disk operation"),
    point("space.delayed", "entries delayed for space",
        "a member delayed entries until it had freed space"),
    point("space.waited", "WAL waited for space", "a WAL write waited on a full disk"),
    point("space.freed", "optional files deleted", "a member deleted optional files to free space"),
    point("space.full", "member became full", "a member ran short of disk space or memory"),
    point("space.aside", "full member stepped aside", "a full member stopped storing entries"),
    point("space.recovered", "alarm ended with its shortage",
        "a member cleared its own NOSPACE alarm"),
    point("disk.full", "disk write failed: disk full",
        "a disk operation failed because the disk was full"),
    point("disk.stalled", "disk stalled", "an fsync stalled"),
    point("read.conditions-alone", "transaction without operations",
        "a transaction without operations was served"),
    point("disk.sync-failed", "fsync failed", "an fsync failed"),
    point("disk.torn", "sector torn", "a power loss left a torn sector"),
    point("disk.rotted", "sector corrupted by bit rot", "a sector was corrupted by bit rot"),
    point("disk.write-lost", "disk write lost",
        "a disk reported a sector as synced but never stored it"),
    point("disk.write-misdirected", "disk write misdirected",
        "a disk stored a sector at the wrong offset"),
    point("disk.repaired", "disk repaired", "a corrupted disk was repaired"),
    point("wal.torn-tail", "torn WAL tail truncated",
        "a restarting member truncated a torn WAL tail"),
    point("wal.segment-prepared", "WAL segment preallocated", "a WAL segment was preallocated"),
    point("backup.taken", "backup completed", "a client received a complete backup"),
    point("backup.compacted", "compaction during a backup",
        "a compaction started while a backup was being sent"),
    point("checkpoint.written", "checkpoint written", "a member wrote a checkpoint"),
    point("snapshot.sent", "snapshot sent", "a leader sent a snapshot to a lagging follower"),
    point("snapshot.installed", "snapshot installed",
        "a follower installed a snapshot from the leader"),
    point("snapshot.twice", "snapshot installed again", "a member installed a second snapshot"),
    point("snapshot.refused", "damaged snapshot rejected",
        "the sender or the receiver of a corrupted snapshot rejected it"),
    point("snapshot.watched", "snapshot installed on a member with watches",
        "a member with active watches installed a snapshot"),
    point("run.healthy", "run with a healthy period",
        "the cluster had a healthy period, in which timeliness is checked (counted once per run)"),
    point("run.snapshots", "run with a snapshot install during faults",
        "a snapshot was installed during fault injection (counted once per run)"),
    point("run.changes", "run with a membership change during faults",
        "the membership changed during fault injection (counted once per run)"),
    point("net.lost", "message lost", "a message was dropped"),
    point("net.cut", "message lost in a partition", "a message was dropped by a partition"),
    point("net.held", "message held until a partition healed",
        "a message was held by a partition and delivered when it healed"),
    point("net.repeated", "message duplicated", "a message was duplicated"),
    point("net.overtaken", "message reordered", "a message was delivered out of order"),
    point("net.refused", "message dropped: send queue full",
        "a message was dropped because the send queue was full"),
    point("net.reset", "message lost in a connection reset",
        "a message was dropped by a connection reset"),
    point("net.slowed", "message delayed on a slow link", "a message was delayed by a slow link"),
    point("net.waited", "message waited for bandwidth",
        "a message was delayed by a bandwidth limit"),
    point("request.refused", "request returned an error", "a request failed with an error"),
    point("request.abandoned", "client operation with unknown outcome",
        "a client timed out without learning the outcome of its request"),
    point("txn.failed", "txn compare was false", "a transaction's comparisons failed"),
    point("txn.succeeded", "txn compare was true", "a transaction's comparisons succeeded"),
    point("txn.compacted", "txn rejected: revision compacted",
        "a transaction failed because it read a compacted revision"),
    point("read.compacted", "read rejected: revision compacted",
        "a read at a specific revision was rejected, for example as compacted"),
    point("compaction.done", "compaction done", "a compaction was applied"),
    point("lease.granted", "lease granted", "a lease was granted"),
    point("lease.revoked", "lease revoked", "a client revoked a lease"),
    point("lease.renewed", "lease renewed", "a lease was renewed"),
    point("lease.expired", "lease expired", "a lease expired"),
    point("lease.not-renewed", "lease renewal after expiry",
        "a renewal failed because the lease no longer existed"),
    point("auth.changed", "users or roles changed",
        "a user or role was changed, or auth was enabled or disabled"),
    point("auth.denied", "request rejected: permission denied",
        "a request failed with permission denied"),
    point("auth.nobody", "unauthenticated request denied",
        "an anonymous request was rejected while auth was enabled"),
    point("auth.old-revision", "request rejected: old auth revision",
        "a request was rejected because its auth revision was out of date"),
    point("lock.taken", "lock acquired", "a client acquired a lock"),
    point("lock.handed-over", "lock changed owner across a leader change",
        "a lock passed from one client to another under a new leader"),
    point("election.won", "client won an election", "a client won an election"),
    point("election.proclaimed", "election leader proclaimed a value",
        "the winner of an election proclaimed a new value"),
    point("watch.compacted", "watch canceled: revision compacted",
        "a watch was canceled because its revision was compacted"),
    point("watch.resumed", "watch resumed",
        "a watch resumed from its last revision after reconnecting"),
    point("watch.from-the-past", "watch from a past revision",
        "a watch started at a past revision"),
    point("watch.below-compaction", "watch from below the compact revision",
        "a watch started below the compact revision"),
    point("watch.future", "watch from a future revision", "a watch started at a future revision"),
    point("condition.met", "fault trigger condition met",
        "a fault started or ended because its condition was met"),
    point("quota.refused", "request rejected: over quota",
        "a write was rejected because it would exceed the quota"),
    point("quota.done", "write applied but reported as over quota",
        "a write was applied over the quota, and its client received a no-space error"),
    point("quota.alarm", "alarm: NOSPACE", "the NOSPACE alarm was raised"),
    point("quota.recovered", "NOSPACE alarm cleared by the operator",
        "the operator freed space and disarmed the NOSPACE alarm"),
    point("corruption.altered", "altered-data", "a member's data was silently corrupted"),
    point("corruption.alarm", "alarm: CORRUPT", "the CORRUPT alarm was raised"),
    point("corruption.refused", "all writes rejected during a CORRUPT alarm",
        "every member rejected writes while CORRUPT was raised"),
    point("corruption.start-refused", "start refused: hash mismatch",
        "a member failed the initial corruption check and did not start"),
    point("corruption.compared", "HashKV response", "a member sent the hash of its data to a peer"),
    point("core.alone", "quorum made progress while the rest stayed faulty",
        "a quorum made progress while the other members stayed faulty"),
    point("cluster.excused", "liveness check skipped: too many damaged disks",
        "liveness was not required because too many disks were corrupted"),
    point("members.changed", "membership changed", "a member was added, promoted or removed"),
    point("members.resized", "cluster resized", "a resize reached its number of voters"),
    point("members.one", "cluster shrank to one voter", "the cluster shrank to one voter"),
    point("members.even", "even number of voters reached",
        "a change left an even number of voters"),
    point("members.seven", "cluster grew to seven voters", "the cluster grew to seven voters"),
    point("members.learners", "several learners at once", "the cluster had more than one learner"),
    point("members.concurrent", "concurrent membership changes requested",
        "a membership change was requested while another was pending"),
    point("members.invalid", "invalid membership change requested",
        "an invalid membership change was requested"),
    point("leader.removal-requested", "leader asked to remove itself",
        "a leader received a request for its own removal"),
    point("leader.removed", "leader committed its own removal",
        "a leader committed its own removal, because it could not transfer leadership"),
    point("removed.unaware", "removed member ran unaware",
        "a removed member kept running without knowing of its removal"),
    point("removed.restarted", "removed member restarted",
        "a removed member was restarted from its disk"),
    point("cluster.stranded", "cluster stranded by a removal",
        "a removed member exited while the others still needed its vote"),
    point("checkpoint.started", "checkpoint started", "a member started a checkpoint"),
    point("snapshot.received", "snapshot received",
        "a follower stored a snapshot, before installing it"),
    point("repair.started", "damage found while running", "a running member found a damaged file"),
    point("rejoin.started", "rejoin started", "a member started without the data that it had"),
    point("rejoin.set-aside", "sets its files aside", "a joining member gave up its files"),
    point("rejoin.joined", "joins", "a member started under the ID that it was granted"),
    point("rejoin.refused", "gives up", "a joining member gave up"),
    point("rejoin.old-disk", "old disk restored", "a member restarted from an old disk"),
    point("rejoin.remounted", "volume mounted again", "a member's volume returned"),
    point("rejoin.fork-stopped", "second cluster stopped", "a second cluster was stopped"),
    point("rejoin.done", "cluster repaired itself", "all members were back without an operator"),
    point("wal.purged", "WAL segments purged", "a member deleted old WAL segments"),
    point("lease.checkpointed", "lease checkpointed",
        "a lease's remaining TTL was recorded in the Raft log"),
    point("snapshot.older", "snapshot older than the checkpoint",
        "a follower reset only its log, because its checkpoint was newer than the snapshot"),
    point("event.reacted", "fault triggered by an event", "a fault was triggered by an event"),
];

/// Returns the name and hit count of every coverage point, given a run's counters. A coverage point
/// is a situation, such as a leader change, that at least one run must reach.
pub fn reached(counts: &BTreeMap<&'static str, u64>) -> impl Iterator<Item = (&'static str, u64)> {
    POINTS.iter().map(|point| {
        let count = counts.get(point.count).copied();
        (point.name, count.unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn point_names_are_unique() {
        for (position, point) in POINTS.iter().enumerate() {
            assert!(
                POINTS[..position]
                    .iter()
                    .all(|other| other.name != point.name)
            );
        }
    }
}
