//! The results of a trial, as they appear in the JSON report.

use serde::Serialize;

use super::client::Report;

/// The result of one size on one server.
#[derive(Debug, Default, Serialize)]
pub(super) struct Outcome {
    pub(super) server: String,
    pub(super) nodes: u64,
    pub(super) round: u32,
    /// The first reason why the size is not held.
    pub(super) failure: Option<String>,
    /// The reason why the trial ended early.
    pub(super) interruption: Option<String>,
    /// The work that the options kept out of the trial.
    pub(super) omissions: Vec<&'static str>,
    /// The time from the end of the overload until the server met the limits again.
    pub(super) recovery_seconds: Option<f64>,
    pub(super) phases: Vec<PhaseFigures>,
    /// One point per second, from the start of the load.
    pub(super) timeline: Vec<Point>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Phase {
    Fill,
    #[default]
    Steady,
    List,
    Snapshot,
    Restart,
    Replace,
    SlowDisk,
    Overload,
    Recovery,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct PhaseFigures {
    pub(super) phase: Phase,
    /// The phase's start on the timeline.
    pub(super) start_seconds: f64,
    pub(super) seconds: f64,
    #[serde(flatten)]
    pub(super) traffic: Traffic,
    /// The CPU time of all members together.
    pub(super) member_cpu_seconds: f64,
    pub(super) client_cpu_seconds: f64,
    /// The peak anonymous memory of the largest member.
    pub(super) peak_memory_bytes: u64,
    /// The bytes that each member wrote to disk, per byte of keys and values.
    pub(super) write_amplification: Vec<f64>,
}

/// One second of a trial.
#[derive(Debug, Default, Serialize)]
pub(super) struct Point {
    pub(super) end_seconds: f64,
    #[serde(flatten)]
    pub(super) traffic: Traffic,
}

/// The writes and watch events that completed in some period.
#[derive(Debug, Default, Serialize)]
pub(super) struct Traffic {
    pub(super) writes: u64,
    pub(super) failed_writes: u64,
    pub(super) lost_watches: u64,
    pub(super) write_p50_ms: f64,
    pub(super) write_p99_ms: f64,
    pub(super) write_max_ms: f64,
    pub(super) lag_p99_ms: f64,
    pub(super) lag_max_ms: f64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) write_error: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) watch_error: String,
}

impl Phase {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Fill => "fill",
            Self::Steady => "steady",
            Self::List => "list",
            Self::Snapshot => "snapshot",
            Self::Restart => "restart",
            Self::Replace => "replace",
            Self::SlowDisk => "slow-disk",
            Self::Overload => "overload",
            Self::Recovery => "recovery",
        }
    }
}

impl From<&Report> for Traffic {
    fn from(report: &Report) -> Self {
        Self {
            writes: report.latencies.count(),
            failed_writes: report.failed,
            lost_watches: report.lost_watches,
            write_p50_ms: report.latencies.percentile_ms(50),
            write_p99_ms: report.latencies.percentile_ms(99),
            write_max_ms: report.latencies.percentile_ms(100),
            lag_p99_ms: report.lags.percentile_ms(99),
            lag_max_ms: report.lags.percentile_ms(100),
            write_error: report.write_error.clone(),
            watch_error: report.watch_error.clone(),
        }
    }
}
