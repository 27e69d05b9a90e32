//! A counter-based pseudorandom number generator: each value is a pure function of seed, purpose,
//! node and counter.

/// The part of the simulation that a random stream drives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Purpose {
    /// Generating the run's options.
    Options = 1,
    /// Choosing which unsynced sectors and directory entries survive a power loss, and which
    /// sectors get corrupted.
    Disk,
    /// Disk latency and other delays on a machine.
    DiskTiming,
    /// Message loss, delay and duplication.
    Network,
    /// Choices that a fault makes when it is injected, such as its target.
    Faults,
    /// A client's operations and think times.
    Client,
    /// A clock's drift and offset.
    Clock,
    /// Seeding a Raft node.
    Node,
    /// Scheduling the expensive checks that run only occasionally.
    Audit,
    /// Generating the run's workload.
    Load,
    /// Generating the fault plan, before the run starts.
    Plan,
    /// A machine's downtime before it restarts.
    Restart,
    /// Choosing which members heal first.
    Heal,
    /// Choosing the values that a scenario leaves unspecified.
    Scenario,
    /// Corruption check settings, and the delay and loss of their hash requests.
    Compare,
    /// The simulated operator's handling of alarms.
    Operator,
    /// Choosing the first request ID of a process.
    RequestIds,
    /// The time that a client takes to download a backup.
    Backup,
    /// Random choices in a test written by a user of this crate.
    Test,
}

/// Mixes 64 bits with Stafford's Mix13, a bijection in which every input bit affects every output
/// bit.
pub fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

pub(crate) fn stream_key(seed: u64, purpose: u64, node: u64) -> u64 {
    let hash = mix(seed.wrapping_add(GOLDEN_GAMMA));
    let hash = mix(hash ^ mix(purpose.wrapping_mul(GOLDEN_GAMMA)));
    mix(hash ^ mix(node.wrapping_add(GOLDEN_GAMMA).wrapping_mul(3)))
}

pub(crate) fn sample(stream_key: u64, counter: u64) -> u64 {
    mix(stream_key.wrapping_add(counter.wrapping_mul(GOLDEN_GAMMA)))
}

/// Returns the value at the 1-based position `counter` in the stream for `purpose` and `node`.
pub(crate) fn sample_at(seed: u64, purpose: u64, node: u64, counter: u64) -> u64 {
    sample(stream_key(seed, purpose, node), counter)
}
