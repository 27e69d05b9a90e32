//! The counters of all checks that a run may skip. Each stands for a documented limit of the
//! product. A client's failures are never exempt: they need a cause in [`super::client`].

/// A fault has changed or destroyed the data that the check would read. Ends with the repair.
pub(crate) const DAMAGED_DATA: &str = "exempt: one check of damaged data";
/// CORRUPT is raised, or a damaged value is being fetched.
pub(crate) const BLOCKED_BY_DAMAGE: &str =
    "exempt: deadlines in one step, while damage blocks entries";
/// The members cannot see or repair the damage, so the operator does. They must then converge.
pub(crate) const MANUAL_REPAIR: &str = "exempt: automatic repair, of damage that needs an operator";
/// Lost disks or a removal have left no quorum, so only `quorateutl recover` helps. Ends the run.
pub(crate) const NO_QUORUM: &str = "exempt: convergence, without a quorum";
/// No member can know that data was lost. Ends the run.
pub(crate) const UNDETECTABLE_LOSS: &str =
    "exempt: convergence, after a data loss that looks like a first start";
/// All members must still converge once their disks are repaired.
pub(crate) const NO_INTACT_QUORUM: &str =
    "exempt: progress of a quorum alone, while most disks are damaged";
/// A joiner learns of its removal only if it keeps reaching the leader.
pub(crate) const REMOVED_JOINER: &str =
    "exempt: rejoin, for a member that the operator has removed";
/// Neither a marker file nor a health report has kept the alarm's cause, so the operator disarms it.
pub(crate) const ORPHANED_ALARM: &str = "exempt: automatic end of an absent member's alarm";
/// As in etcd, this hash depends on whether the member has compacted yet.
pub(crate) const EMPTY_HASH: &str = "exempt: one hash of a store without keys";
/// The wider bound of the client contract still applies.
pub(crate) const SLOW_FAILOVER: &str =
    "exempt: the failover bound, after a split vote or a snapshot";
/// A follower lacks more entries than the leader may cache, so they must come from the faulty disk.
/// Ends with that fault. The wider bound of the client contract still applies.
pub(crate) const UNCACHED_ENTRIES: &str =
    "exempt: the bound for a slow disk, while a follower lags by more than the log cache";
/// The deadline starts when the client has read its response.
pub(crate) const OPEN_RESPONSE: &str =
    "exempt: release of resources, while a slow client reads a response";
/// A write that the renewal waits for takes over a second. The follower tries again, so no client
/// sees the error. Ends at the request timeout.
pub(crate) const RETRIED_RENEWAL: &str = "exempt: early timeout of a forwarded renewal";
/// The disk delays a deletion, the entries are not committed, or the operator must add space first.
pub(crate) const UNPURGEABLE_WAL: &str = "exempt: a full volume, while its WAL cannot be purged";
/// The recovery tool can probe only the members that its data directory lists.
pub(crate) const OUTDATED_MEMBERS: &str =
    "exempt: quorum check of a recovery from an outdated member list";
/// A fault has hit an object that this restore needs.
pub(crate) const DAMAGED_BACKUP: &str = "exempt: restore of a lost or damaged backup object";
/// The WAL was purged before its entries were uploaded.
pub(crate) const TRUNCATED_TIMELINE: &str =
    "exempt: listed end of a timeline that a WAL purge cut short";
/// A wall clock has jumped, or no leader recorded the time.
pub(crate) const AMBIGUOUS_TIME: &str = "exempt: restore to an ambiguous time";
