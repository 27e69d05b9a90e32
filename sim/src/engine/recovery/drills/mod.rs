//! Runs an operator's recovery procedures on a copy of a member's disk, at a random moment of a
//! run. The copy holds what a power loss would leave, and the cluster itself is not affected.
//!
//! A drill uses the offline tools on the checkpoint, makes it look like one from an old etcd, and
//! then starts the member alone with `--force-new-cluster`. Some drills also damage the copy, or go
//! on to administer the new cluster. Finally, a drill salvages damaged copies.

mod administration;
mod copies;
mod damage;
mod etcd_entries;
mod etcd_files;
mod growth;
mod mismatches;
mod peer_urls;
mod salvage;
mod stamps;
mod tampering;
mod wal_damage;

use std::collections::BTreeSet;
use std::fmt::Display;

use quorate_core::files::checkpoint::{self, Contents, DATABASE, MemberRecord};
use quorate_core::maintenance::offline::{self, Backup, Replay};
use quorate_core::primitives::types::{MemberId, Revision};
use quorate_core::store::mvcc::View;
use quorate_proto::etcdserverpb as pb;

use super::offline::approve;
use super::solo::Solo;
use crate::engine::check::hooks::Checkers;
use crate::engine::check::outcome::{Checked, Diagnose, violation};
use crate::engine::check::source_hints::Hint;
use crate::engine::check::source_hints::modules::*;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{show, state};
use crate::engine::machine::StartupState;
use crate::engine::world::machine::{Machine, Machines};
use crate::engine::world::setup::Setup;
use crate::runtime::disk::{DiskFaults, SimDisk};
use crate::runtime::random::{Purpose, Stream};

/// The fraction of runs with a drill, in parts per million.
const DRILL_PPM: u32 = 300_000;
/// The numbers of the random streams that choose the drill's time and its member.
const TIME_STREAM: u64 = 100;
const MEMBER_STREAM: u64 = 101;
/// The fraction of drills that include each optional part, in parts per million.
const PART_PPM: u32 = 400_000;

/// The hint for a regular checker that fails on the output of an offline tool.
const OFFLINE_TOOL: Hint = Hint::new("offline tool", &[OFFLINE, CHECKPOINT, MVCC]);
const READ_PATH: Hint = Hint::new("read path", &[MVCC]);

/// A machine outside the simulated cluster.
type Spare = Machine;

/// One drill. It reads the cluster's machines, and changes only copies of their disks.
pub(crate) struct Drill<'a> {
    setup: &'a Setup,
    checks: &'a mut Checkers,
    original: &'a Machine,
    stream: Stream,
}

impl<'a> Drill<'a> {
    /// Returns the time of the run's drill, if it has one.
    pub(crate) fn sample_time_ns(setup: &Setup) -> Option<u64> {
        let mut stream = Stream::new(setup.seed, Purpose::Audit, TIME_STREAM);
        stream
            .chance(DRILL_PPM)
            .then(|| stream.between(0, setup.options.safety_ns))
    }

    /// Runs a drill on a copy of the disk of a random running member with intact data.
    pub(crate) fn run(
        setup: &'a Setup,
        machines: &'a Machines,
        checks: &'a mut Checkers,
    ) -> Checked {
        let mut stream = Stream::new(setup.seed, Purpose::Audit, MEMBER_STREAM);
        let members = machines.members_where(|id, it| {
            !checks.corruption.is_altered(id) && it.is_up() && !it.may_see_corruption()
        });
        if members.is_empty() {
            return Ok(());
        }
        let member = *stream.pick(&members);
        let mut drill = Self {
            setup,
            checks,
            original: &machines[&member],
            stream,
        };
        let context = format!(
            "in a drill on a copy of the disk of {}",
            show::member(member)
        );
        let peer = members.iter().find(|it| **it != member);
        let peer = peer.map(|it| &machines[it].disk);
        let result = drill.recover().and_then(|()| drill.salvage(peer));
        result.map_err(|it| it.with_context(&context))
    }

