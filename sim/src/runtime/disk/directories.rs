//! The directory tree of a simulated disk, and the directory changes that a power loss can undo.
//!
//! A create, rename or remove is atomic, and becomes durable once every directory that it touches
//! has been synced. Until then, each change may or may not survive a power loss, independently of
//! the others.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::content::{Content, Survival};
use crate::runtime::random::Stream;

/// The inode number of a file or directory.
pub(super) type Inode = u64;

/// The inode of the root directory.
const ROOT: Inode = 0;

#[derive(Clone, Debug)]
enum Item {
    File(Content),
    Directory(Directory),
}

#[derive(Clone, Debug, Default)]
struct Directory {
    current: BTreeMap<String, Inode>,
    durable: BTreeMap<String, Inode>,
}

/// One atomic directory operation: a create, rename or remove. The operation can update several
/// directory entries. After a power loss, either all of those updates have survived or none has.
#[derive(Clone, Debug)]
struct Change {
    /// The updated entries as (directory, name, new inode). An inode of `None` removes the name.
    entries: Vec<(Inode, String, Option<Inode>)>,
    /// The directories that must still be synced to make this change durable.
    unsynced: BTreeSet<Inode>,
}

/// A file system tree: all directories and files of one disk.
#[derive(Clone, Debug)]
pub(super) struct Tree {
    items: BTreeMap<Inode, Item>,
    next_inode: Inode,
    /// Directory changes that are not durable yet, oldest first.
    pending: Vec<Change>,
    /// Cached because every node step needs it.
    bytes_used: OnceCell<usize>,
}

impl Tree {
    pub(super) fn new() -> Self {
        let root = Item::Directory(Directory::default());
        Self {
            items: BTreeMap::from([(ROOT, root)]),
            next_inode: ROOT + 1,
            pending: Vec::new(),
            bytes_used: OnceCell::new(),
        }
    }

    /// Resolves `path` to an inode.
    pub(super) fn find(&self, path: &str) -> Option<Inode> {
        let mut inode = ROOT;
        for part in parts(path) {
            inode = *self.directory(inode)?.current.get(part)?;
        }
        Some(inode)
    }

    pub(super) fn list(&self, path: &str) -> Option<Vec<String>> {
        let directory = self.directory(self.find(path)?)?;
        Some(directory.current.keys().cloned().collect())
    }

    pub(super) fn file(&self, inode: Inode) -> Option<&Content> {
        match self.items.get(&inode)? {
            Item::File(content) => Some(content),
            Item::Directory(_) => None,
        }
    }

    pub(super) fn file_mut(&mut self, inode: Inode) -> Option<&mut Content> {
        self.bytes_used.take();
        match self.items.get_mut(&inode)? {
            Item::File(content) => Some(content),
            Item::Directory(_) => None,
        }
    }

    /// Returns the total size of all files that are reachable by a path.
    pub(super) fn bytes_used(&self) -> usize {
        *self.bytes_used.get_or_init(|| {
            let files = self.reachable().into_iter();
            files
                .filter_map(|inode| Some(self.file(inode)?.current().len()))
                .sum()
        })
    }

    fn directory(&self, inode: Inode) -> Option<&Directory> {
        match self.items.get(&inode)? {
            Item::Directory(directory) => Some(directory),
            Item::File(_) => None,
        }
    }

    pub(super) fn make_directory(&mut self, path: &str) -> Option<()> {
        let mut parent = ROOT;
        for part in parts(path) {
            let found = self.directory(parent)?.current.get(part).copied();
            parent = found.unwrap_or_else(|| {
                let inode = self.add(Item::Directory(Directory::default()));
                self.change(vec![(parent, part.to_owned(), Some(inode))]);
                inode
            });
        }
        self.directory(parent).map(|_| ())
    }

