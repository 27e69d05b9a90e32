//! The member's own `db` file. A member replaces no other, because that one would be a restore.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use quorate_core::checkpoint::{self, DATABASE};

use super::Mapped;
use super::handles::Location;

/// The start of each of bbolt's two meta pages, which includes the file's checksum.
type Header = [[u8; 96]; 2];

/// The locked `db` file.
#[derive(Debug)]
pub(super) struct Database {
    pub(super) file: File,
    header: Option<Header>,
}

impl Database {
    pub(super) fn new(file: File) -> Self {
        let header = read_header(&file);
        Self { file, header }
    }

    /// Returns whether another intact database was copied into this file. Any other change is
    /// damage, which the member repairs.
    fn is_overwritten(&self) -> bool {
        let headers = self.header.zip(read_header(&self.file));
        headers.is_some_and(|(own, found)| own[0] != found[0] && own[1] != found[1])
            && Mapped::new(&self.file).is_ok_and(|it| checkpoint::load(it.bytes()).is_ok())
    }
}

/// Fails if the file at `location` is not `own`. A missing file is damage.
pub(super) fn check(own: Option<&Database>, location: &Location) -> io::Result<()> {
    let Ok(found) = location.stat() else {
        return Ok(());
    };
    let is_other_file =
        |it: rustix::fs::Stat| (it.st_dev, it.st_ino) != (found.st_dev, found.st_ino);
    let is_replaced =
        |it: &Database| rustix::fs::fstat(&it.file).is_ok_and(is_other_file) || it.is_overwritten();
    match own.is_none_or(is_replaced) {
        true => Err(io::Error::other(format!(
            "another program has replaced {DATABASE}"
        ))),
        false => Ok(()),
    }
}

fn read_header(file: &File) -> Option<Header> {
    let mut header: Header = [[0; _]; _];
    file.read_exact_at(&mut header[0], 0).ok()?;
    file.read_exact_at(&mut header[1], 4096).ok()?;
    Some(header)
}
