//! One cluster that writes to the shared object store, with a backup writer in each member. Records
//! what the writers report, which the checkers later hold them to.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate_backup::Moment;
use quorate_backup::writer::{Notice, Settings};
use quorate_core::primitives::types::MemberId;
use quorate_proto::etcdserverpb as pb;

use super::driver::{Driver, MILLISECOND, Now};
use super::journal::Journal;
use super::store::{Connection, Host, Store};
use crate::engine::check::outcome::{Checked, violation};
use crate::engine::check::restored::History;
use crate::engine::check::symptoms::Symptom;
use crate::engine::world::machine::Machine;
use crate::engine::world::setup::Setup;
use crate::runtime::disk::SimDisk;
use crate::runtime::random::mix;

/// Four times the interval between a member's linearizable reads.
const CONFIRMED_MS: u64 = 1_000;
/// The wall-clock time at which a run starts, in Unix milliseconds.
pub(super) const START_UNIX_MS: i64 = 1_800_000_000_000;

/// The values of `--backup-image-interval` and `--backup-retention`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub(super) snapshot_interval_ms: u64,
    /// `u64::MAX` keeps backups forever.
    pub(super) retention_ms: u64,
}

pub(super) struct Site {
    pub(super) setup: Rc<Setup>,
    pub(super) history: History,
    pub(super) members: Vec<Member>,
    /// The commands that wait for their time, in milliseconds, each with its member.
    pub(super) commands: Vec<(u64, MemberId, Command)>,
    pub(super) schedule: Schedule,
    /// The number of the site that started this cluster's Raft log. A copy inherits it.
    pub(super) log: usize,
    pub(super) is_alive: bool,
    /// Whether this is or was the production cluster, as opposed to a drill or a stray copy.
    pub(super) is_production: bool,
    pub(super) notices: Vec<Notice>,
    /// The part of the log that leaders have reported as backed up, by timeline.
    pub(super) promises: BTreeMap<String, Promise>,
    /// The time at which each term's leader was first seen.
    pub(super) elected_at_ms: BTreeMap<u64, u64>,
    number: usize,
}

/// A range of Raft indexes that a leader has reported as backed up.
#[derive(Clone, Copy)]
pub(super) struct Promise {
    pub(super) first: u64,
    pub(super) last: u64,
    /// The time of the latest report.
    pub(super) at_ms: u64,
}

/// Something to do to a member's machine.
pub(crate) enum Command {
    LosePower,
    Start,
    SetPaused(bool),
    SetIsolated(bool),
    Propose(Box<pb::InternalRaftRequest>),
    TransferLeadership(Option<MemberId>),
}

pub(super) struct Member {
    pub(super) id: MemberId,
    pub(super) process: Option<Process>,
    pub(super) clock_skew_ms: i64,
    /// Replaces the retention period of the site's schedule from the member's next start.
    pub(super) retention_ms: Option<u64>,
    /// The disk, while the member runs with the cluster's data and that disk is intact.
    pub(super) disk: Option<SimDisk>,
    /// The offset of the machine's wall clock at the last tick. A change is a clock jump.
    clock_offset_ms: Option<i64>,
    is_paused: bool,
}

pub(super) struct Process {
    pub(super) driver: Driver,
    /// The timeline that the writer last started or resumed.
    pub(super) timeline: Option<String>,
    pub(super) has_failed_to_remove: bool,
    has_failed: bool,
    incarnation: u64,
    /// The shutdown in progress: the applied index at its start, and its deadline.
    shutdown: Option<(u64, u64)>,
}

pub(super) fn wall_clock(time_ms: u64) -> Moment {
    Moment(START_UNIX_MS + time_ms as i64)
}

impl Site {
    /// Creates a site without members. All sites have the same cluster ID.
    pub(super) fn new(setup: Rc<Setup>, number: usize, schedule: Schedule) -> Self {
        Self {
            history: History::new(setup.lease_config().ttl_min),
            setup,
            members: Vec::new(),
            commands: Vec::new(),
            schedule,
            log: number,
            is_alive: true,
            is_production: false,
            notices: Vec::new(),
            promises: BTreeMap::new(),
            elected_at_ms: BTreeMap::new(),
            number,
        }
    }

    /// Returns the position of `id` in `members`, and adds the member if it is new.
    pub(super) fn member(&mut self, id: MemberId) -> usize {
        let known = self.members.iter().position(|it| it.id == id);
        known.unwrap_or_else(|| {
            self.members.push(Member {
                id,
                process: None,
                clock_skew_ms: 0,
                retention_ms: None,
                disk: None,
                clock_offset_ms: None,
                is_paused: false,
            });
            self.members.len() - 1
        })
    }

