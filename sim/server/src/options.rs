//! The configuration of a madsim run, generated deterministically from its seed.

use std::time::Duration;

use quorate_server::simulated::Tuning;
use quorate_sim::case::load::WatchStart;
use quorate_sim::case::options::Case;
use quorate_sim::case::plan;
use quorate_sim::runtime::random::{Purpose, Stream};
use quorate_sim_clients::workload::{ClientWorkload, RequestMix};

/// The longest fault phase of a random run. Some runs of `quorate-sim` last for minutes, which
/// would take too long with whole servers.
const SAFETY_MAX: Duration = Duration::from_secs(30);

/// The cluster, workload and fault settings of one run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of voting members.
    pub members: usize,
    /// The number of CPUs per member. Each CPU has an IO thread.
    pub cores: usize,
    /// The heartbeat interval (`--heartbeat-interval`).
    pub heartbeat: Duration,
    /// The election timeout, in heartbeat intervals.
    pub election_ticks: u32,
    /// The size limits that every member uses for its WAL segments and its Raft log cache, and the
    /// size threshold that triggers a checkpoint.
    pub tuning: Tuning,
    /// The client workload.
    pub crowd: ClientWorkload,
    /// The timeout of a client request.
    pub call_timeout: Duration,
    /// The duration of the phase with workload and faults, before the cluster is healed.
    pub safety: Duration,
    /// The minimum and maximum latency of a network message.
    pub delay: (Duration, Duration),
    /// The mean fsync latency.
    pub sync: Duration,
    /// Whether sockets sometimes transfer only part of a buffer (short reads and writes).
    pub pieces: bool,
    /// The probability that a power loss tears (partly writes) an unsynced disk sector instead of
    /// discarding it, in parts per million.
    pub torn_ppm: u32,
    /// Whether all members lose power at the end of the workload.
    pub final_blackout: bool,
}

impl Options {
    /// Returns the election timeout.
    pub fn election(&self) -> Duration {
        self.heartbeat * self.election_ticks
    }

    /// Returns the approximate latency of a write through a follower.
    pub(crate) fn write_latency(&self) -> Duration {
        3 * (self.delay.0 + self.delay.1) + self.sync + Duration::from_millis(6)
    }

    /// Generates the options and the fault plan for `seed`. The plan is that of the same seed in
    /// `quorate-sim`, and so are the cluster size and the timeouts that the plan was made for.
    pub(crate) fn sample_with_plan(seed: u64) -> (Self, Vec<plan::Fault>) {
        let planned = Case::sample(seed).options;
        // `Case::sample` uses the streams with small numbers.
        let mut stream = Stream::new(seed, Purpose::Options, u64::MAX);
        let millis = Duration::from_millis;
        let heartbeat = planned.tick;
        let delay_min = *stream.pick(&[0, 1, 2]);
        let delay_max = delay_min + stream.between(1, heartbeat.as_millis() as u64 / 5);
        let clients = stream.between(1, 5);
        let think = millis(*stream.pick(&[5, 30, 150]));
        let options = Self {
            members: planned.members as usize,
            cores: stream.between(1, 3) as usize,
            heartbeat,
            election_ticks: planned.election_ticks,
            tuning: Tuning {
                segment_bytes: *stream.pick(&[64 << 10, 256 << 10, 1 << 20]),
                checkpoint_bytes_min: *stream.pick(&[16 << 10, 128 << 10, 1 << 20]),
                log_bytes_in_memory_max: *stream.pick(&[4 << 10, 64 << 10, 1 << 20]),
            },
            crowd: ClientWorkload {
                callers: vec![RequestMix::balanced(think); clients as usize],
                tenants: clients.div_ceil(2),
                holders: Vec::new(),
                watchers: vec![Some(WatchStart::Beginning); stream.between(0, 3) as usize],
                keys: stream.between(1, 12),
                value_bytes_max: *stream.pick(&[16, 256, 4096, 40_000]),
                lease_ttl_max: stream.between(1, 5),
            },
            // In some runs, this exceeds the server's request timeout, so that clients receive the
            // server's "timed out" error instead of giving up first.
            call_timeout: millis(stream.between(500, 12_000)),
            safety: Duration::from_nanos(planned.safety_ns).min(SAFETY_MAX),
            delay: (millis(delay_min), millis(delay_max)),
            sync: Duration::from_micros(*stream.pick(&[0, 200, 2_000, 10_000])).min(heartbeat / 2),
            pieces: stream.chance(400_000),
            torn_ppm: planned.disk.torn_ppm,
            final_blackout: planned.final_power_loss,
        };
        (options, planned.plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_run_has_the_fault_plan_of_the_core_simulator() {
        for seed in 0..100 {
            let (options, plan) = Options::sample_with_plan(seed);
            let planned = Case::sample(seed).options;
            assert_eq!(plan, planned.plan);
            assert_eq!(options.members as u64, planned.members);
        }
    }
}
