//! An in-memory disk with fault injection. It makes data durable only in the cases in which the
//! [`Disk`] trait promises durability.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

use super::power_loss::{Directory, File, Loss, Random, Survivors};
use crate::primitives::disk::DiskErrorKind::{Failed, Full, NotFound};
use crate::primitives::disk::{Content, Disk, DiskError, DiskErrorKind, DiskFile, write_synced};

/// A handle to an in-memory disk. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct TestDisk(Rc<RefCell<State>>);

#[derive(Debug, Default)]
struct State {
    inodes: Vec<Inode>,
    root: Directory,
    /// The number of mutating operations so far.
    operations: usize,
    /// If set, every mutating operation fails once `operations` has reached this count.
    fail_from: Option<usize>,
    /// If set, one mutating operation fails with a disk-full error when `operations` equals this
    /// count.
    fail_once: Option<usize>,
    /// Whether creating a file fails with a disk-full error.
    is_full: bool,
    /// If set, the next fsync of a file fails. The random number generator decides which of the
    /// unsynced writes still reach the disk.
    fail_sync: Option<Random>,
    /// How many retries [`Disk::wait_for_space`] allows.
    retries_max: u32,
    /// The buffers that file reads have returned. Each buffer simulates a memory map, so that tests
    /// can count how many maps are still referenced.
    maps: Vec<Bytes>,
}

#[derive(Clone, Debug)]
enum Inode {
    File(File),
    Directory(Directory),
}

impl TestDisk {
    /// Creates a disk on which `directory` exists durably.
    pub fn with_directory(directory: &str) -> Self {
        let mut disk = Self::default();
        disk.make_durable_directory(directory);
        disk
    }

    /// Returns an independent copy of the disk, including unsynced data but no injected faults.
    pub fn copy(&self) -> Self {
        let State { inodes, root, .. } = &*self.0.borrow();
        Self(Rc::new(RefCell::new(State {
            inodes: inodes.clone(),
            root: root.clone(),
            ..State::default()
        })))
    }

    /// Returns a copy of the disk as it would be after a power loss. `random` chooses which of the
    /// unsynced changes are lost.
    pub fn power_loss(&self, random: &mut Random) -> Self {
        self.copy_with_survivors(&mut |_, changes| random.below(changes + 1))
    }

    /// Returns a copy of the disk after a power loss that destroys the unsynced changes selected by
    /// `loss`.
    pub fn after_loss(&self, loss: Loss) -> Self {
        self.copy_with_survivors(&mut |part, changes| if loss.destroys(part) { 0 } else { changes })
    }

    /// Returns the number of mutating operations so far.
    pub fn operations(&self) -> usize {
        self.0.borrow().operations
    }

    /// Makes every mutating operation fail, without effect, once [`TestDisk::operations`] has
    /// reached `operation`. `None` removes the fault.
    pub fn fail_from(&self, operation: Option<usize>) {
        self.0.borrow_mut().fail_from = operation;
    }

    /// Makes a single mutating disk operation fail with a disk-full error. The failure occurs when
    /// the operation counter, [`TestDisk::operations`], equals `operation`.
    pub fn fail_once(&self, operation: usize) {
        self.0.borrow_mut().fail_once = Some(operation);
    }

    /// Makes every later attempt to create a file fail for lack of space.
    pub fn fill(&self) {
        self.0.borrow_mut().is_full = true;
    }

    /// Makes the next file sync fail. `random` chooses which unsynced writes become durable despite
    /// the failure. The other unsynced writes are marked clean, so a later sync does not make them
    /// durable either.
    pub fn fail_sync(&self, random: Random) {
        self.0.borrow_mut().fail_sync = Some(random);
    }

    /// Sets how many times the WAL is allowed to retry an operation that failed because the disk is
    /// full.
    pub fn allow_retries(&self, retries: u32) {
        self.0.borrow_mut().retries_max = retries;
    }

    /// Returns the number of buffers that file reads have returned and that callers still hold. On
    /// a real disk, each such buffer would keep a file memory-mapped.
    pub fn live_maps(&self) -> usize {
        let maps = &mut self.0.borrow_mut().maps;
        maps.retain(|map| !map.is_unique());
        maps.len()
    }

