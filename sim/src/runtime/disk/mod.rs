//! A simulated disk with fault injection. Only synced data is guaranteed to survive a power loss.
//!
//! [`SimDisk`] holds the files of one machine and implements the core's `Disk` trait. It does not
//! interpret file contents or model latency; the simulator's driver adds the delays.
//!
//! ```text
//!   write_at               ──► page cache      ──sync────────────► durable
//!   create, rename, remove ──► pending changes ──sync_directory──► durable
//!
//!   process crash  the page cache survives, so all writes stay readable
//!   power loss     each unsynced 512-byte sector and directory change may or may not survive
//!   torn write     only part of a sector survives a power loss, if the run enables this
//!   bit rot        bits in a durable sector flip permanently
//!   write fault    a sync succeeds, but one sector is lost or stored at the wrong offset
//!   failed sync    only some sectors become durable, but all are marked clean, so the next
//!                  sync succeeds without writing the rest
//!   crash point    power is lost in the middle of the n-th operation from now
//!   full disk      creating or extending a file fails
//! ```
//!
//! The disk keeps the correct contents of every sector that it corrupts. Checkers read them through
//! [`SimDisk::durable_copy`], and [`SimDisk::repair`] restores them.

mod content;
mod directories;
mod sectors;
#[cfg(test)]
mod tests;
mod volume;

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use quorate_core::primitives::disk::{self, Disk, DiskError, DiskErrorKind, DiskFile};

use self::content::{Content, WriteFault};
use self::directories::{Inode, Tree};
use crate::runtime::random::Stream;

pub use content::SECTOR_BYTES;

/// A handle to one machine's simulated disk. Clones share the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Rc<RefCell<DiskState>>,
    /// The sequence number of the simulated process that owns this handle. Operations fail once
    /// that process has crashed.
    process: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncKind {
    File,
    Directory,
}

#[derive(Debug)]
struct DiskState {
    tree: Tree,
    stream: Stream,
    faults: DiskFaults,
    /// The size of the volume. Unlike the capacity in `faults`, it is not a fault.
    volume_bytes: Option<u64>,
    /// The sequence number of the machine's current process, incremented by each crash.
    process: u64,
    /// The number of disk operations that will still complete before the simulator cuts the power.
    /// `None` if no such power cut is scheduled.
    crash_point: Option<u64>,
    /// Whether power was cut because the `crash_point` countdown ran out. All operations fail until
    /// `lose_power` is called.
    is_powered_off: bool,
    /// The kind of sync that fails the next time.
    fail_sync: Option<SyncKind>,
    /// The lost or misdirected write to inject in the next sync.
    write_fault: Option<WriteFault>,
    counts: DiskCounts,
}

/// Fault settings for a [`SimDisk`].
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskFaults {
    /// The probability, in parts per million, that a power loss leaves an unsynced sector partly
    /// written (torn). It applies to the sectors whose new content would otherwise be lost
    /// completely.
    pub torn_ppm: u32,
    /// The disk's capacity in bytes, or `None` for no limit.
    pub capacity_bytes: Option<u64>,
}

/// Counters of a disk's operations and injected faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// Mutating operations: writes, syncs, truncations and directory changes.
    pub operations: u64,
    /// Successful file syncs.
    pub syncs: u64,
    /// Failed file syncs.
    pub syncs_failed: u64,
    /// Operations rejected because the disk was full.
    pub full: u64,
    /// Sectors corrupted by bit rot.
    pub rotted: u64,
    /// Lost writes: sectors reported as synced but never stored.
    pub lost: u64,
    /// Misdirected writes: sectors stored at the wrong offset.
    pub misdirected: u64,
    /// Sectors that a power loss left partially written.
    pub torn: u64,
    /// Power losses that were injected in the middle of a disk operation.
    pub fuses_blown: u64,
}

