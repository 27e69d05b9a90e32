//! A site: a machine with fixed flags and peer URLs, whose member ID changes with each rejoin.

use std::collections::BTreeMap;
use std::fmt;

use quorate_core::boundary::MembersChange;
use quorate_core::checkpoint::{self, DATABASE};
use quorate_core::disk::Disk as _;
use quorate_core::node::Node;
use quorate_core::repair::PeerState;
use quorate_core::types::{MemberId, Ticket, Time};
use quorate_proto::etcdserverpb as pb;

use super::clients::UNREAD_KEY;
use super::damage::ALTERED;
use super::setup::Setup;
use crate::disk::SimDisk;
use crate::machine::{self, Task};
use crate::random::{Purpose, Stream};

pub(super) type Machine = machine::Machine<ProcessState, Task>;

pub(super) struct Site {
    pub(super) machine: Machine,
    /// The index of the member whose flags this site has.
    pub(super) member: usize,
    /// Whether another site has the same flags. The peer URLs lead to that one.
    pub(super) is_duplicate: bool,
    /// Whether the site responds to rejoin requests as etcd does.
    pub(super) lacks_protocol: bool,
    /// The number of the joiner's current round, and the responses in it.
    pub(super) round: (u64, Vec<Option<PeerState>>),
    /// The last obstacle that the joiner reported, so that a repeated one is logged only once.
    pub(super) obstacle: String,
    /// Whether a joiner has exited with instructions for the operator.
    pub(super) has_given_up: bool,
    /// The change that the operator is making for this site.
    pub(super) change: Option<MembersChange>,
    /// Whether the operator has removed this site for good, or is doing so.
    pub(super) is_retired: bool,
    /// An old copy of the disk that a fault will restore, with the member's ID and term at the time.
    pub(super) old_copy: Option<(SimDisk, MemberId, u64)>,
    pub(super) data: Data,
}

/// The truth about the data on a site, which only the checkers know. A join resets it.
#[derive(Default)]
pub(super) struct Data {
    /// The ID that the data belongs to, as long as the member may use it.
    pub(super) owner: Option<MemberId>,
    /// Whether the disk proves that a cluster has existed.
    pub(super) has_history: bool,
    /// Whether a fault has deleted, truncated or rolled back a file.
    pub(super) is_tampered: bool,
    /// Whether the data was altered, or may have been copied from a member with altered data.
    pub(super) is_altered: bool,
    /// Whether a fault has hit the disk while it held a rejoin's journal.
    pub(super) has_lost_journal: bool,
    /// Whether a leader with a healthy quorum has received this site's rejoin request.
    pub(super) has_reached_quorum: bool,
    /// Whether a voter has told the joiner that an operator added it, and that it never started.
    pub(super) is_listed_as_new: bool,
    /// The files in the data directory when the member stopped using it.
    pub(super) files: Vec<String>,
}

/// The host's state for a running node.
#[derive(Default)]
pub(super) struct ProcessState {
    /// The position in the history of each client request that awaits a response.
    pub(super) pending: BTreeMap<Ticket, usize>,
    /// When the node last handled a Raft message from each peer.
    pub(super) last_heard: BTreeMap<MemberId, Time>,
}

impl Site {
    /// Creates the site at `index`, with the flags of `member`.
    pub(super) fn new(setup: &Setup, index: usize, member: usize) -> Self {
        let number = index as u64 + 1;
        let disk_stream = Stream::new(setup.machine.seed, Purpose::Disk, number);
        let id = setup.members[member].id;
        let mut machine = Machine::new(id, number, setup.machine.clone(), disk_stream);
        machine.joins = member >= setup.initial_members().len();
        let is_duplicate = index != member;
        machine.is_off = machine.joins && !is_duplicate;
        Self {
            machine,
            member,
            is_duplicate,
            lacks_protocol: false,
            round: (0, Vec::new()),
            obstacle: String::new(),
            has_given_up: false,
            change: None,
            is_retired: false,
            old_copy: None,
            data: Data::default(),
        }
    }

    pub(super) fn node(&self) -> Option<&Node> {
        self.machine.process.as_ref().map(|process| &process.node)
    }

    pub(super) fn running_id(&self) -> Option<MemberId> {
        self.machine.is_up().then_some(self.machine.id)
    }

    /// Returns whether the site is meant to be a member of the cluster in the end.
    pub(super) fn is_wanted(&self) -> bool {
        !self.is_duplicate && !self.is_retired
    }

    /// Returns whether the running member serves the value that a fault has altered.
    pub(super) fn holds_altered_value(&self) -> bool {
        let request = pb::RangeRequest {
            key: UNREAD_KEY.into(),
            ..pb::RangeRequest::default()
        };
        let found = self.node().and_then(|it| it.view().range(&request).ok());
        found.is_some_and(|it| it.kvs.iter().any(|kv| kv.value == ALTERED))
    }

    /// Returns whether a fault can explain a report of damage.
    pub(super) fn may_be_damaged(&self) -> bool {
        self.data.is_tampered || self.machine.disk.is_corrupted()
    }

    /// Returns the paths of all files in the checkpoint and WAL directories.
    pub(super) fn files(&self) -> Vec<String> {
        let wal = self.machine.wal_options();
        let paths = [checkpoint::DIRECTORY, &wal.directory].map(|directory| {
            let names = self.machine.disk.list(directory).unwrap_or_default();
            names.into_iter().map(move |it| format!("{directory}/{it}"))
        });
        paths.into_iter().flatten().collect()
    }

    /// Returns the paths of the checkpoint and of the WAL segments, oldest first.
    pub(super) fn files_in_use(&self) -> Vec<String> {
        let mut paths = self.files();
        paths.retain(|path| path == DATABASE || path.ends_with(".wal"));
        paths
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_duplicate { "-duplicate" } else { "" };
        write!(f, "m{}{suffix}", self.member + 1)
    }
}

/// Returns the network address of a site. It outlasts the member IDs that the site runs under.
pub(super) fn address(index: usize) -> MemberId {
    MemberId(index as u64 + 1)
}

pub(super) fn index_of(address: MemberId) -> usize {
    address.0 as usize - 1
}
