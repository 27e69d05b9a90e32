//! Opens a file from `snapshot save`, or a member's `db` file, for every command that reads one.
//!
//! A member's `db` file is a checkpoint, and the later writes are only in its WAL. [`open`] replays
//! that WAL. Without the WAL, it refuses a file that may lack writes.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_backup::Moment;
use quorate_core::files::checkpoint::{self, DATABASE, Freshness};
use quorate_core::maintenance::offline::{Backup, Replay};
use quorate_core::primitives::disk::Content;
use quorate_core::store::lease;
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::go::duration;
use quorate_server::disk::Mapped;

use crate::changes::note;
use crate::digest::{DIGEST_BYTES, check_digest, has_digest};
use crate::failure::{Failure, integrity_error};
use crate::progress::{Progress, Unit};
use crate::wal_replay::{self, UnrelatedWal, disk_error};
use crate::{files, log};

pub(crate) const ALLOW_STALE_DB: Flag = Flag::switch(
    "allow-stale-db",
    "Use a copy of member/snap/db even if it lacks recent writes (not in etcdutl)",
);

const NO_WAL: &str =
    "found no WAL next to the file (`snapshot restore` can name one with --source-wal-dir)";

/// The file to open, and how to treat it.
pub(crate) struct Options<'a> {
    pub(crate) path: &'a str,
    pub(crate) lock_timeout: Option<Duration>,
    pub(crate) wal: WalChoice<'a>,
    pub(crate) allows_stale: bool,
}

/// The WAL to replay on top of the file.
#[derive(Clone, Copy)]
pub(crate) enum WalChoice<'a> {
    /// The WAL next to a `db` file, if there is one.
    Adjacent,
    /// Like `Adjacent`, but none for a complete file, so that the output equals etcdutl's.
    AdjacentIfStale,
    /// The WAL in this directory, which must be usable.
    Given(&'a str),
}

/// An open, memory-mapped file whose data is recent enough to use.
pub(crate) struct SnapshotFile {
    pub(crate) file: File,
    pub(crate) mapped: Arc<Mapped>,
    /// The file's content without `digest`.
    pub(crate) database: Bytes,
    /// The SHA-256 digest that `snapshot save` appends. It has not been verified.
    pub(crate) digest: Option<Bytes>,
    /// The state after the WAL's later entries, if there are any. It supersedes `database`.
    pub(crate) replayed: Option<Replay>,
}

/// The result of the search for the writes that followed a `db` file.
enum LaterWrites {
    /// The WAL was replayed. `None` means that it has no later entries.
    Replayed(Option<Box<Replay>>),
    /// No WAL shows whether there are any, for this reason.
    Unknown(String),
    /// The WAL has later entries, but cannot be replayed, for this reason.
    Unreadable(String),
}

impl<'a> Options<'a> {
    /// Returns the options of a command that has the flag [`ALLOW_STALE_DB`].
    pub(crate) fn new(path: &'a str, arguments: &Arguments, wal: WalChoice<'a>) -> Self {
        Self {
            path,
            lock_timeout: files::timeout(arguments),
            wal,
            allows_stale: arguments.is_set("allow-stale-db"),
        }
    }
}

impl<'a> WalChoice<'a> {
    /// Interprets a flag that names a WAL directory, or is empty.
    pub(crate) fn from_flag(directory: &'a str) -> Self {
        match directory {
            "" => Self::Adjacent,
            directory => Self::Given(directory),
        }
    }
}

/// Returns whether the first argument names a file, which no backup target is.
pub(crate) fn is_given(arguments: &Arguments) -> bool {
    Path::new(&arguments.positional[0]).is_file()
}

/// Fails for a file without a checksum, for the commands that promise a verified result.
pub(crate) fn require_checksum(arguments: &Arguments) -> Result<(), Failure> {
    let path = &arguments.positional[0];
    let metadata = std::fs::metadata(path).map_err(Failure::general)?;
    if has_digest(metadata.len() as usize) {
        return Ok(());
    }
    Err(Failure::general(format!(
        "{path} has no checksum, so it is truncated or not from `snapshot save`; for a copy of \
         member/snap/db, run `quorateutl snapshot restore --skip-hash-check`"
    )))
}

