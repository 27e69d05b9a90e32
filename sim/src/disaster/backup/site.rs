//! One cluster that writes to the shared object store, with a backup writer in each member. Records
//! what the writers report, which the checkers later hold them to.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate_backup::Moment;
use quorate_backup::writer::{Notice, Settings};
use quorate_core::lease;
use quorate_proto::etcdserverpb as pb;

use super::driver::{Driver, Now};
use super::store::{Connection, Host, Store};
use crate::disaster::component::UNKNOWN;
use crate::disaster::history::History;
use crate::disaster::journal::{Checked, Journal, violation};
use crate::embedded::{Cluster, Options};
use crate::random::mix;

pub(super) const MEMBERS: usize = 3;
/// Twice etcd's default, which halves the cost of a run. Elections still take only seconds.
const HEARTBEAT: Duration = Duration::from_millis(200);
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
    pub(super) cluster: Cluster,
    pub(super) history: History,
    pub(super) members: [Member; MEMBERS],
    pub(super) schedule: Schedule,
    /// The number of the site that started this cluster's Raft log. A copy inherits it.
    pub(super) log: usize,
    /// The only member, if the cluster descends from `--force-new-cluster`.
    pub(super) sole_member: Option<usize>,
    pub(super) is_alive: bool,
    /// Whether this is or was the production cluster, as opposed to a drill or a stray copy.
    pub(super) is_production: bool,
    pub(super) notices: Vec<Notice>,
    /// The part of the log that leaders have reported as backed up, by timeline.
    pub(super) promises: BTreeMap<String, Promise>,
    /// The time at which each term's leader was first seen.
    pub(super) elected_at_ms: BTreeMap<u64, u64>,
    number: usize,
    seed: u64,
}

/// A range of Raft indexes that a leader has reported as backed up.
#[derive(Clone, Copy)]
pub(super) struct Promise {
    pub(super) first: u64,
    pub(super) last: u64,
    /// The time of the latest report.
    pub(super) at_ms: u64,
}

/// A member's machine. A fault lasts until the time in its field.
#[derive(Default)]
pub(super) struct Member {
    pub(super) process: Option<Process>,
    pub(super) clock_skew_ms: i64,
    pub(super) down_until_ms: u64,
    pub(super) paused_until_ms: u64,
    pub(super) partitioned_until_ms: u64,
    is_paused: bool,
    is_partitioned: bool,
}

pub(super) struct Process {
    pub(super) driver: Driver,
    /// The timeline that the writer last started or resumed.
    pub(super) timeline: Option<String>,
    pub(super) has_failed_to_remove: bool,
    has_failed: bool,
    /// The shutdown in progress: the applied index at its start, and its deadline.
    shutdown: Option<(u64, u64)>,
}

pub(super) fn wall_clock(time_ms: u64) -> Moment {
    Moment(START_UNIX_MS + time_ms as i64)
}

pub(super) fn lease_config() -> lease::Config {
    lease::Config::new(HEARTBEAT, 10, false)
}

impl Site {
    /// Creates an empty cluster. All sites have the same cluster ID and member IDs.
    pub(super) fn new(seed: u64, number: usize, schedule: Schedule) -> Self {
        let seed = mix(seed ^ mix(number as u64));
        let options = Options {
            members: MEMBERS,
            heartbeat: HEARTBEAT,
            ..Options::default()
        };
        Self {
            cluster: Cluster::new(seed, options),
            history: History::new(lease_config().ttl_min),
            members: Default::default(),
            schedule,
            log: number,
            sole_member: None,
            is_alive: true,
            is_production: false,
            notices: Vec::new(),
            promises: BTreeMap::new(),
            elected_at_ms: BTreeMap::new(),
            number,
            seed,
        }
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
        let is_confirmed = |it: &&Process| now_ms - it.driver.confirmed_at_ms <= CONFIRMED_MS;
        match self.leader_process().filter(is_confirmed) {
            Some(leader) => Ok(leader),
            None => {
                let evidence = format!("c{} has no leader that serves reads", self.number + 1);
                violation("No progress", UNKNOWN, evidence)
            }
        }
    }

