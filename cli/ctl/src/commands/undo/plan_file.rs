//! Saves the writes of a plan with their values, so that they outlast a compaction.
//!
//! A file of format 1 has the line [`MAGIC`], a [`Subject`], a [`PlannedKey`] for each write, an
//! empty message, and the SHA-256 of all of that. Each protobuf message follows its length, a
//! big-endian 32-bit integer.
//!
//! The runs that apply the plan append their progress: any number of [`Record`]s, each followed by
//! its own SHA-256. Each is synced before the next is written, so only the last one can be torn.

use std::fs::{File, TryLockError};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use prost::Message;
use quorate_etcd_cli::go::os_error;

use super::error::UndoError;
use super::plan::{Action, Plan, PlannedKey, Subject};
use super::progress::{Progress, Record};

const MAGIC: &[u8] = b"quorate undo plan 1\n";

/// A plan's file, which is open to record progress.
pub(super) struct PlanFile {
    file: File,
    path: PathBuf,
    /// Whether the command has chosen the file, and deletes it once the plan is finished.
    is_automatic: bool,
    /// The progress that is not durable yet.
    pending: Record,
}

/// A file with its verified contents.
pub(super) struct Saved {
    pub(super) file: PlanFile,
    pub(super) plan: Plan,
    pub(super) progress: Progress,
}

impl PlanFile {
    /// Durably saves `plan` in a new file that only its owner can read.
    pub(super) fn create(plan: &mut Plan, path: &Path) -> Result<Self, UndoError> {
        let failed = |error| file_error("save the plan in", path, &error);
        plan.subject.left_out_count = plan.missed_count;
        let absolute = std::path::absolute(path).map_err(failed)?;
        let directory = absolute.parent().unwrap_or(&absolute);
        let file = tempfile::NamedTempFile::new_in(directory).map_err(failed)?;
        lock(file.as_file(), path)?;
        write(plan, BufWriter::new(file.as_file()), failed)?;
        file.as_file().sync_all().map_err(failed)?;
        let file = file.persist_noclobber(path);
        let file = file.map_err(|it| failed(it.error))?;
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        synced.map_err(failed)?;
        Ok(Self::new(file, path, &plan.subject))
    }

    /// Loads and verifies a whole file. Only a dry run may leave it read-only.
    pub(super) fn open(path: &Path, is_dry_run: bool) -> Result<Saved, UndoError> {
        let failed = |error| file_error("read the plan", path, &error);
        let unwritable = |error: io::Error| {
            let (path, cause) = (path.display(), os_error(&error));
            UndoError::PlanFile(format!(
                "cannot record the progress in the plan {path}: {cause}; apply a writable copy"
            ))
        };
        let mut file = File::open(path).map_err(failed)?;
        if !is_dry_run {
            if !file.metadata().map_err(failed)?.is_file() {
                return Err(unwritable(io::Error::other("it is not a regular file")));
            }
            let writable = File::options().read(true).append(true).open(path);
            file = writable.map_err(unwritable)?;
            lock(&file, path)?;
        }
        let mut input = BufReader::new(&file);
        let plan = read(&mut input, failed)?;
        // A dry run may read from a pipe, which has no position.
        let start = (!is_dry_run).then(|| input.stream_position());
        let (progress, length) = read_progress(&mut input).map_err(failed)?;
        if let Some(start) = start.transpose().map_err(failed)? {
            file.set_len(start + length).map_err(unwritable)?;
        }
        Ok(Saved {
            file: Self::new(file, path, &plan.subject),
            plan,
            progress,
        })
    }

