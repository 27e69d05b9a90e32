//! The backup protocol as a sans-IO state machine. See `docs/internals/backups.md`.
//!
//! ```text
//!   follower ──► Search: read the heads, confirm leadership, find the timeline in the own log
//!                   └──► Session: announce, check for other writers, upload; repeat
//!                           ├──► Images: take and upload full backups
//!                           └──► Upkeep: look for missing objects, apply retention
//! ```
//!
//! A driver feeds [`Writer::observe`] and executes the actions of [`Writer::poll`]. Any action may
//! fail, or take effect arbitrarily late. Nothing here reads a clock or touches the target.

mod search;
mod seek;
mod session;
mod snapshots;
#[cfg(test)]
mod tests;
mod upkeep;

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::raftpb::Entry;

use self::search::{SearchReason, TimelineSearch};
use self::session::Session;
use crate::catalog::Catalog;
use crate::head::Heads;
use crate::moment::Moment;
use crate::timestamps::{ClockReading, Observation, Timestamps};

/// The delay after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A step of the wall clock that is reported.
const CLOCK_STEP_MIN_MS: u64 = 2_000;

/// The identity and the backup flags of a member.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// The cluster id.
    pub cluster: u64,
    /// The member id.
    pub member: u64,
    /// A random number that is different for each process.
    pub writer: u64,
    /// See [`crate::Segment::lease_ttl_min`].
    pub lease_ttl_min: i64,
    /// The longest time between two full backups.
    pub image_interval: Duration,
    /// How long every state stays restorable; forever if unset.
    pub retention: Option<Duration>,
}

/// The actions of one lane run one at a time. Lanes run concurrently, so that a large upload or
/// listing never delays the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lane {
    /// Heads and segments.
    Log,
    /// Full backups.
    Image,
    /// Audits and retention.
    Upkeep,
}

/// An operation for the driver. Its result is [`Outcome::Done`] unless stated otherwise.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Action {
    /// Read applied entries from the member's WAL: [`Outcome::Entries`].
    CopyLog {
        /// The first entry.
        first: u64,
        /// The last entry that may be returned.
        last: u64,
        /// Stop after about this many bytes.
        bytes_max: u64,
    },
    /// Pin the member's current state: [`Outcome::Taken`].
    TakeImage,
    /// Upload the pinned state to this path, and release it: [`Outcome::Uploaded`].
    UploadImage(String),
    /// Release the pinned state.
    DiscardImage,
    /// Read the cluster's heads: [`Outcome::Heads`].
    ReadHeads,
    /// List all of the cluster's objects: [`Outcome::Catalog`].
    List,
    /// Read an object: [`Outcome::Content`].
    Read(String),
    /// Check that an object exists: [`Outcome::Exists`].
    Probe(String),
    /// Write an object.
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
    /// The entries, or none if the WAL no longer has the first one.
    Entries(Vec<Entry>),
    /// The pinned state.
    Taken {
        /// Its last entry.
        index: u64,
        /// Its revision.
        revision: i64,
        /// The time just after it was pinned.
        time: Moment,
    },
    /// The size of the uploaded object.
    Uploaded(u64),
    /// The heads.
    Heads(Heads),
    /// The listing.
    Catalog(Catalog),
    /// The object's content.
    Content(Bytes),
    /// Whether the object exists.
    Exists(bool),
}

/// An event for the member's log and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// This leader started the timeline with this path, at this entry.
    Started(String, u64),
    /// This leader continues the timeline with this path, at this entry.
    Resumed(String, u64),
    /// A full backup of this time and size was stored.
    ImageStored(Moment, u64),
    /// Retention deleted this many objects.
    Removed(usize),
    /// Retention will never delete these timelines, because they may hold another cluster's data.
    Foreign(Vec<String>),
    /// An action failed and will be retried.
    Failed(String),
    /// A deletion failed and will be retried.
    RemoveFailed(String),
    /// The log is being backed up again after a failure.
    Recovered,
    /// Some states within the retention can no longer be restored, for this reason.
    Lost(String),
    /// Another cluster with the same id has written to the timeline with this path.
    Conflict(String),
    /// The time of the entries jumps by this many milliseconds.
    ClockStep(i64),
}

/// The backup protocol of one member.
#[derive(Debug)]
pub struct Writer {
    context: Context,
    role: Role,
    /// The role that issued each lane's running action. Results for an earlier role are dropped.
    running: [Option<u64>; 3],
    epoch: u64,
    /// Whether the driver holds a pinned state that no role wants.
    must_discard: bool,
    retry_at: Option<Duration>,
}

#[derive(Debug)]
enum Role {
    Follower,
    Searching(Box<TimelineSearch>),
    Writing(Box<Session>),
}

