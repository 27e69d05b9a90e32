//! Measures the CPU time, peak memory and concurrent put latency of a server during a case.
//!
//! A measurement starts and ends with an idle server. A case is therefore charged for the
//! background work that it causes, and not for the work of its predecessors.

use std::cell::Cell;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::probe::{self, Puts};
use crate::benchmarks::threads::concurrently;
use crate::http2::Connection;
use crate::{sys, usage};

/// A server is idle if it uses less than this share of a core during [`IDLE_WINDOW`].
const IDLE_LOAD: f64 = 0.04;
/// The window is longer than the 100 ms for which etcd defers a backend commit.
const IDLE_WINDOW: Duration = Duration::from_millis(110);
/// After a case, the probe continues while the server uses more than this share of a core during
/// [`BUSY_WINDOW`]. The probe alone uses less.
const BUSY_LOAD: f64 = 0.35;
const BUSY_WINDOW: Duration = Duration::from_millis(15);
/// The longest wait for a server's load to drop.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A server that has used less CPU time than this since it was last idle is still idle.
const STILL_IDLE_CPU: Duration = Duration::from_millis(10);
/// The time for which the probe runs alone, to measure its own cost.
const CALIBRATION: Duration = Duration::from_millis(300);

/// The cost of one case on one server.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Measurement {
    /// The server's CPU time, excluding `probe_cpu_ms`.
    pub(super) cpu_ms: f64,
    /// The estimated CPU time that the server spent on the probe's puts.
    pub(super) probe_cpu_ms: f64,
    /// The peak resident set size, including mapped files.
    pub(super) peak_bytes: u64,
    /// The longest latency of a concurrent put, or `None` if the case ran without the probe.
    pub(super) wait_ms: Option<f64>,
    /// The longest latency of a put while the fixture was otherwise idle.
    pub(super) idle_wait_ms: f64,
    pub(super) failed_puts: u32,
    pub(super) elapsed_ms: f64,
    /// If set, the other fields cover only the time until the failure.
    pub(super) failure: Option<Failure>,
}

impl Measurement {
    pub(super) fn failed(failure: Failure) -> Self {
        Self {
            failure: Some(failure),
            ..Self::default()
        }
    }
}

/// The reason why a case did not complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Failure {
    Timeout,
    /// A request failed or returned a wrong result.
    Error(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout => write!(f, "timed out"),
            Self::Error(error) => write!(f, "failed: {error}"),
        }
    }
}

/// Measures cases on one fixture.
#[derive(Default)]
pub(super) struct Meter {
    cpu_ms_per_put: f64,
    idle_wait_ms: f64,
    /// The process ID and CPU clock of the server when it was last found idle.
    last_idle: Cell<(u32, Duration)>,
}

impl Meter {
    /// Measures the CPU time and latency of the probe's puts on an otherwise idle server.
    pub(super) fn calibrate(pid: u32, connection: Connection) -> Result<Self, String> {
        let meter = Self::default();
        let sleep = || thread::sleep(CALIBRATION);
        let (idle, puts, ()) = meter.observe(pid, Some(connection), sleep);
        if puts.failed > 0 {
            return Err(format!("{} puts failed on an idle server", puts.failed));
        }
        Ok(Self {
            cpu_ms_per_put: idle.cpu_ms / f64::from(puts.count.max(1)),
            idle_wait_ms: milliseconds(puts.longest_wait),
            ..meter
        })
    }

    /// Measures `work`. If a connection is given, the probe runs on it meanwhile.
    pub(super) fn measure<T>(
        &self,
        pid: u32,
        probe_connection: Option<Connection>,
        work: impl FnOnce() -> T,
    ) -> (Measurement, T) {
        let (measurement, _, result) = self.observe(pid, probe_connection, work);
        (measurement, result)
    }

    /// Measures the whole life of a process that was launched at `started` and is now ready.
    pub(super) fn measure_startup(&self, pid: u32, started: Instant) -> Measurement {
        let elapsed_ms = milliseconds(started.elapsed());
        Measurement {
            cpu_ms: milliseconds(self.wait_until_idle(pid)),
            peak_bytes: usage::peak_bytes(pid),
            elapsed_ms,
            ..Measurement::default()
        }
    }

    fn observe<T>(
        &self,
        pid: u32,
        mut probe_connection: Option<Connection>,
        work: impl FnOnce() -> T,
    ) -> (Measurement, Puts, T) {
        let cpu_before = self.ensure_idle(pid);
        usage::reset_peak(pid);
        let is_done = AtomicBool::new(false);
        let probe = || Some(probe::run(probe_connection.as_mut()?, &is_done));
        let (puts, (result, elapsed)) = concurrently(probe, || {
            let started = Instant::now();
            let timed = (work(), started.elapsed());
            wait_for_load_below(pid, BUSY_LOAD, BUSY_WINDOW);
            is_done.store(true, Ordering::Relaxed);
            timed
        });
        let cpu = self.wait_until_idle(pid).saturating_sub(cpu_before);
        let wait_ms = puts.map(|puts| milliseconds(puts.longest_wait));
        let puts = puts.unwrap_or_default();
        let probe_cpu_ms = self.cpu_ms_per_put * f64::from(puts.count);
        let measurement = Measurement {
            cpu_ms: (milliseconds(cpu) - probe_cpu_ms).max(0.0),
            probe_cpu_ms,
            peak_bytes: usage::peak_bytes(pid),
            wait_ms,
            idle_wait_ms: self.idle_wait_ms,
            failed_puts: puts.failed,
            elapsed_ms: milliseconds(elapsed),
            failure: None,
        };
        (measurement, puts, result)
    }

    /// Like [`Self::wait_until_idle`], but returns early if the server has stayed idle since the
    /// previous measurement.
    fn ensure_idle(&self, pid: u32) -> Duration {
        // Let the server notice the connections that the previous case has closed.
        thread::sleep(probe::INTERVAL);
        let ((idle_pid, idle_cpu), cpu) = (self.last_idle.get(), cpu_time(pid));
        if idle_pid == pid && cpu < idle_cpu + STILL_IDLE_CPU {
            return cpu;
        }
        self.wait_until_idle(pid)
    }

    /// Waits until the server is idle, and returns its CPU clock.
    fn wait_until_idle(&self, pid: u32) -> Duration {
        wait_for_load_below(pid, IDLE_LOAD, IDLE_WINDOW);
        let cpu = cpu_time(pid);
        self.last_idle.set((pid, cpu));
        cpu
    }
}

/// Waits for a `window` in which the process uses less than `load` cores, or for
/// [`SETTLE_TIMEOUT`].
fn wait_for_load_below(pid: u32, load: f64, window: Duration) {
    /// The window slides in this many steps.
    const STEPS: usize = 5;
    let (started, mut clocks) = (Instant::now(), vec![cpu_time(pid)]);
    while started.elapsed() < SETTLE_TIMEOUT {
        thread::sleep(window / STEPS as u32);
        let now = cpu_time(pid);
        let window_start = clocks.len().checked_sub(STEPS).map(|index| clocks[index]);
        if window_start.is_some_and(|start| now < start + window.mul_f64(load)) {
            return;
        }
        clocks.push(now);
    }
}

fn cpu_time(pid: u32) -> Duration {
    sys::process_cpu_time(pid).unwrap_or_default()
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
