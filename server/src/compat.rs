//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names. `ci/semver.sh` checks that no released name is missing.

#[rustfmt::skip]
pub(crate) mod auth {
    #[doc(hidden)] pub use crate::auth::Authenticator as Guard;
}

#[rustfmt::skip]
pub(crate) mod config {
    #[doc(hidden)] pub use crate::config::LoggedFlags as Announced;
    #[doc(hidden)] pub use crate::config::SrvDiscovery as ByDns;
    #[doc(hidden)] pub use crate::config::ConfigRejection as Refusal;
}

#[rustfmt::skip]
pub(crate) mod driver {
    #[doc(hidden)] pub use crate::{clock, queue};
}

#[rustfmt::skip]
pub(crate) mod http {
    #[doc(hidden)] pub use crate::http::ListenerKind as Surface;
    #[doc(hidden)] pub use crate::http::HttpEndpoints as Pages;
}

#[rustfmt::skip]
pub(crate) mod io {
    #[doc(hidden)] pub use crate::io::IoThreadSender as Entry;
    #[doc(hidden)] pub use crate::io::IoThread as IoCore;
    #[doc(hidden)] pub use crate::io::LoopParts as CoreParts;
    #[doc(hidden)] pub use crate::mailbox;
}

#[cfg(not(madsim))]
#[rustfmt::skip]
pub(crate) mod io_handshakes {
    #[doc(hidden)] pub use crate::io::handshakes::ListenerTls as Gate;
}

#[rustfmt::skip]
pub(crate) mod metrics {
    #[doc(hidden)] pub use crate::metrics::ThreadMetrics as CoreMetrics;
}

#[rustfmt::skip]
pub(crate) mod spans {
    #[doc(hidden)] pub use crate::spans::TraceContext as Inside;
    #[doc(hidden)] pub use crate::spans::StreamedRange as Streamed;
    #[doc(hidden)] pub use crate::spans::CallTracer as Spans;
}

#[rustfmt::skip]
pub(crate) mod state {
    #[doc(hidden)] pub use crate::state::CheckpointInfo as ImageFacts;
}

#[rustfmt::skip]
pub(crate) mod vitals {
    #[doc(hidden)] pub use crate::vitals::CpuWaits as Waits;
    #[doc(hidden)] pub use crate::vitals::STARTUP_STALL_TIMEOUT as PATIENCE;
    #[doc(hidden)] pub use crate::vitals::StartupProgress as Start;
    #[doc(hidden)] pub use crate::vitals::SyncLatency as Syncs;
}

#[rustfmt::skip]
impl crate::config::LoggedFlags {
    #[doc(hidden)] pub fn of(&self, flag: &str) -> serde_json::Value { self.get(flag) }
}

#[rustfmt::skip]
impl crate::config::Config {
    #[doc(hidden)] pub fn founders(&self) -> Result<(Vec<quorate_core::checkpoint::MemberRecord>, quorate_core::wal::Metadata), crate::config::ConfigError> { self.initial_members() }
}

#[rustfmt::skip]
#[cfg(not(madsim))] impl crate::disk::MmapDisk {
    #[doc(hidden)] pub fn noting(self, activity: crate::vitals::Activity) -> Self { self.with_activity(activity) }
}

#[rustfmt::skip]
impl crate::http::HttpEndpoints {
    #[doc(hidden)] pub async fn answer<B>(&self, listener: crate::http::ListenerKind, request: &::http::Request<B>, member: &impl crate::http::Member) -> quorate_daemon::http_endpoints::HttpResponse { self.handle(listener, request, member).await }
}

#[rustfmt::skip]
impl crate::metrics::BackupMetrics {
    #[doc(hidden)] pub fn behind(&self) -> Option<std::time::Instant> { self.oldest_pending_write() }
    #[doc(hidden)] pub fn set_behind(&self, since: Option<std::time::Instant>) { self.set_oldest_pending_write(since) }
}

#[rustfmt::skip]
impl crate::metrics::Client {
    #[doc(hidden)] pub fn at(address: &str, agent: &str) -> Self { Self::anonymous(address, agent) }
}

#[rustfmt::skip]
impl crate::metrics::Metrics {
    #[doc(hidden)] pub fn core(&self) -> &crate::metrics::ThreadMetrics { self.thread() }
    #[doc(hidden)] pub fn health_checked(&self, kind: &'static str, name: &'static str, succeeded: bool) { self.record_health_check(kind, name, succeeded) }
}

#[rustfmt::skip]
impl crate::metrics::ThreadMetrics {
    #[doc(hidden)] pub fn watch_answered(&self, events: usize, is_control: bool, latency: std::time::Duration) { self.record_watch_response(events, is_control, latency) }
}

#[rustfmt::skip]
impl crate::state::ServerState {
    #[doc(hidden)] pub fn image(&self) -> crate::state::CheckpointInfo { self.checkpoint() }
}

#[rustfmt::skip]
impl crate::vitals::cpu::Usage {
    #[doc(hidden)] pub fn waiting(self) -> f64 { self.wait_ratio() }
}

#[rustfmt::skip]
impl crate::vitals::Activity {
    #[doc(hidden)] pub fn note(&self) { self.record() }
}

#[rustfmt::skip]
impl crate::vitals::Phase {
    #[doc(hidden)] pub fn words(self) -> &'static str { self.description() }
}

#[rustfmt::skip]
impl crate::vitals::StartupProgress {
    #[doc(hidden)] pub fn phases_took(&self) -> Vec<(crate::vitals::Phase, std::time::Duration)> { self.phase_durations() }
    #[doc(hidden)] pub fn present(&self, now: std::time::Duration) -> Option<(crate::vitals::Phase, std::time::Duration)> { self.current_phase(now) }
}
