//! When followers hear what is committed.
//!
//! The next entries say it, and so does a message without any, which costs as much as they do: for each follower a
//! message, its answer, and four threads that wake. A leader therefore waits a moment for entries, but not to tell a
//! follower that has asked for something: a client waits there.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Consensus;
use crate::types::Time;

/// How long a leader waits for entries. A client that writes one key after the other takes less from answer to request;
/// watches on followers see no event later by more than this.
const NOTIFY_DELAY: Duration = Duration::from_micros(500);

/// What followers know, as far as the leader has told them.
#[derive(Debug, Default)]
pub(super) struct CommitNotifier {
    /// All were told of entries up to here.
    notified_index: u64,
    /// Since when there is something to tell.
    pending_since: Option<Time>,
    /// Those that have asked for something.
    waiting: BTreeMap<u64, WaitingFollower>,
}

/// A follower that has asked for something.
#[derive(Debug, Default)]
struct WaitingFollower {
    /// It waits for news of entries up to here.
    wanted_index: u64,
    /// It was told by itself of entries up to here.
    notified_index: u64,
}

impl Consensus {
    /// Tells the followers what is committed, if it is time.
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

    /// When it is time at the latest.
    pub(crate) fn notify_deadline(&self) -> Time {
        let since = self.notifier.pending_since;
        since.map_or(Time::NEVER, |since| since.after(NOTIFY_DELAY))
    }

    /// Entries have left, and the commit index with them; or there is nobody to tell.
    pub(super) fn mark_notified(&mut self) {
        let committed = self.raw.raft.raft_log.committed;
        self.notifier.notified_index = committed;
        self.notifier.pending_since = None;
        self.notifier
            .waiting
            .retain(|_, waiting| waiting.wanted_index > committed);
    }

    /// A follower has asked for something: it waits for all that is in the log now. If these were entries, they have left.
    pub(super) fn mark_waiting(&mut self, member: u64, has_sent_entries: bool) {
        if has_sent_entries {
            self.mark_notified();
        }
        let last = self.raw.raft.raft_log.last_index();
        self.notifier
            .waiting
            .entry(member)
            .or_default()
            .wanted_index = last;
    }

    fn is_only_member(&self) -> bool {
        let prs = self.raw.raft.prs();
        prs.iter().all(|(member, _)| *member == self.member)
    }
}
