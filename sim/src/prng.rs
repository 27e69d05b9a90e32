//! Draws as what they are: a pure function of seed, purpose, node and counter.

/// What a stream is drawn for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Purpose {
    /// The options of a run.
    Options = 1,
    /// Which unsynced sectors and names survive.
    Disk,
    /// How long disk work takes and where power is cut.
    DiskTiming,
    /// Loss, delay and duplication of messages.
    Network,
    /// What goes wrong and when.
    Faults,
    /// What a client does.
    Client,
    /// The rate and offset of a clock.
    Clock,
    /// The seed of a node.
    Node,
    /// Which audits are made when.
    Audit,
    /// What the clients of a run do.
    Load,
    /// What will go wrong, drawn before the run.
    Plan,
    /// How long a machine stays off.
    Restart,
    /// Which members heal first.
    Heal,
    /// What a scenario leaves to the seed.
    Scenario,
    /// How members ask each other for hashes, and what is altered on one of them.
    Compare,
    /// What an operator does about alarms.
    Operator,
    /// Where the ids of a process's requests begin.
    RequestIds,
    /// How long clients take to have a backup.
    Backup,
    /// What a user's test leaves open.
    Test,
}

/// A bijection of 64 bits in which every input bit reaches every output bit (Stafford's mix 13).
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

/// The draw of this number, from 1, of the stream of a purpose and a node.
pub(crate) fn sample_at(seed: u64, purpose: u64, node: u64, counter: u64) -> u64 {
    sample(stream_key(seed, purpose, node), counter)
}
