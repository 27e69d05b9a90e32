//! A disk that keeps what it promised, and nothing else.
//!
//! It owns the files of one simulated machine and implements the core's `Disk`. It knows nothing of time (the
//! driver spends it) and nothing of what the bytes mean.
//!
//! ```text
//!   write_at ──► page cache ──sync──► platter          create, rename, remove ──► names ──sync_directory──► platter
//!
//!   process crash   keeps the page cache: all that was written is read again
//!   power loss      of what was not synced, each 512-byte sector and each change of a name survives or does not
//!   torn sector     part of a sector survives a power loss, where a run allows that
//!   rot             bits on the platter change, and stay changed
//!   astray          a sync succeeds, but one sector of it went nowhere, or to another place
//!   failed sync     some sectors reach the platter, all count as clean: the next sync succeeds and promises nothing
//!   fuse            the power goes in the middle of the n-th operation from now on
//!   full            no room for a new file or a longer one
//! ```
//!
//! Of every sector that the disk spoils a true copy is kept aside. A pristine view, [`SimDisk::durable_image`], shows what
//! the platter should hold: the oracles judge by it, and [`SimDisk::repair`] makes it so.

mod content;
mod directories;
mod sectors;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use quorate_core::disk::{self, Disk, DiskError, DiskErrorKind, DiskFile};

use self::content::{Content, WriteFault};
use self::directories::{Inode, Tree};
use crate::random::Stream;

pub use content::SECTOR_BYTES;

/// A machine's disk; clones are handles of the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Rc<RefCell<DiskState>>,
    /// The process that this handle belongs to; handles of dead processes do nothing.
    process: u64,
}

#[derive(Debug)]
struct DiskState {
    tree: Tree,
    stream: Stream,
    faults: DiskFaults,
    /// The living process.
    process: u64,
    /// Operations until the power goes.
    crash_point: Option<u64>,
    /// Whether the fuse has blown; nothing works until the power loss is carried out.
    is_powered_off: bool,
    /// Whether the next sync fails.
    fail_sync: bool,
    /// How the next sync goes astray.
    write_fault: Option<WriteFault>,
    counts: DiskCounts,
}

/// What a disk may do at all.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskFaults {
    /// Sectors that a power loss leaves half written, in a million of those that it takes.
    pub torn_ppm: u32,
    /// Bytes that fit; `None` is no limit.
    pub capacity_bytes: Option<u64>,
}

/// What a disk has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// Operations that change something.
    pub operations: u64,
    /// Syncs of files that worked.
    pub syncs: u64,
    /// Syncs that failed.
    pub syncs_failed: u64,
    /// Operations refused for want of room.
    pub full: u64,
    /// Sectors that rotted.
    pub rotted: u64,
    /// Writes that went nowhere.
    pub lost: u64,
    /// Writes that went somewhere else.
    pub misdirected: u64,
    /// Sectors that a power loss left half written.
    pub torn: u64,
    /// Power losses in the middle of an operation.
    pub fuses_blown: u64,
}

impl DiskCounts {
    /// What went wrong, by kind.
    pub fn kinds(&self) -> [(&'static str, u64); 7] {
        [
            ("sync failed", self.syncs_failed),
            ("disk refused: full", self.full),
            ("sector rotted", self.rotted),
            ("write lost", self.lost),
            ("write misdirected", self.misdirected),
            ("sector torn", self.torn),
            ("fuse blown", self.fuses_blown),
        ]
    }
}

/// Files whose paths begin so are logs, which are only ever appended to; a new log is made under another name.
const WAL_DIRECTORY: &str = "member/wal";

/// An open file of a [`SimDisk`].
#[derive(Clone, Debug)]
pub struct SimFile {
    disk: SimDisk,
    inode: Inode,
    path: String,
}

/// How an operation ends.
enum OperationOutcome {
    /// It is done.
    Completes,
    /// The power goes while it is done.
    LosesPower,
}

impl SimDisk {
    /// An empty disk.
    pub fn new(stream: Stream, faults: DiskFaults) -> Self {
        let state = DiskState {
            tree: Tree::new(),
            stream,
            faults,
            process: 1,
            crash_point: None,
            is_powered_off: false,
            fail_sync: false,
            write_fault: None,
            counts: DiskCounts::default(),
        };
        Self {
            state: Rc::new(RefCell::new(state)),
            process: 1,
        }
    }