    /// Returns the member that leads the latest term, if it still considers itself leader.
    pub(super) fn leader(&self) -> Option<usize> {
        let term = self.elected_at_ms.keys().next_back().copied();
        let leads = |it: &Process| term.is_some() && it.driver.observed.leader_term == term;
        let mut members = self.members.iter();
        members.position(|it| it.process.as_ref().is_some_and(leads))
    }

    pub(super) fn leader_process(&self) -> Option<&Process> {
        self.members[self.leader()?].process.as_ref()
    }

    /// Returns the leader's process, if a quorum has confirmed it within the last few heartbeats. A
    /// writer can make progress only under such a leader.
    pub(super) fn healthy_leader(&self, now_ms: u64) -> Checked<&Process> {
        match self.leader_process().filter(|it| it.is_confirmed(now_ms)) {
            Some(leader) => Ok(leader),
            None => {
                let evidence = format!("c{} has no leader that serves reads", self.number + 1);
                violation(Symptom::NoStableLeader, evidence)
            }
        }
    }

    /// Proposes a write through the leader, if there is one.
    pub(super) fn propose(&mut self, request: pb::InternalRaftRequest) {
        if let Some(leader) = self.leader() {
            self.command(0, leader, Command::Propose(Box::new(request)));
        }
    }

    /// Makes the next entry, and all earlier ones, unreadable in a member's WAL.
    pub(super) fn truncate_wal(&mut self, member: usize) {
        if let Some(process) = &mut self.members[member].process {
            process.driver.wal_start = process.driver.observed.applied + 2;
        }
    }

    /// Returns the revision that the cluster has reached.
    pub(super) fn revision(&self) -> i64 {
        self.history.revision(self.history.last_index())
    }

    pub(super) fn command(&mut self, at_ms: u64, member: usize, command: Command) {
        self.commands
            .push((at_ms, self.members[member].id, command));
    }

    pub(super) fn crash(&mut self, member: usize, until_ms: u64) {
        self.members[member].process = None;
        self.command(0, member, Command::LosePower);
        self.command(until_ms, member, Command::Start);
    }

    pub(super) fn pause(&mut self, member: usize, until_ms: u64) {
        self.command(0, member, Command::SetPaused(true));
        self.command(until_ms, member, Command::SetPaused(false));
    }

    pub(super) fn isolate(&mut self, member: usize, until_ms: u64) {
        self.command(0, member, Command::SetIsolated(true));
        self.command(until_ms, member, Command::SetIsolated(false));
    }

    /// Starts a graceful shutdown, in which the writer has until `deadline_ms` for a final upload.
    pub(super) fn shut_down(&mut self, member: usize, deadline_ms: u64) {
        if let Some(process) = &mut self.members[member].process {
            process.driver.writer.stop();
            process.shutdown = Some((process.driver.observed.applied, deadline_ms));
        }
    }

    /// Stops all writers for good, which is all that the object store sees of a cluster's end.
    pub(super) fn destroy(&mut self) {
        self.members.iter_mut().for_each(|it| it.process = None);
        self.is_alive = false;
    }

    /// Passes a member's status to its writer, which starts and exits with the member's process.
    pub(super) fn observe(
        &mut self,
        machine: &mut Machine,
        now_ms: u64,
        store: &Rc<RefCell<Store>>,
    ) {
        let number = self.member(machine.id);
        let member = &mut self.members[number];
        let offset_ms = machine.clock.unix_ms(now_ms * MILLISECOND) as i64 - now_ms as i64;
        member.clock_skew_ms += offset_ms
            - member
                .clock_offset_ms
                .replace(offset_ms)
                .unwrap_or(offset_ms);
        member
            .process
            .take_if(|it| it.incarnation != machine.incarnation || !machine.is_up());
        member.is_paused = machine.is_paused;
        let has_caught_up =
            (member.process.as_ref()).is_some_and(|it| it.driver.confirmed_at_ms > 0);
        member.disk =
            (has_caught_up && !machine.may_see_corruption()).then(|| machine.disk.clone());
        let Some(status) = machine.process.as_ref().map(|it| it.node.status()) else {
            return;
        };
        if status.leader == Some(machine.id) {
            self.elected_at_ms.entry(status.term.0).or_insert(now_ms);
        }
        self.history.on_applied(status.applied.0, now_ms);
        if member.process.is_none() {
            self.members[number].process = Some(self.start_writer(number, machine, now_ms, store));
        }
        if let Some((process, now)) = self.members[number].running(now_ms) {
            process.driver.observe(machine, &status, now);
        }
    }

    /// Lets a member's writer make progress.
    pub(super) fn run_writer(&mut self, machine: &mut Machine, now_ms: u64) {
        let number = self.member(machine.id);
        if let Some((process, now)) = self.members[number].running(now_ms) {
            process.driver.run(machine, now);
        }
    }

