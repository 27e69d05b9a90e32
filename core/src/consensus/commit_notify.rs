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

/// How long the leader waits before it sends a new commit index to the followers in an empty
/// append. If new entries are proposed in the meantime, their append carries the commit index
/// instead. A client that writes sequentially sends its next request within this time. The wait
/// delays watch events on a follower by at most this much.
const NOTIFY_DELAY: Duration = Duration::from_micros(500);

/// Tracks the commit index that the leader has sent to its followers.
#[derive(Debug, Default)]
pub(super) struct CommitNotifier {
    /// The commit index last sent to all followers.
    notified_index: u64,
    /// When the commit index first advanced past `notified_index`.
    pending_since: Option<Time>,
    /// The followers on which a client is waiting for an entry to commit. The map's key is the
    /// follower's member ID.
    waiting: BTreeMap<u64, WaitingFollower>,
}

/// A follower that has forwarded a proposal or read to the leader.
#[derive(Debug, Default)]
struct WaitingFollower {
    /// The last index in the leader's log at the time of this follower's most recent forwarded
    /// request. The client that sent the request is waiting for this index to be committed.
    wanted_index: u64,
    /// The commit index in the last notification that the leader sent only to this follower.
    /// Broadcasts to all followers do not update this field.
    notified_index: u64,
}

impl Consensus {
    /// Notifies followers of a new commit index. If a follower has a client that is waiting for the
    /// commit, that follower is notified immediately. The other followers are notified after
    /// [`NOTIFY_DELAY`], unless the index has been sent to them by then.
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
            // Raft sends nothing to a follower whose window of appends is full.
            let can_send = self
                .raw
                .raft
                .prs()
                .get(*member)
                .is_some_and(|it| !it.is_paused());
            if can_send && waiting.notified_index < committed.min(waiting.wanted_index) {
                waiting.notified_index = committed;
                self.raw.raft.send_append(*member);
            }
        }
    }

    /// Returns the deadline for the next call to [`Self::notify_commit`].
    pub(crate) fn notify_deadline(&self) -> Time {
        let since = self.notifier.pending_since;
        since.map_or(Time::NEVER, |since| since.after(NOTIFY_DELAY))
    }

    /// Records that the followers need no separate notification of the current commit index. Called
    /// when an append message already carries that index, or when this member has no followers to
    /// notify.
    pub(super) fn mark_notified(&mut self) {
        let committed = self.raw.raft.raft_log.committed;
        self.notifier.notified_index = committed;
        self.notifier.pending_since = None;
        let peers = self.raw.raft.prs();
        self.notifier.waiting.retain(|member, waiting| {
            waiting.wanted_index > committed || peers.get(*member).is_some_and(|it| it.is_paused())
        });
    }

    /// Records that the follower `member` forwarded a request. As soon as the log's current last
    /// entry is committed, the leader must send the new commit index to that follower.
    ///
    /// `has_sent_entries` is true if the request was a proposal and the leader accepted it. The
    /// appends for that proposal already carry the current commit index, so the leader need not
    /// send that index separately.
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

    pub(super) fn check_notifier(&self) {
        let (notified, committed) = (self.notifier.notified_index, self.committed().0);
        assert!(notified <= committed, "notified_not_beyond_committed");
        assert_eq!(
            self.notifier.pending_since.is_some(),
            notified < committed,
            "unsent_commit_index_has_a_deadline"
        );
        assert!(
            self.now < self.notify_deadline(),
            "commit_index_is_sent_when_due"
        );
    }
}
