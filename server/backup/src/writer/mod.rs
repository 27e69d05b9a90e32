//! The backup writer, as a sans-IO state machine. See `server/backup/README.md`.
//!
//! Every member runs a `Monitor`, which checks the backup target. Only the leader writes backups.
//! It first runs a `TimelineSearch` to select a timeline, which is the directory that holds the
//! backup of one Raft log. It then runs a `Session`, which uploads Raft entries to that timeline.
//! The session has two helpers: `SnapshotScheduler` takes and uploads full snapshots, and `Upkeep`
//! looks for missing objects and applies retention.
//!
//! The caller, called the driver here, reports the member's status to [`Writer::observe`] and
//! executes the actions from [`Writer::poll`]. Any action may fail, or take effect arbitrarily
//! late. This module never reads a clock or accesses the backup target.

mod monitor;
mod origin;
mod retention;
mod rotation;
mod search;
mod seek;
mod session;
mod snapshots;
mod upkeep;

use std::time::Duration;

use bytes::Bytes;
use quorate_core::machine::node::Status;
use quorate_proto::raftpb::Entry;

use self::monitor::Monitor;
use self::search::{SearchReason, TimelineSearch};
use self::session::Session;
use crate::catalog::Catalog;
use crate::head::Heads;
use crate::marker::Marker;
use crate::moment::Moment;
use crate::timestamps::{ClockReading, Observation, Timestamps};

/// The delay before retrying a failed action.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The smallest jump of the wall clock that is reported as [`Notice::ClockStep`].
const CLOCK_STEP_MIN_MS: u64 = 2_000;

/// The identity of a member, and the backup settings from its command line.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// The cluster ID.
    pub cluster: u64,
    /// The member ID.
    pub member: u64,
    /// A random writer ID, which must be different for each process.
    pub writer: u64,
    /// The cluster's minimum lease TTL, in seconds. The writer stores it in each log segment of the
    /// backup, as [`crate::Segment::lease_ttl_min`].
    pub lease_ttl_min: i64,
    /// The maximum interval between two full snapshots.
    pub snapshot_interval: Duration,
    /// The retention period: how far back in time a restore can go. `None` keeps backups forever.
    pub retention: Option<Duration>,
}

/// Identifies one of the backup writer's queues of actions. The actions in one queue run one at a
/// time, but different queues run concurrently. A large upload or listing therefore never delays
/// the backup of the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lane {
    /// Reads and writes two kinds of backup object: Raft log segments, and the records in which
    /// leaders store their backup progress.
    Log,
    /// Takes and uploads full snapshots.
    Snapshot,
    /// Checks the backup target for missing objects, and deletes expired objects.
    Upkeep,
    /// Watches the leader's progress, and writes this member's marker.
    Monitor,
}

/// An IO operation that the caller of [`Writer::poll`] must execute. Its result is
/// [`Outcome::Done`] unless stated otherwise.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Action {
    /// Read applied entries from the member's WAL. Results in [`Outcome::Entries`].
    CopyLog {
        /// The index of the first entry to read.
        first: u64,
        /// The index of the last entry that the read is allowed to return.
        last: u64,
        /// Stop after about this many bytes.
        bytes_max: u64,
    },
    /// Capture the store's current state and retain it, so that it can be uploaded later as a full
    /// snapshot. On success, report [`Outcome::Taken`].
    TakeSnapshot,
    /// Upload the snapshot from the preceding [`Action::TakeSnapshot`] to this path, then release the
    /// snapshot. Results in [`Outcome::Uploaded`].
    UploadSnapshot(String),
    /// Release the snapshot of the store that [`Action::TakeSnapshot`] took, without uploading it.
    DiscardSnapshot,
    /// Read the progress records of the cluster's leaders. Each record (a `Head`) states how much
    /// of the Raft log one leader has uploaded. Results in [`Outcome::Heads`].
    ReadHeads,
    /// List all of the cluster's objects. Results in [`Outcome::Catalog`].
    List,
    /// List the markers of the cluster's members. Results in [`Outcome::Markers`].
    ListMarkers,
    /// Read the object at this path. Results in [`Outcome::Content`].
    Read(String),
    /// Check whether the object at this path exists. Results in [`Outcome::Exists`].
    Probe(String),
    /// Write these bytes to the object at this path.
    Put(String, Bytes),
    /// Delete objects in this order, and stop at the first failure.
    Remove(Vec<String>),
}

