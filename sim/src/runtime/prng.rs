//! A counter-based pseudorandom number generator. Each value is a pure function of four inputs: the
//! run's seed, a [`Purpose`], a node number and a counter. Here, a node is any simulated actor that
//! uses random values, such as a member or a client.

use quorate_core::primitives::splitmix::{GOLDEN_GAMMA, mix};

/// Identifies what a stream of random numbers is used for. Each purpose has its own independent
/// streams.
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
    /// Seeding the random number generator of a member's Raft state machine.
    Node,
    /// Choosing when to run the property checks that are too expensive to run after every event.
    Audit,
    /// Generating the run's workload.
    Load,
    /// Generating the run's fault schedule.
    Plan,
    /// A machine's downtime before it restarts.
    Restart,
    /// Choosing the members that recover first from their faults, once fault injection stops.
    Heal,
    /// Choosing the values that a scenario leaves unspecified.
    Scenario,
    /// Choosing the settings of the corruption checks, and the delay and loss of the hash requests
    /// that those checks send.
    Compare,
    /// Decisions of the simulated administrator who responds to alarms such as NOSPACE.
    Operator,
    /// Choosing the first request ID that a member uses after its process starts.
    RequestIds,
    /// Choosing how long a client takes to download a backup.
    Backup,
    /// Random choices in a test written by a user of this crate.
    Test,
}

pub(crate) fn stream_key(seed: u64, purpose: u64, node: u64) -> u64 {
    let hash = mix(seed.wrapping_add(GOLDEN_GAMMA));
    let hash = mix(hash ^ mix(purpose.wrapping_mul(GOLDEN_GAMMA)));
    mix(hash ^ mix(node.wrapping_add(GOLDEN_GAMMA).wrapping_mul(3)))
}

pub(crate) fn sample(stream_key: u64, counter: u64) -> u64 {
    mix(stream_key.wrapping_add(counter.wrapping_mul(GOLDEN_GAMMA)))
}

/// Returns one value from a stream of random numbers. The stream is identified by `seed`, by its
/// `purpose`, and by `node`, the number of the stream's owner, such as a member or a client.
/// `counter` is the value's position in the stream, counting from 1.
pub(crate) fn sample_at(seed: u64, purpose: u64, node: u64, counter: u64) -> u64 {
    sample(stream_key(seed, purpose, node), counter)
}
