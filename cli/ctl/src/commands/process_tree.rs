//! Terminates a child process together with its descendants.
//!
//! The descendants are found through `/proc`. A process group of its own would be simpler, but the
//! child could then neither read from the terminal nor receive Ctrl-C.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::time::{Instant, sleep};

/// The time between SIGTERM and SIGKILL. It is short because the lock may have a new owner.
const GRACE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Sends SIGTERM to `child` and its descendants, and SIGKILL to those that do not exit in time.
pub(super) async fn terminate(mut child: Child) {
    let root = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let mut tree = running_tree(root.as_slice());
    signal_all(&tree, Signal::TERM);
    let deadline = Instant::now() + GRACE;
    while !tree.is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        tree = running_tree(&tree);
    }
    signal_all(&tree, Signal::KILL);
    // This reaps the child, and also stops it if `/proc` is not mounted.
    let _ = child.kill().await;
}

fn signal_all(processes: &[Pid], signal: Signal) {
    for &process in processes {
        // The process may have exited in the meantime.
        let _ = kill_process(process, signal);
    }
}

/// Returns those of `roots` that still run, followed by their descendants.
fn running_tree(roots: &[Pid]) -> Vec<Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let running = all.filter_map(|process| Some((process, parent_if_running(process)?)));
    let (mut tree, mut others): (Vec<_>, Vec<_>) =
        running.partition(|(process, _)| roots.contains(process));
    let mut visited = 0;
    while let Some(&(process, _)) = tree.get(visited) {
        tree.extend(others.extract_if(.., |(_, parent)| *parent == process));
        visited += 1;
    }
    tree.into_iter().map(|(process, _)| process).collect()
}

fn parent_if_running(process: Pid) -> Option<Pid> {
    let stat = std::fs::read(format!("/proc/{}/stat", process.as_raw_nonzero())).ok()?;
    // The format is `PID (NAME) STATE PARENT ...`, and the name can contain any byte.
    let stat = String::from_utf8_lossy(&stat);
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| *state != "Z")?;
    Pid::from_raw(fields.next()?.parse().ok()?)
}
