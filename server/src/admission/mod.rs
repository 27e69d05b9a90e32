//! Admission control: shares each scarce resource of a member fairly among its clients.
//!
//! `policy` decides which request goes next, and a [`Gate`] applies it to one resource. While
//! requests wait, `reclaim` chooses a stalled `holder` to end. This file lists the resources and
//! their sizes. Lease renewals, lease expiry and Raft pass no gate.

pub(crate) mod accounting;
mod charge;
mod gate;
pub(crate) mod holder;
mod policy;
mod probe;
mod reclaim;

use quorate_core::store::request::footprint::Footprint;
use quorate_net::rt::tunable;

pub(crate) use self::charge::{Charge, UNCHARGED_BYTES_MAX};
pub(crate) use self::gate::{Gate, Permit, SharedBuffer};
use self::policy::Rules;
pub(crate) use self::probe::Link;
pub(crate) use self::reclaim::BufferId;

/// The cost of the proposals in flight, in bytes. The next client's write waits for at most this
/// much to be replicated and applied.
const PROPOSAL_WINDOW: usize = 4 << 20;
/// Most Kubernetes objects are smaller than this.
const LARGE_PROPOSAL_COST: u64 = 32 << 10;
/// The cost of a proposal in addition to its size.
const PROPOSAL_COST: u64 = 1024;
/// The cost of scanning or deleting one key while a proposal is applied.
const ROW_COST: u64 = 128;
/// The linearizable reads that may wait for a quorum. Each costs 1, whatever its size.
const READS_IN_FLIGHT: usize = 16_384;
/// The memory for unsent responses to reads, and separately for unsent watch events, so that a
/// long list does not pause its client's watches.
const RESPONSE_BYTES: usize = 128 << 20;
/// A slow client keeps its slot. The plan for disk space bounds the files that buffer them.
const SNAPSHOTS: usize = 8;
/// The concurrent TLS handshakes. Even at this limit, each address gets one.
const HANDSHAKES: usize = 3 * 1024;
/// The queue length at which a client over its share has its password checks rejected.
const WAITING_PASSWORDS: u64 = 16_384;
const WAITING_QUOTA_BYTES: u64 = 256 << 20;

/// The gates that the services share.
#[derive(Debug)]
pub(crate) struct Gates {
    /// The writes that Raft replicates and applies. See [`proposal_cost`].
    pub(crate) proposals: Gate,
    /// The linearizable reads that wait for a quorum.
    pub(crate) read_indexes: Gate,
    /// The threads that scan large ranges and encode large responses.
    pub(crate) workers: Gate,
    /// The bytes of unsent responses.
    pub(crate) responses: Gate,
    /// The bytes of unsent watch events.
    pub(crate) events: Gate,
    /// The running `Snapshot` RPCs.
    pub(crate) snapshots: Gate,
}

impl Gates {
    /// Creates gates whose queues hold `requests_max` or `bytes_max` for each IO thread.
    pub(crate) fn new(io_threads: usize, requests_max: usize, bytes_max: usize) -> Self {
        let bytes_max = bytes_max.saturating_mul(io_threads);
        let requests_max = tunable("queue", requests_max.saturating_mul(io_threads), 24);
        let queued = |rules: Rules| {
            Gate::new(Rules {
                large_cost: LARGE_PROPOSAL_COST,
                queue_size: bytes_max as u64,
                size_min: (bytes_max / requests_max.max(1)).max(1) as u64,
                ..rules
            })
        };
        let window = tunable("proposal window", PROPOSAL_WINDOW, 4096);
        let reads = tunable("reads in flight", READS_IN_FLIGHT, 4);
        let response_bytes = tunable("response memory", RESPONSE_BYTES, 64);
        Self {
            proposals: queued(Rules::new(window)),
            read_indexes: queued(Rules::new(reads)),
            workers: queued(Rules::new(io_threads)),
            responses: queued(memory("response memory", response_bytes)),
            // A rejection would end a watch for good, and each stream waits only once.
            events: Gate::new(memory("watch memory", response_bytes)),
            snapshots: Gate::new(Rules::new(SNAPSHOTS).reclaimed_after("snapshots", 10)),
        }
    }
}

fn memory(resource: &'static str, bytes: usize) -> Rules {
    Rules {
        headroom: bytes as u64,
        ..shared(resource, bytes)
    }
}

/// The timeout is below the default request timeout, so that a waiting write still succeeds.
fn shared(resource: &'static str, capacity: usize) -> Rules {
    Rules {
        has_shares: true,
        ..Rules::new(capacity).reclaimed_after(resource, 2)
    }
}

/// Returns the gate for `concurrency` password hashes at a time.
pub(crate) fn password_gate(concurrency: usize) -> Gate {
    Gate::new(Rules {
        queue_size: WAITING_PASSWORDS,
        ..Rules::new(concurrency)
    })
}

/// Returns the gate for TLS handshakes. The connection limit bounds its queue.
pub(crate) fn handshake_gate() -> Gate {
    Gate::new(shared("TLS handshakes", HANDSHAKES))
}

/// Returns the gate for a prefix quota of `bytes`.
pub(crate) fn quota_gate(bytes: u64) -> Gate {
    Gate::new(Rules {
        capacity: bytes.max(1),
        queue_size: WAITING_QUOTA_BYTES,
        size_min: 8 << 10,
        ..Rules::new(0)
    })
}

/// Returns the cost of replicating and applying an entry of `bytes`.
pub(crate) fn proposal_cost(bytes: usize, footprint: Footprint) -> u64 {
    PROPOSAL_COST + bytes as u64 + ROW_COST * footprint.scanned_rows
}
