//! Events that consist of a kind and at most one number, such as restarts and checkpoints.

use quorate_core::primitives::types::MemberId;

use super::EventKind;
use crate::runtime::initial_members::name;

/// How a note and its number are displayed.
enum Format {
    /// The text alone.
    Text,
    /// The text, and the number after this label. Zero means that the number is unknown.
    Number(&'static str),
    /// The text, and the member whose ID is the number.
    Member,
    /// The number is whether the preallocation succeeded.
    Preallocation,
    /// The number is the ID of the new member.
    Replacement,
    /// The number selects the fault.
    LastingFault,
}

/// Declares [`Note`] from rows of `Name = "text" => format;`. The default format is `Text`.
macro_rules! notes {
    ($($name:ident = $text:literal $(=> $format:expr)?;)+) => {
        /// The kind of an [`EventKind::Noted`] event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Note {
            $(#[doc = $text] $name,)+
        }

        impl Note {
            /// Returns the description, which also names the note in the trace hash and the counters.
            pub fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }

            fn format(self) -> Format {
                use Format::*;
                match self {
                    $(Self::$name => notes!(@first $($format,)? Text,),)+
                }
            }
        }
    };
    (@first $first:expr, $($rest:expr,)*) => { $first };
}

notes! {
    Founded = "starts with an empty disk";
    Restarts = "restarts" => Number("last log index");
    Crashes = "crashes";
    LosesPower = "loses power";
    Paused = "is paused";
    DiskFails = "exits after a disk error";
    RefusesDisk = "refuses to start from a damaged disk";
    DiskRepaired = "has its disk repaired";
    FailsInitialCheck = "fails the initial corruption check";

    PreallocatesSegment = "preallocates a WAL segment" => Preallocation;
    PurgesSegments = "purges WAL segments" => Number("count");
    WritesCheckpoint = "writes a checkpoint" => Number("index");
    ReceivesSnapshot = "receives a snapshot" => Number("index");
    InstallsSnapshot = "installs a snapshot" => Number("index");
    ServesBackup = "serves a backup" => Number("index");
    OpensWatch = "opens a watch" => Number("from revision");

    Replaced = "is replaced" => Replacement;
    PromotesLearner = "promotes a learner" => Member;
    RemovesLostMember = "removes a lost member" => Member;
    LeavesSlowDisk = "transfers leadership because its disk is slow" => Member;
    LosesPeer = "is notified that a peer has exited" => Member;
    YieldsLeadership = "transfers leadership to a healthier member";

    FaultsStop = "workload and faults stop";
    StaysFaulty = "stays faulty while a quorum heals" => LastingFault;
    AllHeal = "all faults heal";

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
        let details = match (self.format(), number) {
            (Format::Preallocation, 0) => {
                return ("fails to preallocate a WAL segment", String::new());
            }
            (Format::Text | Format::Preallocation, _) | (Format::Number(_), 0) => String::new(),
            (Format::Number(label), _) => format!("{label} {number}"),
            (Format::Member, _) => name(MemberId(number)),
            (Format::Replacement, _) => format!("by {}", name(MemberId(number))),
            (Format::LastingFault, _) => {
                let states = ["down", "isolated", "cannot receive", "cannot send"];
                let state = *states.get(number as usize).unwrap_or(&"slow network");
                state.to_owned()
            }
        };
        (self.text(), details)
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
