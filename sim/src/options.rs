//! The options of a run: a pure function of its seed.
//!
//! Swarm testing: whole classes of faults are often absent, so that a rare interplay of the others is not drowned,
//! and every knob is drawn, mostly small, since the bugs of this field need small numbers.

use std::time::Duration;

use quorate_core::boundary::APPEND_BYTES_MAX;
use quorate_core::policy::Policies;

use crate::decisions::RandomSources;
use crate::load::Load;
use crate::network::NetworkOptions;
use crate::plan::{ALTERED, Alteration, Direction, Fault, Kind, Shape, Swarm, Target, Trigger};
use crate::random::{Purpose, Stream};

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

/// Runs with wall clocks that forget the time, in a million.
const CLOCK_RESET_PPM: u32 = 100_000;

/// Runs in which a leader is cut off, in a million.
const LEADER_ISOLATION_PPM: u32 = 150_000;

/// Runs in which a member's data are altered, in a million.
const CORRUPTION_PPM: u32 = 120_000;

/// Runs with a quota that is soon reached, in a million.
const QUOTA_PPM: u32 = 140_000;

/// What clients of a standard run aim at, so that in spite of faults they come to twenty operations a second.
const STANDARD_RATE: u64 = 30;

/// What a run is made of.
#[derive(Clone, Debug, PartialEq)]
pub struct Case {
    /// The seed.
    pub seed: u64,
    /// What is left to chance, of all that the seed decides during the run.
    pub chance: RandomSources,
    /// What leaders do by themselves; nothing unless a scenario says so.
    pub policies: Policies,
    /// Everything else.
    pub options: Options,
}

/// Everything that makes one run different from another, besides its random streams.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// Voters: 1, 3 or 5.
    pub members: u64,
    /// The heartbeat interval.
    pub tick: Duration,
    /// The election timeout in ticks.
    pub election_ticks: u32,
    /// Whether members ask before they campaign.
    pub pre_vote: bool,
    /// How long a request waits at a member.
    pub request_timeout: Duration,
    /// How long load and faults go on.
    pub safety_ns: u64,
    /// Whether all members lose power in the end, to see what is left.
    pub final_power_loss: bool,
    /// How the clients behave.
    pub load: Load,
    /// How the members keep things.
    pub storage: StorageOptions,
    /// How long disks take.
    pub disk: DiskOptions,
    /// The network.
    pub network: NetworkOptions,
    /// The clocks.
    pub clocks: ClockOptions,
    /// What goes wrong.
    pub plan: Vec<Fault>,
    /// How long a machine stays off that went off by itself, about.
    pub restart_ns: u64,
    /// How many bytes databases may grow to beyond an empty one.
    pub quota_room_bytes: Option<u64>,
    /// Which data members compare with each other, and when.
    pub comparisons: ComparisonOptions,
    /// Whether first only a core of the cluster heals, and must work alone, while the rest stays as bad as it can be.
    pub core_first: bool,
    /// Where the power goes, exactly.
    pub crash_point: Option<CrashPoint>,
}

/// A disk operation in whose middle the power goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrashPoint {
    /// The member on whose disk it is, by number from 1.
    pub member: u64,
    /// How many operations of that disk come before it.
    pub operation: u64,
    /// Whether the machines of all other members lose their power at the same moment.
    pub takes_all: bool,
}

/// When members compare their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ComparisonOptions {
    /// Before each start with data (feature gate InitialCorruptCheck).
    pub at_start: bool,
    /// How often the leader has everything compared; zero is never.
    pub everything: Duration,
    /// How often the leader has compactions compared.
    pub compactions: Option<Duration>,
}

/// The clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOptions {
    /// Rates of the members' clocks differ from the truth by at most this much, in a million.
    pub rate_ppm: u64,
    /// Whether wall clocks show the same time whenever a process starts, as where nothing keeps them.
    pub forget: bool,
}

/// The members' thresholds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageOptions {
    /// `Config::checkpoint_bytes_min`.
    pub checkpoint_bytes_min: u64,
    /// `Config::log_bytes_in_memory_max`.
    pub log_bytes_in_memory_max: usize,
    /// `Config::append_bytes_max`.
    pub append_bytes_max: u64,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// Whether segments are prepared ahead of their use.
    pub prepares_segments: bool,
    /// How many inputs a member may gather before a turn.
    pub turn_ns: u64,
}

/// The disks' speed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// A write into the page cache.
    pub write_ns: u64,
    /// A sync.
    pub sync_ns: u64,
    /// Syncs that take a hundred times as long, in a million.
    pub stall_ppm: u32,
    /// Sectors that a power loss leaves half written, in a million of those that it takes.
    pub torn_ppm: u32,
}

impl Case {
    /// A run in which everything is left to chance that can be.
    pub fn new(seed: u64, options: Options) -> Self {
        Self {
            seed,
            chance: RandomSources::ALL,
            policies: Policies::default(),
            options,
        }
    }
}

impl Options {
    /// The options of a seed, with faults.
    pub fn sample(seed: u64) -> Self {
        let mut options = Self::sample_without_faults(seed);
        options.plan_swarm(seed);
        options.plan_leader_isolation(seed);
        options.plan_corruption(seed);
        options.sample_quota(seed);
        options
    }

    /// The options of a seed for a cluster as people run it: three members with etcd's timers and twenty operations a
    /// second, with faults. What the simulator's speed is measured with.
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