    /// Records each writer's notices and promises, and ends the shutdowns that are complete.
    pub(super) fn collect_reports(&mut self, now_ms: u64, journal: &mut Journal) {
        for member in 0..self.members.len() {
            let host = self.host(member);
            let Some((process, _)) = self.members[member].running(now_ms) else {
                continue;
            };
            for notice in process.driver.writer.take_notices() {
                process.on_notice(&notice, journal);
                journal.log(format!("{host} reports {notice:?}"));
                self.notices.push(notice);
            }
            let is_stopped = process.driver.writer.is_stopped();
            // A final upload can end in a new timeline, whose first snapshot is later than `index`.
            let is_covered = |(timeline, _): &(&String, u64)| {
                process.driver.is_up_to_date() || self.promises.contains_key(*timeline)
            };
            if let Some((timeline, index)) = process.backed_up().filter(is_covered) {
                let new = Promise {
                    first: index,
                    last: index,
                    at_ms: now_ms,
                };
                let promise = self.promises.entry(timeline.clone()).or_insert(new);
                if index >= promise.last {
                    promise.last = index;
                    promise.at_ms = now_ms;
                }
            }
            if (process.shutdown).is_some_and(|(_, at_ms)| is_stopped || now_ms >= at_ms) {
                journal.log(format!("{host} exits"));
                self.crash(member, now_ms);
            }
        }
    }

    pub(super) fn host(&self, member: usize) -> Host {
        let (site, member) = (self.number, self.members[member].id);
        Host { site, member }
    }

    fn start_writer(
        &self,
        member: usize,
        machine: &Machine,
        now_ms: u64,
        store: &Rc<RefCell<Store>>,
    ) -> Process {
        let mut settings = Settings::default();
        settings.cluster = self.setup.cluster.0;
        settings.member = machine.id.0;
        settings.writer = mix(machine.settings.seed ^ mix(machine.id.0 ^ now_ms));
        settings.lease_ttl_min = self.setup.lease_config().ttl_min;
        settings.snapshot_interval = Duration::from_millis(self.schedule.snapshot_interval_ms);
        let retention_ms = self.members[member].retention_ms;
        let retention_ms = retention_ms.or(Some(self.schedule.retention_ms));
        let retention_ms = retention_ms.filter(|it| *it != u64::MAX);
        settings.retention = retention_ms.map(Duration::from_millis);
        let connection = Connection {
            store: Rc::clone(store),
            sender: Some(self.host(member)),
        };
        Process {
            driver: Driver::new(settings, connection, now_ms),
            timeline: None,
            has_failed_to_remove: false,
            has_failed: false,
            incarnation: machine.incarnation,
            shutdown: None,
        }
    }
}

impl Member {
    /// Returns the member's process and clock, unless the member is down or paused.
    fn running(&mut self, now_ms: u64) -> Option<(&mut Process, Now)> {
        let wall = Moment(wall_clock(now_ms).0 + self.clock_skew_ms);
        let process = self.process.as_mut().filter(|_| !self.is_paused)?;
        Some((process, Now { ms: now_ms, wall }))
    }
}

impl Process {
    /// Returns whether a linearizable read has succeeded within the last few heartbeats.
    pub(super) fn is_confirmed(&self, now_ms: u64) -> bool {
        now_ms - self.driver.confirmed_at_ms <= CONFIRMED_MS
    }

    fn on_notice(&mut self, notice: &Notice, journal: &mut Journal) {
        match notice {
            Notice::Started(path, _) | Notice::Resumed(path, _) => {
                journal.count("backup timeline chosen");
                self.timeline = Some(path.clone());
            }
            Notice::Failed(_) => self.has_failed = true,
            Notice::RemoveFailed(_) => self.has_failed_to_remove = true,
            Notice::Removed(_) => journal.count("notice: objects expired"),
            Notice::Lost(why) if why.contains("WAL") => journal.count("notice: gap in the WAL"),
            Notice::Lost(_) => journal.count("notice: object lost"),
            Notice::Conflict(_) => journal.count("notice: conflict"),
            Notice::Unrelated => journal.count("notice: unrelated history"),
            _ => {}
        }
    }

    /// Returns the timeline and the index up to which the writer reports a complete backup: by not
    /// being behind, or by finishing its final upload without an error.
    fn backed_up(&self) -> Option<(&String, u64)> {
        let (driver, timeline) = (&self.driver, self.timeline.as_ref()?);
        if driver.is_up_to_date() {
            return Some((timeline, driver.observed.applied));
        }
        let has_flushed = driver.observed.leader_term.is_some() && driver.writer.is_stopped();
        let (index, _) = self.shutdown.filter(|_| has_flushed && !self.has_failed)?;
        Some((timeline, index))
    }
}
