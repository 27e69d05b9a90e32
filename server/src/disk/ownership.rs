//! Tells a restore under a running member from damage.
//!
//! The member repairs files that are damaged or missing. A file or directory that another program
//! has put in their place is a restore, which a repair or a checkpoint would undo.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_core::files::checkpoint::{self, DATABASE};
use quorate_core::files::wal::segment::is_live_segment;
use rustix::fs::OFlags;

use super::handles::Location;
use super::{Mapped, lock};

/// After the deletion of both the checkpoint and the WAL, a restore has this long to begin. etcd
/// notices such a deletion within the same time, and exits.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);

/// The identities of the files that the member has opened or created.
#[derive(Debug, Default)]
pub(super) struct OwnFiles {
    pub(super) database: Option<Database>,
    /// The inode number of each WAL segment, by path. The active segment comes last.
    segments: BTreeMap<String, u64>,
    /// The WAL write that the previous check found. Newer writes would land in an overwritten file.
    verified: Option<WalWrite>,
    deleted_since: Option<Instant>,
}

/// The position of a WAL frame. An earlier copy of the segment has only zeros there.
#[derive(Clone, Copy, Debug)]
struct WalWrite {
    inode: u64,
    offset: u64,
}

/// The two latest writes to any segment, because the commit index follows each last entry. The lock
/// is never held during I/O.
#[derive(Debug, Default)]
pub(super) struct LastWalWrite(Mutex<[Option<WalWrite>; 2]>);

/// The locked `db` file.
#[derive(Debug)]
pub(super) struct Database {
    pub(super) file: File,
    header: Option<Header>,
}

/// The start of each of bbolt's two meta pages, which includes the file's checksum.
type Header = [[u8; 96]; 2];

impl OwnFiles {
    /// Records that the member has opened, created, renamed or removed the file at `path`.
    pub(super) fn update(&mut self, path: &str, location: &Location) {
        if path.ends_with(".wal") {
            // A new segment can get the inode number of a deleted one.
            self.verified = None;
            match location.stat() {
                Ok(found) => self.segments.insert(path.to_owned(), found.st_ino),
                Err(_) => self.segments.remove(path),
            };
        }
    }

    /// Fails with the reason why the member must change no file.
    pub(super) fn check(
        &mut self,
        locate: impl Fn(&str) -> Location,
        is_moved: impl Fn() -> bool,
        last_write: &LastWalWrite,
        now: Instant,
    ) -> Result<(), String> {
        let inode = |path: &str| Some(locate(path).stat().ok()?.st_ino);
        let replaced = |path: &str| Err(format!("another program has replaced {path}"));
        let database = inode(DATABASE);
        if database.is_some_and(|found| !self.database.as_ref().is_some_and(|it| it.is(found))) {
            return replaced(DATABASE);
        }
        for (path, own) in &self.segments {
            if inode(path).is_some_and(|found| found != *own) {
                return replaced(path);
            }
        }
        let Some((active, own)) = self.segments.last_key_value() else {
            return Ok(());
        };
        let latest = *lock(&last_write.0);
        let mut writes = self.verified.iter().chain(latest.iter().flatten());
        if writes.any(|it| it.inode == *own && it.is_erased(&locate(active))) {
            return replaced(active);
        }
        self.verified = latest[1];

        // A `--wal-dir` on its own volume is emptied for a restore, and keeps its identity.
        if inode(active).is_none() && (is_moved() || self.has_foreign_segment(active, &locate)) {
            return replaced("the WAL");
        }

        let is_deleted = database.is_none() && inode(active).is_none();
        self.deleted_since = is_deleted.then(|| self.deleted_since.unwrap_or(now));
        match self.deleted_since {
            Some(since) if now < since + RESTORE_TIMEOUT => Err(format!(
                "the data files are gone; this member writes them again unless a restore begins \
                 within {RESTORE_TIMEOUT:?}"
            )),
            _ => Ok(()),
        }
    }

    /// Returns whether the directory of the segment `own` has one that the member has not opened.
    fn has_foreign_segment(&self, own: &str, locate: impl Fn(&str) -> Location) -> bool {
        let (directory, _) = own.rsplit_once('/').unwrap_or_default();
        let names = locate(directory).list().unwrap_or_default();
        let mut segments = names.iter().filter(|name| is_live_segment(name));
        segments.any(|name| !self.segments.contains_key(&format!("{directory}/{name}")))
    }
}

impl LastWalWrite {
    pub(super) fn record(&self, inode: u64, offset: u64, bytes: &[u8]) {
        if bytes.first_chunk().is_some_and(|it| *it != [0; 8]) {
            let mut writes = lock(&self.0);
            *writes = [
                writes[1].filter(|it| it.offset < offset),
                Some(WalWrite { inode, offset }),
            ];
        }
    }
}

impl WalWrite {
    fn is_erased(self, segment: &Location) -> bool {
        let mut length = [0; 8];
        let read = |file: File| file.read_at(&mut length, self.offset);
        segment.open(OFlags::RDONLY).and_then(read).is_ok() && length == [0; 8]
    }
}

impl Database {
    pub(super) fn new(file: File) -> Self {
        let header = read_header(&file);
        Self { file, header }
    }

    fn is(&self, inode: u64) -> bool {
        let is_other = rustix::fs::fstat(&self.file).is_ok_and(|it| it.st_ino != inode);
        !is_other && !self.is_overwritten()
    }

    /// Returns whether another intact database was copied into this file.
    fn is_overwritten(&self) -> bool {
        let headers = self.header.zip(read_header(&self.file));
        headers.is_some_and(|(own, found)| own[0] != found[0] && own[1] != found[1])
            && Mapped::new(&self.file).is_ok_and(|it| checkpoint::load(it.bytes()).is_ok())
    }
}

fn read_header(file: &File) -> Option<Header> {
    let mut header: Header = [[0; _]; _];
    file.read_exact_at(&mut header[0], 0).ok()?;
    file.read_exact_at(&mut header[1], 4096).ok()?;
    Some(header)
}
