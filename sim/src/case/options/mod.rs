//! The configuration of a run, generated deterministically from its seed.
//!
//! Generation uses swarm testing: each run omits whole classes of faults, so that those faults
//! cannot mask rare interactions among the remaining classes. Every setting is randomized, with a
//! bias toward small values, because most bugs in distributed systems show up at small sizes.

mod availability;
mod backup;
mod branch;
pub(crate) mod length;
mod normalize;
mod repair;
mod space;
mod suites;
mod themes;

use std::time::Duration;

use quorate_core::decisions::policy::Policies;
use quorate_core::protocol::interface::APPEND_BYTES_MAX;

use crate::case::deployment::Deployment;
use crate::case::load::Load;
use crate::case::plan::{ALTERED, Action, Alteration, Extent, Fault, Swarm, Target, Trigger};
use crate::runtime::decisions::RandomSources;
use crate::runtime::network::NetworkOptions;
use crate::runtime::random::{Purpose, Stream};

pub use branch::Branch;
pub(crate) use normalize::SAFETY_NS_MIN;
pub use normalize::{normalize, without_faults};
pub use suites::Suite;

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

/// The fraction of runs in which a member's wall clock is reset each time its process starts, in
/// parts per million.
const CLOCK_RESET_PPM: u32 = 100_000;

/// The fraction of runs that may start with an even number of members or with more than five, in
/// parts per million.
const UNUSUAL_SIZE_PPM: u32 = 130_000;

/// The fraction of runs in which the leader is partitioned from the other members, in parts per
/// million.
const LEADER_ISOLATION_PPM: u32 = 150_000;

/// The fraction of runs in which one member's data is silently corrupted, in parts per million.
const CORRUPTION_PPM: u32 = 120_000;

/// The fraction of runs in which the seed lowers the core's batch sizes, in parts per million.
const SMALL_BATCHES_PPM: u32 = 300_000;

/// The fraction of runs with a storage quota small enough to be reached, in parts per million.
const QUOTA_PPM: u32 = 140_000;

/// The fraction of runs with `--auto-rejoin`, in parts per million.
const REJOIN_PPM: u32 = 120_000;

/// The fraction of runs whose workload ends with a stable period, in parts per million.
const STABLE_PERIOD_PPM: u32 = 970_000;

/// The rate, in operations per second, at which clients send requests in the simulator's benchmark
/// configuration (`--standard`). Because of faults, only about 20 operations per second complete.
const STANDARD_RATE: u64 = 30;

/// A test case: all the inputs that determine a run.
#[derive(Clone, Debug, PartialEq)]
pub struct Case {
    /// The seed of the run's random streams.
    pub seed: u64,
    /// The parts of the simulation, such as the network or the disks, that behave randomly during
    /// the run. A part that is not in this set gets a fixed value instead of random numbers.
    pub chance: RandomSources,
    /// The policies for automatic membership changes and automatic leadership transfers.
    pub policies: Policies,
    /// The cluster settings, workload and fault schedule.
    pub options: Options,
}

