//! Checks the offline tools of `core/src/maintenance/offline` against the model: snapshot status
//! and restore, defragmentation and storage version changes. Each tool that writes also runs with a
//! power loss at a random disk operation.

use bytes::Bytes;
use quorate_core::files::checkpoint::{DATABASE, Job, SharedJob};
use quorate_core::files::wal;
use quorate_core::machine::replica::{self, Opened};
use quorate_core::maintenance::offline::{
    self, Backup, OfflineError, Replay, RestoreObserver, RestorePlan, Survivor,
};
use quorate_core::primitives::disk::Disk as _;
use quorate_core::store::lease;

use crate::engine::check::outcome::{Checked, OrViolation, violation};
use crate::engine::check::rejected_changes::LEARNERS_MAX;
use crate::engine::check::restored::{History, expect_equal};
use crate::engine::members::snapshots::stream_snapshot;
use crate::runtime::disk::{DiskFaults, SimDisk};
use crate::runtime::random::{Purpose, Stream};

/// The state that the tools must preserve.
pub(crate) struct Original<'a> {
    history: &'a History,
    snapshot: Bytes,
    state: Replay,
}

/// Lets a restore finish, or rejects it as a failed checksum would.
pub(crate) struct Observer {
    approves: bool,
}

pub(crate) fn approve() -> Observer {
    Observer { approves: true }
}

impl RestoreObserver for Observer {
    fn on_read(&mut self, _: usize) {}

    fn may_end(&mut self) -> bool {
        self.approves
    }
}

impl<'a> Original<'a> {
    /// Takes a snapshot of `state`, which the caller has compared with `history`.
    pub(crate) fn new(history: &'a History, state: Job) -> Checked<Self> {
        let (snapshot, _) =
            stream_snapshot(&SharedJob::new(state)).or_violation("recover.works")?;
        let state = load(snapshot.clone()).or_violation("recover.tools")?;
        (history.compare(&state)).or_violation("recover.tools")?;
        Ok(Self {
            history,
            snapshot,
            state,
        })
    }

    /// Checks `snapshot status`, and the values from which `snapshot restore` derives its plan.
    pub(crate) fn check_inspection(&self) -> Checked {
        let inspect = || {
            let (revision, observer) = (self.state.revision(), &mut approve());
            let keys = self.history.keys_at(revision.0).count();
            let status = offline::status(self.snapshot.clone()).map_err(text)?;
            let backup = Backup::open(self.snapshot.clone(), observer).map_err(text)?;
            expect_equal("number of keys", &status.keys, &keys)?;
            let highest = backup.revision().map_err(text)?.0;
            expect_equal("highest revision", &status.revision, &highest)?;
            let found = backup.store_revision(observer).map_err(text)?;
            expect_equal("revision", &found, &revision)?;
            let fingerprint = backup.fingerprint(revision);
            expect_equal("fingerprint", &fingerprint, &self.state.fingerprint())
        };
        inspect().or_violation("recover.tools")?;
        self.check_corruption_is_detected()
    }

    /// Flips a bit in a value, which leaves the file's structure valid.
    fn check_corruption_is_detected(&self) -> Checked {
        let revision = self.state.revision().0;
        // A short or uniform value could also match unused bytes of the file.
        let is_distinct = |value: &[u8]| value.len() >= 8 && value.iter().any(|it| *it != value[0]);
        let Some(kv) = self
            .history
            .keys_at(revision)
            .find(|it| is_distinct(&it.value))
        else {
            return Ok(());
        };
        let mut windows = self.snapshot.windows(kv.value.len());
        let at = windows.position(|it| it == kv.value);
        let mut damaged = self.snapshot.to_vec();
        damaged[at.expect("a snapshot stores values verbatim")] ^= 1;
        let (damaged, observer) = (Bytes::from(damaged), &mut approve());
        if offline::status(damaged.clone()).is_ok() || Backup::open(damaged, observer).is_ok() {
            let evidence = "a snapshot with a flipped bit in a value was accepted".to_owned();
            return violation("recover.tools", evidence);
        }
        Ok(())
    }