    /// The process dies: handles that it had do nothing any more, what it wrote stays readable. Returns the handle
    /// for the next process.
    pub fn crash(&self) -> Self {
        let mut state = self.state.borrow_mut();
        state.process += 1;
        state.fail_sync = false;
        state.write_fault = None;
        state.crash_point = None;
        state.tree.drop_unlinked();
        let process = state.process;
        drop(state);
        Self {
            state: Rc::clone(&self.state),
            process,
        }
    }

    /// The machine loses power, and its process dies with it.
    pub fn lose_power(&self) -> Self {
        {
            let mut state = self.state.borrow_mut();
            let DiskState {
                tree,
                stream,
                faults,
                counts,
                ..
            } = &mut *state;
            counts.torn += tree.lose_power(stream, faults.torn_ppm);
            state.is_powered_off = false;
        }
        self.crash()
    }

    /// Lets the power go in the middle of the operation after `operations` more.
    pub fn set_crash_point(&self, operations: u64) {
        self.state.borrow_mut().crash_point = Some(operations);
    }

    /// Whether the fuse has blown: the machine is without power.
    pub fn is_powered_off(&self) -> bool {
        self.state.borrow().is_powered_off
    }

    /// Lets the next sync fail.
    pub fn fail_next_sync(&self) {
        self.state.borrow_mut().fail_sync = true;
    }

    /// Whether it has been told so, and has not done it yet.
    pub(crate) fn fails_next_sync(&self) -> bool {
        self.state.borrow().fail_sync
    }

    /// Lets a sector of the next sync get lost, although the sync succeeds.
    pub fn lose_next_write(&self) {
        self.state.borrow_mut().write_fault = Some(WriteFault::Lost);
    }

    /// Lets a sector of the next sync go to another place, although the sync succeeds.
    pub fn misdirect_next_write(&self) {
        self.state.borrow_mut().write_fault = Some(WriteFault::Misdirected);
    }

    /// Lets bits of a sector change that is in use, in a file whose path `concerns`. Returns which, if there is one.
    pub fn rot(&self, matches_path: impl Fn(&str) -> bool) -> Option<String> {
        let mut state = self.state.borrow_mut();
        let DiskState {
            tree,
            stream,
            counts,
            ..
        } = &mut *state;
        let mut sectors = Vec::new();
        for (path, inode) in tree.durable_files() {
            if matches_path(&path) {
                let content = tree.file(inode).expect("a file");
                let found = content.sectors_to_rot();
                sectors.extend(
                    found
                        .into_iter()
                        .map(|sector| (path.clone(), inode, sector)),
                );
            }
        }
        if sectors.is_empty() {
            return None;
        }
        let (path, inode, sector) = &sectors[stream.below(sectors.len() as u64) as usize];
        let content = tree.file_mut(*inode).expect("a file");
        content.rot(stream, *sector);
        counts.rotted += 1;
        Some(format!("{path} sector {sector}"))
    }

    /// Whether something on it is not what it should be.
    pub fn is_corrupted(&self) -> bool {
        let state = self.state.borrow();
        state.tree.contents().any(Content::is_corrupted)
    }

    /// Puts everything on it right again.
    pub fn repair(&self) {
        let mut state = self.state.borrow_mut();
        state.tree.contents_mut().for_each(Content::repair);
    }

    /// The bytes of a file as a reader sees them.
    pub fn read_file(&self, path: &str) -> Option<Bytes> {
        let state = self.state.borrow();
        let content = state.tree.file(state.tree.find(path)?)?;
        Some(Bytes::copy_from_slice(content.current()))
    }

    /// Changes how many of the sectors that a power loss takes are torn, in a million.
    pub fn set_torn(&self, ppm: u32) {
        self.state.borrow_mut().faults.torn_ppm = ppm;
    }

    /// Changes how much fits.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.borrow_mut().faults.capacity_bytes = bytes;
    }

    /// From now on nothing goes wrong with it.
    pub fn heal(&self) {
        let mut state = self.state.borrow_mut();
        state.faults = DiskFaults::default();
        state.crash_point = None;
        state.fail_sync = false;
        state.write_fault = None;
    }