/// Opens the file and replays its WAL. Fails if the result may lack writes, unless the options
/// allow that.
pub(crate) fn open(options: &Options<'_>) -> Result<SnapshotFile, Failure> {
    let mut source = SnapshotFile::map(options)?;
    warn_of_divergence(options.path)?;
    // The caller reports a file that is not a database, when it reads the file.
    let Ok(freshness) = checkpoint::freshness(source.database.clone()) else {
        return Ok(source);
    };
    let is_snapshot = source.digest.is_some() && !matches!(freshness, Freshness::InUse { .. });
    let is_complete = is_snapshot || matches!(freshness, Freshness::Complete { .. });
    let later_writes = match options.wal {
        WalChoice::Adjacent if is_snapshot => return Ok(source),
        WalChoice::AdjacentIfStale if is_complete => return Ok(source),
        WalChoice::Adjacent | WalChoice::AdjacentIfStale => match wal_replay::find(options.path) {
            Some(directory) => source.replay_wal(&directory)?,
            None if is_complete => return Ok(source),
            None => LaterWrites::Unknown(NO_WAL.to_owned()),
        },
        WalChoice::Given(directory) => match source.replay_wal(&files::resolve(directory)?)? {
            LaterWrites::Unknown(reason) | LaterWrites::Unreadable(reason) => {
                return Err(Failure::general(reason));
            }
            replayed @ LaterWrites::Replayed(_) => replayed,
        },
    };
    let (problem, remedy) = match later_writes {
        LaterWrites::Replayed(state) => {
            source.replayed = state.map(|state| *state);
            return Ok(source);
        }
        LaterWrites::Unknown(reason) if is_complete => {
            let fields = [("reason", log::json_string(reason))];
            log::line("warn", "using the database without its WAL", &fields);
            return Ok(source);
        }
        LaterWrites::Unknown(reason) => (
            format!("{}; {reason}", describe_origin(freshness)),
            "Use a file from `quoratectl snapshot save`, or a copy of the whole member directory",
        ),
        LaterWrites::Unreadable(reason) => (
            format!("its WAL has writes that the database lacks, but {reason}"),
            "Use another copy, or `quorateutl salvage`",
        ),
    };
    let (path, age) = (options.path, source.describe_age(freshness)?);
    if !options.allows_stale {
        return Err(Failure::general(format!(
            "{path} may lack recent writes: {problem}. The file holds {age}. {remedy}. To give up \
             all later writes, add --allow-stale-db"
        )));
    }
    let fields = [
        ("holds", log::json_string(age)),
        ("reason", log::json_string(problem)),
    ];
    let message = "using a copied database without its WAL: recent writes may be missing";
    log::line("warn", message, &fields);
    Ok(source)
}

/// Opens and verifies the file, and returns its latest state.
pub(crate) fn load(options: &Options<'_>) -> Result<Replay, Failure> {
    let (path, source) = (options.path, open(options)?);
    if let Some(digest) = &source.digest {
        check_digest(&source.file, source.database.len(), digest).map_err(|_| {
            Failure::general(format!(
                "{path} is damaged: its SHA-256 checksum does not match its content"
            ))
        })?;
    }
    if let Some(replayed) = source.replayed {
        return Ok(replayed);
    }
    let mapped = source.mapped;
    let content = Content::new(source.database, move || mapped.release());
    let replay = Replay::begin(Some(content), lease::Config::default(), usize::MAX);
    let replay = replay.map_err(|error| {
        Failure::general(format!(
            "{path} is not a complete, uncompressed file from `snapshot save`: {error}"
        ))
    })?;
    if source.digest.is_none() {
        note(&format!("Warning: {path} has no SHA-256 checksum"));
    }
    Ok(replay)
}

/// Opens the file, and returns its latest state as a bbolt database.
pub(crate) fn read_database(options: &Options<'_>) -> Result<Bytes, Failure> {
    let source = open(options)?;
    match source.replayed {
        Some(replayed) => encode(&replayed).map_err(|error| {
            Failure::general(format!("cannot write the replayed data to TMPDIR: {error}"))
        }),
        None => Ok(source.database),
    }
}

