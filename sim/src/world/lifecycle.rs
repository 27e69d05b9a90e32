//! The lifecycle of a member's process: startup, recovery, crashes, power loss and pauses.

use std::collections::BTreeMap;

use quorate_core::boundary::{Config, RequestIds};
use quorate_core::lease;
use quorate_core::node::{LogContents, Node, Recovered};
use quorate_core::replica::{self, OpenError, Opened, Replica};
use quorate_core::types::MemberId;
use quorate_core::wal::Metadata;
use quorate_core::watch::{Hub, HubConfig};

use super::links::PeerLinks;
use super::machine::Process;
use super::{Event, World, compression, name};
use crate::check::durability::RecoveredLog;
use crate::check::{Violation, show};
use crate::disk::SimDisk;
use crate::options::Options;
use crate::random::{Purpose, Stream, mix};
use crate::trace::line;

/// The fraction of restarts after which the durable WAL is verified, in parts per million.
const AUDIT_DURABLE_PPM: u32 = 150_000;

/// The state that a member has loaded from its data directory, before its node starts.
pub(super) struct StartupState {
    pub(super) recovered: Recovered,
    replica: Replica<SimDisk>,
    /// The recovered WAL contents, or `None` if the data directory was empty.
    wal_contents: Option<LogContents>,
    /// Whether recovery truncated a torn WAL tail.
    was_torn: bool,
}

impl World {
    /// Opens the member's data directory and starts its process. Does nothing if the machine is
    /// already running, is off, or has moved past `incarnation`.
    pub(super) fn boot(&mut self, member: MemberId, incarnation: u64) -> Result<(), Violation> {
        let machine = &self.machines[&member];
        let has_begun = machine.process.is_some() || machine.startup.is_some();
        if has_begun || machine.incarnation != incarnation || machine.is_off || machine.is_lost {
            return Ok(());
        }
        let opened = self.open_data_directory(member);
        if self.machines[&member].disk.is_powered_off() {
            return self.lose_power(member);
        }
        let startup = match opened {
            Ok(startup) => startup,
            Err(error) if error.is_disk_error() => return self.exit_on_disk_error(member),
            Err(error) if self.machines[&member].disk.is_corrupted() => {
                self.count("damage refused");
                self.exit_on_corruption(member, &error.to_string());
                return Ok(());
            }
            Err(error) => {
                let detail = format!(
                    "{} cannot start from its data directory: {error}",
                    show::member(member)
                );
                return Err(Violation::new("durable.recovered", detail));
            }
        };
        let empty = LogContents::default();
        let log = startup.wal_contents.as_ref().unwrap_or(&empty);
        self.raft.on_restart(
            &mut self.facts,
            &self.ledger,
            member,
            &RecoveredLog::from(log),
        )?;
        if startup.wal_contents.is_some() {
            if startup.was_torn {
                self.count("torn tail cut");
            }
            self.count("restart");
            let last = log.snapshot_index.0 + log.entries.len() as u64;
            self.trace_member_event("restarts", member, last);
        } else {
            self.trace_member_event("is founded", member, 0);
        }
        let has_initial_check = startup.wal_contents.is_some() && self.options.comparisons.at_start;
        let view = startup.recovered.view();
        if has_initial_check && view.is_hash_comparable_at(view.revision()) {
            self.start_initial_corruption_check(member, Box::new(startup));
            return Ok(());
        }
        self.start(member, startup)
    }

    /// Starts the member's node, after it has passed any initial corruption check.
    pub(super) fn start(
        &mut self,
        member: MemberId,
        startup: StartupState,
    ) -> Result<(), Violation> {
        self.start_process(member, startup);
        let process = self.machines[&member].process.as_ref();
        let applied = process
            .expect("the process was just started")
            .node
            .applied()
            .0;
        self.checkpoints.on_checkpoint(member, applied);
        self.schedule_step(member, self.now_ns + 1_000);
        if self.audit_stream.chance(AUDIT_DURABLE_PPM) {
            self.audit_durable_wal(member)?;
        }
        Ok(())
    }

    /// Recovers from the existing WAL and checkpoint, or creates a new WAL, as the server does at
    /// startup.
    fn open_data_directory(&self, member: MemberId) -> Result<StartupState, OpenError> {
        let lease = self.lease_config();
        let disk = self.machines[&member].disk.clone();
        let (found, is_begun) = match replica::open(disk, self.wal_options())? {
            Opened::Empty(vacant) => {
                let metadata = Metadata {
                    member,
                    cluster: self.cluster,
                };
                return Ok(StartupState {
                    recovered: self.initial_state(member, lease),
                    replica: vacant.begin(metadata)?,
                    wal_contents: None,
                    was_torn: false,
                });
            }
            Opened::Begun(found) => (found, true),
            Opened::Ready(found) => (found, false),
        };
        let (log, was_torn) = (found.log.clone(), found.repair.is_some());
        let (recovered, replica) = if is_begun {
            (self.initial_state(member, lease), found.replica)
        } else {
            found.recover(lease)?
        };
        Ok(StartupState {
            recovered,
            replica,
            wal_contents: Some(log),
            was_torn,
        })
    }

