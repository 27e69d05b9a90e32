//! Divides the peer traffic among runtimes, so that nothing else can delay Raft's heartbeats.

use std::io;

use tokio::runtime::Handle;
use tokio::task::AbortHandle;

/// The runtimes of a [`Transport`](super::Transport).
#[derive(Clone, Debug)]
pub struct PeerRuntimes {
    /// Runs only established Raft streams. Its tasks must never block.
    pub streams: Handle,
    /// Runs all other requests to peers. It must outlive `streams`, which inherits its timers.
    pub requests: Handle,
    /// Dials peers and runs all TLS handshakes, which compute signatures and read files.
    pub connections: Handle,
}

/// Aborts its tasks when dropped.
#[derive(Debug)]
pub(super) struct AbortOnDrop(pub(super) Vec<AbortHandle>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        for task in &self.0 {
            task.abort();
        }
    }
}

/// Runs `task` on `runtime`, and fails if that has shut down. Dropping the future aborts the task.
pub(super) async fn run_on<F>(runtime: &Handle, task: F) -> io::Result<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let task = runtime.spawn(task);
    let _abort = AbortOnDrop(vec![task.abort_handle()]);
    task.await.map_err(io::Error::other)
}
