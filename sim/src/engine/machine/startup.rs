//! Starts a member from its data directory, in the same steps as the server's bootstrap.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_core::files::checkpoint::{self, MemberRecord};
use quorate_core::files::wal::{Metadata, WalError};
use quorate_core::machine::node::{LogContents, Node, Recovered};
use quorate_core::machine::replica::{
    self, OpenError, Opened, PreloadedCheckpoint, Replica, Work, open_with,
};
use quorate_core::maintenance::space::SpaceMonitor;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::{Config, InFlight, RequestIds, Write};
use quorate_core::state::apply::v2_data::V2Policy;
use quorate_core::store::lease;
use quorate_core::store::watch::{Hub, HubConfig};

use super::Machine;
use super::eviction::Eviction;
use super::process::Process;
use super::repair::DamageSearch;
use super::space::SpaceThread;
use crate::runtime::disk::SimDisk;
use crate::runtime::random::{Purpose, Stream};

/// An opened data directory, and its checkpoint if that was loaded concurrently.
type Directory = (Opened<SimDisk>, Option<PreloadedCheckpoint>);

/// The state that a member has loaded from its data directory, from which its node starts.
pub(crate) struct StartupState {
    pub(crate) config: Config,
    pub(crate) recovered: Recovered,
    replica: Replica<SimDisk>,
    /// The recovered WAL contents, or `None` if the data directory was empty.
    pub(crate) wal_contents: Option<LogContents>,
    /// Whether recovery truncated a torn WAL tail.
    pub(crate) was_torn: bool,
    /// Whether recovery read a corrupted disk, which may be repaired before the node starts.
    was_corrupted: bool,
}

impl StartupState {
    /// Returns the state of a member that joins a cluster with the empty WAL of `replica`.
    pub(super) fn joining(config: Config, replica: Replica<SimDisk>) -> Self {
        Self {
            recovered: Recovered::joining(lease_config(&config)),
            config,
            replica,
            wal_contents: None,
            was_torn: false,
            was_corrupted: false,
        }
    }

    pub(crate) fn member(&self) -> MemberId {
        self.config.member
    }

    /// Appends `writes` to the WAL and syncs them.
    pub(crate) fn append_durably(&mut self, writes: Vec<Write>) -> Result<(), WalError> {
        if writes.is_empty() {
            return Ok(());
        }
        let mut work = writes.into_iter().map(Work::Append).collect();
        self.replica.append(&mut work)?;
        self.replica.finish_batch(&mut Vec::new())
    }
}

impl<S, E> Machine<S, E> {
    /// Recovers the member's state from its WAL and checkpoint. If the directory has no data, the
    /// member bootstraps a cluster of `initial_members`, or prepares to join one.
    ///
    /// [`Self::start`] replaces the parts of `config` that depend on the machine.
    pub(crate) fn open(
        &mut self,
        config: Config,
        initial_members: &[MemberRecord],
    ) -> Result<StartupState, OpenError> {
        let directory = self.open_directory(&config)?;
        self.load(directory, config, initial_members)
    }

    pub(super) fn open_directory(&mut self, config: &Config) -> Result<Directory, OpenError> {
        let lease = lease_config(config);
        checkpoint::remove_temporary_files(&mut self.disk)?;
        // The server loads the checkpoint on another thread, which can be ahead of WAL recovery or
        // behind it.
        let is_late = self.choices.chance(400_000);
        let mut preloaded = (!is_late).then(|| self.preload(lease)).flatten();
        let opened = open_with(self.disk.clone(), self.wal_options(), V2Policy::Refuse)?;
        if is_late {
            preloaded = self.preload(lease);
        }
        Ok((opened, preloaded))
    }