    /// Returns the content of the file at `path`, which must exist.
    pub fn bytes(&self, path: &str) -> Vec<u8> {
        let mut state = self.0.borrow_mut();
        let inode = state.lookup("read", path).unwrap();
        state.file(inode).bytes.clone()
    }

    /// Returns the content of each file in `directory`, by path. The directory must have no
    /// subdirectories.
    pub fn files(&self, directory: &str) -> BTreeMap<String, Vec<u8>> {
        let names = self.list(directory).unwrap().into_iter();
        let paths = names.map(|name| format!("{directory}/{name}"));
        paths
            .map(|path| (path.clone(), self.bytes(&path)))
            .collect()
    }

    /// Durably creates a file with the given content, and any missing parent directories.
    pub fn put(&self, path: &str, bytes: &[u8]) {
        let (mut disk, parent) = (self.clone(), split(path).0);
        disk.make_durable_directory(parent);
        write_synced(&mut disk, path, bytes).unwrap();
        disk.sync_directory(parent).unwrap();
    }

    fn make_durable_directory(&mut self, directory: &str) {
        self.make_directory(directory).unwrap();
        for path in prefixes(directory) {
            self.sync_directory(split(path).0).unwrap();
        }
    }

    fn copy_with_survivors(&self, survivors: &mut Survivors<'_>) -> Self {
        let copy = self.copy();
        for inode in &mut copy.0.borrow_mut().inodes {
            match inode {
                Inode::File(file) => file.lose_power(survivors),
                Inode::Directory(directory) => directory.lose_power(survivors),
            }
        }
        copy.0.borrow_mut().root.lose_power(survivors);
        copy
    }
}

impl Disk for TestDisk {
    type File = TestFile;

    fn free_bytes(&self, _: &str) -> Option<u64> {
        self.0.borrow().is_full.then_some(0)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        let mut state = self.0.borrow_mut();
        let directory = state.directory("list", directory);
        Ok(directory.map_or(Vec::new(), |it| it.names.keys().cloned().collect()))
    }

    fn make_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        let mut state = self.0.borrow_mut();
        for path in prefixes(directory) {
            if state.lookup("make_directory", path).is_err() {
                state.add(
                    "make_directory",
                    path,
                    Inode::Directory(Directory::default()),
                )?;
            }
        }
        Ok(())
    }

    fn create(&mut self, path: &str, length: u64) -> Result<TestFile, DiskError> {
        if self.0.borrow().is_full {
            return Err(error("create", path, Full));
        }
        let mut file = File::default();
        file.bytes = vec![0; length as usize];
        self.0.borrow_mut().add("create", path, Inode::File(file))?;
        self.open(path)
    }

    fn file_bytes(&self, path: &str) -> Option<u64> {
        Some(self.clone().open(path).ok()?.length())
    }

    fn open(&mut self, path: &str) -> Result<TestFile, DiskError> {
        Ok(TestFile {
            inode: self.0.borrow_mut().lookup("open", path)?,
            disk: self.clone(),
            path: path.to_owned(),
        })
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut state = self.0.borrow_mut();
        state.step("rename", from)?;
        state.lookup("rename", from)?;
        let ((parent, from), (new_parent, to)) = (split(from), split(to));
        assert_eq!(parent, new_parent, "a rename stays within its directory");
        state.directory("rename", parent)?.rename(from, to);
        Ok(())
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        let mut state = self.0.borrow_mut();
        state.step("remove", path)?;
        let inode = state.lookup("remove", path)?;
        if matches!(&state.inodes[inode], Inode::Directory(it) if !it.names.is_empty()) {
            return Err(error("remove", path, Failed));
        }
        let (parent, name) = split(path);
        state.directory("remove", parent)?.unlink(name);
        Ok(())
    }

    fn sync_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        let mut state = self.0.borrow_mut();
        state.step("sync", directory)?;
        state.directory("sync", directory).map(Directory::sync)
    }

    fn wait_for_space(&mut self, retries: u32) -> bool {
        retries < self.0.borrow().retries_max
    }
}