/// The cluster settings, workload and fault schedule of a run.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// The initial number of voters, from 1 to 7.
    pub members: u64,
    /// The heartbeat interval.
    pub tick: Duration,
    /// The election timeout, in heartbeat intervals.
    pub election_ticks: u32,
    /// Whether Raft's pre-vote is enabled.
    pub pre_vote: bool,
    /// The server-side timeout of a client request.
    pub request_timeout: Duration,
    /// The duration in nanoseconds of the run's first phase. In that phase, clients send requests
    /// while faults are injected. All faults are undone afterward.
    pub safety_ns: u64,
    /// The longest time by which the first phase is extended, so that a write outage that is open
    /// at its end can be measured.
    pub overtime_ns: u64,
    /// Whether all members lose power at the end of the run, to test durability.
    pub final_power_loss: bool,
    /// The client workload.
    pub load: Load,
    /// The members' WAL, checkpoint and batching settings.
    pub storage: StorageOptions,
    /// The disks' latency and fault rates.
    pub disk: DiskOptions,
    /// The network's latency, limits and fault rates.
    pub network: NetworkOptions,
    /// The members' clock drift and wall clock behavior.
    pub clocks: ClockOptions,
    /// The fault schedule.
    pub plan: Vec<Fault>,
    /// The approximate delay, in nanoseconds, before the simulator restarts a member that went
    /// down. It does not apply if an injected fault schedules the restart itself.
    pub restart_ns: u64,
    /// The number of bytes by which an empty database can grow before it reaches the storage quota.
    /// `None` means that the run does not test the quota.
    pub quota_room_bytes: Option<u64>,
    /// The corruption checks that compare the members' hashes.
    pub comparisons: ComparisonOptions,
    /// Whether faults are healed in two stages when fault injection ends. In the first stage, only
    /// a quorum of members is healed. That quorum must make progress while the other members stay
    /// faulty.
    pub core_first: bool,
    /// The disk operation during which a member loses power. The `crash-points` subcommand sets
    /// this to each operation in turn.
    pub crash_point: Option<CrashPoint>,
    /// The regions and the open-loop traffic.
    pub deployment: Deployment,
}

/// A disk operation during which a member loses power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrashPoint {
    /// The number of the member, starting at 1.
    pub member: u64,
    /// The number of operations that the member's disk completes before the power loss.
    pub operation: u64,
    /// Whether all other members lose power at the same time.
    pub takes_all: bool,
}

/// The schedule of the corruption checks, which compare the members' hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ComparisonOptions {
    /// Whether a member that starts with existing data compares its hash of that data with its
    /// peers' hashes (etcd's feature gate `InitialCorruptCheck`).
    pub at_start: bool,
    /// The interval at which the leader compares the members' hashes of the whole key-value store.
    /// Zero disables the check.
    pub everything: Duration,
    /// The interval at which the leader compares the hashes that the members computed during
    /// compaction. `None` disables the check.
    pub compactions: Option<Duration>,
}

/// Settings for the members' simulated clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOptions {
    /// The maximum drift of a member's clock from real time, in parts per million.
    pub rate_ppm: u64,
    /// Whether the wall clock resets to the same time at every process start, as on a machine
    /// without a real-time clock.
    pub forget: bool,
}

/// The members' WAL, checkpoint and batching settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageOptions {
    /// The minimum WAL growth that triggers a checkpoint (`Config::checkpoint_bytes_min`).
    pub checkpoint_bytes_min: u64,
    /// The size limit of the in-memory Raft log cache (`Config::log_bytes_in_memory_max`).
    pub log_bytes_in_memory_max: usize,
    /// The size limit of the entries in one Raft append message (`Config::append_bytes_max`).
    pub append_bytes_max: u64,
    /// The size of a WAL segment, in bytes.
    pub segment_bytes: u64,
    /// Whether WAL segments are preallocated.
    pub prepares_segments: bool,
    /// The maximum delay before a member processes an input, such as a message or a client request,
    /// in nanoseconds. Inputs that arrive in the meantime are processed in the same batch.
    pub turn_ns: u64,
}

/// The latency and fault rates of the simulated disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// The latency of a write to the page cache, in nanoseconds.
    pub write_ns: u64,
    /// The latency of an fsync, in nanoseconds.
    pub sync_ns: u64,
    /// The probability that an fsync stalls for 100 times its usual latency, in parts per million.
    pub stall_ppm: u32,
    /// The probability that a power loss leaves an unsynced disk sector torn (partly written), in
    /// parts per million. Some unsynced sectors reach the disk intact. The probability applies to
    /// each of the others.
    pub torn_ppm: u32,
}

impl Case {
    /// Creates a test case in which every kind of simulator decision is randomized from `seed`.
    /// Automatic membership changes and automatic leadership transfers are disabled.
    pub fn new(seed: u64, options: Options) -> Self {
        Self {
            seed,
            chance: RandomSources::ALL,
            policies: Policies::default(),
            options,
        }
    }

