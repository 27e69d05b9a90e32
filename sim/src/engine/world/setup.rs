//! The settings of a run, and the member configuration that follows from them.

use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::time::Duration;

use quorate_core::decisions::policy::Policies;
use quorate_core::files::checkpoint::MemberRecord;
use quorate_core::files::wal;
use quorate_core::maintenance::offline::RestorePlan;
use quorate_core::primitives::sizes;
use quorate_core::primitives::types::{ClusterId, MemberId};
use quorate_core::protocol::interface::{Config, PurgeDelay, ROWS_PER_FLUSH, RequestIds};
use quorate_core::state::member::cluster_id;
use quorate_core::store::lease;
use quorate_core::store::mvcc::Store;

use super::machine::Machine;
use crate::case::options::Options;
use crate::case::plan::Action;
use crate::engine::check::rejected_changes::LEARNERS_MAX;
use crate::runtime::random::{Purpose, Stream, mix};

/// The fraction of runs that enable `--strict-reconfig-check`, in parts per million. The real
/// server enables it by default.
const STRICT_RECONFIG_PPM: u32 = 600_000;
/// The same fraction for runs that resize the cluster. It is lower because the check rejects most
/// changes until the members have been connected for 5 s, which is longer than most faults last.
const STRICT_RESIZE_PPM: u32 = 250_000;

/// A request may take an election timeout plus this long, which covers one ReadIndex retry.
pub(crate) const RETRY_NS: u64 = 600_000_000;

/// No delay exceeds this many typical delays without a fault.
pub(crate) const OUTLIER_DELAYS: u64 = 8;

/// The size of a store without keys. Checks need it in every step, and a store is slow to create.
pub(crate) static EMPTY_STORE_BYTES: LazyLock<u64> = LazyLock::new(|| Store::new().size_bytes());

/// The settings of a run.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) seed: u64,
    /// The seed that lowers the batch sizes of the core, or 0.
    sizes_seed: u64,
    pub(crate) options: Options,
    /// Whether the run's original options had no faults.
    pub(crate) is_fault_free: bool,
    pub(crate) policies: Policies,
    /// Whether the members run with `--auto-rejoin`.
    pub(crate) auto_rejoin: bool,
    /// The settings that give members finite volumes.
    pub(crate) volumes: Vec<Action>,
    pub(crate) cluster: ClusterId,
    pub(crate) learners_max: usize,
    /// The initial cluster configuration, which every initial member starts with.
    pub(crate) initial_members: Vec<MemberRecord>,
    /// Whether the leader periodically records the remaining TTLs of long-lived leases in the Raft
    /// log (etcd's lease checkpoints).
    pub(crate) lease_checkpoints: bool,
    /// Whether members reject a membership change if too few members are connected.
    pub(crate) strict_reconfig_check: bool,
}

impl Setup {
    pub(crate) fn new(
        seed: u64,
        options: Options,
        initial_members: Vec<MemberRecord>,
        lease_checkpoints: bool,
    ) -> Self {
        let ids: Vec<_> = initial_members.iter().map(|member| member.id).collect();
        let strict_ppm = match options.has_resizes() {
            true => STRICT_RESIZE_PPM,
            false => STRICT_RECONFIG_PPM,
        };
        let strict_reconfig_check = Stream::new(seed, Purpose::Options, 3).chance(strict_ppm);
        let is_production = options.deployment.is_production;
        let has_small_batches = options.actions().any(|it| it == Action::SmallBatches);
        let auto_rejoin = options.actions().any(|it| it == Action::AutoRejoin);
        let is_volume =
            |it: &Action| matches!(it, Action::FiniteDisks { .. } | Action::SmallDisks { .. });
        Self {
            seed,
            auto_rejoin,
            is_fault_free: options.is_fault_free(),
            volumes: options.actions().filter(is_volume).collect(),
            sizes_seed: if has_small_batches { mix(seed) | 1 } else { 0 },
            options,
            policies: Policies::default(),
            cluster: cluster_id(&ids),
            learners_max: LEARNERS_MAX,
            initial_members,
            lease_checkpoints: lease_checkpoints && !is_production,
            strict_reconfig_check: strict_reconfig_check || is_production,
        }
    }

    pub(crate) fn policies_of(&self, machine: &Machine) -> Policies {
        match machine.has_other_flags {
            true => Policies::default(),
            false => self.policies,
        }
    }

    /// A machine with `has_other_flags` uses the opposite of this setting, and of the next one.
    pub(crate) fn is_adaptive(&self, machine: &Machine) -> bool {
        let is_off =
            |it| matches!(it, Action::NotAdaptive { members } if machine.number <= members);
        self.options.actions().any(is_off) == machine.has_other_flags
    }

    pub(crate) fn has_pre_vote(&self, machine: &Machine) -> bool {
        self.options.pre_vote != machine.has_other_flags
    }

    pub(crate) fn election_ns(&self) -> u64 {
        self.options.election().as_nanos() as u64
    }

    pub(crate) fn request_timeout_ns(&self) -> u64 {
        self.options.request_timeout.as_nanos() as u64
    }

    /// Returns the time limit for each phase of the cluster's recovery after the faults have ended.
    pub(crate) fn convergence_timeout_ns(&self) -> u64 {
        30_000_000_000 + 30 * self.election_ns() + 4 * self.request_timeout_ns()
    }

