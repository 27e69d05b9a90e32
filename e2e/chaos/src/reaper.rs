//! Cleans up after the runner, even if the runner is killed with SIGKILL.
//!
//! The reaper is a child process that reads a pipe from the runner. The runner reports each process
//! group that it starts and stops. When the pipe closes, the reaper kills the remaining groups and
//! deletes the runner's temporary directory.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};

/// The hidden first argument that makes this binary act as the reaper.
pub(crate) const ARGUMENT: &str = "--reaper";
const PREFIX: &str = "quorate-chaos-";

/// The runner's handle to the reaper. Dropping it waits until the cleanup is complete.
#[derive(Debug)]
pub(crate) struct Reaper {
    child: Child,
    directory: PathBuf,
}

/// A process group that is killed when this value is dropped, or when the runner dies.
#[derive(Debug)]
pub(crate) struct Group {
    reaper: Arc<Reaper>,
    id: u32,
}

impl Reaper {
    pub(crate) fn start() -> io::Result<Arc<Self>> {
        // The reaper creates the directory itself, so that it can never delete another one.
        let mut child = Command::new(std::env::current_exe()?)
            .arg(ARGUMENT)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let stdout = child.stdout.take().expect("stdout is piped");
        let line = io::BufRead::lines(io::BufReader::new(stdout)).next();
        let line = line.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))?;
        match line.strip_prefix("error: ") {
            Some(error) => Err(io::Error::other(error)),
            None => Ok(Arc::new(Self {
                child,
                directory: line.into(),
            })),
        }
    }

    /// Returns the temporary directory, which only the current user can access.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Takes ownership of the process group `id`.
    pub(crate) fn adopt(self: &Arc<Self>, id: u32) -> Group {
        self.report(i64::from(id));
        let reaper = self.clone();
        Group { reaper, id }
    }

    /// Reports a group's ID when it starts, and the negated ID when it is gone.
    fn report(&self, id: i64) {
        let mut pipe = self.child.stdin.as_ref().expect("stdin is piped");
        let _ = pipe.write_all(format!("{id}\n").as_bytes());
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        // `wait` closes the pipe first.
        let _ = self.child.wait();
    }
}

impl Group {
    pub(crate) fn signal(&self, signal: Signal) {
        signal_group(self.id as i32, signal);
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        self.reaper.report(-i64::from(self.id));
    }
}

/// Runs the reaper process.
pub(crate) fn main() {
    let owner_only = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let mut builder = tempfile::Builder::new();
    let directory = match builder.prefix(PREFIX).permissions(owner_only).tempdir() {
        Ok(directory) => directory,
        Err(error) => return println!("error: {error}"),
    };
    let _ = writeln!(io::stdout(), "{}", directory.path().display());
    let mut groups = BTreeSet::new();
    for line in io::stdin().lines().map_while(Result::ok) {
        match line.parse::<i32>() {
            Ok(id @ 2..) => groups.insert(id),
            Ok(id) => groups.remove(&id.saturating_neg()),
            Err(_) => continue,
        };
    }
    for id in groups {
        signal_group(id, Signal::KILL);
    }
    // A process that is still dying can create a file while the directory is being deleted.
    for _ in 0..100 {
        if std::fs::remove_dir_all(directory.path()).is_ok() {
            break;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn signal_group(id: i32, signal: Signal) {
    if let Some(group) = Pid::from_raw(id) {
        let _ = kill_process_group(group, signal);
    }
}
