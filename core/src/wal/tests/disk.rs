//! An in-memory test disk that provides only the durability that [`Disk`] guarantees.
//!
//! On a power loss, each sector and each directory independently reverts to any version that it has
//! had since its last sync. A file's length becomes either the synced or the latest length.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

use crate::disk::{Content, Disk, DiskError, DiskErrorKind, DiskFile};
use crate::wal::frame::SECTOR_BYTES;

/// A handle to an in-memory disk. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestDisk(Rc<RefCell<State>>);

#[derive(Debug, Default)]
struct State {
    nodes: Vec<Node>,
    root: Directory,
    /// The number of mutating operations so far.
    operations: usize,
    /// The number of the operation from which all operations fail.
    fail_from: Option<usize>,
    /// The number of a single operation that fails with a disk-full error.
    fail_once: Option<usize>,
    /// How many retries [`Disk::wait_for_space`] allows.
    retries_max: u32,
    /// The buffers that reads have returned, which model memory maps.
    maps: Vec<Bytes>,
    /// If set, the next file sync fails, and this generator chooses which writes reach the disk.
    fail_sync: Option<Random>,
}

#[derive(Debug)]
enum Node {
    File(File),
    Directory(Directory),
}

#[derive(Clone, Debug, Default)]
struct Directory {
    names: BTreeMap<String, usize>,
    /// The earlier versions of `names` since the last sync, starting with the synced one.
    versions: Vec<BTreeMap<String, usize>>,
    /// The entries removed since the last sync. Each may independently reappear after a power loss.
    removed: Vec<(String, usize)>,
}

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    synced_length: usize,
    /// The earlier versions of each sector written since the last sync, starting with the synced
    /// one.
    versions: BTreeMap<usize, Vec<Vec<u8>>>,
    /// The durable content of the sectors that a failed fsync did not write. The page cache holds
    /// newer data for them, but considers it clean.
    unwritten: BTreeMap<usize, Vec<u8>>,
}

/// A linear congruential random number generator, which is good enough for tests.
#[derive(Clone, Debug)]
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) as usize) % bound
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

impl State {
    fn directory(&mut self, path: &str) -> Option<&mut Directory> {
        let mut at: Option<usize> = None;
        for part in path.split('/').filter(|part| !part.is_empty()) {
            let directory = match at {
                None => &self.root,
                Some(node) => match &self.nodes[node] {
                    Node::Directory(directory) => directory,
                    Node::File(_) => return None,
                },
            };
            at = Some(*directory.names.get(part)?);
        }
        match at {
            None => Some(&mut self.root),
            Some(node) => match &mut self.nodes[node] {
                Node::Directory(directory) => Some(directory),
                Node::File(_) => None,
            },
        }
    }

    fn node(&mut self, path: &str) -> Option<usize> {
        let (parent, name) = split(path);
        self.directory(parent)?.names.get(name).copied()
    }

    fn change(&mut self, path: &str, node: Option<usize>) -> Result<(), DiskError> {
        let (parent, name) = split(path);
        let directory = self
            .directory(parent)
            .ok_or_else(|| error("name", path, DiskErrorKind::NotFound))?;
        directory.versions.push(directory.names.clone());
        match node {
            Some(node) => directory.names.insert(name.to_owned(), node),
            None => {
                let node = directory.names.remove(name);
                directory
                    .removed
                    .extend(node.map(|node| (name.to_owned(), node)));
                node
            }
        };
        Ok(())
    }

    fn step(&mut self, operation: &'static str, path: &str) -> Result<(), DiskError> {
        if self.fail_from.is_some_and(|from| self.operations >= from) {
            return Err(error(operation, path, DiskErrorKind::Failed));
        }
        if self
            .fail_once
            .take_if(|at| *at == self.operations)
            .is_some()
        {
            return Err(error(operation, path, DiskErrorKind::Full));
        }
        self.operations += 1;
        Ok(())
    }
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

impl TestDisk {
    /// Returns a new disk with the state that survives a power loss.
    pub(crate) fn power_loss(&self, random: &mut Random) -> Self {
        let state = self.0.borrow();
        let nodes = state
            .nodes
            .iter()
            .map(|node| node.after_power_loss(random))
            .collect();
        let root = state.root.after_power_loss(random);
        Self(Rc::new(RefCell::new(State {
            nodes,
            root,
            ..State::default()
        })))
    }

