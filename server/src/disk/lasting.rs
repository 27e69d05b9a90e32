//! Maps that may outlast the name of their file. Its space is freed when the map goes: in steps, if it is large.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::disk::Content;

use super::{Mapped, shrinking};

/// Only of a longer file, as no segment of the log is, a descriptor is kept for that: there may be hundreds.
const SMALL_BYTES: u64 = if cfg!(test) { 8192 } else { 128 << 20 };

/// Dropped in the order of its fields.
struct Lasting {
    bytes: Bytes,
    mapped: Mapped,
    _file: Closing,
}

struct Closing(Option<File>);

impl Drop for Closing {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            shrinking::close(file);
        }
    }
}

struct Owner(Arc<Lasting>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// All of a file that is written no more.
pub(super) fn map(file: File) -> io::Result<Content> {
    let mapped = Mapped::new(&file)?;
    let bytes = mapped.bytes();
    let is_large = bytes.len() as u64 > SMALL_BYTES;
    let lasting = Arc::new(Lasting {
        bytes,
        mapped,
        _file: Closing(is_large.then_some(file)),
    });
    let bytes = Bytes::from_owner(Owner(Arc::clone(&lasting)));
    Ok(Content::new(bytes, move || lasting.mapped.release()))
}