    /// Proposes a write through the leader, if there is one.
    pub(super) fn propose(&mut self, request: pb::InternalRaftRequest) {
        self.cluster.propose(self.leader().unwrap_or(0), request);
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

    pub(super) fn crash(&mut self, member: usize, down_until_ms: u64) {
        self.cluster.lose_power(member);
        let member = &mut self.members[member];
        (member.process, member.is_paused, member.paused_until_ms) = (None, false, 0);
        member.down_until_ms = member.down_until_ms.max(down_until_ms);
    }

    /// Starts a graceful shutdown, in which the writer has until `deadline_ms` for a final upload.
    pub(super) fn shut_down(&mut self, member: usize, deadline_ms: u64) {
        if let Some(process) = &mut self.members[member].process {
            process.driver.writer.stop();
            process.shutdown = Some((process.driver.observed.applied, deadline_ms));
        }
    }

    pub(super) fn destroy(&mut self) {
        (0..MEMBERS).for_each(|member| self.crash(member, u64::MAX));
        self.is_alive = false;
    }

    /// Runs the cluster for `elapsed`, up to `now_ms`, and passes each status to its writer.
    pub(super) fn advance(
        &mut self,
        elapsed: Duration,
        now_ms: u64,
        store: &Rc<RefCell<Store>>,
    ) -> Checked {
        self.update_faults(now_ms);
        self.cluster.run_for(elapsed);
        for number in 0..MEMBERS {
            let Some(status) = self.cluster.status(number) else {
                continue;
            };
            if status.leader == Some(self.cluster.identity(number).member) {
                self.elected_at_ms.entry(status.term.0).or_insert(now_ms);
            }
            (self.history).follow(&mut self.cluster, number, status.applied.0, now_ms);
            if self.members[number].process.is_none() {
                self.members[number].process = Some(self.start_writer(number, now_ms, store));
            }
            if let Some((process, now)) = self.members[number].running(now_ms) {
                process.driver.observe(&mut self.cluster, &status, now);
                // Fencing and timestamps rely on linearizable reads.
                let required = self.history.index_at(process.driver.confirmed_at_ms);
                if process.driver.observed.is_confirmed && status.applied.0 < required {
                    let (host, applied) = (self.host(number), status.applied.0);
                    let evidence = format!(
                        "{host} completed a linearizable read at index {applied}, but index \
                         {required} was applied before the read started"
                    );
                    return violation("Stale read", UNKNOWN, evidence);
                }
            }
        }
        Ok(())
    }

    /// Lets each writer make progress.
    pub(super) fn run_writers(&mut self, now_ms: u64) {
        for member in &mut self.members {
            if let Some((process, now)) = member.running(now_ms) {
                process.driver.run(&mut self.cluster, now);
            }
        }
    }

    /// Records each writer's notices and promises, and ends the shutdowns that are complete.
    pub(super) fn collect_reports(&mut self, now_ms: u64, journal: &mut Journal) {
        for member in 0..MEMBERS {
            let host = self.host(member);
            let Some((process, _)) = self.members[member].running(now_ms) else {
                continue;
            };
            for notice in process.driver.writer.take_notices() {
                process.on_notice(&notice, journal);
                match notice {
                    Notice::Failed(_) => journal.trace(now_ms, &format!("{host} {notice:?}"), &[]),
                    _ => journal.log(now_ms, format!("{host} reports {notice:?}")),
                }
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
                    (promise.last, promise.at_ms) = (index, now_ms);
                }
            }
            if (process.shutdown).is_some_and(|(_, at_ms)| is_stopped || now_ms >= at_ms) {
                journal.log(now_ms, format!("{host} exits"));
                self.crash(member, now_ms);
            }
        }
    }

    pub(super) fn host(&self, member: usize) -> Host {
        let site = self.number;
        Host { site, member }
    }

    fn update_faults(&mut self, now_ms: u64) {
        let mut has_new_partition = false;
        for (number, member) in self.members.iter_mut().enumerate() {
            let is_up = self.cluster.is_up(number);
            if !is_up && now_ms >= member.down_until_ms {
                self.cluster.restart(number);
            }
            let is_paused = is_up && now_ms < member.paused_until_ms;
            match (member.is_paused, is_paused) {
                (false, true) => self.cluster.pause(number),
                (true, false) => self.cluster.resume(number),
                _ => {}
            }
            let is_partitioned = now_ms < member.partitioned_until_ms;
            has_new_partition |= is_partitioned != member.is_partitioned;
            (member.is_paused, member.is_partitioned) = (is_paused, is_partitioned);
        }
        if has_new_partition {
            self.cluster.heal();
            for number in (0..MEMBERS).filter(|it| self.members[*it].is_partitioned) {
                self.cluster.partition(&[number]);
            }
        }
    }

    fn start_writer(&self, member: usize, now_ms: u64, store: &Rc<RefCell<Store>>) -> Process {
        let identity = self.cluster.identity(member);
        let mut settings = Settings::default();
        settings.cluster = identity.cluster.0;
        settings.member = identity.member.0;
        settings.writer = mix(self.seed ^ mix(identity.member.0 ^ now_ms));
        settings.lease_ttl_min = lease_config().ttl_min;
        settings.image_interval = Duration::from_millis(self.schedule.snapshot_interval_ms);
        let retention_ms = Some(self.schedule.retention_ms).filter(|it| *it != u64::MAX);
        settings.retention = retention_ms.map(Duration::from_millis);
        let connection = Connection {
            store: Rc::clone(store),
            sender: Some(self.host(member)),
        };
        Process {
            driver: Driver::new(settings, member, connection, now_ms),
            timeline: None,
            has_failed_to_remove: false,
            has_failed: false,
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
    fn on_notice(&mut self, notice: &Notice, journal: &mut Journal) {
        match notice {
            Notice::Started(path, _) | Notice::Resumed(path, _) => {
                self.timeline = Some(path.clone());
            }
            Notice::Failed(_) => self.has_failed = true,
            Notice::RemoveFailed(_) => self.has_failed_to_remove = true,
            Notice::Removed(_) => journal.count("notice: objects expired"),
            Notice::Lost(why) if why.contains("WAL") => journal.count("notice: gap in the WAL"),
            Notice::Lost(_) => journal.count("notice: object lost"),
            Notice::Conflict(_) => journal.count("notice: conflict"),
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
