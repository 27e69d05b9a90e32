//! The configuration of a run, generated deterministically from its seed.

use std::time::Duration;

use quorate_core::policy::Policies;

use super::plan::Fault;
use super::{copy, each};
use crate::case::load::Load;
use crate::case::options as internal;
pub use crate::case::options::{
    ClockOptions, ComparisonOptions, CrashPoint, DiskOptions, StorageOptions, Suite,
};
use crate::runtime::decisions::RandomSources;
use crate::runtime::network::NetworkOptions;

mirror! {
    /// A test case: all the inputs that determine a run.
    #[derive(Clone, Debug, PartialEq)]
    Case = internal::Case {
        /// The seed of the run's random streams.
        seed: u64,
        /// The parts of the simulation, such as the network or the disks, that behave randomly
        /// during the run. A part that is not in this set gets a fixed value instead of random
        /// numbers.
        chance: RandomSources,
        /// The policies for automatic membership changes and automatic leadership transfers.
        policies: Policies,
        /// The cluster settings, workload and fault schedule.
        options: Options => Into::into,
    }
}

mirror! {
    /// The cluster settings, workload and fault schedule of a run.
    #[derive(Clone, Debug, PartialEq)]
    Options = internal::Options {
        /// The initial number of voters, from 1 to 7.
        members: u64,
        /// The heartbeat interval.
        tick: Duration,
        /// The election timeout, in heartbeat intervals.
        election_ticks: u32,
        /// Whether Raft's pre-vote is enabled.
        pre_vote: bool,
        /// The server-side timeout of a client request.
        request_timeout: Duration,
        /// The duration in nanoseconds of the run's first phase. In that phase, clients send
        /// requests while faults are injected. All faults are undone afterward.
        safety_ns: u64,
        /// Whether all members lose power at the end of the run, to test durability.
        final_power_loss: bool,
        /// The client workload.
        load: Load,
        /// The members' WAL, checkpoint and batching settings.
        storage: StorageOptions,
        /// The disks' latency and fault rates.
        disk: DiskOptions,
        /// The network's latency, limits and fault rates.
        network: NetworkOptions,
        /// The members' clock drift and wall clock behavior.
        clocks: ClockOptions,
        /// The fault schedule.
        plan: Vec<Fault> => each,
        /// The approximate delay, in nanoseconds, before the simulator restarts a member that went
        /// down. It does not apply if an injected fault schedules the restart itself.
        restart_ns: u64,
        /// The number of bytes by which an empty database can grow before it reaches the storage
        /// quota. `None` means that the run does not test the quota.
        quota_room_bytes: Option<u64>,
        /// The corruption checks that compare the members' hashes.
        comparisons: ComparisonOptions,
        /// Whether faults are healed in two stages when fault injection ends. In the first stage,
        /// only a quorum of members is healed. That quorum must make progress while the other
        /// members stay faulty.
        core_first: bool,
        /// The disk operation during which a member loses power. The `crash-points` subcommand sets
        /// this to each operation in turn.
        crash_point: Option<CrashPoint>,
    } new { overtime_ns: 0, deployment: Default::default() }
}

impl Case {
    /// Creates a test case with all sources of randomness, and without automatic policies.
    pub fn new(seed: u64, options: Options) -> Self {
        internal::Case::new(seed, options.into()).into()
    }

    /// Generates the random test case of `seed`.
    pub fn sample(seed: u64) -> Self {
        internal::Case::sample(seed).into()
    }
}

impl Options {
    /// Generates random options from `seed`, including a fault schedule.
    pub fn sample(seed: u64) -> Self {
        internal::Options::sample(seed).into()
    }

    /// Generates the standard configuration, which is used to benchmark the simulator.
    pub fn sample_standard(seed: u64) -> Self {
        internal::Options::sample_standard(seed).into()
    }

    /// Generates random options from `seed`, with an empty fault schedule.
    pub fn sample_without_faults(seed: u64) -> Self {
        internal::Options::sample_without_faults(seed).into()
    }

    /// Adds faults from a random subset of the fault kinds (swarm testing), spread over the run.
    pub fn plan_swarm(&mut self, seed: u64) {
        self.edit(|it| it.plan_swarm(seed));
    }

    /// Returns the election timeout.
    pub fn election(&self) -> Duration {
        self.tick * self.election_ticks
    }

    pub(super) fn edit(&mut self, edit: impl FnOnce(&mut internal::Options)) {
        let mut options = copy(self);
        edit(&mut options);
        *self = options.into();
    }
}

impl Suite {
    /// Generates the test case of `seed`.
    pub fn case(self, seed: u64) -> Case {
        self.sample(seed).into()
    }
}
