//! Continuous backup: the leader uploads snapshots and applied Raft entries to the backup target,
//! which is the location given by `--backup-dir`. Every member checks that target.
//!
//! The main thread samples the member's Raft status. [`Writer`], a sans-IO state machine, turns
//! those samples into actions, and [`Driver`] executes the actions. The driver gets Raft entries
//! from the WAL thread and snapshots from the main thread.
//!
//! The backup runs on a background thread, and request handling never waits for that thread. A
//! slow, full or unreachable target therefore adds no latency. Nor does it increase memory use: at
//! most one segment (a batch of entries that is uploaded together) is buffered, and newer entries
//! are read from the WAL later.

mod driver;
mod observer;
mod report;
mod snapshots;
mod wal;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_backup::writer::{Settings, Writer};
use quorate_core::machine::replica::{Copied, Work};
use tokio::sync::{Mutex, mpsc, oneshot};
use tracing::warn;

use self::driver::{Driver, Executor};
use self::observer::Observer;
use self::report::Reporter;
use self::snapshots::SnapshotSource;
use self::wal::WalReader;
use crate::config::{Backups, Config};
use crate::event_loop::EventLoop;
use crate::host;
use crate::host::priority::ThreadPriority;
use crate::host::queue::Queue;

/// The total time that shutdown waits for the last writes to be backed up.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The time that a leader may spend backing up its applied entries at shutdown, before it transfers
/// leadership. This time counts against [`SHUTDOWN_TIMEOUT`].
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the backup thread.
#[derive(Debug)]
pub(crate) struct Backup {
    flush: mpsc::Sender<oneshot::Sender<()>>,
    /// The time that shutdown has already spent in [`Backup::flush`]. This time is part of the
    /// total that [`SHUTDOWN_TIMEOUT`] allows.
    flush_time: Duration,
    stop: oneshot::Sender<()>,
    exited: oneshot::Receiver<()>,
}

impl Backup {
    /// Starts the backup thread. `event_loop` must belong to the calling thread. The backup thread
    /// requests Raft entries from the WAL thread through `wal_queue`, and receives them on
    /// `copied`.
    pub(crate) fn start(
        config: &Config,
        options: &Backups,
        event_loop: &EventLoop,
        wal_queue: Arc<Queue<Work>>,
        copied: mpsc::UnboundedReceiver<Copied>,
    ) -> io::Result<Self> {
        let state = Arc::clone(event_loop.state());
        state.metrics.work.backups.is_wanted.set(1);
        let mut settings = Settings::default();
        settings.cluster = state.cluster.0;
        settings.member = state.member.0;
        settings.writer = host::entropy();
        settings.lease_ttl_min = config.min_lease_ttl();
        settings.snapshot_interval = options.snapshot_interval;
        settings.retention = options.kept;
        let (observer, observations) = Observer::start(event_loop);
        let driver = Driver {
            writer: Writer::new(settings),
            observer,
            observations,
            reporter: Reporter::new(options.address.clone(), Arc::clone(&state.metrics)),
            executor: Arc::new(Executor {
                target: options.place.clone(),
                state,
                wal: Mutex::new(WalReader::new(wal_queue, copied)),
                snapshots: SnapshotSource::serve(event_loop.clone()),
                pending_snapshot: Mutex::default(),
            }),
        };
        let (flush, flushes) = mpsc::channel(1);
        let (stop, stopped) = oneshot::channel();
        let (mut exit, exited) = oneshot::channel();
        let run = move || async move {
            tokio::select! {
                () = driver.run(flushes, stopped) => {}
                // An unreachable target must not keep the thread alive after shutdown.
                () = exit.closed() => {}
            }
            // Sending fails if `close` has already stopped waiting for this thread, which is
            // harmless.
            let _ = exit.send(());
        };
        host::Runtime::new()?.start("backup", ThreadPriority::Background, run)?;
        Ok(Self {
            flush,
            flush_time: Duration::ZERO,
            stop,
            exited,
        })
    }

    /// Uploads all applied Raft entries to the backup target. A leader that is shutting down calls
    /// this method before it transfers leadership. The leader cannot rely on its successor to
    /// upload the entries, because the successor might be shutting down too.
    pub(crate) async fn flush(&mut self) {
        let start = Instant::now();
        let (flushed, done) = oneshot::channel();
        if self.flush.try_send(flushed).is_ok()
            && tokio::time::timeout(FLUSH_TIMEOUT, done).await.is_err()
        {
            warn!("timed out flushing the backup; the next leader must upload the latest writes");
        }
        self.flush_time += start.elapsed();
    }

    /// Stops the backup thread and waits for its final upload. This wait and the earlier calls to
    /// `flush` share one time limit, [`SHUTDOWN_TIMEOUT`].
    pub(crate) async fn close(self) {
        let _ = self.stop.send(());
        let remaining = SHUTDOWN_TIMEOUT.saturating_sub(self.flush_time);
        if tokio::time::timeout(remaining, self.exited).await.is_err() {
            warn!(
                "timed out waiting for the backup target at shutdown; the latest writes may not be \
                 backed up"
            );
        }
    }
}
