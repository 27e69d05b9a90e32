//! Log output to the systemd journal, using its native protocol: one datagram per line, with
//! metadata fields.
//!
//! A line that the journal does not accept in time is written to standard error.

use std::cell::RefCell;
use std::io::{self, Write as _};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use super::line::Line;

/// The timeout for sending a line to the journal. After it, the line goes to standard error.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// The path of journald's native protocol socket.
const SOCKET: &str = "/run/systemd/journal/socket";

/// A connection to the systemd journal.
pub(super) struct Journal {
    socket: UnixDatagram,
    /// The `SYSLOG_IDENTIFIER` of each line: the file name of the running binary.
    identifier: String,
    /// A reusable buffer, so that an out-of-memory error can be logged without allocating.
    datagram: RefCell<Vec<u8>>,
}

impl Journal {
    /// Connects to the local systemd journal.
    pub(super) fn open() -> io::Result<Self> {
        Self::open_at(Path::new(SOCKET))
    }

    fn open_at(path: &Path) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(path).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        })?;
        socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let binary = std::env::args_os().next().unwrap_or_default();
        let name = Path::new(&binary).file_name().unwrap_or_default();
        Ok(Self {
            socket,
            identifier: name.to_string_lossy().into_owned(),
            datagram: RefCell::new(Vec::with_capacity(1024)),
        })
    }

    /// Sends a line to the journal, falling back to standard error if the send fails.
    pub(super) fn write(&self, line: &Line) -> io::Result<()> {
        let text = line.text.trim_end_matches('\n');
        let mut fields = self.datagram.borrow_mut();
        fields.clear();
        append_field(&mut fields, "PRIORITY", priority(line.level));
        append_field(&mut fields, "MESSAGE", text);
        let package = line
            .caller
            .rsplit_once('/')
            .map_or(".", |(package, _)| package);
        append_field(&mut fields, "PACKAGE", package);
        append_field(&mut fields, "SYSLOG_IDENTIFIER", &self.identifier);
        match self.socket.send(&fields) {
            Ok(_) => Ok(()),
            Err(_) => io::stderr().lock().write_all(line.text.as_bytes()),
        }
    }
}

/// Maps a log level to its syslog priority.
fn priority(level: &str) -> &'static str {
    match level {
        "debug" => "7",
        "info" => "6",
        "warn" => "4",
        "error" => "3",
        _ => "2",
    }
}

/// Appends one field in the journal's wire format. The field is normally written as `NAME=value`. A
/// value that contains a newline is written with a length prefix instead.
fn append_field(fields: &mut Vec<u8>, name: &str, value: &str) {
    fields.extend_from_slice(name.as_bytes());
    if value.contains('\n') {
        fields.push(b'\n');
        fields.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        fields.push(b'=');
    }
    fields.extend_from_slice(value.as_bytes());
    fields.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(level: &'static str, text: &str) -> Line {
        Line {
            text: text.to_owned(),
            level,
            caller: "log/lines.rs:42".to_owned(),
        }
    }

    #[test]
    fn a_line_is_one_datagram_with_its_priority_and_origin() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listening = UnixDatagram::bind(&path).unwrap();
        let journal = Journal::open_at(&path).unwrap();
        let tail = format!("PACKAGE=log\nSYSLOG_IDENTIFIER={}\n", journal.identifier);
        let mut buffer = [0; 1000];
        for (level, priority) in [
            ("info", 6),
            ("warn", 4),
            ("error", 3),
            ("fatal", 2),
            ("debug", 7),
        ] {
            journal.write(&line(level, "{\"msg\":\"x\"}\n")).unwrap();
            let length = listening.recv(&mut buffer).unwrap();
            assert_eq!(
                std::str::from_utf8(&buffer[..length]).unwrap(),
                format!("PRIORITY={priority}\nMESSAGE={{\"msg\":\"x\"}}\n{tail}")
            );
        }
        journal.write(&line("info", "a\nb\n")).unwrap();
        let length = listening.recv(&mut buffer).unwrap();
        let mut want = b"PRIORITY=6\nMESSAGE\n\x03\0\0\0\0\0\0\0a\nb\n".to_vec();
        want.extend_from_slice(tail.as_bytes());
        assert_eq!(&buffer[..length], want);
    }

    #[test]
    fn write_to_a_stalled_journal_times_out() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let _silent = UnixDatagram::bind(&path).unwrap();
        let journal = Journal::open_at(&path).unwrap();
        let is_late = |_| {
            let started = std::time::Instant::now();
            journal.write(&line("info", "one too many\n")).unwrap();
            started.elapsed() >= WRITE_TIMEOUT
        };
        // Nothing reads the socket, so its queue fills up after a few hundred lines, and the next
        // write must time out.
        assert!((0..10_000).any(is_late));
    }

    #[test]
    fn missing_journal_fails_to_open_and_closed_journal_falls_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let error = Journal::open_at(&path).map(drop).unwrap_err();
        assert!(error.to_string().starts_with(&path.display().to_string()));
        // If journald exits while this process is running, log lines go to standard error instead
        // of being lost.
        let listening = UnixDatagram::bind(&path).unwrap();
        let journal = Journal::open_at(&path).unwrap();
        drop(listening);
        journal.write(&line("info", "after the journal\n")).unwrap();
    }
}