impl State {
    /// Counts one operation that modifies the disk. Returns an error instead if the test has
    /// configured this operation to fail.
    fn step(&mut self, operation: &'static str, path: &str) -> Result<(), DiskError> {
        if self.fail_from.is_some_and(|from| self.operations >= from) {
            return Err(error(operation, path, Failed));
        }
        if self.fail_once == Some(self.operations) {
            self.fail_once = None;
            return Err(error(operation, path, Full));
        }
        self.operations += 1;
        Ok(())
    }

    /// Returns the inode number of `path`.
    fn lookup(&mut self, operation: &'static str, path: &str) -> Result<usize, DiskError> {
        let (parent, name) = split(path);
        let parent = self.directory(operation, parent).ok();
        let inode = parent.and_then(|parent| parent.names.get(name).copied());
        inode.ok_or_else(|| error(operation, path, NotFound))
    }

    fn directory(
        &mut self,
        operation: &'static str,
        path: &str,
    ) -> Result<&mut Directory, DiskError> {
        if path.is_empty() {
            return Ok(&mut self.root);
        }
        let inode = self.lookup(operation, path)?;
        match &mut self.inodes[inode] {
            Inode::Directory(directory) => Ok(directory),
            Inode::File(_) => Err(error(operation, path, NotFound)),
        }
    }

    fn file(&mut self, inode: usize) -> &mut File {
        match &mut self.inodes[inode] {
            Inode::File(file) => file,
            Inode::Directory(_) => panic!("a directory was opened"),
        }
    }

    fn add(&mut self, operation: &'static str, path: &str, inode: Inode) -> Result<(), DiskError> {
        self.step(operation, path)?;
        let ((parent, name), number) = (split(path), self.inodes.len());
        self.directory(operation, parent)?.link(name, number);
        self.inodes.push(inode);
        Ok(())
    }
}

/// An open file of a [`TestDisk`].
#[derive(Debug)]
pub struct TestFile {
    disk: TestDisk,
    inode: usize,
    path: String,
}

impl TestFile {
    fn change(
        &mut self,
        operation: &'static str,
        mutate: impl FnOnce(&mut File),
    ) -> Result<(), DiskError> {
        let mut state = self.disk.0.borrow_mut();
        state.step(operation, &self.path)?;
        mutate(state.file(self.inode));
        Ok(())
    }
}

impl DiskFile for TestFile {
    fn length(&self) -> u64 {
        self.disk.0.borrow_mut().file(self.inode).bytes.len() as u64
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        let mut state = self.disk.0.borrow_mut();
        let map = Bytes::from(state.file(self.inode).bytes.clone());
        state.maps.retain(|map| !map.is_unique());
        state.maps.extend((!map.is_empty()).then(|| map.clone()));
        Ok(map)
    }

    fn content(&self) -> Result<Content, DiskError> {
        self.read().map(super::TestPager::content)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.change("write", |file| file.write(offset as usize, bytes))
    }

    fn truncate(&mut self, length: u64) -> Result<(), DiskError> {
        self.change("truncate", |file| file.bytes.resize(length as usize, 0))
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        let Some(mut random) = self.disk.0.borrow_mut().fail_sync.take() else {
            return self.change("sync", File::sync);
        };
        self.change("sync", |file| file.fail_to_sync(&mut random))?;
        Err(error("sync", &self.path, Failed))
    }
}

fn error(operation: &'static str, path: &str, kind: DiskErrorKind) -> DiskError {
    DiskError {
        operation,
        path: path.to_owned(),
        kind,
        message: format!("{kind:?}"),
    }
}

/// Splits `path` into its parent directory and its name.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Returns `a`, `a/b` and `a/b/c` for the path `a/b/c`.
fn prefixes(path: &str) -> impl Iterator<Item = &str> {
    let parents = path.match_indices('/').map(|(end, _)| &path[..end]);
    parents.chain([path]).filter(|path| !path.is_empty())
}