/// The result of an [`Action`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Outcome {
    /// The action succeeded.
    Done,
    /// The entries read from the WAL. Empty if the first requested entry has been purged.
    Entries(Vec<Entry>),
    /// The store's current state has been captured, and is retained so that it can be uploaded
    /// later as a full snapshot.
    Taken {
        /// The applied Raft index at the time that the snapshot was taken.
        index: u64,
        /// The store revision of the snapshot.
        revision: i64,
        /// The wall-clock time just after the store's state was captured for the snapshot.
        time: Moment,
    },
    /// The size of the uploaded snapshot, in bytes.
    Uploaded(u64),
    /// The records that were read from the backup storage. Each record states how far one of the
    /// cluster's leaders has backed up its Raft log.
    Heads(Heads),
    /// The list of the cluster's backup objects, such as snapshots and log segments.
    Catalog(Catalog),
    /// The markers of the cluster's members.
    Markers(Vec<Marker>),
    /// The content of the backup object that `Action::Read` requested.
    Content(Bytes),
    /// Whether the object exists.
    Exists(bool),
}

/// An event that the member should report in its log output and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// This leader started a new timeline (the backup of one Raft log). Holds the timeline's path
    /// and the next Raft index to upload.
    Started(String, u64),
    /// This leader resumed an existing timeline (the backup of one Raft log). Holds the timeline's
    /// path and the next Raft index to upload.
    Resumed(String, u64),
    /// A full snapshot was uploaded. Holds its time and its size in bytes.
    SnapshotStored(Moment, u64),
    /// This many objects were deleted because their retention period had passed.
    Removed(usize),
    /// The paths of backups that might contain another cluster's data. These backups will not be
    /// deleted when their retention period ends. Each path is that of a timeline, the backup of one
    /// Raft log.
    Foreign(Vec<String>),
    /// An IO operation of the backup writer (an `Action`) failed and will be retried.
    Failed(String),
    /// This member could not read or write the backup target when it checked it.
    CheckFailed(String),
    /// A deletion failed and will be retried.
    RemoveFailed(String),
    /// The backup of the Raft log has resumed after a failure.
    Recovered,
    /// Some points in time can no longer be restored from the backup, although they are within the
    /// retention period. The string gives the reason.
    Lost(String),
    /// Another cluster with the same cluster ID has written to a timeline (the backup of one Raft
    /// log). Holds the path of that timeline.
    Conflict(String),
    /// This cluster does not continue an older backup with its ID.
    Unrelated,
    /// The wall clock jumped by this many milliseconds. The backup's timestamps come from that
    /// clock, so the timestamps of all later entries are shifted by the same amount.
    ClockStep(i64),
}

/// The state machine that writes one member's backups. It uploads data only while the member is
/// the leader.
#[derive(Debug)]
pub struct Writer {
    context: Context,
    role: Role,
    monitor: Monitor,
    /// The running action of each [`Lane`], if any. A lane is a category of actions: log, snapshot,
    /// upkeep or monitor. Each element holds the value of `epoch` when the action was issued.
    ///
    /// `epoch` is incremented whenever `role` changes. The result of an action from an earlier
    /// epoch is dropped.
    running: [Option<u64>; 4],
    epoch: u64,
    /// Whether the writer still has to emit [`Action::DiscardSnapshot`], which tells the caller to
    /// release its snapshot of the store. The caller took that snapshot for an upload, but `role`
    /// has changed since then, so the snapshot is no longer needed.
    must_discard: bool,
    retry_at: Option<Duration>,
}

#[derive(Debug)]
enum Role {
    Follower,
    Searching(Box<TimelineSearch>),
    Writing(Box<Session>),
}

/// The long-lived part of the backup writer's state. It is kept when the member gains or loses
/// leadership, and when the writer switches to another backup directory (timeline).
#[derive(Debug, Default)]
struct Context {
    settings: Settings,
    now: ClockReading,
    timestamps: Timestamps,
    /// The store's revision after this process's first linearizable read.
    first_served: Option<i64>,
    /// The IDs of the cluster's members.
    members: Vec<u64>,
    /// The current Raft term, if this member is the leader.
    term: Option<u64>,
    /// The start time of the last linearizable read that succeeded in the current Raft term.
    confirmed: Option<ClockReading>,
    /// The number of milliseconds to add to the monotonic clock to get this backup writer's hybrid
    /// logical clock. The logical clock never goes backward and is never behind the wall clock.
    /// Leaders write timestamps (heartbeats) to the backup storage, and the logical clock is also
    /// never behind any such timestamp that this writer has read.
    clock_offset: i64,
    /// The wall clock minus the monotonic clock when both were last read, in milliseconds. A change
    /// in this offset reveals a jump of the wall clock.
    wall_offset: Option<i64>,
    /// The timestamp that the leader writes to the backup storage to show that it is still the
    /// leader. The value is the start time of the last successful linearizable read, in
    /// milliseconds on this writer's hybrid logical clock (see `clock_offset`).
    heartbeat: i64,
    /// The generation of the next head that this process writes. It never decreases, because a
    /// delayed request may still delete the head of an earlier generation.
    generation: u64,
    /// The applied index at the time of the call to `Writer::stop`. The final upload must cover all
    /// entries up to this index.
    stop_at: Option<u64>,
    notices: Vec<Notice>,
}

