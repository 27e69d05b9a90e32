//! What happened to the members, for the page of a run: faults, ends and beginnings of processes, and what members said
//! of themselves.

use std::cell::RefCell;
use std::sync::Arc;

use quorate_sim::record::Position;
use quorate_sim_clients::recorder::HistoryRecorder;

/// Everything so far, in order.
pub(super) struct Journal {
    recorder: Arc<HistoryRecorder>,
    entries: RefCell<Vec<JournalEntry>>,
}

/// Something that happened.
#[derive(Clone, Debug)]
pub(super) struct JournalEntry {
    /// Nanoseconds since the load began.
    pub(super) at_ns: u64,
    /// What the member is called, if it is about one.
    pub(super) member: Option<String>,
    pub(super) event: JournalEvent,
}

#[derive(Clone, Debug)]
pub(super) enum JournalEvent {
    /// A fault of the plan begins: its number and kind.
    FaultStarted(usize, &'static str),
    FaultEnded(usize),
    /// Something that the page knows how to show.
    Lifecycle(&'static str),
    /// The member says where it is.
    Status(MemberStatus),
}

/// What a member says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemberStatus {
    pub(super) id: u64,
    /// The member that it takes for the leader.
    pub(super) leader: u64,
    pub(super) revision: i64,
    pub(super) position: Position,
}

impl Journal {
    pub(super) fn new(recorder: Arc<HistoryRecorder>) -> Self {
        Self {
            recorder,
            entries: RefCell::default(),
        }
    }

    pub(super) fn record(&self, member: Option<&str>, event: JournalEvent) {
        self.entries.borrow_mut().push(JournalEntry {
            at_ns: self.recorder.now_ns(),
            member: member.map(str::to_owned),
            event,
        });
    }

    pub(super) fn take(&self) -> Vec<JournalEntry> {
        self.entries.take()
    }
}