    /// Returns an independent copy of the disk, including unsynced data.
    pub(crate) fn copy(&self) -> Self {
        let state = self.0.borrow();
        let nodes = state.nodes.iter().map(Node::copy).collect();
        Self(Rc::new(RefCell::new(State {
            nodes,
            root: state.root.clone(),
            ..State::default()
        })))
    }

    /// Returns the number of mutating operations so far.
    pub(crate) fn operations(&self) -> usize {
        self.0.borrow().operations
    }

    /// Makes the operation with this number and all later ones fail, without effect.
    pub(crate) fn fail_from(&self, operation: Option<usize>) {
        self.0.borrow_mut().fail_from = operation;
    }

    /// Makes only the operation with this number fail, as on a full disk.
    pub(crate) fn fail_once(&self, operation: usize) {
        self.0.borrow_mut().fail_once = Some(operation);
    }

    /// Lets the WAL retry this many times when the disk is full.
    pub(crate) fn allow_retries(&self, retries: u32) {
        self.0.borrow_mut().retries_max = retries;
    }

    /// Returns the number of buffers from earlier reads that are still referenced.
    pub(crate) fn live_maps(&self) -> usize {
        let maps = &mut self.0.borrow_mut().maps;
        maps.retain(|map| !map.is_unique());
        maps.len()
    }

    /// Makes the next file sync fail. The dirty sectors are then marked clean, even if they were
    /// not written.
    pub(crate) fn fail_sync(&self, random: Random) {
        self.0.borrow_mut().fail_sync = Some(random);
    }

    /// Returns the content of the file at `path`.
    pub(crate) fn bytes(&self, path: &str) -> Vec<u8> {
        let mut state = self.0.borrow_mut();
        let node = state.node(path).unwrap_or_else(|| panic!("no {path}"));
        let Node::File(file) = &state.nodes[node] else {
            panic!("{path} is a directory")
        };
        file.bytes.clone()
    }

    /// Durably creates a file with the given content.
    pub(crate) fn put(&self, path: &str, bytes: &[u8]) {
        let mut disk = self.clone();
        let mut file = disk.create(path, bytes.len() as u64).unwrap();
        file.write_at(0, bytes).unwrap();
        file.sync().unwrap();
        disk.sync_directory(split(path).0).unwrap();
    }
}

impl Node {
    fn copy(&self) -> Self {
        match self {
            Self::File(file) => Self::File(file.clone()),
            Self::Directory(directory) => Self::Directory(directory.clone()),
        }
    }

    fn after_power_loss(&self, random: &mut Random) -> Self {
        match self {
            Self::File(file) => Self::File(file.after_power_loss(random)),
            Self::Directory(directory) => Self::Directory(directory.after_power_loss(random)),
        }
    }
}

impl Directory {
    fn after_power_loss(&self, random: &mut Random) -> Self {
        let version = random.below(self.versions.len() + 1);
        let mut names = self.versions.get(version).unwrap_or(&self.names).clone();
        for (name, node) in &self.removed {
            if random.below(2) == 0 {
                names.entry(name.clone()).or_insert(*node);
            }
        }
        Self {
            names,
            ..Self::default()
        }
    }
}

impl File {
    fn after_power_loss(&self, random: &mut Random) -> Self {
        let mut bytes = self.bytes.clone();
        let mut restore = |sector: usize, version: &[u8]| {
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(bytes.len());
            for (at, byte) in bytes[start..end].iter_mut().enumerate() {
                *byte = version.get(at).copied().unwrap_or(0);
            }
        };
        for (&sector, version) in &self.unwritten {
            restore(sector, version);
        }
        for (&sector, versions) in &self.versions {
            if let Some(version) = versions.get(random.below(versions.len() + 1)) {
                restore(sector, version);
            }
        }
        if self.synced_length < bytes.len() && random.below(2) == 0 {
            bytes.truncate(self.synced_length);
        }
        Self {
            synced_length: bytes.len(),
            bytes,
            ..Self::default()
        }
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let start = (sector * SECTOR_BYTES).min(self.bytes.len());
            let stop = (start + SECTOR_BYTES).min(self.bytes.len());
            let durable = self.unwritten.remove(&sector);
            let versions = self.versions.entry(sector).or_default();
            versions.extend(durable);
            versions.push(self.bytes[start..stop].to_vec());
        }
        self.bytes.resize(self.bytes.len().max(end), 0);
        self.bytes[offset..end].copy_from_slice(bytes);
    }

    fn sync(&mut self) {
        self.versions.clear();
        self.synced_length = self.bytes.len();
    }

