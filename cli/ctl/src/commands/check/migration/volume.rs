//! Decides whether a member's volume is large enough for Quorate, which keeps two checkpoints while
//! it writes one. etcd does not report its free space.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quorate_core::files::wal::salvage::owner_of;
use quorate_core::machine::node::space::plan::{migration_bytes_min, volume_bytes_min};

use super::facts::Facts;
use super::flags;

/// etcd's `db` file is up to this much longer than the size that etcd reports.
const PREALLOCATED_BYTES: u64 = (16 << 20) + 4096;

/// This many bytes hold the header of a WAL segment.
const HEADER_BYTES: u64 = 512;

/// The volume of a member's `db` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Volume {
    /// The space that the member's files can use.
    pub(super) bytes: u64,
    holds_wal: bool,
}

impl Volume {
    pub(super) fn with_wal(bytes: u64) -> Self {
        Self {
            bytes,
            holds_wal: true,
        }
    }
}

/// Returns the smallest volume for the member's data, as the server computes it at its first start.
pub(super) fn bytes_needed(facts: &Facts, volume: Option<Volume>) -> u64 {
    let [file, data] =
        [facts.status.db_size, facts.status.db_size_in_use].map(|it| it.max(0) as u64);
    let holds_wal = volume.is_none_or(|it| it.holds_wal);
    let needed = migration_bytes_min(data, file + PREALLOCATED_BYTES, holds_wal);
    match facts.is_quorate {
        true => needed.min(volume_bytes_min(data)),
        false => needed,
    }
}

/// Measures the member's volume, if its files are readable on this host.
pub(super) fn measure(facts: &Facts) -> Option<Volume> {
    let command_line = facts.command_line.as_deref().unwrap_or_default();
    let processes = entries(Path::new("/proc")).filter_map(|it| Directories::of_process(&it));
    let mut candidates = processes.chain(Directories::of_flags(command_line));
    candidates
        .find(|it| it.belong_to(facts) == Some(true))?
        .measure()
}

/// The directories of some member on this host.
struct Directories {
    snap: PathBuf,
    wal: PathBuf,
}

impl Directories {
    /// Finds the directories from a process's open files. Unlike its flags, those also reflect its
    /// variables, configuration file, working directory and container.
    fn of_process(process: &Path) -> Option<Self> {
        let files: Vec<_> = entries(&process.join("fd"))
            .flat_map(fs::read_link)
            .collect();
        let directory_of = |is_wanted: fn(&Path) -> bool| {
            let directory = files.iter().find(|it| is_wanted(it))?.parent()?;
            Some(process.join("root").join(directory.strip_prefix("/").ok()?))
        };
        Some(Self {
            snap: directory_of(|it| it.ends_with("db"))?,
            wal: directory_of(is_segment)?,
        })
    }

    fn of_flags(command_line: &[String]) -> Option<Self> {
        let member = Path::new(flags::value(command_line, "data-dir")?).join("member");
        let wal = flags::value(command_line, "wal-dir");
        Some(Self {
            snap: member.join("snap"),
            wal: wal.map_or_else(|| member.join("wal"), PathBuf::from),
        })
    }

    /// Compares the IDs in the WAL, because all members usually have the same paths.
    fn belong_to(&self, facts: &Facts) -> Option<bool> {
        let segment = entries(&self.wal).filter(|it| is_segment(it)).max()?;
        let mut header = Vec::new();
        File::open(segment)
            .ok()?
            .take(HEADER_BYTES)
            .read_to_end(&mut header)
            .ok()?;
        let (owner, member) = (owner_of(&header.into())?, facts.status.header.as_ref()?);
        Some((owner.member.0, owner.cluster.0) == (member.member_id, member.cluster_id))
    }

    fn measure(&self) -> Option<Volume> {
        let device = |path: &Path| path.metadata().map(|it| it.dev()).ok();
        let holds_wal = device(&self.snap) == device(&self.wal);
        let is_wal_file =
            |it: &PathBuf| is_segment(it) || it.ends_with("0.tmp") || it.ends_with("1.tmp");
        let wal = entries(&self.wal).filter(|it| holds_wal && is_wal_file(it));
        let files = wal.chain([self.snap.join("db")]).flat_map(fs::metadata);
        let volume = rustix::fs::statvfs(&self.snap)
            .ok()
            .filter(|it| it.f_blocks > 0)?;
        let free = volume.f_bavail.saturating_mul(volume.f_frsize);
        Some(Volume {
            // The unused end of etcd's file takes no space.
            bytes: free.saturating_add(files.map(|it| it.len().min(it.blocks() * 512)).sum()),
            holds_wal,
        })
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|it| it.path())
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "wal")
}
