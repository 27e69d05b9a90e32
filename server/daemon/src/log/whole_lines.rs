//! Keeps log lines intact across short writes.

use std::io::{self, ErrorKind, Write};
use std::time::Duration;

/// The delay before retrying a log write that failed with `WouldBlock`. This error occurs if the
/// log output is a full pipe and the parent process left the pipe in non-blocking mode.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A writer that starts every log line on a new line. If a line was only partly written, for
/// example because the disk was full, the writer adds the missing newline before it writes the next
/// line.
pub(super) struct WholeLines<W> {
    pub(super) writer: W,
    is_mid_line: bool,
}

impl<W: Write> WholeLines<W> {
    pub(super) fn new(writer: W) -> Self {
        Self {
            writer,
            is_mid_line: false,
        }
    }

    /// Writes `line`, which must include its trailing newline.
    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_mid_line {
            self.write_all(b"\n")?;
        }
        self.write_all(line)
    }

    fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.writer.write(bytes) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    bytes = &bytes[written..];
                    self.is_mid_line = !bytes.is_empty();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    std::thread::sleep(RETRY_DELAY);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake writer. Each write takes the next result from the first field, and either fails or
    /// appends that many bytes to the second field.
    struct Scripted(Vec<Result<usize, ErrorKind>>, Vec<u8>);

    impl Write for Scripted {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let length = self.0.remove(0)?;
            self.1.write(&bytes[..length])
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_truncated_line_is_terminated_and_a_full_pipe_is_retried() {
        let (full, blocked) = (Err(ErrorKind::StorageFull), Err(ErrorKind::WouldBlock));
        let script = vec![Ok(2), full, full, Ok(1), Ok(1), blocked, Ok(5)];
        let mut lines = WholeLines::new(Scripted(script, Vec::new()));
        lines.write(b"one\n").unwrap_err();
        lines.write(b"two\n").unwrap_err();
        lines.write(b"three\n").unwrap();
        assert_eq!(lines.writer.1, b"on\nthree\n");
    }
}
