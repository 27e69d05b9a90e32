//! Puts a checkpoint next to a WAL that it does not belong to, as a wrong copy or restore does.
//! The member must refuse to start, or it would apply one history on top of another.

use quorate_core::files::checkpoint::{Contents, DATABASE, MemberRecord};
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Request, Write};
use quorate_proto::raftpb::{Entry, HardState};

use super::administration::succeed;
use super::tampering::{remove_snap_files, rewrite_checkpoint, write_checkpoint};
use super::{Drill, step};
use crate::engine::check::outcome::Checked;
use crate::engine::recovery::solo::Solo;
use crate::runtime::disk::{DiskFaults, SimDisk};

/// More entries than a sole voter appends by itself after a checkpoint.
const ENTRIES_AHEAD: u64 = 1000;
const OTHER_ID: MemberId = MemberId(1);

type Mismatch = (&'static str, fn(&mut Contents));

const MISMATCHES: [Mismatch; 4] = [
    ("of another cluster", replace_members),
    ("from a later term", |it| {
        it.consistent_index.0 += 1;
        it.term.0 += 1;
    }),
    ("with entries that its WAL never had", |it| {
        it.consistent_index.0 += ENTRIES_AHEAD;
    }),
    ("of etcd 3.5, with later members than its WAL", |it| {
        it.storage_version = None;
        it.consistent_index.0 += ENTRIES_AHEAD;
        it.members.push(other_member());
        it.conf_state.voters.push(OTHER_ID.0);
    }),
];

impl Drill<'_> {
    /// `solo` must be the only member of its cluster.
    pub(super) fn refuse_mismatched_files(&mut self, solo: &mut Solo) -> Checked {
        succeed("a checkpoint", solo.request(Request::Checkpoint))?;
        let (origin, change) = *self.stream.pick(&MISMATCHES);
        // The unchanged copy shows that only the change is refused.
        self.open_rewritten(solo, |_| {})?;
        let is_refused = self.open_rewritten(solo, change).is_err();
        self.expect(
            is_refused,
            &format!("a member opened a checkpoint {origin}"),
        )
    }

    /// Gives the checkpoint of the `restored` directory to a member that has the same ID, but has
    /// bootstrapped a cluster without it.
    pub(super) fn refuse_restored_checkpoint(&mut self, restored: &SimDisk) -> Checked {
        let mut spare = self.spare(SimDisk::new(self.stream.clone(), DiskFaults::default()));
        let commit = self.setup.initial_members.len() as u64;
        let entry = |index| Entry {
            term: 1,
            index,
            ..Entry::default()
        };
        let write = Write {
            entries: (1..=commit).map(entry).collect(),
            hard_state: Some(HardState {
                term: 2,
                vote: 0,
                commit,
            }),
            must_sync: true,
            ..Write::default()
        };
        let appended = self.open(&mut spare)?.append_durably(vec![write]);
        step("appending to the WAL", appended)?;
        let file = restored.read_file(DATABASE).unwrap_or_default();
        write_checkpoint(&mut spare.disk, &file);
        let is_refused = self.open(&mut spare).is_err();
        self.expect(
            is_refused,
            "a member opened a restored checkpoint with its old WAL",
        )
    }

    fn open_rewritten(&self, solo: &Solo, change: fn(&mut Contents)) -> Checked {
        let mut spare = self.spare(solo.machine.disk.durable_copy());
        remove_snap_files(&mut spare.disk);
        rewrite_checkpoint(&mut spare.disk, change);
        self.open(&mut spare).map(drop)
    }
}

fn replace_members(contents: &mut Contents) {
    contents.members = vec![other_member()];
    contents.members_removed.clear();
    contents.conf_state.voters = vec![OTHER_ID.0];
}

fn other_member() -> MemberRecord {
    MemberRecord {
        id: OTHER_ID,
        peer_urls: vec!["http://other:2380".to_owned()],
        ..MemberRecord::default()
    }
}