    /// Bytes that files take now.
    pub fn bytes_used(&self) -> u64 {
        self.state.borrow().tree.bytes_used() as u64
    }

    /// A copy of what is on the platter, on a disk without faults.
    pub fn durable_copy(&self) -> Self {
        self.durable_copy_of("")
    }

    /// The same, of the files whose paths begin so; the others are there and empty.
    pub fn durable_copy_of(&self, prefix: &str) -> Self {
        let state = self.state.borrow();
        let copy = Self::new(state.stream.clone(), DiskFaults::default());
        copy.state.borrow_mut().tree = state.tree.durable_only(prefix);
        copy
    }

    /// What it has done so far.
    pub fn counts(&self) -> DiskCounts {
        self.state.borrow().counts
    }

    fn error(operation: &'static str, path: &str, kind: DiskErrorKind, message: &str) -> DiskError {
        DiskError {
            operation,
            path: path.to_owned(),
            kind,
            message: message.to_owned(),
        }
    }

    /// Whether the handle's process lives and the machine has power.
    fn check_alive(&self, operation: &'static str, path: &str) -> Result<(), DiskError> {
        let state = self.state.borrow();
        if state.is_powered_off || state.process != self.process {
            let message = "the machine is powered off";
            return Err(Self::error(operation, path, DiskErrorKind::Failed, message));
        }
        Ok(())
    }

    /// Begins an operation that changes something.
    fn begin_operation(
        &self,
        operation: &'static str,
        path: &str,
    ) -> Result<OperationOutcome, DiskError> {
        self.check_alive(operation, path)?;
        let mut state = self.state.borrow_mut();
        state.counts.operations += 1;
        match &mut state.crash_point {
            Some(0) => {
                state.crash_point = None;
                state.is_powered_off = true;
                state.counts.fuses_blown += 1;
                Ok(OperationOutcome::LosesPower)
            }
            Some(remaining) => {
                *remaining -= 1;
                Ok(OperationOutcome::Completes)
            }
            None => Ok(OperationOutcome::Completes),
        }
    }

    fn power_loss_error(operation: &'static str, path: &str) -> DiskError {
        Self::error(operation, path, DiskErrorKind::Failed, "power was lost")
    }

    fn check_capacity(
        &self,
        operation: &'static str,
        path: &str,
        extra_bytes: u64,
    ) -> Result<(), DiskError> {
        let mut state = self.state.borrow_mut();
        let Some(capacity) = state.faults.capacity_bytes else {
            return Ok(());
        };
        if state.tree.bytes_used() as u64 + extra_bytes > capacity {
            state.counts.full += 1;
            let message = "no space left on device";
            return Err(Self::error(operation, path, DiskErrorKind::Full, message));
        }
        Ok(())
    }

    /// A change of names: when the power goes in the middle, it happened or it did not.
    fn change_directory(
        &self,
        operation: &'static str,
        path: &str,
        change: impl FnOnce(&mut Tree) -> Option<()>,
    ) -> Result<(), DiskError> {
        let outcome = self.begin_operation(operation, path)?;
        let mut state = self.state.borrow_mut();
        let loses_power = matches!(outcome, OperationOutcome::LosesPower);
        if !loses_power || state.stream.chance(500_000) {
            let message = "no such file or directory";
            change(&mut state.tree)
                .ok_or_else(|| Self::error(operation, path, DiskErrorKind::NotFound, message))?;
        }
        if loses_power {
            Err(Self::power_loss_error(operation, path))
        } else {
            Ok(())
        }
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
        self.check_alive("list", directory)?;
        let state = self.state.borrow();
        Ok(state.tree.list(directory).unwrap_or_default())
    }