    fn new(file: File, path: &Path, subject: &Subject) -> Self {
        Self {
            file,
            path: path.to_owned(),
            is_automatic: !subject.request.is_empty(),
            pending: Record::default(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Notes that a key must not be written again.
    pub(super) fn settle(&mut self, id: u64) {
        self.pending.settled.push(id);
    }

    /// Notes that a key's write has certainly failed.
    pub(super) fn reject(&mut self, id: u64) {
        self.pending.rejected.push(id);
    }

    /// Durably records that these keys are about to be written, after `revision`.
    pub(super) fn announce(&mut self, ids: Vec<u64>, revision: i64) -> Result<(), UndoError> {
        self.pending.sent = ids;
        self.pending.revision = revision;
        self.sync()
    }

    /// Makes the noted progress durable.
    pub(super) fn sync(&mut self) -> Result<(), UndoError> {
        let record = std::mem::take(&mut self.pending);
        if record.encoded_len() == 0 {
            return Ok(());
        }
        let written = write_record(&record, BufWriter::new(&self.file));
        let synced = written.and_then(|()| self.file.sync_data());
        synced.map_err(|error| file_error("record the progress in", &self.path, &error))
    }

    /// Deletes the file of a finished plan, unless the operator has named it.
    pub(super) fn finish(self) -> Result<(), UndoError> {
        if !self.is_automatic {
            return Ok(());
        }
        let removed = std::fs::remove_file(&self.path);
        removed.map_err(|error| file_error("delete the finished plan", &self.path, &error))
    }
}

fn file_error(verb: &str, path: &Path, error: &io::Error) -> UndoError {
    let cause = match error.kind() {
        io::ErrorKind::UnexpectedEof => "it is truncated or damaged".to_owned(),
        _ => os_error(error),
    };
    UndoError::PlanFile(format!("cannot {verb} {}: {cause}", path.display()))
}

fn lock(file: &File, path: &Path) -> Result<(), UndoError> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(UndoError::PlanFile(format!(
            "another undo is applying the plan {}; wait until it has ended",
            path.display()
        ))),
        // Some network file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

fn write_record(record: &Record, output: impl Write) -> io::Result<()> {
    let mut output = Checksummed::new(output);
    output.write_message(record)?;
    output.finish()
}

/// Returns the progress, and the length of its records without a torn one.
fn read_progress(input: &mut impl BufRead) -> io::Result<(Progress, u64)> {
    let (mut progress, mut length) = (Progress::default(), 0);
    loop {
        let mut record = Checksummed::new(&mut *input);
        let message = record.read_message_bytes();
        match message.and_then(|message| record.verify().map(|()| message)) {
            Ok(message) => {
                progress.add(Record::decode(&message[..])?);
                length += (size_of::<u32>() + message.len() + SHA256_OUTPUT_LEN) as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Ok((progress, length));
            }
            Err(error) => {
                // After a power loss, the unwritten part of the last record reads as zeros.
                let is_last = input.bytes().all(|byte| matches!(byte, Ok(0)));
                return is_last.then_some((progress, length)).ok_or(error);
            }
        }
    }
}

fn write(
    plan: &mut Plan,
    output: impl Write,
    failed: impl Fn(io::Error) -> UndoError + Copy,
) -> Result<(), UndoError> {
    let mut output = Checksummed::new(output);
    output.write(MAGIC).map_err(failed)?;
    output.write_message(&plan.subject).map_err(failed)?;
    for (_, keys) in plan.writes() {
        for key in keys.read()? {
            output.write_message(&key?).map_err(failed)?;
        }
    }
    output.write_message(&()).map_err(failed)?;
    output.finish().map_err(failed)
}

fn read(
    input: impl Read,
    failed: impl Fn(io::Error) -> UndoError + Copy,
) -> Result<Plan, UndoError> {
    let invalid = |problem: &str| failed(io::Error::other(problem));
    let mut input = Checksummed::new(input);
    match input.read(MAGIC.len() as u64) {
        Ok(magic) if magic == MAGIC => {}
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(failed(error)),
        _ => return Err(invalid("it is not from this version's --save-plan")),
    }
    let subject: Option<Subject> = input.read_message().map_err(failed)?;
    let mut plan = Plan::new(subject.unwrap_or_default());
    while let Some(key) = input.read_message::<PlannedKey>().map_err(failed)? {
        match Action::try_from(key.action) {
            Ok(action) if action.is_write() => plan.add(action, key)?,
            _ => return Err(invalid("it is damaged")),
        }
    }
    input.verify().map_err(failed)?;
    Ok(plan)
}

/// A stream, and the hash of the bytes that have passed through it.
struct Checksummed<S> {
    stream: S,
    hash: Context,
}

impl<S> Checksummed<S> {
    fn new(stream: S) -> Self {
        let hash = Context::new(&SHA256);
        Self { stream, hash }
    }
}

impl<S: Write> Checksummed<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.stream.write_all(bytes)
    }

    fn write_message(&mut self, message: &impl Message) -> io::Result<()> {
        let length = u32::try_from(message.encoded_len()).map_err(io::Error::other)?;
        self.write(&length.to_be_bytes())?;
        self.write(&message.encode_to_vec())
    }

    /// Writes the checksum.
    fn finish(mut self) -> io::Result<()> {
        self.stream.write_all(self.hash.finish().as_ref())?;
        self.stream.flush()
    }
}

impl<S: Read> Checksummed<S> {
    /// Allocates only as much as the stream has, whatever a damaged `length` says.
    fn read(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if (self.stream.by_ref().take(length).read_to_end(&mut bytes)? as u64) < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.hash.update(&bytes);
        Ok(bytes)
    }