    pub(super) fn lease_config(&self) -> lease::Config {
        let Options {
            tick,
            election_ticks,
            ..
        } = self.options;
        lease::Config::new(tick, election_ticks, self.lease_checkpoints)
    }

    /// Returns the state of a member without any log entries: empty if it joins an existing
    /// cluster, otherwise the initial membership.
    fn initial_state(&self, member: MemberId, lease: lease::Config) -> Recovered {
        if self.machines[&member].joins {
            return Recovered::joining(lease);
        }
        Recovered::fresh(&self.initial_members, lease)
    }

    fn start_process(&mut self, member: MemberId, startup: StartupState) {
        let now_ns = self.now_ns;
        if self.options.clocks.forget {
            self.count("wall clock began anew");
            let machine = self
                .machines
                .get_mut(&member)
                .expect("the member has a machine");
            machine.clock.reset_wall(now_ns);
        }
        let machine = &self.machines[&member];
        let (number, incarnation) = (machine.number, machine.incarnation);
        let entropy =
            Stream::new(self.seed, Purpose::RequestIds, number << 32 | incarnation).next_u64();
        let unix_ms = machine.clock.unix_ms(now_ns);
        let recovered = &startup.recovered;
        let ids_begin_ms = recovered.request_ids_begin_ms(member, unix_ms, entropy);
        let recovered_entries = startup.wal_contents.as_ref().map_or(0..0, |log| {
            let first = log.snapshot_index.0 + 1;
            first..first + log.entries.len() as u64
        });
        let (config, log) = (self.node_config(member, ids_begin_ms), self.wal_options());
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let now = machine.clock.read(now_ns);
        let hub_config = HubConfig {
            response_bytes_max: self.options.load.watch_response_bytes_max,
            progress_interval: config.tick * 20,
            seed: config.seed,
        };
        let mut node = Node::new(config, startup.recovered, now);
        node.set_policies(self.policies);
        let (compressor, offloader) =
            compression::workers(self.seed, &node.view(), &machine.disk, log);
        machine.process = Some(Process {
            compressor,
            offloader,
            node,
            replica: startup.replica,
            hub: Hub::new(hub_config),
            inbox: Vec::new(),
            next_step_ns: None,
            queued_steps_ns: Vec::new(),
            wal_work: Vec::new(),
            wal_is_busy: false,
            wal_copies_requested: 0,
            is_preallocating: false,
            checkpoint: None,
            ids: RequestIds::new(member, ids_begin_ms, 1, 2),
            recovered_entries,
            pending: BTreeMap::new(),
            promotions: Vec::new(),
            has_reported_peers: false,
            links: PeerLinks::default(),
            streams: BTreeMap::new(),
            last_read_revision: 0,
            applied_before: 0,
            was_leader: false,
            was_corrupted: false,
        });
    }

    pub(super) fn node_config(&self, member: MemberId, ids_begin_ms: u64) -> Config {
        let machine = &self.machines[&member];
        let storage = &self.options.storage;
        Config {
            member,
            cluster: self.cluster,
            seed: mix(self.seed ^ mix(machine.number ^ machine.incarnation << 8)),
            tick: self.options.tick,
            election_ticks: self.options.election_ticks,
            pre_vote: self.options.pre_vote,
            request_bytes_max: 1 << 20,
            quota_bytes: self.quota_bytes(),
            learners_max: 1,
            corrupt_check_interval: self.options.comparisons.everything,
            compact_hash_check_interval: self.options.comparisons.compactions,
            strict_reconfig_check: self.strict_reconfig_check,
            lease_checkpoint: self.lease_checkpoints,
            checkpoint_bytes_min: storage.checkpoint_bytes_min,
            log_bytes_in_memory_max: storage.log_bytes_in_memory_max,
            append_bytes_max: storage.append_bytes_max,
            request_timeout: self.options.request_timeout,
            name: format!("m{}", machine.number),
            client_urls: vec![format!("http://10.0.0.{}:2379", machine.number)],
            request_ids: RequestIds::new(member, ids_begin_ms, 0, 2),
        }
    }

    /// Kills the process, like `kill -9`. Unsynced writes stay in the page cache.
    pub(super) fn crash(&mut self, member: MemberId) {
        self.trace_member_event("crashes", member, 0);
        self.end_process(member, SimDisk::crash);
    }

