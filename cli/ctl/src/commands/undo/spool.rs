//! A list of keys and values in a temporary file. The file has no name, so nothing is left behind
//! if the process is killed.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};

use prost::Message as _;

use super::error::UndoError;
use super::plan::PlannedKey;

/// The limits of a window of concurrent requests: enough to share an fsync, and few enough to leave
/// capacity for other clients.
const WINDOW_KEYS: usize = 128;
const WINDOW_BYTES: usize = 1 << 20;

/// A list that is first appended to, and then read any number of times.
pub(super) struct Spool {
    file: BufWriter<File>,
    count: u64,
}

impl Spool {
    pub(super) fn new() -> Result<Self, UndoError> {
        let file = BufWriter::new(tempfile::tempfile().map_err(UndoError::Spool)?);
        Ok(Self { file, count: 0 })
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn push(&mut self, key: &PlannedKey) -> Result<(), UndoError> {
        let message = key.encode_to_vec();
        self.count += 1;
        let written = self.file.write_all(&message.len().to_ne_bytes());
        let written = written.and_then(|()| self.file.write_all(&message));
        written.map_err(UndoError::Spool)
    }

    /// Reads the list from its start.
    pub(super) fn read(
        &mut self,
    ) -> Result<impl Iterator<Item = Result<PlannedKey, UndoError>>, UndoError> {
        self.file.rewind().map_err(UndoError::Spool)?;
        let mut file = BufReader::new(self.file.get_ref());
        Ok((0..self.count).map(move |_| read_one(&mut file).map_err(UndoError::Spool)))
    }

    /// Like [`Self::read`], in groups of keys that may be requested concurrently.
    pub(super) fn read_windows(
        &mut self,
    ) -> Result<impl Iterator<Item = Result<Vec<PlannedKey>, UndoError>>, UndoError> {
        Ok(windows(self.read()?))
    }
}

/// Forms groups of keys that may be requested concurrently.
pub(super) fn windows(
    mut keys: impl Iterator<Item = Result<PlannedKey, UndoError>>,
) -> impl Iterator<Item = Result<Vec<PlannedKey>, UndoError>> {
    std::iter::from_fn(move || next_window(&mut keys).transpose())
}

fn next_window(
    keys: &mut impl Iterator<Item = Result<PlannedKey, UndoError>>,
) -> Result<Option<Vec<PlannedKey>>, UndoError> {
    let (mut window, mut bytes) = (Vec::new(), 0);
    while window.len() < WINDOW_KEYS
        && bytes < WINDOW_BYTES
        && let Some(key) = keys.next().transpose()?
    {
        bytes += key.key.len() + key.value.len();
        window.push(key);
    }
    Ok((!window.is_empty()).then_some(window))
}

fn read_one(file: &mut BufReader<&File>) -> io::Result<PlannedKey> {
    let mut length = [0; size_of::<usize>()];
    file.read_exact(&mut length)?;
    let mut message = vec![0; usize::from_ne_bytes(length)];
    file.read_exact(&mut message)?;
    Ok(PlannedKey::decode(bytes::Bytes::from(message))?)
}