    fn recover(&mut self) -> Checked {
        let mut spare = self.spare(self.original.disk.durable_copy());
        let mut startup = self.open(&mut spare)?;
        let log = startup.wal_contents.clone().unwrap_or_default();
        if !self.setup.is_bootstrapped_at(log.hard_state.commit) {
            return Ok(());
        }
        if self.stream.chance(PART_PPM) {
            self.damage_files(&spare.disk)?;
        }
        let loaded = spare
            .disk
            .read_file(DATABASE)
            .map(checkpoint::load)
            .transpose();
        let hint = Hint::new("checkpoint load", &[CHECKPOINT, OFFLINE]);
        let loaded = step("reading the checkpoint", loaded).hinted(hint)?;
        let contents = loaded.map(|it| it.contents);
        // Without the log up to the checkpoint, the membership of an etcd file cannot be verified.
        let is_covered = |it: &Contents| {
            let index = it.consistent_index.0;
            self.setup.is_bootstrapped_at(index) && index <= log.hard_state.commit
        };
        if let Some(contents) = contents.filter(is_covered) {
            drop(startup);
            self.restore_backup(&spare.disk, &contents)?;
            self.defragment(&mut spare.disk, &contents)?;
            self.stamp_checkpoint(spare.disk.durable_copy())?;
            startup = self.migrate(&mut spare, &contents)?;
        }
        self.force_new_cluster(spare, startup)
    }

    fn spare(&self, disk: SimDisk) -> Spare {
        let Machine { id, number, .. } = *self.original;
        let mut spare = Spare::new(
            id,
            number,
            self.original.settings.clone(),
            self.stream.clone(),
        );
        spare.disk = disk;
        spare.joins = self.original.joins;
        spare
    }

    fn open(&self, spare: &mut Spare) -> Checked<StartupState> {
        let config = self.setup.node_config(spare.id, self.original, 0);
        // Several tools have written the data directory, so the cause is unknown.
        step("startup", spare.open(config, &self.setup.initial_members)).hinted(None)
    }

    fn expect(&mut self, holds: bool, problem: &str) -> Checked {
        self.checks
            .expect("recover.kept", holds, || problem.to_owned())
    }

    /// Inspects the checkpoint as a backup, and restores it as a new cluster.
    fn restore_backup(&mut self, disk: &SimDisk, contents: &Contents) -> Checked {
        let file = disk.read_file(DATABASE).expect("the checkpoint exists");
        let (member, index) = (self.original.id, contents.consistent_index);
        let revisions = self.checks.ledger.revisions_at(index.0);
        let (revision, compacted) = revisions.expect("a checkpoint holds committed entries");
        let status = step("snapshot status", offline::status(file.clone()))?;
        let keys = self.checks.ledger.model().keys_at(revision).count();
        self.expect(
            status.keys == keys,
            "snapshot status counted the wrong number of keys",
        )?;

        let backup = step(
            "opening a backup",
            Backup::open(file.clone(), &mut approve()),
        )?;
        let found = step("reading a backup", backup.store_revision(&mut approve()))?;
        let newest = step("reading a backup", backup.revision())?;
        let is_right = found.0 == revision && newest.0 == status.revision;
        self.expect(
            is_right && backup.last_entry().0 == index,
            "a backup has the wrong revision",
        )
        .shows(Symptom::WrongRecoveredRevision)?;
        if self.stream.chance(PART_PPM) {
            let copy = Backup::open(file.clone(), &mut approve());
            self.grow_restored_cluster(step("opening a backup", copy)?)?;
        }
        let replay = Replay::begin(Some(file.into()), self.setup.lease_config(), 1);
        let replay = step("loading a backup", replay)?;
        let mut members = contents.members.clone();
        members.sort_by_key(|it| it.id);
        let is_same = replay.fingerprint() == backup.fingerprint(found)
            && (replay.index(), replay.compacted().0) == (index, compacted)
            && replay.members() == members;
        self.expect(
            is_same,
            "a replay starts from another state than its backup",
        )?;

        let plan = self.setup.restore_plan(member);
        let disk = SimDisk::new(self.stream.clone(), DiskFaults::default());
        step(
            "snapshot restore",
            backup.restore(disk.clone(), &plan, &mut approve()),
        )?;
        if status.keys > 0 {
            self.refuse_restored_checkpoint(&disk)?;
        }
        let view = self.open(&mut self.spare(disk))?.recovered.view();
        self.expect(
            view.revision().0 == revision,
            "a restore changed the revision",
        )
        .shows(Symptom::WrongRecoveredRevision)?;
        state::check_content(&mut self.checks.facts, &self.checks.ledger, member, &view)
            .hinted(OFFLINE_TOOL)
    }