    /// Generates the random test case of `seed`. It extends [`Options::sample`] with the policies
    /// for automatic membership management and with rejoins, and with faults that make them act.
    pub fn sample(seed: u64) -> Self {
        Self::sample_with(
            seed,
            Stream::new(seed, Purpose::Plan, 31).chance(REJOIN_PPM),
        )
    }

    fn sample_with(seed: u64, has_rejoins: bool) -> Self {
        let mut options = Options::sample(seed);
        let policies = options.add_policies(seed);
        options.add_engine_themes(seed);
        if has_rejoins {
            options.add_rejoins(seed);
        }
        options.add_shortages(seed);
        options.fit_values_to_quota();
        options.sample_backups(seed);
        if Stream::new(seed, Purpose::Plan, 23).chance(SMALL_BATCHES_PPM) {
            options.add_setting(Action::SmallBatches);
        }
        options.add_finite_disks(seed);
        let stream = &mut Stream::new(seed, Purpose::Plan, 33);
        if stream.chance(STABLE_PERIOD_PPM) {
            options.add_stable_period(stream);
        }
        // Branches and minimized runs are normalized, and must start like this run.
        normalize(&mut options);
        Self {
            policies,
            ..Self::new(seed, options)
        }
    }

    /// Returns a copy of this test case that uses `seed` as its seed.
    pub(crate) fn with_seed(&self, seed: u64) -> Self {
        Self {
            seed,
            ..self.clone()
        }
    }
}

impl Options {
    /// Generates random options from `seed`, including a fault schedule.
    pub fn sample(seed: u64) -> Self {
        let mut options = Self::sample_without_faults(seed);
        let stream = &mut Stream::new(seed, Purpose::Options, 4);
        if stream.chance(UNUSUAL_SIZE_PPM) {
            options.members = *stream.pick(&[1, 2, 2, 2, 4, 4, 4, 6, 7]);
        }
        options.plan_swarm(seed);
        options.plan_leader_isolation(seed);
        options.plan_corruption(seed);
        options.sample_quota(seed);
        options.add_themes(seed);
        options.fit_values_to_quota();
        options
    }

    /// Generates the standard configuration, which is used to benchmark the simulator: three
    /// members, etcd's default timeouts, about 20 operations per second, and random faults.
    pub fn sample_standard(seed: u64) -> Self {
        let mut options = Self::sample_without_faults(seed);
        options.members = 3;
        options.tick = Duration::from_millis(100);
        options.election_ticks = 10;
        options.request_timeout = Duration::from_secs(4);
        options.safety_ns = 60 * SECOND;
        options.load.groups[0].clients = 8;
        options.load.set_rate(STANDARD_RATE);
        options.storage.append_bytes_max = APPEND_BYTES_MAX;
        options.plan_swarm(seed);
        options
    }

