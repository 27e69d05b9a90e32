//! Admission control: shares each scarce resource of a member fairly among its clients.
//!
//! `policy` decides which request goes next, and a [`Gate`] applies it to one resource. This file
//! lists the resources and their sizes. Lease renewals, lease expiry and Raft pass no gate.

pub(crate) mod accounting;
mod charge;
mod gate;
mod policy;

use quorate_core::internal::Footprint;
use quorate_net::rt::tunable;

pub(crate) use self::charge::{Charge, UNCHARGED_BYTES_MAX};
pub(crate) use self::gate::{Gate, Permit};
use self::policy::Rules;

/// The cost of the proposals in flight, in bytes. The next client's write waits for at most this
/// much to be replicated and applied.
const PROPOSAL_WINDOW: usize = 4 << 20;
/// Most Kubernetes objects are smaller than this.
const LARGE_PROPOSAL_COST: u64 = 32 << 10;
/// The cost of a proposal in addition to its size.
const PROPOSAL_COST: u64 = 1024;
/// The cost of scanning or deleting one key while a proposal is applied.
const ROW_COST: u64 = 128;
const READS_IN_FLIGHT: usize = 16_384;
/// The memory for unsent responses to reads, and separately for unsent watch events, so that a
/// long list does not pause its client's watches.
const RESPONSE_BYTES: usize = 128 << 20;
/// One source address can use a third of these.
const HANDSHAKES: usize = 3 * 1024;
const WAITING_PASSWORDS: u64 = 16_384;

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
}

impl Gates {
    /// Creates gates whose queues hold `requests_max` or `bytes_max` for each IO thread.
    pub(crate) fn new(io_threads: usize, requests_max: usize, bytes_max: usize) -> Self {
        let queue_size = bytes_max.saturating_mul(io_threads) as u64;
        let size_min = (bytes_max / requests_max.max(1)) as u64;
        let gate = |capacity: usize, can_stall: bool, queue_size: u64| {
            let rules = Rules {
                capacity: capacity as u64,
                can_stall,
                large_cost: LARGE_PROPOSAL_COST,
                queue_size,
            };
            Gate::new(rules, size_min.max(1))
        };
        let window = tunable("proposal window", PROPOSAL_WINDOW, 4096);
        let reads = tunable("reads in flight", READS_IN_FLIGHT, 4);
        let response_bytes = tunable("response memory", RESPONSE_BYTES, 64);
        Self {
            proposals: gate(window, false, queue_size),
            read_indexes: gate(reads, false, queue_size),
            workers: gate(io_threads, false, queue_size),
            responses: gate(response_bytes, true, queue_size),
            // A rejection would end a watch for good, and each stream waits only once.
            events: gate(response_bytes, true, u64::MAX),
        }
    }
}

/// Returns the gate for `concurrency` password hashes at a time.
pub(crate) fn password_gate(concurrency: usize) -> Gate {
    let rules = Rules {
        capacity: concurrency as u64,
        can_stall: false,
        large_cost: u64::MAX,
        queue_size: WAITING_PASSWORDS,
    };
    Gate::new(rules, 1)
}

/// Returns the gate for TLS handshakes. The connection limit bounds its queue.
pub(crate) fn handshake_gate() -> Gate {
    let rules = Rules {
        capacity: HANDSHAKES as u64,
        can_stall: true,
        large_cost: u64::MAX,
        queue_size: u64::MAX,
    };
    Gate::new(rules, 1)
}

/// Returns the cost of replicating and applying an entry of `bytes`.
pub(crate) fn proposal_cost(bytes: usize, footprint: Footprint) -> u64 {
    PROPOSAL_COST + bytes as u64 + ROW_COST * footprint.scanned_rows
}
