//! Accumulates the client's reports and the processes' resource use, per phase and per second.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::client::Report;
use super::figures::{Phase, PhaseFigures, Point, Traffic};
use crate::usage;

const POINT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Meter {
    /// The current phase. Its traffic is in `phase_report` until the phase ends.
    figures: PhaseFigures,
    phase_started: Instant,
    phase_report: Report,
    /// The disk writes of each member in this phase.
    written_bytes: Vec<u64>,
    /// The last counters of each process. A restarted member has a new ID, and so starts at zero.
    counters: HashMap<u32, Counters>,
    /// The start of the load, or `None` during the fill.
    load_started: Option<Instant>,
    point_report: Report,
    next_point: Duration,
    pub(super) timeline: Vec<Point>,
}

#[derive(Clone, Copy, Default)]
struct Counters {
    cpu_seconds: f64,
    written_bytes: u64,
}

impl Meter {
    pub(super) fn new(members: usize) -> Self {
        Self {
            figures: PhaseFigures::default(),
            phase_started: Instant::now(),
            phase_report: Report::default(),
            written_bytes: vec![0; members],
            counters: HashMap::new(),
            load_started: None,
            point_report: Report::default(),
            next_point: POINT_INTERVAL,
            timeline: Vec::new(),
        }
    }

    pub(super) fn start_timeline(&mut self) {
        self.load_started = Some(Instant::now());
    }

    /// Returns the time since the start of the load.
    pub(super) fn elapsed(&self) -> Duration {
        self.load_started.map_or(Duration::ZERO, |it| it.elapsed())
    }

    pub(super) fn start_phase(&mut self, phase: Phase) {
        self.figures.phase = phase;
        self.figures.start_seconds = self.elapsed().as_secs_f64();
        self.phase_started = Instant::now();
    }

    pub(super) fn phase(&self) -> Phase {
        self.figures.phase
    }

    pub(super) fn record_report(&mut self, report: &Report) {
        self.phase_report.add(report);
        if self.load_started.is_none() {
            return;
        }
        self.point_report.add(report);
        let now = self.elapsed();
        if now >= self.next_point {
            self.next_point = Duration::from_secs(now.as_secs()) + POINT_INTERVAL;
            self.timeline.push(Point {
                end_seconds: now.as_secs_f64(),
                traffic: Traffic::from(&std::mem::take(&mut self.point_report)),
            });
        }
    }

    pub(super) fn sample_member(&mut self, index: usize, pid: u32) {
        let used = self.use_since_last_sample(pid);
        self.figures.member_cpu_seconds += used.cpu_seconds;
        self.written_bytes[index] += used.written_bytes;
        let peak = &mut self.figures.peak_memory_bytes;
        *peak = usage::anonymous_bytes(pid).max(*peak);
    }

    pub(super) fn sample_client(&mut self, pid: u32) {
        self.figures.client_cpu_seconds += self.use_since_last_sample(pid).cpu_seconds;
    }

    pub(super) fn finish_phase(&mut self) -> PhaseFigures {
        let report = std::mem::take(&mut self.phase_report);
        let amplification =
            |written: &mut u64| match (std::mem::take(written), report.payload_bytes) {
                (_, 0) => 0.0,
                (written, payload) => written as f64 / payload as f64,
            };
        PhaseFigures {
            seconds: self.phase_started.elapsed().as_secs_f64(),
            traffic: Traffic::from(&report),
            write_amplification: self.written_bytes.iter_mut().map(amplification).collect(),
            ..std::mem::take(&mut self.figures)
        }
    }

    fn use_since_last_sample(&mut self, pid: u32) -> Counters {
        let last = self.counters.entry(pid).or_default();
        let before = *last;
        // The counters of a process that has exited read as zero.
        last.cpu_seconds = usage::cpu_seconds(pid).max(before.cpu_seconds);
        last.written_bytes = usage::written_bytes(pid).max(before.written_bytes);
        Counters {
            cpu_seconds: last.cpu_seconds - before.cpu_seconds,
            written_bytes: last.written_bytes - before.written_bytes,
        }
    }
}