impl DiskCounts {
    /// Returns the disk fault counters as (name, count) pairs. The run's statistics use these
    /// names.
    pub fn kinds(&self) -> [(&'static str, u64); 7] {
        [
            ("fsync failed", self.syncs_failed),
            ("disk write failed: disk full", self.full),
            ("sector corrupted by bit rot", self.rotted),
            ("disk write lost", self.lost),
            ("disk write misdirected", self.misdirected),
            ("sector torn", self.torn),
            ("power lost during disk I/O", self.fuses_blown),
        ]
    }
}

/// Files whose paths start with this prefix are treated as append-only WAL segments. It has no
/// trailing slash, so it also matches the temporary directory in which a new WAL is built.
const WAL_DIRECTORY: &str = "member/wal";

/// An open file of a [`SimDisk`].
#[derive(Clone, Debug)]
pub struct SimFile {
    disk: SimDisk,
    inode: Inode,
    path: String,
}

/// A disk operation's name and path, for error messages.
#[derive(Clone, Copy)]
struct Operation<'a>(&'static str, &'a str);

impl Operation<'_> {
    fn error(self, kind: DiskErrorKind, message: &str) -> DiskError {
        DiskError {
            operation: self.0,
            path: self.1.to_owned(),
            kind,
            message: message.to_owned(),
        }
    }

    fn not_found(self) -> DiskError {
        self.error(DiskErrorKind::NotFound, "no such file or directory")
    }

    fn interrupted(self) -> DiskError {
        self.error(DiskErrorKind::Failed, "power was lost")
    }
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new(stream: Stream, faults: DiskFaults) -> Self {
        let state = DiskState {
            tree: Tree::new(),
            stream,
            faults,
            volume_bytes: None,
            process: 1,
            crash_point: None,
            is_powered_off: false,
            fail_sync: None,
            write_fault: None,
            counts: DiskCounts::default(),
        };
        Self {
            state: Rc::new(RefCell::new(state)),
            process: 1,
        }
    }

    /// Simulates a process crash and returns the handle for the next process. Existing handles stop
    /// working, but unsynced writes stay readable.
    pub fn crash(&self) -> Self {
        let mut state = self.state.borrow_mut();
        state.process += 1;
        state.fail_sync = None;
        state.write_fault = None;
        state.crash_point = None;
        state.tree.drop_unlinked();
        Self {
            state: Rc::clone(&self.state),
            process: state.process,
        }
    }

    /// Simulates a power loss, which discards a random subset of the unsynced data. Returns a new
    /// handle to this disk, for use by the restarted process.
    pub fn lose_power(&self) -> Self {
        {
            let state = &mut *self.state.borrow_mut();
            let torn_ppm = state.faults.torn_ppm;
            state.counts.torn += state.tree.lose_power(&mut state.stream, torn_ppm);
            state.is_powered_off = false;
        }
        self.crash()
    }

    /// Schedules a power loss. The next `operations` mutating operations run normally, and power is
    /// lost in the middle of the operation after them.
    pub fn set_crash_point(&self, operations: u64) {
        self.state.borrow_mut().crash_point = Some(operations);
    }

    /// Returns whether the disk has reached the crash point that was set with
    /// [`Self::set_crash_point`], and so has no power. All operations then fail until the caller
    /// completes the simulated power loss with [`Self::lose_power`], which also turns the disk back
    /// on.
    pub fn is_powered_off(&self) -> bool {
        self.state.borrow().is_powered_off
    }

    /// Makes the next file sync fail.
    pub fn fail_next_sync(&self) {
        self.state.borrow_mut().fail_sync = Some(SyncKind::File);
    }

    /// Makes the next sync of a directory fail, which leaves its changes unsynced.
    pub(crate) fn fail_next_directory_sync(&self) {
        self.state.borrow_mut().fail_sync = Some(SyncKind::Directory);
    }

    /// Returns whether the next file sync will fail.
    pub(crate) fn fails_next_sync(&self) -> bool {
        self.state.borrow().fail_sync == Some(SyncKind::File)
    }

