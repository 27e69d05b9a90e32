//! Drives one process's backup [`Writer`], as `server/src/background/backup` does: samples the
//! member's status, and executes actions on its WAL, on its state machine and on the object store.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use quorate_backup::writer::{Action, Lane, Outcome, Settings, Writer};
use quorate_backup::{ClockReading, Moment, ObjectStore as _, Observation};
use quorate_core::files::checkpoint::SharedJob;
use quorate_core::machine::node::Status;
use quorate_core::primitives::types::Ticket;
use quorate_core::protocol::interface::{Request, Response};
use sha2::{Digest as _, Sha256};

use super::store::Connection;
use crate::engine::members::snapshots::stream_snapshot;
use crate::engine::world::machine::Machine;

pub(super) const MILLISECOND: u64 = 1_000_000;

pub(super) struct Driver {
    pub(super) writer: Writer,
    /// The last observation that the writer received.
    pub(super) observed: Observation,
    /// The time at which the writer last read the heads or a listing in order to choose a timeline
    /// or to upload to one.
    pub(super) read_at_ms: u64,
    /// The paths of the heads that the writer has started to write, for the caller to take.
    pub(super) heads_written: Vec<String>,
    /// Entries before this index cannot be read from the WAL, as after a purge or a read error.
    pub(super) wal_start: u64,
    /// A limit on each WAL read. A small one makes small entries take several reads.
    copy_bytes_max: u64,
    /// The start time of the last linearizable read that succeeded.
    pub(super) confirmed_at_ms: u64,
    cluster_id: u64,
    connection: Connection,
    started_ms: u64,
    running: Vec<(Lane, Task)>,
    /// The linearizable read in progress, and the time at which it started.
    confirmation: Option<(Ticket, Now)>,
    confirm_at_ms: u64,
    snapshot: Option<SharedJob>,
}

type ActionResult = Result<Outcome, String>;

enum Task {
    CopyLog((u64, u64), u64),
    TakeSnapshot(Ticket),
    Store(Pin<Box<dyn Future<Output = ActionResult>>>),
}

/// The simulated time, and a member's wall clock.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) ms: u64,
    pub(super) wall: Moment,
}

impl Driver {
    pub(super) fn new(settings: Settings, store: Connection, now_ms: u64) -> Self {
        Self {
            cluster_id: settings.cluster,
            wal_start: 0,
            copy_bytes_max: [100, u64::MAX][settings.writer as usize % 2],
            confirmed_at_ms: 0,
            writer: Writer::new(settings),
            observed: Observation::default(),
            read_at_ms: 0,
            heads_written: Vec::new(),
            connection: store,
            started_ms: now_ms,
            running: Vec::new(),
            confirmation: None,
            confirm_at_ms: now_ms,
            snapshot: None,
        }
    }

    /// Returns whether this member leads, and reports that the backup has all that it has applied.
    pub(super) fn is_up_to_date(&self) -> bool {
        self.observed.leader_term.is_some() && self.writer.behind_since().is_none()
    }

    /// Returns whether a snapshot is being taken, or waits for its upload.
    pub(super) fn is_taking_snapshot(&self) -> bool {
        let mut tasks = self.running.iter();
        self.snapshot.is_some() || tasks.any(|it| matches!(it.1, Task::TakeSnapshot(_)))
    }

    /// Passes the member's status to the writer, and starts a linearizable read if one is due.
    pub(super) fn observe(&mut self, machine: &mut Machine, status: &Status, now: Now) {
        let clock = self.clock(now);
        let mut confirmed = None;
        if let Some((request, started)) = &self.confirmation
            && let Some(response) = machine.take_response(*request)
        {
            if response.is_ok() {
                confirmed = Some(self.clock(*started));
                self.confirmed_at_ms = started.ms;
            }
            self.confirmation = None;
            self.confirm_at_ms = now.ms + Observation::CONFIRM_INTERVAL.as_millis() as u64;
        }
        let id = machine.id;
        let times = (confirmed.unwrap_or(clock), clock);
        self.observed = Observation::new(id, status, times, confirmed.is_some());
        self.writer.observe(&self.observed);
        self.writer.observe_members(status);
        let is_due = self.confirmation.is_none() && now.ms >= self.confirm_at_ms;
        if is_due && Observation::can_confirm(status) {
            self.confirmation = Some((
                machine.request(now.ms * MILLISECOND, |_| Request::ReadIndex),
                now,
            ));
        }
    }

