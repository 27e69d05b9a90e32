//! The health report that members exchange, and the comparison of two reports.

use std::time::Duration;

use super::nanos;
use crate::decisions::availability::Condition;
use crate::decisions::policy::move_limit::Move;

/// A disk or link with a lower latency is never slow.
const SLOW_MIN: Duration = Duration::from_millis(100);
/// A disk or link is slow only if a peer's is this many times faster.
const SPEEDUP_MIN: u64 = 4;

/// A member's health. Times are in nanoseconds.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Report {
    /// The sender's clock.
    #[prost(uint64, tag = "1")]
    pub(super) sent_at: u64,
    /// The `sent_at` of the receiver's last report.
    #[prost(uint64, optional, tag = "2")]
    pub(super) echo: Option<u64>,
    /// The time since that report arrived.
    #[prost(uint64, tag = "3")]
    pub(super) echo_age: u64,
    /// The time between the sender's reports.
    #[prost(uint64, tag = "4")]
    pub(super) interval: u64,
    #[prost(uint64, tag = "5")]
    pub(super) voters: u64,
    /// The voters that the sender exchanges reports with, including itself.
    #[prost(uint64, tag = "6")]
    pub(super) reachable: u64,
    /// The round-trip time to the nearest majority, or zero if it is unknown.
    #[prost(uint64, tag = "7")]
    pub(super) quorum_round_trip: u64,
    #[prost(uint64, tag = "8")]
    pub(super) disk_latency: u64,
    /// Whether the sender could win an election quickly, and then serve.
    #[prost(bool, tag = "9")]
    pub(super) can_lead: bool,
    /// Tells a leader that does not know `latest_move` not to transfer leadership to the sender.
    #[prost(bool, tag = "10")]
    pub(super) is_held_down: bool,
    /// Like `reachable`, without the links that are close to timing out, or that lead to a member
    /// that `is_unheard`.
    #[prost(uint64, tag = "11")]
    pub(super) solid: u64,
    /// The term that the sender leads.
    #[prost(uint64, optional, tag = "12")]
    pub(super) led_term: Option<u64>,
    /// Whether the sender is the leader, and has [`Condition::QuorumHung`].
    #[prost(bool, tag = "13")]
    pub(super) is_quorum_hung: bool,
    /// The latest term that the sender's process has led.
    #[prost(uint64, optional, tag = "14")]
    pub(super) last_led_term: Option<u64>,
    #[prost(message, optional, tag = "15")]
    pub(super) latest_move: Option<Move>,
    #[prost(message, optional, tag = "16")]
    pub(super) space: Option<SpaceReport>,
    /// Whether the sender still hears its leader, but the leader no longer hears the sender.
    #[prost(bool, tag = "17")]
    pub(super) is_unheard: bool,
}

/// A member's disk space; see `node/space`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct SpaceReport {
    /// Whether the member is full, or stalled by a slow checkpoint.
    #[prost(bool, tag = "1")]
    pub(crate) has_disk_shortage: bool,
    /// Whether the member is full, and no checkpoint can free space either.
    #[prost(bool, tag = "2")]
    pub(crate) cannot_free_space: bool,
    /// Whether the member's NOSPACE alarm is due to a shortage.
    #[prost(bool, tag = "3")]
    pub(crate) owns_alarm: bool,
    /// The size of a leader's data.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) data_bytes: Option<u64>,
    /// Whether the member stores no entries, but has space for the leader's data.
    #[prost(bool, tag = "5")]
    pub(crate) wants_snapshot: bool,
}

impl Report {
    pub(super) fn space(&self) -> SpaceReport {
        self.space.unwrap_or_default()
    }

    /// Returns why `other` would be the better leader. Disk space and reaching every voter
    /// matter most, and a slow disk least, because a member can bypass its disk.
    pub(super) fn handicap(&self, other: &Self) -> Option<Condition> {
        let is_slower = |a: u64, b: u64| a >= nanos(SLOW_MIN) && a / SPEEDUP_MIN >= b;
        if !other.can_lead || other.voters != self.voters || other.reachable < self.reachable {
            None
        } else if self.space().has_disk_shortage != other.space().has_disk_shortage {
            self.space().has_disk_shortage.then_some(Condition::DiskLow)
        } else if other.solid > self.reachable {
            Some(Condition::PartialPartition)
        } else if is_slower(self.quorum_round_trip, other.quorum_round_trip) {
            Some(Condition::SlowLinks)
        } else if is_slower(other.quorum_round_trip, self.quorum_round_trip) {
            None
        } else {
            is_slower(self.disk_latency, other.disk_latency).then_some(Condition::SlowDisk)
        }
    }
}