    pub(super) fn load(
        &self,
        (opened, preloaded): Directory,
        config: Config,
        initial_members: &[MemberRecord],
    ) -> Result<StartupState, OpenError> {
        let lease = lease_config(&config);
        let initial_state = || match self.joins {
            true => Recovered::joining(lease),
            false => Recovered::fresh(initial_members, lease),
        };
        let (member, cluster) = (config.member, config.cluster);
        let (wal_contents, was_torn) = match &opened {
            Opened::Empty(_) => (None, false),
            Opened::Begun(it) | Opened::Ready(it) => (Some(it.log.clone()), it.repair.is_some()),
        };
        let (mut recovered, replica) = match opened {
            Opened::Empty(empty) => (initial_state(), empty.begin(Metadata { member, cluster })?),
            Opened::Begun(found) => (initial_state(), found.replica),
            Opened::Ready(found) => found.recover_state(lease, preloaded)?,
        };
        let writes = recovered.close_log_gap(member, config.learners_max);
        let mut startup = StartupState {
            config,
            recovered,
            replica,
            wal_contents,
            was_torn,
            was_corrupted: self.disk.is_corrupted(),
        };
        startup.append_durably(writes)?;
        Ok(startup)
    }

    fn preload(&mut self, lease: lease::Config) -> Option<PreloadedCheckpoint> {
        let loads_first = self.choices.chance(400_000);
        replica::preload_checkpoint(&mut self.disk, lease, |check, load| {
            if loads_first {
                load();
                check();
            } else {
                check();
                load();
            }
        })
    }

    /// Starts the member's process and schedules the node's first step.
    pub(crate) fn start(&mut self, now_ns: u64, startup: StartupState, host: S) {
        let StartupState {
            config,
            recovered,
            mut replica,
            wal_contents,
            was_corrupted,
            ..
        } = startup;
        let (seed, member) = (self.settings.seed, config.member);
        let process_number = self.number << 32 | self.incarnation;
        let entropy = Stream::new(seed, Purpose::RequestIds, process_number).next_u64();
        let unix_ms = self.clock.unix_ms(now_ns);
        let ids_begin_ms = recovered.request_ids_begin_ms(member, unix_ms, entropy);
        let config = Config {
            advances_election_ticks: self.variation.advances_ticks,
            campaigns_on_restart: self.variation.advances_ticks,
            purge_delay: self.purge_delay(),
            owns_space_alarm: SpaceMonitor::owns_alarm(&self.disk),
            request_ids: RequestIds::new(member, ids_begin_ms, 0, 2),
            ..config
        };
        let (tick, lease) = (config.tick, lease_config(&config));
        let hub = Hub::new(HubConfig {
            response_bytes_max: self.settings.watch_response_bytes_max,
            progress_interval: self.settings.watch_progress_interval,
            seed: config.seed,
        });
        let now = self.clock.read(now_ns);
        let node = Node::new(config, recovered, now);
        // Computation takes no simulated time.
        replica.set_stopwatch(|| Duration::ZERO);
        if self.variation.defers_purges {
            replica.defer_purges();
        }
        let wal_options = replica.wal_options().clone();
        let mut damage_search = DamageSearch::new(self, now);
        damage_search.found.extend(replica.take_damage());
        self.process = Some(Process {
            member,
            damage_search,
            space: SpaceThread::new(&self.disk, wal_options.clone()),
            eviction: Eviction::new(seed, &node.view(), &self.disk, wal_options, self.offloads),
            recovered_term: node.status().last.1.0,
            node,
            replica,
            hub,
            ids: RequestIds::new(member, ids_begin_ms, 1, 2),
            host,
            recovered_entries: wal_contents.map_or(0..0, |log| {
                let first = log.snapshot_index.0 + 1;
                first..first + log.entries.len() as u64
            }),
            applied_before: 0,
            was_leader: false,
            wal_copies_requested: 0,
            responses: BTreeMap::new(),
            in_flight: InFlight::default(),
            tick,
            lease,
            batcher: self.variation.batcher(),
            has_released_batch: false,
            inbox: Vec::new(),
            outputs: Vec::new(),
            next_step_ns: None,
            queued_steps_ns: Vec::new(),
            watches_due_ns: None,
            wal_work: Vec::new(),
            wal_is_busy: false,
            wal_batch_bytes: 0,
            is_preallocating: false,
            purges: VecDeque::new(),
            checkpoint: None,
            queued_snapshots: Vec::new(),
            stop_reason: None,
            was_corrupted: was_corrupted && !self.disk.is_corrupted(),
        });
        self.wake(now_ns);
    }
}

fn lease_config(config: &Config) -> lease::Config {
    lease::Config::new(config.tick, config.election_ticks, config.lease_checkpoint)
}
