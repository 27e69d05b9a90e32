//! Commit index notification: an empty append that tells the followers to apply more entries.
//!
//! raft-rs would broadcast one for every acknowledgment that commits an entry, and each follower
//! would respond. Here, the leader sends at most one per flush. A busy leader briefly waits for new
//! entries that can carry the commit index instead, unless a follower's client is waiting. A
//! follower does not respond if it would only repeat its last acknowledgment.

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use crate::types::Time;

/// How long a busy leader waits for new entries. A client that writes sequentially sends its next
/// request within this time.
const NOTIFY_DELAY: Duration = Duration::from_micros(500);

#[derive(Debug, Default)]
pub(super) struct CommitNotifier {
    /// The commit index last sent to all followers.
    notified_index: u64,
    /// The last index in the log when a follower last forwarded a request.
    wanted_index: u64,
    /// The end of the wait that began when the commit index first passed `notified_index`.
    wait_until: Time,
    is_waiting: bool,
    /// Whether the last proposal came in time for that wait, so that the next one probably will.
    is_busy: bool,
    /// The term and index of this member's last acknowledgment.
    acknowledged: (u64, u64),
}

impl Consensus {
    /// Sends a new commit index to the followers, if that is due.
    pub(crate) fn notify_commit(&mut self) {
        let committed = self.committed().0;
        if self.is_leader() && committed > self.notifier.notified_index {
            let notifier = &mut self.notifier;
            if !std::mem::replace(&mut notifier.is_waiting, true) {
                notifier.wait_until = self.now.after(NOTIFY_DELAY);
            }
            let is_wanted = notifier.notified_index < notifier.wanted_index;
            if notifier.is_busy && !is_wanted && self.now < notifier.wait_until {
                return;
            }
            self.raw.raft.bcast_append();
        }
        self.mark_notified();
    }

    /// Returns the deadline for the next call to [`Self::notify_commit`].
    pub(super) fn notify_deadline(&self) -> Time {
        match self.notifier.is_waiting {
            true => self.notifier.wait_until,
            false => Time::NEVER,
        }
    }

    /// Records that the appends of a new proposal carry the commit index.
    pub(super) fn on_proposed(&mut self) {
        // A sole member has nobody to wait for.
        let has_followers = self.raw.raft.prs().iter().len() > 1;
        self.notifier.is_busy = has_followers && self.now <= self.notifier.wait_until;
        self.mark_notified();
    }

    /// Records that a follower's client waits for the entries that are now in the log.
    pub(super) fn on_forwarded(&mut self) {
        self.notifier.wanted_index = self.last_index().0;
    }

    fn mark_notified(&mut self) {
        let (committed, notifier) = (self.committed().0, &mut self.notifier);
        // A follower whose window of appends is full got no message, so it may still be waiting.
        if notifier.notified_index < notifier.wanted_index.min(committed)
            && self.raw.raft.prs().iter().any(|(_, it)| it.ins.full())
        {
            notifier.wanted_index = notifier.wanted_index.max(committed + 1);
        }
        (notifier.notified_index, notifier.is_waiting) = (committed, false);
    }

    /// Passes a peer's message to raft-rs, and returns whether raft-rs accepted it.
    ///
    /// To the leader, a dropped acknowledgment is a lost duplicate. If the original was lost too,
    /// the leader probes after the next heartbeat. That probe commits nothing, so it gets a reply.
    pub(super) fn step_message(&mut self, message: Message) -> bool {
        let (committed, queued) = (self.committed(), self.raw.raft.msgs.len());
        let is_empty = message.entries.is_empty();
        let is_accepted = self.raw.step(message).is_ok();
        if let [reply] = &self.raw.raft.msgs[queued..]
            && reply.get_msg_type() == MessageType::MsgAppendResponse
            && !reply.reject
        {
            let acknowledged = (reply.term, reply.index);
            let is_repeat = acknowledged == self.notifier.acknowledged;
            self.notifier.acknowledged = acknowledged;
            // While a write is in flight, the reply is the source of receipts.
            if is_empty && is_repeat && self.committed() > committed && self.writes.are_durable() {
                self.raw.raft.msgs.pop();
            }
        }
        is_accepted
    }

    pub(super) fn check_notifier(&self) {
        let (notified, committed) = (self.notifier.notified_index, self.committed().0);
        assert!(notified <= committed, "notified_not_beyond_committed");
        assert_eq!(
            self.notifier.is_waiting,
            notified < committed,
            "unsent_commit_index_has_a_deadline"
        );
        assert!(
            self.now < self.notify_deadline(),
            "commit_index_is_sent_when_due"
        );
    }
}