fn encode(state: &Replay) -> Result<Bytes, Box<dyn std::error::Error>> {
    let (job, mut file) = (state.checkpoint(), tempfile::tempfile()?);
    job.stream(&job.stream_header(drop)?, |bytes| {
        let written = file.write_all(bytes);
        written.map_err(|error| disk_error("write", "a temporary file", &error))
    })?;
    Ok(Mapped::new(&file)?.bytes())
}

impl SnapshotFile {
    fn map(options: &Options<'_>) -> Result<Self, Failure> {
        let (file, mapped) = files::map_database(options.path, options.lock_timeout)?;
        let mut database = mapped.bytes();
        let length = database.len();
        let digest = has_digest(length).then(|| database.split_off(length - DIGEST_BYTES));
        Ok(Self {
            file,
            mapped: Arc::new(mapped),
            database,
            digest,
            replayed: None,
        })
    }

    fn replay_wal(&self, directory: &Path) -> Result<LaterWrites, Failure> {
        let stored = checkpoint::load_membership(self.database.clone());
        let stored = stored.map_err(integrity_error)?;
        let (index, path) = (stored.consistent_index, directory.display());
        let error = match wal_replay::replay(self.database.clone(), (index, stored.term), directory)
        {
            Ok(None) if checkpoint::is_placeholder(&self.database) => {
                let reason = "its member has not received any data from its cluster";
                return Ok(LaterWrites::Unknown(reason.to_owned()));
            }
            Ok(replayed) => {
                let entries = replayed.as_ref().map_or(0, |replayed| replayed.entries);
                let fields = [
                    ("path", log::json_string(path.to_string())),
                    ("entries", entries.to_string()),
                ];
                log::line("info", "replayed the WAL on top of the database", &fields);
                return Ok(LaterWrites::Replayed(replayed.map(|it| Box::new(it.state))));
            }
            Err(error) => error,
        };
        let reason = format!("cannot replay the WAL in {path}: {error}");
        if error.is::<UnrelatedWal>() || !wal_replay::reaches_beyond(directory, index) {
            return Ok(LaterWrites::Unknown(reason));
        }
        Ok(LaterWrites::Unreadable(reason))
    }

    /// Returns the revision and age of the data in the file. Fails if the file is damaged.
    fn describe_age(&self, freshness: Freshness) -> Result<String, Failure> {
        let bytes = 2 * self.database.len() as u64;
        let mut progress = Progress::begin("reading the database", Unit::Bytes, bytes);
        let revision = Backup::open(self.database.clone(), &mut progress)
            .and_then(|backup| backup.store_revision(&mut progress))
            .map_err(integrity_error)?;
        let now = Moment::now();
        let (time, bound) = match freshness {
            Freshness::InUse { unix_ms }
            | Freshness::Complete {
                unix_ms: Some(unix_ms),
            } => (Moment(unix_ms), ""),
            // The modification time can be that of the copy.
            Freshness::Unknown | Freshness::Complete { unix_ms: None } => {
                let modified = self.file.metadata().and_then(|it| it.modified());
                let elapsed = modified.map_err(Failure::general)?.elapsed();
                (now.before(elapsed.unwrap_or_default()), " or earlier")
            }
        };
        let age = duration::format(Duration::from_secs(now.since(time).as_secs()));
        Ok(format!(
            "revision {} as of {time} ({age} ago){bound}",
            revision.0
        ))
    }
}

fn describe_origin(freshness: Freshness) -> &'static str {
    match freshness {
        Freshness::Unknown => "it records no clean stop, which Quorate 0.1.4 and older never did",
        _ => "its member was running, or had not saved all its data when it stopped",
    }
}

fn warn_of_divergence(path: &str) -> Result<(), Failure> {
    let path = files::resolve(path)?;
    let data_dir = path.ancestors().nth(3).filter(|_| path.ends_with(DATABASE));
    if let Some(reason) = data_dir.and_then(files::divergence) {
        let fields = [("unverified", log::json_string(reason))];
        log::line("warn", "using the data of a diverged member", &fields);
    }
    Ok(())
}