impl Writer {
    /// Creates the writer for a starting member, initially as a follower.
    pub fn new(settings: Settings) -> Self {
        Self {
            context: Context {
                settings,
                clock_offset: i64::MIN,
                ..Context::default()
            },
            role: Role::Follower,
            monitor: Monitor::default(),
            running: [None; 4],
            epoch: 0,
            must_discard: false,
            retry_at: None,
        }
    }

    /// Records the member's Raft status. Every member must call this method:
    ///
    /// - Within milliseconds of each change of its status.
    /// - Several times per second, with a status that it read right after a successful linearizable
    ///   read.
    pub fn observe(&mut self, observation: &Observation) {
        self.monitor.observe(observation);
        let context = &mut self.context;
        context.timestamps.record(observation);
        context.observe_wall_clock(observation.after);
        if observation.leader_term != context.term {
            context.term = observation.leader_term;
            context.confirmed = None;
            self.retry_at = None;
            self.become_role(match observation.leader_term {
                Some(_) => Role::Searching(TimelineSearch::new(
                    SearchReason::Elected,
                    observation.after.monotonic,
                )),
                None => Role::Follower,
            });
        }
        if observation.is_confirmed {
            self.context.confirm(observation.before);
            self.context
                .first_served
                .get_or_insert(observation.revision);
        }
    }

    /// Records the cluster's membership. Only a current member can extend the retention period.
    pub fn observe_members(&mut self, status: &Status) {
        let members = &mut self.context.members;
        members.clear();
        members.extend(status.members.iter().map(|it| it.id));
    }

    /// Returns the next action to start. Call this repeatedly until it returns `None`. Do so after
    /// each call of [`Writer::observe`] or [`Writer::complete`], and at least several times per
    /// second.
    pub fn poll(&mut self, now: ClockReading) -> Option<(Lane, Action)> {
        self.context.now = now;
        for lane in [Lane::Log, Lane::Snapshot, Lane::Upkeep, Lane::Monitor] {
            if self.running[lane as usize].is_some() {
                continue;
            }
            if lane == Lane::Snapshot && std::mem::take(&mut self.must_discard) {
                // `running` normally stores the current `epoch`, a counter of role changes.
                // `complete` drops an action's result if the stored value differs from
                // `self.epoch`. The result of this action is not needed, so store `u64::MAX`, which
                // never matches.
                self.running[lane as usize] = Some(u64::MAX);
                return Some((lane, Action::DiscardSnapshot));
            }
            if let Some(action) = self.next_action(lane) {
                self.running[lane as usize] = Some(self.epoch);
                return Some((lane, action));
            }
        }
        None
    }

    fn next_action(&mut self, lane: Lane) -> Option<Action> {
        let context = &mut self.context;
        let is_backing_off = self.retry_at.is_some_and(|at| context.now.monotonic < at);
        match (lane, &mut self.role) {
            (Lane::Log, _) if is_backing_off => None,
            (Lane::Log, Role::Searching(search)) => search.poll(context),
            (Lane::Log, Role::Writing(session)) => session.poll(context),
            (Lane::Snapshot, Role::Writing(session)) => {
                session.poll_snapshot(context, is_backing_off)
            }
            (Lane::Upkeep, Role::Writing(session)) => session.poll_upkeep(context),
            (Lane::Monitor, _) => self.monitor.poll(context),
            _ => None,
        }
    }

    /// Tells the writer the result of the action that was running on `lane`. A lane is a queue of
    /// actions that run one at a time.
    ///
    /// # Panics
    /// If `result` holds a different `Outcome` variant than the one documented for that `Action`.
    pub fn complete(&mut self, now: ClockReading, lane: Lane, result: Result<Outcome, String>) {
        self.context.now = now;
        let epoch = self.running[lane as usize].take();
        if lane == Lane::Monitor {
            return self.monitor.complete(&mut self.context, result);
        }
        if epoch != Some(self.epoch) {
            self.must_discard |= matches!(result, Ok(Outcome::Taken { .. }));
            return;
        }
        let context = &mut self.context;
        match (lane, &mut self.role, result) {
            (Lane::Log, role, Err(error)) => {
                context.notices.push(Notice::Failed(error));
                self.retry_at = Some(now.monotonic + RETRY_INTERVAL);
                match role {
                    Role::Searching(search) => search.restart(),
                    Role::Writing(session) => session.restart(context),
                    Role::Follower => {}
                }
            }
            (Lane::Log, Role::Searching(search), Ok(outcome)) => {
                if let Some(session) = search.complete(context, outcome) {
                    self.become_role(Role::Writing(session));
                }
            }
            (Lane::Log, Role::Writing(session), Ok(outcome)) => {
                let since = session.behind_since(context).unwrap_or(now.monotonic);
                if let Some(reason) = session.complete(context, outcome) {
                    self.become_role(Role::Searching(TimelineSearch::new(reason, since)));
                } else if session.is_between_rounds() && self.retry_at.take().is_some() {
                    context.notices.push(Notice::Recovered);
                }
            }
            (Lane::Snapshot, Role::Writing(session), result) => {
                session.complete_snapshot(context, result)
            }
            (Lane::Upkeep, Role::Writing(session), result) => {
                session.complete_upkeep(context, result);
            }
            _ => {}
        }
    }