    /// The options of a seed, without faults.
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
            // Beyond some elections a run only gets longer: its heartbeats cost the most.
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
            plan: Vec::new(),
        }
    }

    /// Adds random faults for the time of the run.
    pub fn plan_swarm(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Plan, 0);
        if stream.chance(80_000) {
            return; // Some runs go well.
        }
        let swarm = Swarm::sample(stream, self.election().as_nanos() as u64);
        self.plan
            .extend(swarm.plan(stream, self.members, self.safety_ns));
    }

    /// In some runs a leader is cut off for so long that the others elect another one, while clients go on asking it.
    fn plan_leader_isolation(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Plan, 1);
        if self.members < 3 || !stream.chance(LEADER_ISOLATION_PPM) {
            return;
        }
        let from_ns = stream.between(self.safety_ns / 4, self.safety_ns * 3 / 4);
        let elections = stream.between(2, 5);
        self.plan.push(Fault {
            name: "deposition".to_owned(),
            kind: Kind::Partition(
                Shape::Isolate,
                *stream.pick(&[Direction::Both, Direction::Both, Direction::Out]),
            ),
            target: Target::Leader,
            from: Trigger::At(from_ns),
            until: Trigger::At(self.election().as_nanos() as u64 * elections),
        });
    }

    /// In some runs databases are full after a while.
    fn sample_quota(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Operator, 0);
        if !stream.chance(QUOTA_PPM) {
            return;
        }
        self.quota_room_bytes = Some(*stream.pick(&[10_000, 16_000, 30_000]));
        for group in &mut self.load.groups {
            // What only its owner deletes must leave room.
            group.value_bytes_max = group.value_bytes_max.min(700);
        }
    }

    /// In some runs the data of a member are altered, and an operator looks for it.
    fn plan_corruption(&mut self, seed: u64) {
        let stream = &mut Stream::new(seed, Purpose::Compare, 2);
        if self.members < 3 || !stream.chance(CORRUPTION_PPM) {
            return;
        }
        let from_ns = stream.between(self.safety_ns / 3, self.safety_ns * 9 / 10);
        self.plan.push(Fault {
            name: ALTERED.to_owned(),
            kind: Kind::Alter(*stream.pick(&Alteration::ALL)),
            target: stream
                .pick(&[Target::Any, Target::Any, Target::Leader])
                .clone(),
            from: Trigger::At(from_ns),
            until: Trigger::At(0),
        });
        // An image comes early.
        self.storage.checkpoint_bytes_min = *stream.pick(&[500, 2_000]);
        let interval = Duration::from_millis(*stream.pick(&[300, 2000]));
        // No alarm tells of a member that does not start.
        let detection = stream.below(4);
        self.comparisons.at_start = detection == 3;
        match detection {
            0 | 1 => self.comparisons.everything = interval,
            2 => self.comparisons.compactions = Some(interval),
            _ => {}
        }
    }

    /// Whether nothing goes wrong while clients act, and leadership at most is handed over.
    pub(crate) fn is_fault_free(&self) -> bool {
        let NetworkOptions {
            loss_ppm,
            hold,
            bandwidth,
            queue_max,
            ..
        } = self.network;
        let is_transfer = |fault: &Fault| matches!(fault.kind, Kind::Transfer);
        (loss_ppm, hold, bandwidth, queue_max) == (0, false, 0, u32::MAX)
            && self.disk.stall_ppm == 0
            && self.quota_room_bytes.is_none()
            && self.crash_point.is_none()
            && self.plan.iter().all(is_transfer)
    }

    /// The election timeout.
    pub fn election(&self) -> Duration {
        self.tick * self.election_ticks
    }
}

impl StorageOptions {
    fn sample(seed: u64, stream: &mut Stream) -> Self {
        let appends = &mut Stream::new(seed, Purpose::Options, 1);
        Self {
            // Entries that travel one by one are acknowledged one by one.
            append_bytes_max: *appends.pick(&[APPEND_BYTES_MAX, APPEND_BYTES_MAX, 0, 300]),
            checkpoint_bytes_min: *stream.pick(&[500, 2_000, 20_000, 1 << 40]),
            log_bytes_in_memory_max: *stream.pick(&[0, 1_000, 10_000, 1 << 30]),
            segment_bytes: *stream.pick(&[4_096, 8_192, 65_536]),
            prepares_segments: stream.chance(700_000),
            turn_ns: *stream.pick(&[2_000, 50_000, 2_000_000]),
        }
    }
}

impl ComparisonOptions {
    /// Nothing is compared.
    pub const NEVER: Self = Self {
        at_start: false,
        everything: Duration::ZERO,
        compactions: None,
    };

    fn sample(seed: u64) -> Self {
        let stream = &mut Stream::new(seed, Purpose::Compare, 0);
        let short_interval = Duration::from_millis(300);
        let long_interval = Duration::from_secs(2);
        Self {
            at_start: stream.chance(250_000),
            everything: *stream.pick(&[
                Duration::ZERO,
                Duration::ZERO,
                long_interval,
                short_interval,
            ]),
            compactions: *stream.pick(&[None, None, Some(long_interval), Some(short_interval)]),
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
        let texts: Vec<_> = (0..50)
            .map(|seed| format!("{:?}", Options::sample(seed)))
            .collect();
        let repeated: Vec<_> = (0..50)
            .map(|seed| format!("{:?}", Options::sample(seed)))
            .collect();
        assert_eq!(texts, repeated);
        for (position, text) in texts.iter().enumerate() {
            assert!(!texts[..position].contains(text));
        }
    }
}
