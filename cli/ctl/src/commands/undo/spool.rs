//! A list of keys and values in a temporary file. The file has no name, so nothing is left behind
//! if the process is killed.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};

use prost::Message as _;
use quorate_proto::mvccpb::KeyValue;

use super::error::UndoError;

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

    pub(super) fn push(&mut self, kv: &KeyValue) -> Result<(), UndoError> {
        let message = kv.encode_to_vec();
        self.count += 1;
        let written = self.file.write_all(&message.len().to_ne_bytes());
        let written = written.and_then(|()| self.file.write_all(&message));
        written.map_err(UndoError::Spool)
    }

    /// Reads the list from its start.
    pub(super) fn read(
        &mut self,
    ) -> Result<impl Iterator<Item = Result<KeyValue, UndoError>>, UndoError> {
        self.file.rewind().map_err(UndoError::Spool)?;
        let mut file = BufReader::new(self.file.get_ref());
        Ok((0..self.count).map(move |_| read_one(&mut file).map_err(UndoError::Spool)))
    }
}

fn read_one(file: &mut BufReader<&File>) -> io::Result<KeyValue> {
    let mut length = [0; size_of::<usize>()];
    file.read_exact(&mut length)?;
    let mut message = vec![0; usize::from_ne_bytes(length)];
    file.read_exact(&mut message)?;
    Ok(KeyValue::decode(bytes::Bytes::from(message))?)
}