    /// Checks `snapshot restore`, and then the tools that rewrite the restored `db` file.
    pub(crate) fn check_restore(&self, plan: &RestorePlan, random: &mut Stream) -> Checked {
        let restore = |disk: &SimDisk, approves| {
            let observer = &mut Observer { approves };
            Backup::open(self.snapshot.clone(), observer)?.restore(disk.clone(), plan, observer)
        };
        let disk = empty_disk(random);
        let before = disk.counts().operations;
        restore(&disk, true).or_violation("recover.works")?;
        let operations = disk.counts().operations - before;
        let disk = self.check_directory(&disk, plan)?;

        let interrupted = empty_disk(random);
        interrupted.set_crash_point(random.below(operations));
        let is_finished = restore(&interrupted, true).is_ok();
        let interrupted = interrupted.lose_power();
        if is_finished || can_start(&interrupted, plan) {
            self.check_directory(&interrupted, plan)?;
        }

        let rejected = empty_disk(random);
        if restore(&rejected, false).is_ok() || can_start(&rejected, plan) {
            let evidence = "a restore finished although its backup failed verification".to_owned();
            return violation("recover.tools", evidence);
        }
        self.check_rewrite(disk, plan, random)
    }

    /// Checks that a rewrite of the `db` file is atomic and durable, and keeps the state.
    fn check_rewrite(&self, disk: SimDisk, plan: &RestorePlan, random: &mut Stream) -> Checked {
        let version = random.chance(500_000).then_some("3.6.0");
        let rewrite = |mut disk: SimDisk| match version {
            Some(_) => offline::set_storage_version(&mut disk, version),
            None => offline::defragment(&mut disk).map(drop),
        };
        let mut interrupted = disk.durable_copy();
        let before = disk.counts().operations;
        rewrite(disk.clone()).or_violation("recover.works")?;
        interrupted.set_crash_point(random.below(disk.counts().operations - before));
        let _ = rewrite(interrupted.clone());
        interrupted = self.check_directory(&interrupted, plan)?;
        rewrite(interrupted).or_violation("recover.works")?;

        let mut disk = self.check_directory(&disk, plan)?;
        let format = offline::storage_format(&mut disk);
        let found = format.or_violation("recover.works")?;
        let found = version.and(found.storage_version.as_deref());
        let is_stored = expect_equal("storage version after a power loss", &found, &version);
        is_stored.or_violation("recover.tools")
    }

    /// Cuts the power, and checks that `disk` holds the original state with the members, IDs and
    /// revision of `plan`. Returns the disk's new handle.
    pub(crate) fn check_directory(&self, disk: &SimDisk, plan: &RestorePlan) -> Checked<SimDisk> {
        let disk = disk.lose_power();
        let read = read_directory(disk.clone(), &plan.log, lease::Config::default());
        let read = read.map_err(|it| format!("the new data directory cannot be opened: {it}"));
        let member = read.or_violation("recover.works")?;
        let compare = || {
            let mut members = plan.members.clone();
            members.sort_by_key(|it| it.id);
            expect_equal("identity", &member.summary().own, &plan.own)?;
            expect_equal("membership", &member.summary().members, &members)?;
            let restored = load(disk.read_file(DATABASE).ok_or("the db file is missing")?)?;
            let (new, old) = (restored.contents(), self.state.contents());
            expect_equal("list of removed members", &new.members_removed, &Vec::new())?;
            expect_equal("list of alarms", &new.alarms, &old.alarms)?;
            expect_equal("auth state", &new.auth, &old.auth)?;
            let (index, bumped) = (self.state.index().0, plan.bumped.map(|it| it.0));
            self.history.compare_at(&restored, index, bumped)
        };
        let compared = compare().map_err(|it| format!("in the new data directory, {it}"));
        compared.or_violation("recover.tools")?;
        Ok(disk)
    }
}

/// Returns whether a member would run on `disk`, other than with an empty data directory.
fn can_start(disk: &SimDisk, plan: &RestorePlan) -> bool {
    match replica::open(disk.clone(), plan.log.clone()) {
        Ok(Opened::Ready(found)) => found.recover_state(lease::Config::default(), None).is_ok(),
        Ok(Opened::Begun(_)) => true,
        Ok(Opened::Empty(_)) | Err(_) => false,
    }
}

/// Reads a data directory and applies its whole WAL, as `quorateutl recover` does.
pub(crate) fn read_directory(
    disk: SimDisk,
    log: &wal::Options,
    lease: lease::Config,
) -> Result<Survivor, OfflineError> {
    Survivor::read(disk, log.clone(), lease, LEARNERS_MAX, |_, _| true)
}

/// Returns a disk with only the `member` directory, which the real disk syncs as it creates it.
pub(crate) fn empty_disk(random: &mut Stream) -> SimDisk {
    let stream = Stream::new(random.next_u64(), Purpose::Disk, 0);
    let mut disk = SimDisk::new(stream, DiskFaults::default());
    let created = disk.make_directory("member");
    (created.and_then(|()| disk.sync_directory(""))).expect("a new disk has no faults");
    disk
}

fn load(file: Bytes) -> Result<Replay, String> {
    Replay::begin(Some(file.into()), lease::Config::default(), usize::MAX).map_err(text)
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
