//! What holds a member up: the phases of its start, its disk, its processor, and certificates that end soon.
//!
//! ```text
//!   main thread ──► Start: phase, since when           log thread ──► Syncs: since when, the longest
//!   disk        ──► Activity: that it gets on          kernel     ──► Waits: for a processor, thread by thread
//!                                     └───────────┬───────────┘
//!                        every second: Watchdog ──► a log line that says what to do
//!                        at a scrape:  metrics  ──► the same as numbers
//! ```
//!
//! Only the memory sample changes what the member does: the write path reads it.

pub(crate) mod cpu;
mod memory;
mod start;
mod syncs;
#[cfg(not(madsim))]
mod watchdog;

use std::sync::{Mutex, PoisonError};

pub use self::cpu::CpuWaits;
pub use self::start::{Activity, Phase, STARTUP_STALL_TIMEOUT, StartupProgress};
pub use self::syncs::SyncLatency;
#[cfg(not(madsim))]
pub(crate) use self::watchdog::Watchdog;
pub use crate::compat::vitals::*;

/// Looks that make the last minute.
const SAMPLES_PER_MINUTE: usize = 60;

/// The signs of life of one member.
#[derive(Debug, Default)]
pub struct Vitals {
    /// Its start.
    pub start: StartupProgress,
    /// The syncs of its log.
    pub syncs: SyncLatency,
    /// Its threads that all clients wait for.
    pub waits: CpuWaits,
    pub(crate) memory: memory::Memory,
    certificates: Mutex<Vec<Certificate>>,
}

/// A certificate that the member shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The port that shows it: `client` or `peer`.
    pub side: &'static str,
    /// From when it is valid, in seconds since 1970.
    pub begins: i64,
    /// Until when.
    pub ends: i64,
}

impl Vitals {
    /// The certificates as they were when they were last looked at.
    pub fn certificates(&self) -> Vec<Certificate> {
        let known = self.certificates.lock();
        known.unwrap_or_else(PoisonError::into_inner).clone()
    }

    #[cfg(not(madsim))]
    pub(crate) fn set_certificates(&self, found: Vec<Certificate>) {
        *self
            .certificates
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = found;
    }
}