/// The state that outlives a role.
#[derive(Debug, Default)]
struct Context {
    settings: Settings,
    now: ClockReading,
    timestamps: Timestamps,
    /// The term in which this member leads.
    term: Option<u64>,
    /// The start of the last linearizable read in that term.
    confirmed: Option<ClockReading>,
    /// The logical clock minus the monotonic clock, in milliseconds. The logical clock is never
    /// behind the wall clock or any heartbeat that was read, and never goes back.
    clock_offset: i64,
    /// The wall clock minus the monotonic clock at the last observation.
    wall_offset: Option<i64>,
    /// The logical time of `confirmed`.
    heartbeat: i64,
    /// The applied index when the member began to shut down.
    stop_at: Option<u64>,
    notices: Vec<Notice>,
}

impl Writer {
    /// The writer of a member that is starting.
    pub fn new(settings: Settings) -> Self {
        Self {
            context: Context {
                settings,
                clock_offset: i64::MIN,
                ..Context::default()
            },
            role: Role::Follower,
            running: [None; 3],
            epoch: 0,
            must_discard: false,
            retry_at: None,
        }
    }

    /// Records the member's status. Every member must report each change within milliseconds,
    /// and a confirmed status several times per second.
    pub fn observe(&mut self, observation: &Observation) {
        let context = &mut self.context;
        context.timestamps.record(observation);
        context.observe_wall_clock(observation.after);
        if observation.leader_term != context.term {
            (context.term, context.confirmed) = (observation.leader_term, None);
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
        }
    }

    /// The next action to start. Call it until it returns `None`, after each input and at least
    /// several times per second.
    pub fn poll(&mut self, now: ClockReading) -> Option<(Lane, Action)> {
        self.context.now = now;
        for lane in [Lane::Log, Lane::Image, Lane::Upkeep] {
            if self.running[lane as usize].is_some() {
                continue;
            }
            if lane == Lane::Image && std::mem::take(&mut self.must_discard) {
                // No role waits for the result.
                self.running[lane as usize] = Some(u64::MAX);
                return Some((lane, Action::DiscardImage));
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
            (Lane::Image, Role::Writing(session)) => session.poll_snapshot(context, is_backing_off),
            (Lane::Upkeep, Role::Writing(session)) => session.poll_upkeep(context),
            _ => None,
        }
    }

    /// Reports the result of the action that was running on `lane`.
    ///
    /// # Panics
    /// If the outcome is not the one that the action documents.
    pub fn complete(&mut self, now: ClockReading, lane: Lane, result: Result<Outcome, String>) {
        self.context.now = now;
        if self.running[lane as usize].take() != Some(self.epoch) {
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
                    Role::Writing(session) => session.restart(),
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
                if let Some(origin) = session.complete(context, outcome) {
                    self.become_role(Role::Searching(TimelineSearch::new(origin, since)));
                } else if session.is_between_rounds() && self.retry_at.take().is_some() {
                    context.notices.push(Notice::Recovered);
                }
            }
            (Lane::Image, Role::Writing(session), result) => {
                session.complete_snapshot(context, result)
            }
            (Lane::Upkeep, Role::Writing(session), result) => {
                session.complete_upkeep(context, result);
            }
            _ => {}
        }
    }

    /// Starts a final upload of everything that has been observed.
    pub fn stop(&mut self) {
        self.context.stop_at = Some(self.context.timestamps.applied());
        self.retry_at = None;
        if let Role::Writing(session) = &mut self.role {
            session.start_round_now();
        }
    }

    /// Continues after [`Writer::stop`], which then only served to flush.
    pub fn resume(&mut self) {
        self.context.stop_at = None;
    }

    /// Whether the final upload has succeeded or failed.
    pub fn is_stopped(&self) -> bool {
        self.context.stop_at.is_some_and(|index| match &self.role {
            Role::Follower => true,
            _ if self.retry_at.is_some() => true,
            Role::Searching(_) => false,
            Role::Writing(session) => session.has_flushed(index),
        })
    }

    /// The monotonic time since which this leader's backup has been incomplete.
    pub fn behind_since(&self) -> Option<Duration> {
        match &self.role {
            Role::Follower => None,
            Role::Searching(search) => Some(search.since),
            Role::Writing(session) => session.behind_since(&self.context),
        }
    }

    /// Whether another cluster with the same id is writing to the target, or has left timelines
    /// that keep a restore from choosing this cluster's.
    pub fn has_conflict(&self) -> bool {
        matches!(&self.role, Role::Writing(session) if session.has_conflict(&self.context))
    }

    /// The events since the last call.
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
        self.term.expect("only a leader has a role that writes")
    }

    fn confirm(&mut self, at: ClockReading) {
        self.confirmed = Some(at);
        self.advance_clock(at.wall.0, at);
        self.heartbeat = self.clock_offset.saturating_add(millis(at));
    }

    /// Makes the logical clock later than `time` from `now` on.
    fn advance_clock(&mut self, time: i64, now: ClockReading) {
        let offset = time.saturating_sub(millis(now)).saturating_add(1);
        self.clock_offset = self.clock_offset.max(offset);
    }

    fn observe_heads(&mut self, heads: &Heads) {
        let others = heads.valid.iter();
        let others = others.filter(|head| head.writer != self.settings.writer);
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