    /// Returns whether the Raft log up to `index` includes all bootstrap entries. A new cluster's
    /// log starts with one such entry per initial member.
    pub(crate) fn is_bootstrapped_at(&self, index: u64) -> bool {
        index >= self.options.members
    }

    /// Applies the run's batch sizes to the core until the result is dropped.
    pub(crate) fn vary_sizes(&self) -> sizes::Varied {
        sizes::vary(self.sizes_seed)
    }

    pub(crate) fn has_quota(&self) -> bool {
        self.options.quota_room_bytes.is_some()
    }

    /// Returns a limit on the keys that a member scans or deletes in one step, so small that most
    /// requests are applied in several steps. One in four members has such a limit.
    ///
    /// Runs with a quota have none, because the quota checker expects a request to be applied in
    /// the step that checks the quota.
    pub(crate) fn rows_per_flush(&self, member: MemberId) -> Option<NonZeroUsize> {
        let sample = mix(self.seed ^ mix(member.0));
        let may_be_limited = !self.has_quota() && !self.options.deployment.is_production;
        let is_limited = sample.is_multiple_of(4) && may_be_limited;
        NonZeroUsize::new(1 + (sample >> 8) as usize % 4).filter(|_| is_limited)
    }

    /// Returns the quota that members are configured with, in bytes, or -1 for no quota.
    pub(crate) fn quota_bytes(&self) -> i64 {
        let free_bytes = self.options.quota_room_bytes;
        free_bytes.map_or(-1, |free_bytes| (*EMPTY_STORE_BYTES + free_bytes) as i64)
    }

    pub(crate) fn wal_options(&self) -> wal::Options {
        wal::Options {
            segment_bytes: self.options.storage.segment_bytes,
            ..wal::Options::default()
        }
    }

    pub(crate) fn lease_config(&self) -> lease::Config {
        let options = &self.options;
        lease::Config::new(options.tick, options.election_ticks, self.lease_checkpoints)
    }

    /// Returns the base configuration of a node. A member of the simulated cluster also needs
    /// [`Self::with_member_features`].
    pub(crate) fn node_config(
        &self,
        member: MemberId,
        machine: &Machine,
        ids_begin_ms: u64,
    ) -> Config {
        let storage = &self.options.storage;
        Config {
            member,
            cluster: self.cluster,
            seed: mix(self.seed ^ mix(machine.number ^ machine.incarnation << 8)),
            tick: self.options.tick,
            election_ticks: self.options.election_ticks,
            pre_vote: self.has_pre_vote(machine),
            advances_election_ticks: true,
            campaigns_on_restart: true,
            adaptive_availability: false,
            auto_rejoin: false,
            policies: Policies::default(),
            request_bytes_max: 1 << 20,
            quota_bytes: self.quota_bytes(),
            learners_max: self.learners_max,
            corrupt_check_interval: self.options.comparisons.everything,
            compact_hash_check_interval: self.options.comparisons.compactions,
            strict_reconfig_check: self.strict_reconfig_check,
            lease_checkpoint: self.lease_checkpoints,
            checkpoint_bytes_min: storage.checkpoint_bytes_min,
            keeps_storage_version_current: false,
            purge_delay: PurgeDelay::default(),
            owns_space_alarm: false,
            rows_per_flush: ROWS_PER_FLUSH,
            log_bytes_in_memory_max: storage.log_bytes_in_memory_max,
            append_bytes_max: storage.append_bytes_max,
            request_timeout: self.options.request_timeout,
            name: format!("m{}", machine.number),
            client_urls: vec![format!("http://10.0.0.{}:2379", machine.number)],
            request_ids: RequestIds::new(member, ids_begin_ms, 0, 2),
            stopwatch: Some(|| Duration::ZERO),
        }
    }

    /// Adds the features that a node lacks when it runs in a drill or in a second cluster.
    pub(crate) fn with_member_features(
        &self,
        config: Config,
        member: MemberId,
        machine: &Machine,
    ) -> Config {
        Config {
            adaptive_availability: self.is_adaptive(machine),
            auto_rejoin: self.auto_rejoin,
            policies: self.policies_of(machine),
            rows_per_flush: self.rows_per_flush(member).unwrap_or(ROWS_PER_FLUSH),
            ..config
        }
    }

    /// Returns the plan that restores a backup as `member`, with the original flags.
    pub(crate) fn restore_plan(&self, member: MemberId) -> RestorePlan {
        let cluster = self.cluster;
        RestorePlan {
            members: self.initial_members.clone(),
            own: wal::Metadata { member, cluster },
            log: self.wal_options(),
            bumped: None,
        }
    }

    /// Returns the longest typical delay of the network, the disks and the nodes.
    pub(crate) fn typical_delay_ns(&self) -> u64 {
        let (options, disk) = (&self.options, self.options.disk);
        let local_ns = disk.sync_ns.max(disk.write_ns).max(options.storage.turn_ns);
        local_ns.max(options.network.delay_ns)
    }
}

/// Returns the interval of periodic watch progress notifications.
pub(crate) fn progress_interval(options: &Options) -> Duration {
    (options.tick * 20).max(quorate_core::store::watch::PROGRESS_INTERVAL_MIN)
}
