//! The configuration of a madsim run, generated deterministically from its seed.

use std::time::Duration;

use quorate_server::simulated::Tuning;
use quorate_sim::load::WatchStart;
use quorate_sim::random::{Purpose, Stream};
use quorate_sim_clients::workload::{ClientWorkload, RequestMix};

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
    /// The mean time between random faults. `None` disables random faults.
    pub fault_every: Option<Duration>,
    /// The enabled kinds of random fault, each with its relative weight.
    pub faults: Vec<(Fault, u64)>,
    /// The fault schedule from the scenario file. Empty in a random run.
    pub plan: Vec<quorate_sim::plan::Fault>,
    /// Whether all members lose power at the end of the workload.
    pub final_blackout: bool,
}

/// A kind of random fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process is killed and later restarted.
    Kill,
    /// A machine loses power without closing its connections, and later restarts.
    PowerLoss,
    /// All members lose power at once.
    Blackout,
    /// A process shuts down gracefully and is then restarted.
    Stop,
    /// A process is paused and later resumed.
    Pause,
    /// Members and clients are partitioned into two random groups.
    Partition,
    /// A one-way partition blocks all peer traffic either to or from one member.
    OneWay,
    /// The connections between two machines are reset.
    Reset,
    /// The connections between two machines stop delivering data, without being closed.
    Silence,
    /// Network latency rises on all links.
    Slow,
    /// A member's disk latency rises.
    SlowDisk,
    /// An fsync fails, so the process exits and is restarted.
    SyncFails,
    /// A machine loses power in the middle of a disk operation. The number of disk operations that
    /// complete before the power loss is random.
    Fuse,
}

/// Every kind of random fault, with its name in reports.
pub const FAULTS: &[(Fault, &str)] = &[
    (Fault::Kill, "kill"),
    (Fault::PowerLoss, "power-loss"),
    (Fault::Blackout, "blackout"),
    (Fault::Stop, "stop"),
    (Fault::Pause, "pause"),
    (Fault::Partition, "partition"),
    (Fault::OneWay, "one-way"),
    (Fault::Reset, "reset"),
    (Fault::Silence, "silence"),
    (Fault::Slow, "slow"),
    (Fault::SlowDisk, "slow-disk"),
    (Fault::SyncFails, "sync-fails"),
    (Fault::Fuse, "fuse"),
];

impl Fault {
    /// Returns the name that reports use for this fault.
    pub fn name(self) -> &'static str {
        let known = FAULTS.iter().find(|(fault, _)| *fault == self);
        known.map_or("?", |(_, name)| name)
    }
}

impl Options {
    /// Returns the election timeout.
    pub fn election(&self) -> Duration {
        self.heartbeat * self.election_ticks
    }

    /// Generates the options for `seed`.
    pub fn sample(seed: u64) -> Self {
        let mut stream = Stream::new(seed, Purpose::Options, 0);
        let millis = Duration::from_millis;
        let members = if stream.chance(150_000) { 1 } else { 3 };
        let heartbeat = millis(*stream.pick(&[20, 50, 100]));
        let delay_min = *stream.pick(&[0, 1, 2]);
        let delay_max = delay_min + stream.between(1, heartbeat.as_millis() as u64 / 5);
        let clients = stream.between(1, 5);
        let think = millis(*stream.pick(&[5, 30, 150]));
        let faults = FAULTS
            .iter()
            .map(|(fault, _)| (*fault, stream.between(0, 4)))
            .filter(|(_, weight)| *weight > 1)
            .collect();
        Self {
            members,
            cores: stream.between(1, 3) as usize,
            heartbeat,
            election_ticks: 10,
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
            safety: Duration::from_secs(stream.between(5, 20)),
            delay: (millis(delay_min), millis(delay_max)),
            sync: Duration::from_micros(*stream.pick(&[0, 200, 2_000, 10_000])),
            pieces: stream.chance(400_000),
            torn_ppm: if stream.chance(300_000) { 500_000 } else { 0 },
            fault_every: (!stream.chance(100_000)).then(|| millis(stream.between(300, 4_000))),
            faults,
            plan: Vec::new(),
            final_blackout: false,
        }
    }
}