    fn fail_to_sync(&mut self, random: &mut Random) {
        for (sector, mut versions) in std::mem::take(&mut self.versions) {
            let reached = random.below(versions.len() + 1);
            if reached < versions.len() {
                self.unwritten.insert(sector, versions.swap_remove(reached));
            }
        }
    }
}

impl Disk for TestDisk {
    type File = TestFile;

    fn list(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        let mut state = self.0.borrow_mut();
        Ok(state.directory(directory).map_or(Vec::new(), |directory| {
            directory.names.keys().cloned().collect()
        }))
    }

    fn make_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        let mut state = self.0.borrow_mut();
        let ends = directory
            .match_indices('/')
            .map(|(at, _)| at)
            .chain([directory.len()]);
        for path in ends.map(|end| &directory[..end]) {
            if state.node(path).is_none() {
                state.step("make_directory", path)?;
                state.nodes.push(Node::Directory(Directory::default()));
                let node = state.nodes.len() - 1;
                state.change(path, Some(node))?;
            }
        }
        Ok(())
    }

    fn create(&mut self, path: &str, length: u64) -> Result<TestFile, DiskError> {
        let mut state = self.0.borrow_mut();
        state.step("create", path)?;
        state.nodes.push(Node::File(File {
            bytes: vec![0; length as usize],
            ..File::default()
        }));
        let node = state.nodes.len() - 1;
        state.change(path, Some(node))?;
        Ok(TestFile {
            disk: self.clone(),
            node,
            path: path.to_owned(),
        })
    }

    fn open(&mut self, path: &str) -> Result<TestFile, DiskError> {
        let node = self
            .0
            .borrow_mut()
            .node(path)
            .ok_or_else(|| error("open", path, DiskErrorKind::NotFound))?;
        Ok(TestFile {
            disk: self.clone(),
            node,
            path: path.to_owned(),
        })
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut state = self.0.borrow_mut();
        state.step("rename", from)?;
        let node = state
            .node(from)
            .ok_or_else(|| error("rename", from, DiskErrorKind::NotFound))?;
        assert_eq!(
            split(from).0,
            split(to).0,
            "the WAL renames only within a directory"
        );
        state.change(to, Some(node))?;
        let (parent, name) = split(from);
        // A rename is atomic, so do not record the intermediate state as a version.
        state.directory(parent).unwrap().names.remove(name);
        Ok(())
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        let mut state = self.0.borrow_mut();
        state.step("remove", path)?;
        let node = state
            .node(path)
            .ok_or_else(|| error("remove", path, DiskErrorKind::NotFound))?;
        if matches!(&state.nodes[node], Node::Directory(directory) if !directory.names.is_empty()) {
            return Err(error("remove", path, DiskErrorKind::Failed));
        }
        state.change(path, None)
    }

    fn sync_directory(&mut self, directory: &str) -> Result<(), DiskError> {
        let mut state = self.0.borrow_mut();
        state.step("sync", directory)?;
        let directory = state
            .directory(directory)
            .ok_or_else(|| error("sync", directory, DiskErrorKind::NotFound))?;
        directory.versions.clear();
        directory.removed.clear();
        Ok(())
    }

    fn wait_for_space(&mut self, retries: u32) -> bool {
        retries < self.0.borrow().retries_max
    }
}

/// An open file.
#[derive(Debug)]
pub(crate) struct TestFile {
    disk: TestDisk,
    node: usize,
    path: String,
}

impl TestFile {
    fn change(
        &mut self,
        operation: &'static str,
        with: impl FnOnce(&mut File),
    ) -> Result<(), DiskError> {
        let mut state = self.disk.0.borrow_mut();
        state.step(operation, &self.path)?;
        let Node::File(file) = &mut state.nodes[self.node] else {
            panic!("a directory was opened")
        };
        with(file);
        Ok(())
    }
}

impl DiskFile for TestFile {
    fn length(&self) -> u64 {
        let state = self.disk.0.borrow();
        let Node::File(file) = &state.nodes[self.node] else {
            panic!("a directory was opened")
        };
        file.bytes.len() as u64
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        let mut state = self.disk.0.borrow_mut();
        let Node::File(file) = &state.nodes[self.node] else {
            panic!("a directory was opened")
        };
        let map = Bytes::from(file.bytes.clone());
        state.maps.retain(|map| !map.is_unique());
        state.maps.extend((!map.is_empty()).then(|| map.clone()));
        Ok(map)
    }

    fn content(&self) -> Result<Content, DiskError> {
        self.read().map(Content::from)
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
        Err(error("sync", &self.path, DiskErrorKind::Failed))
    }
}
