//! Creates directories durably, by fsyncing the parent of each new one. Paths may be relative or
//! contain symbolic links.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The same directory mode as etcd's, which keeps other users from reading the data.
const MODE: u32 = 0o700;

/// Creates `path` and its missing parents. With `fsync`, each new directory entry is made durable.
/// A directory that already exists is not modified or synced, so its parent does not have to be
/// writable or readable.
pub(super) fn create_all(path: &Path, fsync: bool) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let mut directory = PathBuf::from(".");
    for component in path.components() {
        let parent = directory.clone();
        directory.push(component);
        if directory.is_dir() {
            continue;
        }
        match DirBuilder::new().mode(MODE).create(&directory) {
            Ok(()) if fsync => File::open(parent)?.sync_all()?,
            Err(error) if !directory.is_dir() => return Err(explain(&directory, &error)),
            _ => {}
        }
    }
    Ok(())
}

fn explain(path: &Path, error: &io::Error) -> io::Error {
    let name = path.strip_prefix(".").unwrap_or(path).display();
    let message = match std::fs::read_link(path) {
        // Report a dangling symbolic link instead of creating its target. The target may be on a
        // volume that is not mounted, and the member would then start without its data.
        Ok(target) if !path.exists() => format!(
            "{name} is a symbolic link to {}, which does not exist or is not accessible; mount or \
             create that directory",
            target.display()
        ),
        _ if error.kind() == ErrorKind::AlreadyExists => format!("{name} is not a directory"),
        _ => format!("cannot create {name}: {error}"),
    };
    io::Error::new(error.kind(), message)
}