    /// Returns whether this sync of `kind` is the one that fails, and counts it.
    fn take_sync_failure(&self, kind: SyncKind) -> bool {
        let mut state = self.state.borrow_mut();
        let fails = state.fail_sync.take_if(|it| *it == kind).is_some();
        state.counts.syncs_failed += u64::from(fails);
        fails
    }

    /// Injects a lost write: the next sync succeeds, but does not store one of its sectors.
    pub(crate) fn lose_next_write(&self) {
        self.state.borrow_mut().write_fault = Some(WriteFault::Lost);
    }

    /// Injects a misdirected write: the next sync succeeds, but stores one of its sectors at the
    /// wrong offset.
    pub(crate) fn misdirect_next_write(&self) {
        self.state.borrow_mut().write_fault = Some(WriteFault::Misdirected);
    }

    /// Flips bits in a random nonzero sector of a file whose path satisfies `matches_path`. Returns
    /// a description of the sector, or `None` if no sector is eligible.
    pub fn rot(&self, matches_path: impl Fn(&str) -> bool) -> Option<String> {
        let state = &mut *self.state.borrow_mut();
        let (tree, stream) = (&mut state.tree, &mut state.stream);
        let mut sectors = Vec::new();
        for (path, inode) in tree.durable_files() {
            if matches_path(&path) {
                let content = tree.file(inode).expect("the inode is a file");
                let found = content.sectors_to_rot().into_iter();
                sectors.extend(found.map(|sector| (path.clone(), inode, sector)));
            }
        }
        if sectors.is_empty() {
            return None;
        }
        let (path, inode, sector) = stream.pick(&sectors);
        let content = tree.file_mut(*inode).expect("the inode is a file");
        content.rot(stream, *sector);
        state.counts.rotted += 1;
        Some(format!("{path} sector {sector}"))
    }

    /// Returns whether any sector is corrupted.
    pub fn is_corrupted(&self) -> bool {
        let state = self.state.borrow();
        state.tree.contents().any(Content::is_corrupted)
    }

    /// Restores the correct contents of all corrupted sectors.
    pub fn repair(&self) {
        let mut state = self.state.borrow_mut();
        state.tree.contents_mut().for_each(Content::repair);
    }

    /// Returns a file's current contents, including unsynced writes.
    pub fn read_file(&self, path: &str) -> Option<Bytes> {
        let state = self.state.borrow();
        let content = state.tree.file(state.tree.find(path)?)?;
        Some(Bytes::copy_from_slice(content.current()))
    }

    /// Sets the probability that a power loss tears an unsynced sector, in parts per million.
    pub(crate) fn set_torn(&self, ppm: u32) {
        self.state.borrow_mut().faults.torn_ppm = ppm;
    }

    /// Disables all further faults. Sectors that are already corrupted stay corrupted.
    pub fn heal(&self) {
        let mut state = self.state.borrow_mut();
        state.faults = DiskFaults::default();
        state.crash_point = None;
        state.fail_sync = None;
        state.write_fault = None;
    }

    /// Returns a copy of this disk that holds only the synced data. The copy injects no faults, and
    /// sectors that were corrupted on this disk hold their original contents.
    pub fn durable_copy(&self) -> Self {
        self.durable_copy_of("")
    }

    /// Like [`Self::durable_copy`], but copies the contents only of files whose paths start with
    /// `prefix`. The other files exist in the copy but are empty.
    pub(crate) fn durable_copy_of(&self, prefix: &str) -> Self {
        let state = self.state.borrow();
        let copy = Self::new(state.stream.clone(), DiskFaults::default());
        copy.state.borrow_mut().tree = state.tree.durable_only(prefix);
        copy
    }

    /// Returns a copy of this disk as a power loss would leave it, including all corrupted sectors.
    pub fn copy_after_power_loss(&self) -> Self {
        let state = self.state.borrow();
        let copy = Self::new(state.stream.clone(), DiskFaults::default());
        copy.state.borrow_mut().tree = state.tree.clone();
        copy.lose_power()
    }