    fn defragment(&mut self, disk: &mut SimDisk, contents: &Contents) -> Checked {
        step("defragmentation", offline::defragment(disk))?;
        let file = disk.read_file(DATABASE).unwrap_or_default();
        let index = contents.consistent_index.0;
        self.checks
            .check_snapshot_contents(self.original.id, index, file)
            .hinted(OFFLINE_TOOL)
    }

    /// Gives the checkpoint a wrong member list and no storage version, as etcd 3.5 can. Startup or
    /// the offline tool must rebuild the list from the Raft log.
    fn migrate(&mut self, spare: &mut Spare, contents: &Contents) -> Checked<StartupState> {
        let disk = &mut spare.disk;
        tampering::rewrite_as_etcd(disk, |it| {
            it.storage_version.clone_from(&contents.storage_version);
            damage_members(it, &mut self.stream);
        });
        migration_step(offline::set_storage_version(disk, None))?;
        let format = migration_step(offline::storage_format(disk))?;
        self.expect(
            format.storage_version.is_none(),
            "migration kept the storage version",
        )?;
        if self.stream.chance(300_000) {
            migration_step(offline::reconcile_membership(
                disk,
                &self.setup.wal_options(),
            ))?;
        }
        let startup = self.open(spare)?;
        let roles = |members: &[MemberRecord]| -> BTreeSet<_> {
            members
                .iter()
                .map(|it| (it.id, it.is_learner, it.peer_urls.clone()))
                .collect()
        };
        let (found, expected) = (
            roles(&startup.recovered.members()),
            roles(&contents.members),
        );
        let report = startup.recovered.reconciliation();
        self.checks.expect(
            Symptom::WrongMigration,
            found == expected && report.is_some(),
            || {
                format!(
                    "migration from etcd gave the wrong members: {found:?}, expected {expected:?}"
                )
            },
        )?;
        Ok(startup)
    }

    /// Starts the member with `--force-new-cluster`. It must elect itself, and keep every entry of
    /// its log that the old cluster has committed.
    fn force_new_cluster(&mut self, mut spare: Spare, mut startup: StartupState) -> Checked {
        let member = spare.id;
        let learners_max = self.setup.learners_max;
        let forced = startup.recovered.force_new_cluster(member, learners_max);
        // A member that rejoins gets a new ID, but keeps the flags of an initial member.
        let was_added = self.setup.initial_members.iter().all(|it| it.id != member);
        if forced.is_err() && (was_added || self.checks.is_removed(member)) {
            return Ok(());
        }
        let forced = forcing_step(forced)?;
        forcing_step(startup.append_durably(forced.writes))?;
        let log = startup.wal_contents.take().unwrap_or_default();
        let ledger = &self.checks.ledger;
        let kept = log.entries[..log.entries.len() - forced.dropped].iter();
        let shared = kept.take_while(|it| {
            ledger
                .get(it.index)
                .is_some_and(|c| c.entry.term == it.term)
        });
        let index = shared.last().map_or(log.snapshot_index.0, |it| it.index);
        let (revision, _) = ledger.revisions_at(index).expect("the index is committed");
        // The forced entries must also be readable after a restart.
        if self.stream.chance(500_000) {
            drop(startup);
            startup = self.open(&mut spare)?;
        }
        let mut solo = Solo::new(spare);
        forcing_step(solo.start(startup))?;
        self.check_forced(&solo, revision)?;
        // A recovered cluster runs the same code as any other, whichever tool wrote its files.
        let administered = self
            .administer(&mut solo)
            .or_else(|it| match it.diagnosis.symptom {
                Symptom::WrongEditedPermission
                | Symptom::LostRenewal
                | Symptom::WrongUrlValidation
                | Symptom::UrlsChangedByRestart => Err(it),
                _ => Err(it).hinted(None),
            });
        administered.map_err(|it| it.with_context("while administering the recovered cluster"))
    }