    /// Cuts the machine's power and schedules a restart. If the run's crash point covers all
    /// machines, they all lose power.
    pub(super) fn lose_power(&mut self, member: MemberId) -> Result<(), Violation> {
        self.power_off(member);
        self.boot_later(member);
        let point = self.options.crash_point.take();
        if point.is_some_and(|point| point.takes_all) {
            let others = self.members().into_iter().filter(|it| *it != member);
            for other in others.collect::<Vec<_>>() {
                self.lose_power(other)?;
            }
        }
        Ok(())
    }

    /// Cuts the machine's power without scheduling a restart.
    pub(super) fn power_off(&mut self, member: MemberId) {
        self.count("power lost");
        self.trace_member_event("loses power", member, 0);
        self.end_process(member, SimDisk::lose_power);
    }

    /// Stops a member that has detected disk corruption, while running or at startup. The member
    /// stays down until its scheduled disk repair.
    pub(super) fn exit_on_corruption(&mut self, member: MemberId, reason: &str) {
        self.trace
            .event(self.now_ns, &[11, member.0], reason.as_bytes(), || {
                line(&name(member), "exits on corrupt data", reason)
            });
        self.record_member_event("refuses its disk", member, 0);
        self.end_process(member, SimDisk::crash);
        let now_ns = self.now_ns;
        let restart_ns = self.options.restart_ns;
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let at_ns = now_ns + machine.restart_stream.with_tail(4 * restart_ns);
        let incarnation = machine.incarnation;
        self.schedule(
            at_ns,
            Event::Repair {
                member,
                incarnation,
            },
        );
    }

    /// Repairs a stopped member's disk and restarts the member.
    pub(super) fn repair(&mut self, member: MemberId, incarnation: u64) {
        let machine = &self.machines[&member];
        if machine.incarnation != incarnation || machine.process.is_some() || machine.is_off {
            return;
        }
        self.machines
            .get_mut(&member)
            .expect("the member has a machine")
            .repair_disk();
        self.count("disk repaired");
        self.trace_member_event("has its disk repaired", member, 0);
        self.schedule(
            self.now_ns,
            Event::Boot {
                member,
                incarnation,
            },
        );
    }

    /// Stops a member after a disk error and schedules a restart.
    ///
    /// In half of the cases only the process restarts, not the machine. The new process then reads
    /// data from the page cache that may never have become durable.
    pub(super) fn exit_on_disk_error(&mut self, member: MemberId) -> Result<(), Violation> {
        self.count("stopped by its disk");
        self.trace_member_event("stops: its disk has failed", member, 0);
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        machine.disk.set_capacity(None);
        if machine.restart_stream.chance(500_000) {
            self.count("started again on a page cache that its disk does not have");
            self.end_process(member, SimDisk::crash);
        } else {
            self.end_process(member, SimDisk::lose_power);
        }
        self.boot_later(member);
        Ok(())
    }

    fn end_process(&mut self, member: MemberId, reopen_disk: impl FnOnce(&SimDisk) -> SimDisk) {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let process = machine.process.take();
        machine.incarnation += 1;
        machine.startup = None;
        machine.is_paused = false;
        machine.deferred.clear();
        machine.disk = reopen_disk(&machine.disk);
        self.raft.on_stop(member);
        self.record_exit(member);
        self.forget_owed_alarm(member);
        let watchers = process
            .into_iter()
            .flat_map(|process| process.streams.into_values());
        for watcher in watchers.collect::<Vec<_>>() {
            self.on_watcher_disconnected(watcher);
        }
    }

    /// Stops a process whose node has not started yet, and schedules another attempt.
    pub(super) fn abort_startup(&mut self, member: MemberId) {
        self.end_process(member, SimDisk::crash);
        self.boot_later(member);
    }

    /// Schedules a restart of the member after a random delay.
    pub(super) fn boot_later(&mut self, member: MemberId) {
        let restart_ns = self.options.restart_ns;
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        let after_ns = machine.restart_stream.with_tail(restart_ns);
        let incarnation = machine.incarnation;
        self.schedule(
            self.now_ns + after_ns,
            Event::Boot {
                member,
                incarnation,
            },
        );
    }

    /// Pauses the member's process, like `SIGSTOP`.
    pub(super) fn pause(&mut self, member: MemberId) {
        self.trace_member_event("is paused", member, 0);
        self.machines
            .get_mut(&member)
            .expect("the member has a machine")
            .is_paused = true;
    }

    /// Resumes a paused process and schedules all events that became due during the pause.
    pub(super) fn resume(&mut self, member: MemberId) {
        let machine = self
            .machines
            .get_mut(&member)
            .expect("the member has a machine");
        machine.is_paused = false;
        for event in std::mem::take(&mut machine.deferred) {
            self.schedule_in_process(self.now_ns, member, event);
        }
    }
}