    pub(super) fn create(&mut self, path: &str, content: Content) -> Option<Inode> {
        let (parent, name) = self.split_path(path)?;
        let inode = self.add(Item::File(content));
        self.change(vec![(parent, name.to_owned(), Some(inode))]);
        Some(inode)
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> Option<()> {
        let inode = self.find(from)?;
        let (old_parent, old_name) = self.split_path(from)?;
        let (new_parent, new_name) = self.split_path(to)?;
        self.change(vec![
            (old_parent, old_name.to_owned(), None),
            (new_parent, new_name.to_owned(), Some(inode)),
        ]);
        Some(())
    }

    pub(super) fn remove(&mut self, path: &str) -> Option<()> {
        let inode = self.find(path)?;
        let directory = self.directory(inode);
        if directory.is_some_and(|it| !it.current.is_empty()) {
            return None;
        }
        let (parent, name) = self.split_path(path)?;
        self.change(vec![(parent, name.to_owned(), None)]);
        Some(())
    }

    pub(super) fn sync_directory(&mut self, path: &str) -> Option<()> {
        let inode = self.find(path)?;
        self.directory(inode)?;
        for change in &mut self.pending {
            change.unsynced.remove(&inode);
        }
        let done = self.pending.extract_if(.., |it| it.unsynced.is_empty());
        let done = done.collect();
        self.make_durable(done);
        Some(())
    }

    /// Simulates a power loss, which keeps a random subset of the pending directory changes and
    /// unsynced sectors. Returns the number of torn sectors.
    pub(super) fn lose_power(&mut self, stream: &mut Stream, torn_ppm: u32) -> u64 {
        self.bytes_used.take();
        let pending = std::mem::take(&mut self.pending);
        let survival = Survival::sample(stream, pending.len() as u64);
        let mut survivors = Vec::new();
        for (position, change) in (0..).zip(pending) {
            if survival.keeps(stream, position) {
                survivors.push(change);
            }
        }
        self.make_durable(survivors);
        let mut torn = 0;
        for item in self.items.values_mut() {
            match item {
                Item::File(content) => torn += content.lose_power(stream, torn_ppm),
                Item::Directory(directory) => directory.current.clone_from(&directory.durable),
            }
        }
        let reachable = self.reachable();
        self.items.retain(|inode, _| reachable.contains(inode));
        torn
    }

    /// Returns the files whose directory entries are durable, sorted by path.
    pub(super) fn durable_files(&self) -> Vec<(String, Inode)> {
        let mut files = Vec::new();
        let mut stack = vec![(String::new(), ROOT)];
        while let Some((path, inode)) = stack.pop() {
            match self.items.get(&inode) {
                Some(Item::File(_)) => files.push((path, inode)),
                Some(Item::Directory(directory)) => {
                    let join = |name: &String| match path.as_str() {
                        "" => name.clone(),
                        path => format!("{path}/{name}"),
                    };
                    let entries = directory.durable.iter();
                    stack.extend(entries.map(|(name, &inode)| (join(name), inode)));
                }
                None => {}
            }
        }
        files.sort();
        files
    }

    /// Returns the contents of all files, including unlinked files.
    pub(super) fn contents(&self) -> impl Iterator<Item = &Content> {
        self.items.values().filter_map(|item| match item {
            Item::File(content) => Some(content),
            Item::Directory(_) => None,
        })
    }

    pub(super) fn contents_mut(&mut self) -> impl Iterator<Item = &mut Content> {
        self.bytes_used.take();
        self.items.values_mut().filter_map(|item| match item {
            Item::File(content) => Some(content),
            Item::Directory(_) => None,
        })
    }

    /// Returns a copy that holds only synced state. Files whose paths do not start with `prefix`
    /// are empty in the copy.
    pub(super) fn durable_only(&self, prefix: &str) -> Self {
        let mut items = BTreeMap::new();
        for (&inode, item) in &self.items {
            if let Item::Directory(directory) = item {
                let directory = Directory {
                    current: directory.durable.clone(),
                    durable: directory.durable.clone(),
                };
                items.insert(inode, Item::Directory(directory));
            }
        }
        for (path, inode) in self.durable_files() {
            let content = match self.file(inode) {
                Some(content) if path.starts_with(prefix) => content.durable_only(),
                _ => Content::default(),
            };
            items.insert(inode, Item::File(content));
        }
        Self {
            items,
            bytes_used: OnceCell::new(),
            next_inode: self.next_inode,
            pending: Vec::new(),
        }
    }

    /// Frees the inodes that no directory entry refers to. This considers the current entries, the
    /// durable entries and the entries in unsynced changes. Call this only when no file is open.
    pub(super) fn drop_unlinked(&mut self) {
        let mut linked = BTreeSet::from([ROOT]);
        for item in self.items.values() {
            if let Item::Directory(directory) = item {
                linked.extend(directory.current.values());
                linked.extend(directory.durable.values());
            }
        }
        let changes = self.pending.iter().flat_map(|change| &change.entries);
        linked.extend(changes.filter_map(|(_, _, inode)| *inode));
        self.items.retain(|inode, _| linked.contains(inode));
    }

    /// Returns the inode of the parent directory of `path`, and the last component of `path`.
    fn split_path<'a>(&self, path: &'a str) -> Option<(Inode, &'a str)> {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = self.find(parent)?;
        self.directory(parent)?;
        (!name.is_empty()).then_some((parent, name))
    }

    fn add(&mut self, item: Item) -> Inode {
        let inode = self.next_inode;
        self.next_inode += 1;
        self.items.insert(inode, item);
        inode
    }

    fn change(&mut self, entries: Vec<(Inode, String, Option<Inode>)>) {
        self.bytes_used.take();
        for (parent, name, inode) in &entries {
            if let Some(Item::Directory(directory)) = self.items.get_mut(parent) {
                set(&mut directory.current, name, *inode);
            }
        }
        let unsynced = entries.iter().map(|(parent, ..)| *parent).collect();
        self.pending.push(Change { entries, unsynced });
    }

    fn make_durable(&mut self, changes: Vec<Change>) {
        for (parent, name, inode) in changes.into_iter().flat_map(|change| change.entries) {
            if let Some(Item::Directory(directory)) = self.items.get_mut(&parent) {
                set(&mut directory.durable, &name, inode);
            }
        }
    }

    /// Returns the inodes that are reachable from the root directory. Directory changes count even
    /// if they are not durable yet.
    fn reachable(&self) -> BTreeSet<Inode> {
        let mut reached = BTreeSet::from([ROOT]);
        let mut stack = vec![ROOT];
        while let Some(inode) = stack.pop() {
            let Some(directory) = self.directory(inode) else {
                continue;
            };
            for &child in directory.current.values() {
                if reached.insert(child) {
                    stack.push(child);
                }
            }
        }
        reached
    }
}

fn set(names: &mut BTreeMap<String, Inode>, name: &str, inode: Option<Inode>) {
    match inode {
        Some(inode) => names.insert(name.to_owned(), inode),
        None => names.remove(name),
    };
}

fn parts(path: &str) -> impl Iterator<Item = &str> {
    path.split('/')
        .filter(|part| !part.is_empty() && *part != ".")
}
