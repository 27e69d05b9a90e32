//! Commit index notification: an empty append that tells the followers to apply more entries.
//!
//! raft-rs would broadcast one for every acknowledgment that commits an entry, and each follower
//! would respond. Here, the leader sends at most one per flush. A busy leader briefly waits for new
//! entries that can carry the commit index instead, unless a follower's client is waiting. A
//! follower does not respond if it would only repeat its last acknowledgment.

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use crate::primitives::types::Time;

/// How long a busy leader waits for new entries. A client that writes sequentially sends its next
/// request within this time.
const NOTIFY_DELAY: Duration = Duration::from_micros(500);

#[derive(Debug, Default)]
pub(super) struct CommitNotifier {
    /// The commit index last sent to all followers.
    notified_index: u64,
    /// When a newer commit index must be sent. `None` unless the leader is delaying one.
    deadline: Option<Time>,
    /// The latest `deadline`, which is kept after the commit index has been sent.
    latest_deadline: Time,
    /// Whether the last proposal came by `latest_deadline`, so that the next one probably will too.
    is_busy: bool,
    /// The last index in the log when a follower last forwarded a request. That follower's client
    /// waits until the follower learns that this index is committed.
    forwarded_index: u64,
    /// Whether a follower with a waiting client may have missed `notified_index`. raft-rs sends
    /// nothing to a follower whose window of appends is full. The next notification or forwarded
    /// request resets this.
    may_have_missed_follower: bool,
    /// This member's last acknowledgment as a follower.
    last_acknowledgment: Acknowledgment,
}

/// The content of a successful response to an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Acknowledgment {
    term: u64,
    index: u64,
}

impl CommitNotifier {
    /// Returns whether a follower's client may be waiting for the next notification.
    fn is_client_waiting(&self) -> bool {
        self.notified_index < self.forwarded_index || self.may_have_missed_follower
    }

    /// Starts the delay of a new commit index, unless one is running. Returns its deadline.
    fn start_delay(&mut self, now: Time) -> Time {
        let deadline = self.deadline.unwrap_or(now.after(NOTIFY_DELAY));
        self.deadline = Some(deadline);
        self.latest_deadline = deadline;
        deadline
    }
}

impl Consensus {
    /// Sends a new commit index to the followers, if that is due.
    pub(crate) fn notify_commit(&mut self) {
        let committed = self.committed().0;
        if self.is_leader() && committed > self.notifier.notified_index {
            let deadline = self.notifier.start_delay(self.now);
            let may_delay = self.notifier.is_busy && !self.notifier.is_client_waiting();
            if may_delay && self.now < deadline {
                return;
            }
            self.raw.raft.bcast_append();
        }
        self.mark_notified();
    }

    /// Returns the deadline for the next call to [`Self::notify_commit`].
    pub(super) fn notify_deadline(&self) -> Time {
        self.notifier.deadline.unwrap_or(Time::NEVER)
    }

    /// Records that the appends of a new proposal carry the commit index.
    pub(super) fn on_proposed(&mut self) {
        // A sole member has nobody to wait for.
        let has_followers = self.raw.raft.prs().iter().len() > 1;
        self.notifier.is_busy = has_followers && self.now <= self.notifier.latest_deadline;
        self.mark_notified();
    }

    /// Records that a follower's client waits for the entries that are now in the log.
    pub(super) fn on_forwarded(&mut self) {
        self.notifier.forwarded_index = self.last_index().0;
        self.notifier.may_have_missed_follower = false;
    }

    /// Records that the current commit index needs no further notification.
    fn mark_notified(&mut self) {
        let committed = self.committed().0;
        if committed > self.notifier.notified_index {
            self.notifier.may_have_missed_follower =
                self.notifier.is_client_waiting() && self.is_any_append_window_full();
        }
        self.notifier.notified_index = committed;
        self.notifier.deadline = None;
    }

    fn is_any_append_window_full(&self) -> bool {
        let mut members = self.raw.raft.prs().iter();
        members.any(|(_, progress)| progress.ins.full())
    }

    /// Passes a peer's message to raft-rs, and returns whether raft-rs accepted it. Drops the
    /// acknowledgment of a commit index notification if it only repeats the last one.
    ///
    /// To the leader, a dropped acknowledgment is a lost duplicate. If the original was lost too,
    /// the leader probes after the next heartbeat. That probe commits nothing, so it gets a reply.
    pub(super) fn step_message(&mut self, message: Message) -> bool {
        let committed_before = self.committed();
        let queued_before = self.raw.raft.msgs.len();
        let has_entries = !message.entries.is_empty();
        let is_accepted = self.raw.step(message).is_ok();

        let replies = &self.raw.raft.msgs[queued_before..];
        if let Some(acknowledgment) = sole_acknowledgment(replies) {
            let is_repeat = acknowledgment == self.notifier.last_acknowledgment;
            self.notifier.last_acknowledgment = acknowledgment;
            let is_notification = !has_entries && self.committed() > committed_before;
            // Keep the reply during a WAL write. `slow_disk` builds a receipt from it, which tells
            // the leader that the entries have arrived before they are durable.
            if is_notification && is_repeat && self.writes.are_durable() {
                self.raw.raft.msgs.pop();
            }
        }
        is_accepted
    }

    pub(super) fn check_notifier(&self) {
        let notified = self.notifier.notified_index;
        let committed = self.committed().0;
        assert!(notified <= committed, "notified_not_beyond_committed");
        assert_eq!(
            self.notifier.deadline.is_some(),
            notified < committed,
            "unsent_commit_index_has_a_deadline"
        );
        assert!(
            self.now < self.notify_deadline(),
            "commit_index_is_sent_when_due"
        );
    }
}

/// Returns the acknowledgment in `replies`, if they consist of exactly one.
fn sole_acknowledgment(replies: &[Message]) -> Option<Acknowledgment> {
    let [reply] = replies else {
        return None;
    };
    if reply.get_msg_type() != MessageType::MsgAppendResponse || reply.reject {
        return None;
    }
    Some(Acknowledgment {
        term: reply.term,
        index: reply.index,
    })
}
