//! Events that consist of a kind and at most one number, such as restarts and checkpoints.

use quorate_core::types::MemberId;

use super::EventKind;
use crate::runtime::initial_members::name;

/// How a note and its number are displayed.
enum Format {
    /// The text alone.
    Text(&'static str),
    /// The text, and the number after this label. Zero means that the number is unknown.
    Number(&'static str, &'static str),
    /// The text, and the member whose ID is the number.
    Member(&'static str),
    /// The number is whether the preallocation succeeded.
    Preallocation,
    /// The number is the ID of the new member.
    Replacement,
    /// The number selects the fault.
    LastingFault,
}

/// Declares [`Note`] from rows of `Name = "ID" => format;`. The default format shows the ID.
macro_rules! notes {
    ($($name:ident = $id:literal $(=> $format:expr)?;)+) => {
        /// The kind of an [`EventKind::Noted`] event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Note {
            $(#[doc = $id] $name,)+
        }

        impl Note {
            /// Returns the name that the trace hash and the counters use.
            pub fn id(self) -> &'static str {
                match self {
                    $(Self::$name => $id,)+
                }
            }

            fn format(self) -> Format {
                use Format::*;
                match self {
                    $(Self::$name => notes!(@first $($format,)? Text($id),),)+
                }
            }
        }
    };
    (@first $first:expr, $($rest:expr,)*) => { $first };
}

notes! {
    Founded = "is founded" => Text("starts with an empty disk");
    Restarts = "restarts" => Number("restarts", "last log index");
    Crashes = "crashes";
    LosesPower = "loses power";
    Paused = "is paused";
    DiskFails = "stops: its disk has failed" => Text("exits after a disk error");
    RefusesDisk = "refuses its disk" => Text("refuses to start from a damaged disk");
    DiskRepaired = "has its disk repaired";
    FailsInitialCheck = "does not start: it holds other data" => Text("fails the initial corruption check");

    PreallocatesSegment = "makes a segment" => Preallocation;
    PurgesSegments = "purges segments" => Number("purges WAL segments", "count");
    WritesCheckpoint = "writes a checkpoint" => Number("writes a checkpoint", "index");
    ReceivesSnapshot = "is sent a snapshot" => Number("receives a snapshot", "index");
    InstallsSnapshot = "installs a snapshot" => Number("installs a snapshot", "index");
    ServesBackup = "backup" => Number("serves a backup", "index");
    OpensWatch = "is watched" => Number("opens a watch", "from revision");

    Replaced = "gives its place to" => Replacement;
    PromotesLearner = "learner promoted by its leader" => Member("promotes a learner");
    RemovesLostMember = "lost member removed by its leader" => Member("removes a lost member");
    LeavesSlowDisk = "slow disk left by its leader" => Member("transfers leadership because its disk is slow");
    LosesPeer = "loses a peer" => Member("is notified that a peer has exited");
    YieldsLeadership = "yields leadership" => Text("transfers leadership to a healthier member");

    FaultsStop = "load and faults end" => Text("workload and faults stop");
    StaysFaulty = "stays outside of the core" => LastingFault;
    AllHeal = "everything heals" => Text("all faults heal");

    FilesLost = "has files deleted or truncated";
    VolumeRemounted = "volume mounted again";
    OldDiskRestored = "old disk restored";
    DivergesWhileRunning = "diverges while running";
    DivergesAtStart = "diverges at its start";
    LearnsOfLostState = "learns that it has lost state";
    HasNoData = "has no data";
    HasDamagedData = "cannot start from damaged data";
    ResumesJournal = "resumes from a journal";
    WaitsToJoin = "waits to join";
    WaitsForRejoin = "waits for another rejoin";
    UnreachableAtUrls = "is not at its peer URLs";
    FindsNoQuorum = "finds no quorum";
    FindsOldLeader = "finds no leader with the protocol";
    FindsDisputedLeader = "finds a disputed leader";
    SetsFilesAside = "sets its files aside";
    Joins = "joins";
    Bootstraps = "bootstraps";
    GivesUp = "gives up";
    RunsSecondCluster = "runs a second cluster";
    ExitsAfterPartialRestore = "exits after a partial restore";

    ReceivesSigterm = "receives SIGTERM";
    SwitchesToOldBinary = "switches to the old binary";
    SwitchesToNewBinary = "switches to the new binary";
}

impl Note {
    /// Returns the event as the record stores it.
    pub fn recorded(self, number: u64) -> EventKind {
        EventKind::Noted(self, number)
    }

    /// Returns the event's description and its details, which can be empty.
    pub(crate) fn describe(self, number: u64) -> (&'static str, String) {
        match (self.format(), number) {
            (Format::Text(text), _) | (Format::Number(text, _), 0) => (text, String::new()),
            (Format::Number(text, label), _) => (text, format!("{label} {number}")),
            (Format::Member(text), _) => (text, name(MemberId(number))),
            (Format::Preallocation, 0) => ("fails to preallocate a WAL segment", String::new()),
            (Format::Preallocation, _) => ("preallocates a WAL segment", String::new()),
            (Format::Replacement, _) => ("is replaced", format!("by {}", name(MemberId(number)))),
            (Format::LastingFault, _) => {
                let states = ["down", "isolated", "cannot receive", "cannot send"];
                let state = *states.get(number as usize).unwrap_or(&"slow network");
                ("stays faulty while a quorum heals", state.to_owned())
            }
        }
    }
}

impl EventKind {
    /// Returns the event's note, if it is one.
    pub(crate) fn note(&self) -> Option<Note> {
        match self {
            Self::Noted(note, _) => Some(*note),
            _ => None,
        }
    }
}
