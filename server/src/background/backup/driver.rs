//! Performs the IO that the backup's sans-IO state machine, [`Writer`], requests. All decisions are
//! made by the state machine.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup::Observation;
use quorate_backup::writer::{Action, Lane, Outcome, Writer};
use quorate_core::primitives::types::Index;
use quorate_net::rt::JoinSet;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use super::observer::Observer;
use super::report::Reporter;
use super::snapshots::{CapturedSnapshot, SnapshotSource, upload_snapshot};
use super::wal::WalReader;
use crate::host::{self, BackupTarget};
use crate::state::ServerState;

/// How often the backup task samples the member's Raft status and passes it to `Writer`, the
/// backup's state machine.
const TICK: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Driver {
    pub(super) writer: Writer,
    pub(super) observer: Observer,
    pub(super) observations: mpsc::UnboundedReceiver<Observation>,
    pub(super) reporter: Reporter,
    pub(super) executor: Arc<Executor>,
}

/// The resources that are needed to execute the backup writer's `Action`s.
#[derive(Debug)]
pub(super) struct Executor {
    pub(super) target: BackupTarget,
    pub(super) state: Arc<ServerState>,
    pub(super) wal: Mutex<WalReader>,
    pub(super) snapshots: SnapshotSource,
    /// The snapshot that is waiting to be uploaded. `Action::TakeSnapshot` stores it here, and
    /// `Action::UploadSnapshot` or `Action::DiscardSnapshot` removes it.
    pub(super) pending_snapshot: Mutex<Option<CapturedSnapshot>>,
}

impl Driver {
    /// Runs the backup until `stopped` fires and the final upload has finished.
    ///
    /// Each message on `flushes` requests an upload of all entries applied so far. The request is
    /// acknowledged when that upload has finished, even if it failed.
    pub(super) async fn run(
        mut self,
        mut flushes: mpsc::Receiver<oneshot::Sender<()>>,
        mut stopped: oneshot::Receiver<()>,
    ) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut running = JoinSet::new();
        let mut is_stopping = false;
        let mut flushing: Option<oneshot::Sender<()>> = None;
        loop {
            if self.writer.is_stopped() {
                let Some(flushed) = flushing.take().filter(|_| !is_stopping) else {
                    return;
                };
                self.writer.resume();
                let _ = flushed.send(());
            }
            while let Some((lane, action)) = self.writer.poll(self.observer.now()) {
                running.spawn(run_action(Arc::clone(&self.executor), lane, action));
            }
            tokio::select! {
                _ = &mut stopped, if !is_stopping => {
                    is_stopping = true;
                    self.upload_everything();
                }
                Some(flushed) = flushes.recv() => {
                    flushing = Some(flushed);
                    self.upload_everything();
                }
                Some(finished) = running.join_next() => {
                    let (lane, result) = finished.expect("run_action converts panics to errors");
                    self.receive_observations();
                    self.writer.complete(self.observer.now(), lane, result);
                    for warning in self.executor.target.take_warnings() {
                        self.reporter.on_ignored_objects(warning);
                    }
                }
                _ = ticks.tick() => self.receive_observations(),
            }
            self.reporter.report(&mut self.writer, &self.observer);
        }
    }

    fn upload_everything(&mut self) {
        self.receive_observations();
        self.writer.observe(&self.observer.observe(None));
        self.writer.stop();
    }

    fn receive_observations(&mut self) {
        self.writer.observe_members(&self.executor.state.status());
        while let Ok(observation) = self.observations.try_recv() {
            self.writer.observe(&observation);
        }
    }
}

/// Executes a backup action in its own task. Returns the result together with `lane`, which
/// identifies the action's sequence. The backup writer runs several sequences of actions
/// independently.
///
/// If the backup target is a directory, the action runs on the blocking thread pool, so that a hung
/// mount cannot stall metrics updates or the other sequences. `CopyLog` never uses that pool,
/// because it only reads the local WAL.
async fn run_action(
    executor: Arc<Executor>,
    lane: Lane,
    action: Action,
) -> (Lane, Result<Outcome, String>) {
    let is_blocking = executor.target.is_blocking() && !matches!(action, Action::CopyLog { .. });
    let execution = async move { executor.execute(action).await.map_err(|it| it.to_string()) };
    let task = if is_blocking {
        host::spawn_blocking(execution)
    } else {
        tokio::spawn(execution)
    };
    (lane, task.await.map_err(|it| it.to_string()).flatten())
}

impl Executor {
    async fn execute(&self, action: Action) -> Result<Outcome, Box<dyn Error + Send + Sync>> {
        match action {
            Action::CopyLog {
                first,
                last,
                bytes_max,
            } => {
                let mut wal = self.wal.lock().await;
                let entries = wal.copy(Index(first), Index(last), bytes_max).await?;
                Ok(Outcome::Entries(entries))
            }
            Action::TakeSnapshot => {
                let captured = self.snapshots.take().await?;
                let outcome = Outcome::Taken {
                    index: captured.snapshot.index.0,
                    revision: captured.snapshot.revision.0,
                    time: captured.time,
                };
                *self.pending_snapshot.lock().await = Some(captured);
                Ok(outcome)
            }
            Action::UploadSnapshot(path) => {
                // Remove abandoned uploads first, because they may occupy the space that the
                // snapshot needs.
                if let Err(error) = self.target.remove_stale_uploads(self.state.cluster.0) {
                    warn!(%error, "cannot remove abandoned uploads");
                }
                let captured = self.pending_snapshot.lock().await.take();
                let captured = captured.expect("a snapshot is taken before it is uploaded");
                let metrics = &self.state.metrics.work.backups;
                let uploaded = upload_snapshot(captured.snapshot, &self.target, &path, metrics);
                Ok(Outcome::Uploaded(uploaded.await?))
            }
            Action::DiscardSnapshot => {
                self.pending_snapshot.lock().await.take();
                Ok(Outcome::Done)
            }
            action => {
                let bytes = match &action {
                    Action::Put(_, content) => content.len() as u64,
                    _ => 0,
                };
                let outcome = action.execute(&self.target, self.state.cluster.0).await?;
                self.state.metrics.work.backups.bytes.add(bytes);
                Ok(outcome)
            }
        }
    }
}