    /// Generates random options from `seed`, with an empty fault schedule.
    pub fn sample_without_faults(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, Purpose::Options, 0);
        let members = *stream.pick(&[1, 3, 3, 3, 3, 3, 5, 5]);
        let tick_ms = *stream.pick(&[10, 20, 50, 100, 100]);
        let election_ticks = *stream.pick(&[5, 10, 10, 20]);
        let election_ns = tick_ms * MILLISECOND * u64::from(election_ticks);
        Self {
            members,
            tick: Duration::from_millis(tick_ms),
            election_ticks,
            pre_vote: !stream.chance(150_000),
            request_timeout: Duration::from_nanos(2 * SECOND + 2 * election_ns),
            // The duration of the phase in which faults are injected. Keep it between 6 and 40
            // election timeouts. A longer phase would mostly add heartbeats, which dominate the
            // cost of the simulation.
            safety_ns: (*stream.pick(&[2, 3, 4, 6, 12]) * SECOND)
                .clamp(6 * election_ns, 40 * election_ns),
            final_power_loss: stream.chance(300_000),
            load: Load::sample(seed),
            storage: StorageOptions::sample(seed, stream),
            disk: DiskOptions::sample(stream, tick_ms * MILLISECOND),
            network: sample_network(stream, tick_ms * MILLISECOND),
            clocks: ClockOptions {
                rate_ppm: *stream.pick(&[0, 200, 50_000]),
                forget: Stream::new(seed, Purpose::Clock, u64::MAX).chance(CLOCK_RESET_PPM),
            },
            restart_ns: *stream.pick(&[50 * MILLISECOND, 500 * MILLISECOND, 2 * election_ns]),
            quota_room_bytes: None,
            comparisons: ComparisonOptions::sample(seed),
            core_first: stream.chance(400_000),
            crash_point: None,
            overtime_ns: 0,
            deployment: Deployment::default(),
            plan: Vec::new(),
        }
    }

    /// Adds faults from a random subset of the fault kinds (swarm testing), spread over the run.
    pub fn plan_swarm(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Plan, 0);
        if stream.chance(80_000) {
            return; // Some runs get no random faults.
        }
        let swarm = Swarm::sample(stream, self.election().as_nanos() as u64);
        self.plan
            .extend(swarm.sample_faults(stream, self.members, self.safety_ns));
    }

    /// In some runs, isolates the leader until the other members have elected a new one.
    fn plan_leader_isolation(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Plan, 1);
        if self.members >= 3 && stream.chance(LEADER_ISOLATION_PPM) {
            themes::deposed_leader(self, stream);
        }
    }

    /// In some runs, sets a storage quota that the workload will exhaust.
    fn sample_quota(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Operator, 0);
        if stream.chance(QUOTA_PPM) {
            self.quota_room_bytes = Some(*stream.pick(&[10_000, 16_000, 30_000]));
        }
    }

    /// Keeps values small in a run that can fill up. Some keys are deleted only by the client that
    /// wrote them, so those keys alone must not be able to fill it.
    fn fit_values_to_quota(&mut self) {
        if self.can_fill_up() {
            for group in &mut self.load.groups {
                group.value_bytes_max = group.value_bytes_max.min(700);
            }
        }
    }

    /// For some seeds, adds a fault that silently corrupts one member's data, and enables one of
    /// the corruption checks that should detect it.
    fn plan_corruption(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Compare, 2);
        if self.members < 3 || !stream.chance(CORRUPTION_PPM) {
            return;
        }
        let from_ns = stream.between(self.safety_ns / 3, self.safety_ns * 9 / 10);
        self.plan.push(Fault {
            id: ALTERED.to_owned(),
            action: Action::Alter(*stream.pick(&Alteration::ALL)),
            target: stream
                .pick(&[Target::Any, Target::Any, Target::Leader])
                .clone(),
            extent: Extent::Target,
            hits_clients: false,
            from: Trigger::At(from_ns),
            until: Trigger::At(0),
        });
        // The fault corrupts the member's checkpoint file, so lower the threshold to make sure that
        // a checkpoint is written early.
        self.storage.checkpoint_bytes_min = *stream.pick(&[500, 2_000]);
        let interval = Duration::from_millis(*stream.pick(&[300, 2000]));
        // Detect the corruption with either the startup check or a periodic check, never both. A
        // member that fails the startup check does not start, so a periodic check could not raise
        // an alarm for that member.
        let detection = stream.below(4);
        self.comparisons.at_start = detection == 3;
        match detection {
            0 | 1 => self.comparisons.everything = interval,
            2 => self.comparisons.compactions = Some(interval),
            _ => {}
        }
    }

    /// Returns whether these options inject no faults. Leadership transfers do not count as faults.
    pub(crate) fn is_fault_free(&self) -> bool {
        let network = &self.network;
        let is_harmless = |fault: &Fault| {
            matches!(
                fault.action,
                Action::Transfer | Action::FiniteDisks { .. } | Action::Stabilize
            )
        };
        (network.loss_ppm, network.hold, network.bandwidth) == (0, false, 0)
            && network.queue_max == u32::MAX
            && self.disk.stall_ppm == 0
            && self.quota_room_bytes.is_none()
            && self.crash_point.is_none()
            && self.plan.iter().all(is_harmless)
    }

    /// Returns the faults and settings in the plan.
    pub(crate) fn actions(&self) -> impl Iterator<Item = Action> {
        self.plan.iter().map(|fault| fault.action.clone())
    }

    /// Sets the options that follow from the topology, if there is one.
    pub(crate) fn apply_topology(&mut self) {
        if let Some(topology) = &self.deployment.topology {
            self.members = topology.members().unwrap_or(self.members);
            self.network.delay_ns = topology.delay_ns();
        }
    }

    /// Returns the election timeout.
    pub fn election(&self) -> Duration {
        self.tick * self.election_ticks
    }
}

