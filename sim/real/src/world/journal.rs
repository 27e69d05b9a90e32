//! An event log for the HTML report: faults, process starts and exits, and changes in member
//! status.

use std::cell::RefCell;
use std::sync::Arc;

use quorate_sim::runtime::record::Position;
use quorate_sim::runtime::record::notes::Note;
use quorate_sim_clients::recorder::HistoryRecorder;

/// The events of a run, in chronological order.
pub(super) struct Journal {
    recorder: Arc<HistoryRecorder>,
    entries: RefCell<Vec<JournalEntry>>,
}

/// One timestamped event.
#[derive(Clone, Debug)]
pub(super) struct JournalEntry {
    /// Nanoseconds since the workload started.
    pub(super) at_ns: u64,
    /// The name of the member that the event concerns, if any.
    pub(super) member: Option<String>,
    pub(super) event: JournalEvent,
}

#[derive(Clone, Debug)]
pub(super) enum JournalEvent {
    /// A fault started. Holds the fault's index in the scenario and the name of its kind.
    FaultStarted(usize, &'static str),
    FaultEnded(usize),
    /// A process crashed, restarted or paused.
    Lifecycle(Note),
    /// A member reported a changed status.
    Status(MemberStatus),
}

/// The fields of a member's `Status` response that are needed for the HTML report and for the
/// conditions that start or end faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemberStatus {
    pub(super) id: u64,
    /// The ID of the leader according to this member, or 0 if it knows none.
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

    /// Returns the current time, and the time at which the latest fault began.
    pub(super) fn now_and_latest_fault_ns(&self) -> (u64, u64) {
        let entries = self.entries.borrow();
        let is_fault = |it: &&JournalEntry| matches!(it.event, JournalEvent::FaultStarted(..));
        let fault_ns = entries.iter().rfind(is_fault).map_or(0, |it| it.at_ns);
        (self.recorder.now_ns(), fault_ns)
    }

    pub(super) fn take(&self) -> Vec<JournalEntry> {
        self.entries.take()
    }
}