    /// Returns the disk's operation and fault counters.
    pub fn counts(&self) -> DiskCounts {
        self.state.borrow().counts
    }

    /// Returns an error if this handle's process has crashed or the machine has lost power.
    fn check_alive(&self, operation: Operation<'_>) -> Result<(), DiskError> {
        let state = self.state.borrow();
        if state.is_powered_off || state.process != self.process {
            let message = "the machine is powered off";
            return Err(operation.error(DiskErrorKind::Failed, message));
        }
        Ok(())
    }

    /// Counts a mutating operation. Returns `true` if the operation completes, and `false` if the
    /// machine loses power in the middle of it.
    fn begin_operation(&self, operation: Operation<'_>) -> Result<bool, DiskError> {
        self.check_alive(operation)?;
        let mut state = self.state.borrow_mut();
        state.counts.operations += 1;
        let completes = state.crash_point != Some(0);
        state.crash_point = state.crash_point.and_then(|left| left.checked_sub(1));
        if !completes {
            state.is_powered_off = true;
            state.counts.fuses_blown += 1;
        }
        Ok(completes)
    }

    /// Applies an atomic directory change. If power is cut during this operation, the change is
    /// applied either fully or not at all.
    fn change_directory(
        &self,
        operation: Operation<'_>,
        change: impl FnOnce(&mut Tree) -> Option<()>,
    ) -> Result<(), DiskError> {
        let completes = self.begin_operation(operation)?;
        let mut state = self.state.borrow_mut();
        if completes || state.stream.chance(500_000) {
            change(&mut state.tree).ok_or_else(|| operation.not_found())?;
        }
        if !completes {
            return Err(operation.interrupted());
        }
        Ok(())
    }

    fn file(&self, inode: Inode, path: &str) -> SimFile {
        SimFile {
            disk: self.clone(),
            inode,
            path: path.to_owned(),
        }
    }
}

impl Disk for SimDisk {
    type File = SimFile;

    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        self.check_alive(Operation("list", directory))?;
        let state = self.state.borrow();
        Ok(state.tree.list(directory).unwrap_or_default())
    }

    fn make_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        self.change_directory(Operation("mkdir", directory), |tree| {
            tree.make_directory(directory)
        })
    }

    fn create(&mut self, path: &str, length: u64) -> Result<SimFile, DiskError> {
        self.check_alive(Operation("create", path))?;
        self.check_capacity(Operation("create", path), length)?;
        let mut inode = None;
        self.change_directory(Operation("create", path), |tree| {
            let is_wal = path.starts_with(WAL_DIRECTORY);
            inode = tree.create(path, Content::zeros(length as usize, is_wal));
            inode.map(|_| ())
        })?;
        Ok(self.file(inode.expect("a successful create sets the inode"), path))
    }

    fn free_bytes(&self, _: &str) -> Option<u64> {
        let capacity = self.capacity()?;
        Some(capacity.saturating_sub(self.bytes_used()))
    }

    fn file_bytes(&self, path: &str) -> Option<u64> {
        let tree = &self.state.borrow().tree;
        Some(tree.file(tree.find(path)?)?.current().len() as u64)
    }

    fn open(&mut self, path: &str) -> Result<SimFile, DiskError> {
        self.check_alive(Operation("open", path))?;
        let state = self.state.borrow();
        let inode = state.tree.find(path);
        let inode = inode.filter(|&inode| state.tree.file(inode).is_some());
        let inode = inode.ok_or_else(|| Operation("open", path).not_found())?;
        Ok(self.file(inode, path))
    }

    fn read_uncached(
        &mut self,
        path: &str,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, DiskError> {
        let file = self.open(path)?;
        let range = offset as usize..(offset as usize).saturating_add(length);
        Ok(file.with_content(|content, _| content.read_uncached(range).into()))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.change_directory(Operation("rename", from), |tree| tree.rename(from, to))
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        self.change_directory(Operation("remove", path), |tree| tree.remove(path))
    }

    fn sync_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        let operation = Operation("sync directory", directory);
        self.check_alive(operation)?;
        if self.take_sync_failure(SyncKind::Directory) {
            return Err(operation.error(DiskErrorKind::Failed, "input/output error"));
        }
        self.change_directory(operation, |tree| tree.sync_directory(directory))
    }
}

