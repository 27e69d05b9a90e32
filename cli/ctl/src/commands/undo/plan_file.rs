//! Saves the writes of a plan with their values, so that they outlast a compaction.
//!
//! A file of format 1 has the line [`MAGIC`], a [`Subject`], a [`PlannedKey`] for each write, an
//! empty message, and the SHA-256 of all of that. Each protobuf message follows its length, a
//! big-endian 32-bit integer.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use prost::Message;
use quorate_etcd_cli::go::os_error;

use super::error::UndoError;
use super::plan::{Action, Plan, PlannedKey, Subject};

const MAGIC: &[u8] = b"quorate undo plan 1\n";

/// Durably saves `plan` in a new file that only its owner can read.
pub(super) fn save(plan: &mut Plan, path: &Path) -> Result<(), UndoError> {
    let failed = |error: io::Error| {
        let (path, cause) = (path.display(), os_error(&error));
        UndoError::PlanFile(format!("cannot save the plan in {path}: {cause}"))
    };
    let absolute = std::path::absolute(path).map_err(failed)?;
    let directory = absolute.parent().unwrap_or(&absolute);
    let file = tempfile::NamedTempFile::new_in(directory).map_err(failed)?;
    write(plan, BufWriter::new(file.as_file()), failed)?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist_noclobber(path)
        .map_err(|it| failed(it.error))?;
    let synced = File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(failed)
}

/// Saves `plan` under a new name in the temporary directory.
pub(super) fn save_temporarily(plan: &mut Plan) -> Result<PathBuf, UndoError> {
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    let name = format!("quorate-undo-{time}-{}.plan", std::process::id());
    let path = std::env::temp_dir().join(name);
    save(plan, &path).map(|()| path)
}

/// Loads and verifies a whole file.
pub(super) fn load(path: &Path) -> Result<Plan, UndoError> {
    let failed = |error: io::Error| {
        let cause = match error.kind() {
            io::ErrorKind::UnexpectedEof => "it is truncated or damaged".to_owned(),
            _ => os_error(&error),
        };
        UndoError::PlanFile(format!("cannot read the plan {}: {cause}", path.display()))
    };
    read(BufReader::new(File::open(path).map_err(failed)?), failed)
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
    let checksum = output.hash.clone().finish();
    output.write(checksum.as_ref()).map_err(failed)?;
    output.stream.flush().map_err(failed)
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
    let expected = input.hash.clone().finish();
    let found = input.read(expected.as_ref().len() as u64).map_err(failed)?;
    if found != expected.as_ref() {
        return Err(invalid("it is damaged"));
    }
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

    /// Returns `None` for an empty message.
    fn read_message<M: Message + Default>(&mut self) -> io::Result<Option<M>> {
        let length = self.read(4)?.try_into().expect("four bytes were read");
        let bytes = self.read(u32::from_be_bytes(length).into())?;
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
    fn a_file_of_format_1_is_read_and_written_again_unchanged() {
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
        let mut written = Vec::new();
        write(&mut plan, &mut written, failed).unwrap();
        assert_eq!(written, FORMAT_1);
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
