//! The observations for the reports: faults, process starts and exits, changes in member status,
//! and the availability that the open-loop clients see.

use std::cell::RefCell;
use std::sync::Arc;

use quorate_sim::case::options::Options;
use quorate_sim::runtime::record::Position;
use quorate_sim::runtime::record::notes::Note;
use quorate_sim::scenario::availability::Availability;
use quorate_sim_clients::recorder::HistoryRecorder;

/// The events of a run, in chronological order.
pub(super) struct Journal {
    recorder: Arc<HistoryRecorder>,
    entries: RefCell<Vec<JournalEntry>>,
    availability: RefCell<Availability>,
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
    pub(super) fn new(recorder: Arc<HistoryRecorder>, options: &Options) -> Self {
        Self {
            recorder,
            entries: RefCell::default(),
            availability: RefCell::new(Availability::new(options)),
        }
    }

    pub(super) fn record(&self, member: Option<&str>, event: JournalEvent) {
        self.entries.borrow_mut().push(JournalEntry {
            at_ns: self.recorder.now_ns(),
            member: member.map(str::to_owned),
            event,
        });
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.recorder.now_ns()
    }

    /// Updates the availability of the run, given the current time.
    pub(super) fn measure<T>(&self, update: impl FnOnce(&mut Availability, u64) -> T) -> T {
        update(&mut self.availability.borrow_mut(), self.now_ns())
    }

    pub(super) fn take(&self) -> Vec<JournalEntry> {
        self.entries.take()
    }
}