    /// Starts and completes actions until each lane is idle or waits.
    pub(super) fn run(&mut self, machine: &mut Machine, now: Now) {
        let clock = self.clock(now);
        loop {
            while let Some((lane, action)) = self.writer.poll(clock) {
                let task = self.start(machine, action, now);
                self.running.push((lane, task));
            }
            let tasks = std::mem::take(&mut self.running);
            let count = tasks.len();
            for (lane, mut task) in tasks {
                let Some(result) = self.poll(machine, &mut task, now) else {
                    self.running.push((lane, task));
                    continue;
                };
                let has_read = matches!(result, Ok(Outcome::Heads(_) | Outcome::Catalog(_)));
                if lane == Lane::Log && has_read {
                    self.read_at_ms = now.ms;
                }
                self.writer.complete(clock, lane, result);
            }
            if self.running.len() == count {
                return;
            }
        }
    }

    fn clock(&self, now: Now) -> ClockReading {
        ClockReading::new(now.wall, Duration::from_millis(now.ms - self.started_ms))
    }

    fn start(&mut self, machine: &mut Machine, action: Action, now: Now) -> Task {
        let (store, cluster_id) = (self.connection.clone(), self.cluster_id);
        match action {
            Action::CopyLog {
                first,
                last,
                bytes_max,
            } => {
                assert!(last <= self.observed.applied, "entry {last} is not applied");
                Task::CopyLog((first, last), bytes_max.min(self.copy_bytes_max))
            }
            Action::TakeSnapshot => {
                assert!(self.snapshot.is_none(), "a snapshot was never released");
                Task::TakeSnapshot(machine.request(now.ms * MILLISECOND, |_| Request::Snapshot))
            }
            Action::UploadSnapshot(path) => {
                let job = self.snapshot.take().expect("a snapshot is taken first");
                // A damaged value or a snapshot from the leader makes this fail.
                let file = stream_snapshot(&job).map_err(|error| error.to_string());
                Task::Store(Box::pin(async move {
                    let content = with_checksum(&file?.0);
                    let bytes = content.len() as u64;
                    let stored = store.put(&path, content).await;
                    stored.map_err(|error| error.to_string())?;
                    Ok(Outcome::Uploaded(bytes))
                }))
            }
            Action::DiscardSnapshot => {
                self.snapshot = None;
                Task::Store(Box::pin(async { Ok(Outcome::Done) }))
            }
            action => {
                if let Action::Put(path, _) = &action
                    && path.contains("/heads/")
                {
                    self.heads_written.push(path.clone());
                }
                Task::Store(Box::pin(async move {
                    let result = action.execute(&store, cluster_id).await;
                    result.map_err(|error| error.to_string())
                }))
            }
        }
    }

    fn poll(&mut self, machine: &mut Machine, task: &mut Task, now: Now) -> Option<ActionResult> {
        match task {
            Task::CopyLog((first, _), _) if *first < self.wal_start => {
                Some(Ok(Outcome::Entries(Vec::new())))
            }
            Task::CopyLog(range, bytes_max) => {
                let entries = machine.copy_log(*range, *bytes_max)?;
                Some(Ok(Outcome::Entries(entries)))
            }
            Task::TakeSnapshot(request) => Some(match machine.take_response(*request)? {
                Ok(Response::Snapshot(job)) => {
                    let (index, revision) = (job.index().0, job.revision().0);
                    self.snapshot = Some(job);
                    Ok(Outcome::Taken {
                        index,
                        revision,
                        time: now.wall,
                    })
                }
                other => Err(format!("cannot take a snapshot: {other:?}")),
            }),
            Task::Store(future) => poll_once(future.as_mut()),
        }
    }
}

/// Polls a future that needs no waker, because the simulation polls it at every tick.
pub(super) fn poll_once<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Option<T> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// Appends the SHA-256 that ends a file from `snapshot save`.
fn with_checksum(file: &[u8]) -> Bytes {
    [file, &Sha256::digest(file)].concat().into()
}