impl StorageOptions {
    fn sample(seed: u64, stream: &mut Stream) -> Self {
        let append_stream = &mut Stream::new(seed, Purpose::Options, 1);
        Self {
            // With a small limit, the leader sends Raft entries one at a time, so that followers
            // acknowledge each entry separately.
            append_bytes_max: *append_stream.pick(&[APPEND_BYTES_MAX, APPEND_BYTES_MAX, 0, 300]),
            checkpoint_bytes_min: *stream.pick(&[500, 2_000, 20_000, 1 << 40]),
            log_bytes_in_memory_max: *stream.pick(&[0, 1_000, 10_000, 1 << 30]),
            segment_bytes: *stream.pick(&[4_096, 8_192, 65_536]),
            prepares_segments: stream.chance(700_000),
            turn_ns: *stream.pick(&[2_000, 50_000, 2_000_000]),
        }
    }
}

impl ComparisonOptions {
    /// Disables all corruption checks.
    pub const NEVER: Self = Self {
        at_start: false,
        everything: Duration::ZERO,
        compactions: None,
    };

    fn sample(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, Purpose::Compare, 0);
        let (short, long) = (Duration::from_millis(300), Duration::from_secs(2));
        Self {
            at_start: stream.chance(250_000),
            everything: *stream.pick(&[Duration::ZERO, Duration::ZERO, long, short]),
            compactions: *stream.pick(&[None, None, Some(long), Some(short)]),
        }
    }
}

impl DiskOptions {
    fn sample(stream: &mut Stream, tick_ns: u64) -> Self {
        Self {
            write_ns: *stream.pick(&[2_000, 100_000]),
            sync_ns: *stream.pick(&[50_000, MILLISECOND, tick_ns / 2]),
            stall_ppm: *stream.pick(&[0, 0, 1_000, 20_000]),
            torn_ppm: *stream.pick(&[0, 500_000]),
        }
    }
}

fn sample_network(stream: &mut Stream, tick_ns: u64) -> NetworkOptions {
    NetworkOptions {
        delay_ns: *stream.pick(&[50_000, MILLISECOND, tick_ns / 4]),
        loss_ppm: *stream.pick(&[0, 0, 1_000, 20_000, 150_000]),
        repeat_ppm: *stream.pick(&[0, 0, 10_000, 200_000]),
        overtake_ppm: *stream.pick(&[0, 0, 50_000, 300_000]),
        hold: stream.chance(300_000),
        bandwidth: *stream.pick(&[0, 0, 0, 100_000, 1_000_000]),
        queue_max: *stream.pick(&[u32::MAX, u32::MAX, 8, 64]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_deterministic_and_differ_between_seeds() {
        let text = |seed| format!("{:?}", Options::sample(seed));
        let texts: Vec<_> = (0..50).map(text).collect();
        assert_eq!(texts, (0..50).map(text).collect::<Vec<_>>());
        for (position, text) in texts.iter().enumerate() {
            assert!(!texts[..position].contains(text));
        }
    }
}