    /// Checks that the member is alone, and has the committed data up to `revision`.
    fn check_forced(&mut self, solo: &Solo, revision: i64) -> Checked {
        let (member, node) = (solo.machine.id, solo.node());
        let members = node.conf_state();
        let is_alone = members.voters == [member.0] && members.learners.is_empty();
        self.expect(
            is_alone,
            "--force-new-cluster left other members in the cluster",
        )
        .shows(Symptom::WrongForcedMembers)?;
        let symptoms = [Symptom::DataLossInForcedCluster, Symptom::WrongForcedData];
        self.check_committed("--force-new-cluster", symptoms, &node.view(), revision)
    }

    /// Checks that the `view` that `tool` recovered has the committed data up to `revision`.
    /// `lost` and `changed` are the symptoms of missing and of different data.
    fn check_committed(
        &mut self,
        tool: &str,
        [lost, changed]: [Symptom; 2],
        view: &View,
        revision: i64,
    ) -> Checked {
        self.checks
            .expect(lost, view.revision().0 >= revision, || {
                format!("{tool} lost committed writes")
            })?;
        // An entry that only this member has can compact the revision away.
        if view.compact_revision() > Revision(revision) {
            return Ok(());
        }
        let everything = pb::RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            revision,
            ..pb::RangeRequest::default()
        };
        let found = step("reading", view.range(&everything)).hinted(READ_PATH)?;
        let is_same = found
            .kvs
            .iter()
            .eq(self.checks.ledger.model().keys_at(revision));
        self.checks.expect(changed, is_same, || {
            format!("{tool} changed committed data")
        })
    }

    fn administer(&mut self, solo: &mut Solo) -> Checked {
        if self.stream.chance(PART_PPM) {
            self.refuse_mismatched_files(solo)?;
        }
        if self.stream.chance(PART_PPM) {
            self.downgrade(solo)?;
        }
        if self.stream.chance(PART_PPM) {
            self.copy_while_running(solo)?;
        }
        if self.stream.chance(PART_PPM) {
            self.edit_permissions(solo)?;
            self.renew_checkpointed_lease(solo)?;
        }
        if self.stream.chance(PART_PPM) {
            self.add_learner(solo)?;
            self.open_etcd_files(solo)?;
            self.replay_v2_entries(solo)?;
            self.skip_unsupported_entry(solo)?;
        }
        Ok(())
    }
}

/// Turns the failure of a step that must succeed into a violation.
fn step<T>(name: &str, result: Result<T, impl Display>) -> Checked<T> {
    result.or_else(|error| violation(Symptom::FailedDrillStep, format!("{name} failed: {error}")))
}

fn migration_step<T>(result: Result<T, impl Display>) -> Checked<T> {
    let hint = Hint::new("migration", &[OFFLINE, APPLY_RECONCILE, CHECKPOINT]);
    step("migration", result).hinted(hint)
}

fn forcing_step<T>(result: Result<T, impl Display>) -> Checked<T> {
    step("--force-new-cluster", result).hinted(Symptom::WrongForcedMembers.hint())
}

/// Makes one of the errors that old versions of etcd leave in the `members` bucket.
fn damage_members(contents: &mut Contents, stream: &mut Stream) {
    let chosen = stream.below(contents.members.len() as u64) as usize;
    let member = &mut contents.members[chosen];
    match stream.below(5) {
        0 => member.is_learner = !member.is_learner,
        1 => member.peer_urls = vec!["http://outdated:2380".to_owned()],
        2 => contents.members_removed.push(member.id),
        3 => drop(contents.members.remove(chosen)),
        _ => contents.members.push(MemberRecord {
            id: MemberId(1),
            peer_urls: vec!["http://zombie:2380".to_owned()],
            ..MemberRecord::default()
        }),
    }
}
