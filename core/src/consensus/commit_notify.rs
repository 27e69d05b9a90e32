//! Commit index notification: the leader briefly delays sending a new commit index, to piggyback it
//! on the next append.
//!
//! An empty append costs as much as an append with entries: a message, a response and four thread
//! wakeups per follower. The leader therefore waits for new entries that can carry the commit
//! index. A follower that forwarded a proposal or read is notified immediately, because a client of
//! that follower is waiting.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Consensus;
use crate::types::Time;

/// How long the leader waits for new entries before it sends the commit index in an empty append. A
/// client that writes sequentially sends its next request within this time. The delay is also the
/// most latency that the wait adds to a watch on a follower.
const NOTIFY_DELAY: Duration = Duration::from_micros(500);

/// Tracks the commit index that the leader has sent to its followers.
#[derive(Debug, Default)]
pub(super) struct CommitNotifier {
    /// The commit index last sent to all followers.
    notified_index: u64,
    /// When the commit index first advanced past `notified_index`.
    pending_since: Option<Time>,
    /// The followers with a waiting client, by member ID.
    waiting: BTreeMap<u64, WaitingFollower>,
}

/// A follower that has forwarded a proposal or read to the leader.
#[derive(Debug, Default)]
struct WaitingFollower {
    /// The log index that the follower's client needs to see committed.
    wanted_index: u64,
    /// The commit index last sent to this follower individually.
    notified_index: u64,
}

impl Consensus {
    /// Sends a new commit index at once to the followers whose clients wait for it, and to all
    /// followers once it has been pending for [`NOTIFY_DELAY`].
    pub(crate) fn notify_commit(&mut self, now: Time) {
        let committed = self.raw.raft.raft_log.committed;
        if !self.is_leader() || self.is_only_member() {
            self.mark_notified();
        }
        if committed <= self.notifier.notified_index {
            return;
        }
        let since = *self.notifier.pending_since.get_or_insert(now);
        if now >= since.after(NOTIFY_DELAY) {
            self.mark_notified();
            return self.raw.raft.bcast_append();
        }
        for (member, waiting) in &mut self.notifier.waiting {
            if waiting.notified_index < committed.min(waiting.wanted_index) {
                waiting.notified_index = committed;
                if self.raw.raft.prs().get(*member).is_some() {
                    self.raw.raft.send_append(*member);
                }
            }
        }
    }

    /// Returns the deadline for the next call to [`Self::notify_commit`].
    pub(crate) fn notify_deadline(&self) -> Time {
        let since = self.notifier.pending_since;
        since.map_or(Time::NEVER, |since| since.after(NOTIFY_DELAY))
    }

    /// Records that the commit index needs no notification: an append carried it, or this member
    /// has no followers.
    pub(super) fn mark_notified(&mut self) {
        let committed = self.raw.raft.raft_log.committed;
        self.notifier.notified_index = committed;
        self.notifier.pending_since = None;
        self.notifier
            .waiting
            .retain(|_, waiting| waiting.wanted_index > committed);
    }

    /// Records that `member` forwarded a request, so it needs to know as soon as the current last
    /// entry is committed. `has_sent_entries` is set if the request was an accepted proposal: the
    /// appends that replicate it already carry the current commit index to the followers.
    pub(super) fn mark_waiting(&mut self, member: u64, has_sent_entries: bool) {
        if has_sent_entries {
            self.mark_notified();
        }
        let last = self.raw.raft.raft_log.last_index();
        let follower = self.notifier.waiting.entry(member).or_default();
        follower.wanted_index = last;
    }

    fn is_only_member(&self) -> bool {
        let prs = self.raw.raft.prs();
        prs.iter().all(|(member, _)| *member == self.member)
    }
}
