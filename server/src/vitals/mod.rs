//! Health monitoring: startup progress, crashes, WAL fsync latency, CPU starvation, memory usage,
//! disk space and certificate expiry.
//!
//! The member's threads share this state through [`Vitals`], and act on it: they reject writes,
//! evict values, free disk space and divert clients. Metrics only read it. A watchdog thread checks
//! it every second, and logs each problem with a remedy.

mod availability;
pub(crate) mod cpu;
mod crashes;
mod memory;
mod repair;
mod space;
mod start;
mod syncs;
mod tls;
mod watchdog;

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

pub(crate) use self::availability::SharedAvailability;
pub(crate) use self::cpu::CpuWaits;
pub(crate) use self::crashes::INSTABILITY_WINDOW;
pub(crate) use self::repair::Repair;
pub(crate) use self::space::{SharedSpace, Spool};
pub(crate) use self::start::{Activity, Phase, STARTUP_STALL_TIMEOUT, StartupProgress};
pub(crate) use self::syncs::SyncLatency;
pub(crate) use self::tls::TlsFiles;
pub(crate) use self::watchdog::Watchdog;
use crate::host::lock;

/// The number of samples in a one-minute sliding window. One sample is taken per second.
const SAMPLES_PER_MINUTE: usize = 60;

/// The health indicators of one member.
#[derive(Debug, Default)]
pub(crate) struct Vitals {
    /// The progress of startup.
    pub start: StartupProgress,
    /// The latency of WAL syncs.
    pub syncs: SyncLatency,
    /// The CPU scheduling delay of the latency-critical threads.
    pub waits: CpuWaits,
    pub(crate) availability: SharedAvailability,
    pub(crate) connections_at_stream_limit: AtomicU64,
    pub(crate) crashes: crashes::Crashes,
    pub(crate) memory: memory::Memory,
    pub(crate) repair: Repair,
    pub(crate) space: SharedSpace,
    pub(crate) tls: tls::TlsFaults,
    certificates: Mutex<Vec<Certificate>>,
}

/// The validity period of a certificate that the member presents or trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// `client` or `peer` for the kind of connection, with the suffix `-ca` for a trusted CA.
    pub side: &'static str,
    /// The start of the validity period, in Unix seconds.
    pub begins: i64,
    /// The end of the validity period, in Unix seconds.
    pub ends: i64,
}

impl Vitals {
    /// Returns the validity periods of the member's certificates, as of the last periodic check of
    /// the certificate files.
    pub(crate) fn certificates(&self) -> Vec<Certificate> {
        lock(&self.certificates).clone()
    }

    pub(crate) fn set_certificates(&self, found: Vec<Certificate>) {
        *lock(&self.certificates) = found;
    }
}
