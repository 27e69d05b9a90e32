//! Opens log outputs and writes to them. Writes may block, so they are made only by each output's
//! dedicated writer thread.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use super::journal::Journal;
use super::line::Line;
use super::rotation::RotatingFile;
use super::whole_lines::WholeLines;
use super::{LogOutput, Rotation};

/// An open log output.
pub(super) enum Sink {
    File(WholeLines<File>),
    /// A FIFO that is not open yet, because opening it blocks until it has a reader.
    Fifo(PathBuf),
    RotatingFile(RotatingFile),
    Journal(Journal),
}

impl Sink {
    /// Opens `output`. Error messages use etcd's wording.
    pub(super) fn open(output: &LogOutput, rotation: Option<Rotation>) -> Result<Self, String> {
        match output {
            LogOutput::Stderr => Self::duplicate(io::stderr())
                .map_err(|error| format!("open sink \"stderr\": {error}")),
            LogOutput::Stdout => Self::duplicate(io::stdout())
                .map_err(|error| format!("open sink \"stdout\": {error}")),
            LogOutput::Journal => Journal::open()
                .map(Self::Journal)
                .map_err(|error| format!("can't find journal (dial unixgram {error})")),
            LogOutput::File(name) => path_of(name)
                .and_then(|path| Self::open_path(&path, rotation))
                .map_err(|error| {
                    let name = name.display().to_string();
                    format!("open sink {name:?}: open {name}: {error}")
                }),
        }
    }

    /// Duplicates the descriptor of stdout or stderr. Writing to the duplicate bypasses the
    /// standard library's buffer and lock, so a blocked write does not hold that lock.
    fn duplicate(stream: impl AsFd) -> io::Result<Self> {
        let file = stream.as_fd().try_clone_to_owned()?.into();
        Ok(Self::File(WholeLines::new(file)))
    }

    fn open_path(path: &Path, rotation: Option<Rotation>) -> io::Result<Self> {
        // If `path` names stdout or stderr, duplicate the file descriptor instead of opening the
        // path. Opening the path fails if the stream is a socket, as it is under systemd, or a pipe
        // that another user owns.
        match path.to_str() {
            Some("/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1") => {
                return Self::duplicate(io::stdout());
            }
            Some("/dev/stderr" | "/dev/fd/2" | "/proc/self/fd/2") => {
                return Self::duplicate(io::stderr());
            }
            _ => {}
        }
        let kind = fs::metadata(path).ok().map(|found| found.file_type());
        if kind.is_some_and(|kind| kind.is_fifo()) {
            return Ok(Self::Fifo(path.to_owned()));
        }
        // Rotate only regular files. Rotation renames the file, which must not happen to a device
        // such as /dev/null.
        match rotation.filter(|_| kind.is_none_or(|kind| kind.is_file())) {
            Some(rotation) => RotatingFile::open(path, rotation).map(Self::RotatingFile),
            None => Self::append_to(path),
        }
    }

    fn append_to(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Self::File(WholeLines::new(file)))
    }

    pub(super) fn write(&mut self, line: &Line) -> io::Result<()> {
        match self {
            Self::File(file) => file.write(line.text.as_bytes()),
            Self::Fifo(path) => {
                *self = Self::append_to(path)?;
                self.write(line)
            }
            Self::RotatingFile(file) => file.write(line.text.as_bytes()),
            Self::Journal(journal) => journal.write(line),
        }
    }
}

/// Returns the file path for an output name. Like etcd, this accepts `file:` URLs.
fn path_of(name: &Path) -> io::Result<PathBuf> {
    let url = name.to_str().and_then(|name| name.strip_prefix("file:"));
    let Some(url) = url.filter(|url| url.starts_with('/')) else {
        return Ok(name.to_owned());
    };
    let without_host = url.strip_prefix("//localhost").or(url.strip_prefix("//"));
    let path = percent_encoding::percent_decode_str(without_host.unwrap_or(url)).decode_utf8();
    let path = path.ok().filter(|path| path.starts_with('/'));
    let path = path.map(|path| PathBuf::from(&*path));
    let advice = "a file URL must look like file:///var/log/etcd.log";
    path.ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_urls_name_paths() {
        for (name, expected) in [
            ("etcd.log", Some("etcd.log")),
            ("/a%20b", Some("/a%20b")),
            ("file:/a", Some("/a")),
            ("file:///a%20b+c", Some("/a b+c")),
            ("file://localhost/a", Some("/a")),
            ("file://other/a", None),
        ] {
            let path = path_of(Path::new(name)).ok();
            assert_eq!(path.as_deref(), expected.map(Path::new), "{name}");
        }
    }

    #[test]
    fn devices_and_standard_streams_are_never_rotated() {
        let rotation = Rotation {
            bytes_max: 1,
            age_days_max: 0,
            backups_max: 0,
            local_time: false,
            compress: false,
        };
        for path in ["/dev/null", "/dev/stdout", "/dev/stderr"] {
            let sink = Sink::open(&LogOutput::File(path.into()), Some(rotation));
            assert!(matches!(sink, Ok(Sink::File(_))), "{path}");
        }
    }
}
