//! Gives a member the files that other versions of etcd leave behind or send as a snapshot.

use quorate_core::files::checkpoint::{self, Contents, SnapshotFileWriter};
use quorate_core::machine::replica;
use quorate_core::primitives::types::Term;
use quorate_core::protocol::interface::{Request, SnapshotRecord, Write};
use quorate_proto::raftpb::{ConfState, Entry, HardState, Message, Snapshot};

use super::administration::{LEARNER, is_serving, succeed};
use super::tampering::{NO_FAULTS, as_etcd, remove_snap_files, rewrite_as_etcd};
use super::{Drill, Spare, damage_members, step};
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::recovery::solo::Solo;

impl Drill<'_> {
    /// Runs each case on a new checkpoint of the member, whose cluster must include [`LEARNER`].
    pub(super) fn open_etcd_files(&mut self, solo: &mut Solo) -> Checked {
        succeed("a checkpoint", solo.request(Request::Checkpoint))?;
        let file = solo.machine.disk.read_file(checkpoint::DATABASE);
        let loaded = checkpoint::load(file.unwrap_or_default());
        let mut contents = step("reading the checkpoint", loaded)?.contents;
        // The file orders members by the text of their IDs.
        contents.members.sort_by_key(|member| member.id);
        let copy = |drill: &Self| drill.spare(solo.machine.disk.durable_copy());
        self.refuse_other_version(copy(self))?;
        self.start_ahead_of_wal(copy(self), &contents)?;
        self.start_without_history(copy(self), &contents)?;
        self.receive_snapshot(copy(self), &contents)
    }

    fn refuse_other_version(&mut self, mut spare: Spare) -> Checked {
        let version = *self.stream.pick(&["3.3.0", "3.99.0", "99.0.0", "none"]);
        let is_cluster_version = version.contains("99") && self.stream.chance(500_000);
        rewrite_as_etcd(&mut spare.disk, |contents| match is_cluster_version {
            true => contents.cluster_version = Some(version.to_owned()),
            false => contents.storage_version = Some(version.to_owned()),
        });
        let is_refused = self.open(&mut spare).is_err();
        self.expect(is_refused, "a member opened data of an unsupported version")
    }

    /// etcd 3.4 can apply entries that a power loss then removes from its WAL. A sole voter must
    /// continue after the checkpoint's index, or it would skip its new entries as already applied.
    fn start_ahead_of_wal(&mut self, mut spare: Spare, contents: &Contents) -> Checked {
        let mut startup = self.open(&mut spare)?;
        let log = startup.wal_contents.take().unwrap_or_default();
        // The member rightly refuses to start if a membership change may be uncommitted.
        let commit = log.snapshot_index.0 + log.entries.len() as u64;
        let write = Write {
            hard_state: Some(HardState {
                commit,
                ..log.hard_state
            }),
            must_sync: true,
            ..Write::default()
        };
        step("appending to the WAL", startup.append_durably(vec![write]))?;
        let index = commit + 3;
        rewrite_as_etcd(&mut spare.disk, |contents| {
            contents.consistent_index.0 = index;
            contents.cluster_version = Some("3.4.0".to_owned());
        });
        let (startup, mut solo) = (self.open(&mut spare)?, Solo::new(spare));
        step("a start ahead of the WAL", solo.start(startup))?;
        step(
            "a start ahead of the WAL",
            solo.wait_for("publish itself and upgrade", is_serving),
        )?;
        let node = solo.node();
        let is_right = node.applied().0 > index && node.conf_state() == contents.conf_state;
        self.expect(is_right, "a member lost state that was ahead of its WAL")
    }

    /// Gives one member the wrong role, and removes the `.snap` files. In half of the cases, the
    /// WAL's snapshot record also lacks the Raft configuration, as with etcd 3.4.
    fn start_without_history(&mut self, mut spare: Spare, contents: &Contents) -> Checked {
        let mut startup = self.open(&mut spare)?;
        let state = startup.wal_contents.take().unwrap_or_default();
        let last = state.snapshot_index.0 + state.entries.len() as u64;
        if last != contents.consistent_index.0 {
            return Ok(());
        }
        // An empty entry changes no data, and gives the new snapshot record an index of its own.
        let (index, term) = (contents.consistent_index.next(), state.hard_state.term);
        let has_conf_state = self.stream.chance(500_000);
        let entry = Write {
            entries: vec![Entry {
                term,
                index: index.0,
                ..Entry::default()
            }],
            hard_state: Some(HardState {
                commit: index.0,
                ..state.hard_state
            }),
            ..Write::default()
        };
        let conf_state = match has_conf_state {
            true => contents.conf_state.clone(),
            false => ConfState::default(),
        };
        let record = Write {
            snapshot: Some(SnapshotRecord {
                index,
                term: Term(term),
                conf_state,
            }),
            must_sync: true,
            ..Write::default()
        };
        step(
            "appending to the WAL",
            startup.append_durably(vec![entry, record]),
        )?;
        remove_snap_files(&mut spare.disk);
        let wrong = *self.stream.pick(&[spare.id, LEARNER]);
        rewrite_as_etcd(&mut spare.disk, |contents| {
            contents.consistent_index = index;
            contents.term = Term(term);
            for member in &mut contents.members {
                member.is_learner ^= member.id == wrong;
            }
        });
        // The learner may have been promoted since `confState` was written, so a start could give
        // the cluster two sets of voters.
        if wrong == LEARNER && !has_conf_state {
            let is_refused = self.open(&mut spare).is_err();
            return self.expect(is_refused, "a member guessed which members are voters");
        }
        let (found, expected) = (
            self.open(&mut spare)?.recovered.members(),
            &contents.members,
        );
        self.checks
            .expect(Symptom::WrongMigration, found == *expected, || {
                format!(
                    "migration from etcd gave the wrong members: {found:?}, expected {expected:?}"
                )
            })
    }

    /// Receives a snapshot with a wrong member list, as an etcd leader can send it.
    fn receive_snapshot(&mut self, mut spare: Spare, contents: &Contents) -> Checked {
        let (index, conf_state) = (contents.consistent_index, contents.conf_state.clone());
        let snapshot = Snapshot::new(index.0, contents.term.0, conf_state, Default::default());
        let mut message = Message {
            snapshot: Some(snapshot),
            ..Message::default()
        };
        let file = step("opening a snapshot", spare.open_snapshot(&mut message))?;
        let mut wrong = None;
        let file = as_etcd(file, |it| {
            damage_members(it, &mut self.stream);
            let mut all = it.members.iter().chain(&contents.members);
            let differs = |member| it.members.contains(member) != contents.members.contains(member);
            wrong = all.find(|member| differs(member)).map(|member| member.id);
            wrong = wrong.or(it.members_removed.last().copied());
        });
        let mut load = |bytes: &[u8]| {
            let writer = SnapshotFileWriter::begin(spare.disk.clone(), index, 1);
            let stored = writer.and_then(|mut it| it.write(bytes).and_then(|()| it.finish()));
            let (stored, lease) = (stored.expect(NO_FAULTS), self.setup.lease_config());
            let loaded = replica::load_received_snapshot(&mut spare.disk, stored, lease);
            (
                loaded,
                checkpoint::has_no_pending_snapshot(&spare.disk) == Ok(true),
            )
        };
        let (truncated, is_removed) = load(&file[..file.len() / 2]);
        let (loaded, _) = load(&file);
        self.expect(
            truncated.is_err() && is_removed,
            "a member kept a truncated snapshot",
        )?;
        let report = step(
            "loading a snapshot",
            loaded.and_then(|mut it| it.reconcile(&message)),
        )?;
        let corrections = report.unwrap_or_default().corrections;
        let subject = format!("member {:x} ", wrong.expect("a member is wrong").0);
        let is_right = matches!(&corrections[..], [it] if it.to_string().starts_with(&subject));
        self.checks.expect(Symptom::WrongMigration, is_right, || {
            format!("a snapshot from etcd got the wrong corrections: {corrections:?}, expected one for {subject}")
        })
    }
}