impl SimFile {
    /// Calls `use_content` on the file's contents, which stay available after the file is unlinked.
    fn with_content<T>(&self, use_content: impl FnOnce(&mut Content, &mut Stream) -> T) -> T {
        let mut state = self.disk.state.borrow_mut();
        let DiskState { tree, stream, .. } = &mut *state;
        let content = tree.file_mut(self.inode);
        use_content(content.expect("an open file keeps its content"), stream)
    }

    /// Prepares an operation that makes the file at least `length` bytes long: checks that the disk
    /// has enough free space, and increments the disk's operation counter. Returns `false` if the
    /// machine loses power during the operation.
    fn begin_growth(&self, operation: Operation<'_>, length: u64) -> Result<bool, DiskError> {
        self.disk.check_alive(operation)?;
        let growth = length.saturating_sub(self.length());
        if growth > 0 {
            self.disk
                .check_capacity(operation, growth + volume::reserve_for(&self.path))?;
        }
        self.disk.begin_operation(operation)
    }
}

impl DiskFile for SimFile {
    fn length(&self) -> u64 {
        let operation = Operation("length", &self.path);
        if self.disk.check_alive(operation).is_err() {
            return 0;
        }
        self.with_content(|content, _| content.current().len() as u64)
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        self.disk.check_alive(Operation("read", &self.path))?;
        Ok(self.with_content(|content, _| Bytes::copy_from_slice(content.current())))
    }

    fn content(&self) -> Result<disk::Content, DiskError> {
        self.read().map(quorate_core::testing::TestPager::content)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let operation = Operation("write", &self.path);
        let completes = self.begin_growth(operation, offset + bytes.len() as u64)?;
        let offset = offset as usize;
        if completes {
            self.with_content(|content, _| content.write(offset, bytes));
            return Ok(());
        }
        self.with_content(|content, stream| {
            // An interrupted write stops at a sector boundary.
            let cut = offset + stream.between(0, bytes.len() as u64) as usize;
            let end = (cut / SECTOR_BYTES * SECTOR_BYTES).max(offset);
            content.write(offset, &bytes[..end - offset]);
        });
        Err(operation.interrupted())
    }

    fn truncate(&mut self, length: u64) -> Result<(), DiskError> {
        let operation = Operation("truncate", &self.path);
        if !self.begin_growth(operation, length)? {
            return Err(operation.interrupted());
        }
        self.with_content(|content, _| content.set_length(length as usize));
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        let operation = Operation("sync", &self.path);
        if !self.disk.begin_operation(operation)? {
            self.with_content(|content, stream| content.sync_partly(stream, false));
            return Err(operation.interrupted());
        }
        if self.disk.take_sync_failure(SyncKind::File) {
            self.with_content(|content, stream| content.sync_partly(stream, true));
            return Err(operation.error(DiskErrorKind::Failed, "input/output error"));
        }
        let write_fault = self.disk.state.borrow_mut().write_fault.take();
        let Some(write_fault) = write_fault else {
            self.with_content(|content, _| content.sync());
            self.disk.state.borrow_mut().counts.syncs += 1;
            return Ok(());
        };
        let was_injected =
            self.with_content(|content, stream| content.sync_with_fault(stream, write_fault));
        let mut state = self.disk.state.borrow_mut();
        state.counts.syncs += 1;
        match write_fault {
            WriteFault::Lost => state.counts.lost += u64::from(was_injected),
            WriteFault::Misdirected => state.counts.misdirected += u64::from(was_injected),
        }
        if !was_injected {
            state.write_fault = Some(write_fault); // This sync had no changed sector to lose or misdirect, so keep the fault for the next sync.
        }
        Ok(())
    }
}