    /// Reads the checksum, and compares it.
    fn verify(&mut self) -> io::Result<()> {
        let expected = self.hash.clone().finish();
        if self.read(expected.as_ref().len() as u64)? != expected.as_ref() {
            return Err(io::Error::other("it is damaged"));
        }
        Ok(())
    }

    fn read_message_bytes(&mut self) -> io::Result<Vec<u8>> {
        let length = self.read(4)?.try_into().expect("four bytes were read");
        self.read(u32::from_be_bytes(length).into())
    }

    /// Returns `None` for an empty message.
    fn read_message<M: Message + Default>(&mut self) -> io::Result<Option<M>> {
        let bytes = self.read_message_bytes()?;
        if bytes.is_empty() {
            return Ok(None);
        }
        let message = M::decode(&bytes[..]).map_err(|_| io::Error::other("it is damaged"))?;
        Ok(Some(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Restores `/app/deleted`, reverts `/app/modified` and deletes `/app/new`.
    const FORMAT_1: &[u8] = include_bytes!("../../../tests/data/undo-format-1.plan");

    fn failed(error: io::Error) -> UndoError {
        UndoError::PlanFile(error.to_string())
    }

    #[test]
    fn a_file_of_format_1_is_read() {
        let mut plan = read(FORMAT_1, failed).unwrap();
        assert_eq!(plan.subject.key, b"/app/");
        let mut writes = Vec::new();
        for (action, keys) in plan.writes() {
            let keys = keys.read().unwrap().map(|it| it.unwrap().to_write());
            writes.extend(keys.map(|it| (action, it.key, it.value, it.seen)));
        }
        let expected = [
            (Action::Restore, "/app/deleted".into(), Some("a".into()), 0),
            (Action::Revert, "/app/modified".into(), Some("b".into()), 5),
            (Action::Delete, "/app/new".into(), None, 6),
        ];
        assert_eq!(writes, expected);
    }

    #[test]
    fn a_file_of_format_1_takes_progress_and_loses_only_a_torn_record() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("plan");
        let open = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            PlanFile::open(&path, false)
        };
        let mut file = open(FORMAT_1).unwrap().file;
        assert!(PlanFile::open(&path, false).is_err(), "the file is locked");
        file.announce(vec![1, 2], 7).unwrap();
        let first_length = std::fs::read(&path).unwrap().len();
        file.settle(1);
        file.sync().unwrap();
        drop(file);
        let whole = std::fs::read(&path).unwrap();
        let progress = open(&whole).unwrap().progress;
        assert_eq!(progress.settled, [1].into());
        assert_eq!(progress.in_doubt, [(2, 7)].into());

        for length in first_length..whole.len() - 1 {
            let zeroed = [&whole[..length], &vec![0; whole.len() - length]].concat();
            for torn in [&whole[..length], &zeroed] {
                assert_eq!(open(torn).unwrap().progress.in_doubt.len(), 2, "{length}");
                assert_eq!(std::fs::read(&path).unwrap(), whole[..first_length]);
            }
        }
        let mut damaged = whole;
        damaged[first_length - 1] ^= 1;
        assert!(open(&damaged).is_err());
    }

    #[test]
    fn every_truncation_and_every_changed_byte_is_rejected() {
        for at in 0..FORMAT_1.len() {
            assert!(read(&FORMAT_1[..at], failed).is_err(), "{at}");
            let mut changed = FORMAT_1.to_vec();
            changed[at] ^= 1;
            assert!(read(&changed[..], failed).is_err(), "{at}");
        }
    }
}