    fn make_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        self.change_directory("mkdir", directory, |tree| tree.make_directory(directory))
    }

    fn create(&mut self, path: &str, length: u64) -> Result<SimFile, DiskError> {
        self.check_alive("create", path)?;
        self.check_capacity("create", path, length)?;
        let mut inode = None;
        self.change_directory("create", path, |tree| {
            let is_wal = path.starts_with(WAL_DIRECTORY);
            inode = tree.create(path, Content::zeros(length as usize, is_wal));
            inode.map(|_| ())
        })?;
        Ok(self.file(inode.expect("a change that worked"), path))
    }

    fn open(&mut self, path: &str) -> Result<SimFile, DiskError> {
        self.check_alive("open", path)?;
        let state = self.state.borrow();
        let inode = state.tree.find(path);
        let inode = inode.filter(|&inode| state.tree.file(inode).is_some());
        let inode = inode.ok_or_else(|| {
            let message = "no such file or directory";
            Self::error("open", path, DiskErrorKind::NotFound, message)
        })?;
        Ok(self.file(inode, path))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.change_directory("rename", from, |tree| tree.rename(from, to))
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        self.change_directory("remove", path, |tree| tree.remove(path))
    }

    fn sync_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        self.change_directory("sync directory", directory, |tree| {
            tree.sync_directory(directory)
        })
    }
}

impl SimFile {
    /// Does something with the content; a file that has no name any more still has one.
    fn with_content<T>(&self, use_content: impl FnOnce(&mut Content, &mut Stream) -> T) -> T {
        let mut state = self.disk.state.borrow_mut();
        let DiskState { tree, stream, .. } = &mut *state;
        let content = tree.file_mut(self.inode);
        use_content(content.expect("an open file keeps its content"), stream)
    }

    fn power_loss_error(&self, operation: &'static str) -> DiskError {
        SimDisk::power_loss_error(operation, &self.path)
    }
}

impl DiskFile for SimFile {
    fn length(&self) -> u64 {
        if self.disk.check_alive("length", &self.path).is_err() {
            return 0;
        }
        self.with_content(|content, _| content.current().len() as u64)
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        self.disk.check_alive("read", &self.path)?;
        Ok(self.with_content(|content, _| Bytes::copy_from_slice(content.current())))
    }

    fn content(&self) -> Result<disk::Content, DiskError> {
        self.read().map(disk::Content::from)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.disk.check_alive("write", &self.path)?;
        let growth = (offset + bytes.len() as u64).saturating_sub(self.length());
        if growth > 0 {
            self.disk.check_capacity("write", &self.path, growth)?;
        }
        let outcome = self.disk.begin_operation("write", &self.path)?;
        let offset = offset as usize;
        match outcome {
            OperationOutcome::Completes => {
                self.with_content(|content, _| content.write(offset, bytes));
                Ok(())
            }
            OperationOutcome::LosesPower => {
                self.with_content(|content, stream| {
                    // Sectors are whole: the cut lies between two of them.
                    let cut = offset + stream.between(0, bytes.len() as u64) as usize;
                    let end = (cut / SECTOR_BYTES * SECTOR_BYTES).max(offset);
                    content.write(offset, &bytes[..end - offset]);
                });
                Err(self.power_loss_error("write"))
            }
        }
    }

    fn truncate(&mut self, length: u64) -> Result<(), DiskError> {
        self.disk.check_alive("truncate", &self.path)?;
        let growth = length.saturating_sub(self.length());
        if growth > 0 {
            self.disk.check_capacity("truncate", &self.path, growth)?;
        }
        match self.disk.begin_operation("truncate", &self.path)? {
            OperationOutcome::Completes => {
                self.with_content(|content, _| content.set_length(length as usize));
                Ok(())
            }
            OperationOutcome::LosesPower => Err(self.power_loss_error("truncate")),
        }
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        let outcome = self.disk.begin_operation("sync", &self.path)?;
        if matches!(outcome, OperationOutcome::LosesPower) {
            self.with_content(|content, stream| content.sync_partly(stream, false));
            return Err(self.power_loss_error("sync"));
        }
        let fails = std::mem::take(&mut self.disk.state.borrow_mut().fail_sync);
        if fails {
            self.with_content(|content, stream| content.sync_partly(stream, true));
            self.disk.state.borrow_mut().counts.syncs_failed += 1;
            let message = "input/output error";
            return Err(SimDisk::error(
                "sync",
                &self.path,
                DiskErrorKind::Failed,
                message,
            ));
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
            state.write_fault = Some(write_fault); // There was nothing to lose; the next sync will do.
        }
        Ok(())
    }
}