    /// Prepares for shutdown: starts a final upload of all Raft entries that have been applied so
    /// far.
    pub fn stop(&mut self) {
        self.context.stop_at = Some(self.context.timestamps.applied());
        self.retry_at = None;
        if let Role::Writing(session) = &mut self.role {
            session.start_round_now();
        }
    }

    /// Resumes normal operation after [`Writer::stop`]. Use this if `stop` was called only to flush
    /// the backup, and not to shut down.
    pub fn resume(&mut self) {
        self.context.stop_at = None;
    }

    /// Returns whether the final upload, which [`Writer::stop`] starts, has ended with either
    /// success or failure. A follower has nothing to upload, so it stops immediately.
    pub fn is_stopped(&self) -> bool {
        self.context.stop_at.is_some_and(|index| match &self.role {
            Role::Follower => true,
            _ if self.retry_at.is_some() => true,
            Role::Searching(_) => false,
            Role::Writing(session) => session.has_flushed(index),
        })
    }

    /// Returns the monotonic time since which the backup in this member's target has been lagging,
    /// or `None` if it is up to date.
    pub fn behind_since(&self) -> Option<Duration> {
        match &self.role {
            Role::Follower => self.monitor.behind_since(self.context.now.monotonic),
            Role::Searching(search) => Some(search.since),
            Role::Writing(session) => session.behind_since(&self.context),
        }
    }

    /// Returns whether another cluster with the same cluster ID interferes with this cluster's
    /// backup. There are two cases:
    ///
    /// - The other cluster is writing to the same backup storage.
    /// - The other cluster has left backups in that storage, and a restore would therefore not
    ///   select this cluster's backup by default.
    pub fn has_conflict(&self) -> bool {
        matches!(&self.role, Role::Writing(session) if session.has_conflict(&self.context))
    }

    /// Returns whether this member leads a cluster that does not continue an older backup with its
    /// ID, for example because it started empty.
    pub fn is_unrelated(&self) -> bool {
        matches!(&self.role, Role::Writing(session) if session.is_unrelated())
    }

    /// Returns whether this member's last attempts to write to the backup target have failed.
    pub fn is_unwritable(&self) -> bool {
        self.monitor.is_unwritable()
    }

    /// Returns the notices that have accumulated since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.context.notices)
    }

    fn become_role(&mut self, role: Role) {
        if let Role::Writing(session) = std::mem::replace(&mut self.role, role) {
            self.must_discard |= session.has_pinned_snapshot();
        }
        self.epoch += 1;
    }
}

impl Context {
    fn term(&self) -> u64 {
        self.term.expect("only a leader writes backups")
    }

    fn confirm(&mut self, at: ClockReading) {
        self.confirmed = Some(at);
        self.advance_clock(at.wall.0, at);
        self.heartbeat = self.clock_offset.saturating_add(millis(at));
    }

    /// Advances the writer's hybrid logical clock, if necessary, so that it is later than the
    /// timestamp `time`. `now` is the current reading of the system clocks. The logical clock is
    /// never set back.
    fn advance_clock(&mut self, time: i64, now: ClockReading) {
        let offset = time.saturating_sub(millis(now)).saturating_add(1);
        self.clock_offset = self.clock_offset.max(offset);
    }

    fn observe_heads(&mut self, heads: &Heads) {
        let others = heads.valid.iter();
        let others = others.filter(|head| head.process() != self.settings.writer);
        if let Some(latest) = others.map(|head| head.heartbeat).max() {
            self.advance_clock(latest, self.now);
        }
    }

    fn observe_wall_clock(&mut self, now: ClockReading) {
        let offset = now.wall.0.saturating_sub(millis(now));
        let step = self.wall_offset.replace(offset);
        let step = step.map_or(0, |previous| offset.saturating_sub(previous));
        if step.unsigned_abs() >= CLOCK_STEP_MIN_MS {
            self.notices.push(Notice::ClockStep(step));
        }
    }
}

fn millis(now: ClockReading) -> i64 {
    i64::try_from(now.monotonic.as_millis()).unwrap_or(i64::MAX)
}

fn unexpected(outcome: &Outcome) -> ! {
    panic!("the driver returned {outcome:?} for another kind of action")
}
