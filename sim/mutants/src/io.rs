//! Helpers for printing and for file access. File errors include the file's path.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// Prints a line to stdout and ignores write errors.
pub(crate) fn emit(line: impl std::fmt::Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Returns a function that formats an IO error on `path`.
pub(crate) fn error_on(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

pub(crate) fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(error_on(path))
}

/// Writes the file only if its content differs, so that cargo does not rebuild unchanged code.
pub(crate) fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<(), String> {
    if fs::read(path).is_ok_and(|old| old == content.as_ref()) {
        return Ok(());
    }
    let directory = path.parent().expect("a file path has a parent directory");
    let written = fs::create_dir_all(directory).and_then(|()| fs::write(path, content));
    written.map_err(error_on(path))
}

/// Returns the files in `directory` and its subdirectories, as sorted paths relative to it.
/// Build directories are left out.
pub(crate) fn files_in(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = fs::read_dir(directory).map_err(error_on(directory))?;
    let mut files = Vec::new();
    for entry in entries.flatten() {
        let name = PathBuf::from(entry.file_name());
        match entry.path().is_dir() {
            true if name.ends_with("target") || name.ends_with("node_modules") => {}
            true => files.extend(files_in(&entry.path())?.iter().map(|it| name.join(it))),
            false => files.push(name),
        }
    }
    files.sort_unstable();
    Ok(files)
}
