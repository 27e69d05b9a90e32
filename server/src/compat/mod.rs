//! Aliases and adapters that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names.
//!
//! Rust ignores `#[deprecated]` on a `pub use`. The aliases that remain in that form need it: a
//! type alias cannot name a trait or a module, call a tuple constructor, or import enum variants.

pub(crate) mod config;
pub mod run;

pub(crate) mod root {
    pub use crate::background::{compactor, memory};
    pub use crate::host::{clock, queue, sys};
    pub use crate::telemetry::{log, metrics, spans};
}

#[rustfmt::skip]
pub(crate) mod auth {
    #[doc(hidden)] #[deprecated = "use `Authenticator`"] pub type Guard = crate::auth::Authenticator;
}

#[rustfmt::skip]
pub(crate) mod driver {
    #[doc(hidden)] pub use crate::host::{clock, queue};
}

pub(crate) mod event_loop;

#[rustfmt::skip]
pub(crate) mod http {
    #[doc(hidden)] pub use crate::http::ListenerKind as Surface;
    #[doc(hidden)] #[deprecated = "use `HttpEndpoints`"] pub type Pages = crate::http::HttpEndpoints;
}

#[rustfmt::skip]
pub(crate) mod io {
    #[doc(hidden)] #[deprecated = "use `IoThreadSender`"] pub type Entry = crate::io::IoThreadSender;
    #[doc(hidden)] #[deprecated = "use `IoThread`"] pub type IoCore = crate::io::IoThread;
    #[doc(hidden)] #[deprecated = "use `LoopParts`"] pub type CoreParts = LoopParts;
    #[doc(hidden)] pub use super::event_loop::{LoopParts, mailbox};
}

#[rustfmt::skip]
pub(crate) mod io_handshakes {
    #[doc(hidden)] #[deprecated = "use `ListenerTls`"] pub type Gate = crate::io::handshakes::ListenerTls;
}

#[rustfmt::skip]
pub(crate) mod log_lines {
    use quorate_core::types::{ClusterId, MemberId};

    use crate::config::Config;
    use crate::telemetry::log::lines;

    #[doc(hidden)] pub fn starting(config: &Config, member_initialized: bool) { lines::starting_server(&config.into(), member_initialized) }
    #[doc(hidden)] pub fn data_directory(config: &Config, member_initialized: bool) { lines::found_data_directory(&config.into(), member_initialized) }
    #[doc(hidden)] pub fn published(member: MemberId, cluster: ClusterId, config: &Config) { lines::published_member(member, cluster, &config.into()) }
    #[doc(hidden)] pub fn now_serving(member: MemberId, config: &Config) { lines::now_serving_urls(member, &config.into()) }
    #[doc(hidden)] pub fn closing(config: &Config) { lines::closing_server(&config.into()) }
    #[doc(hidden)] pub fn closed(config: &Config) { lines::closed_server(&config.into()) }
    #[doc(hidden)] pub fn slow_unary(path: &str, took: std::time::Duration, code: i32) {
        tracing::warn!("time spent" = crate::config::duration_text(took), "response type" = path, code, "request stats");
    }
}

#[rustfmt::skip]
pub(crate) mod metrics {
    #[doc(hidden)] #[deprecated = "use `ThreadMetrics`"] pub type CoreMetrics = crate::telemetry::metrics::ThreadMetrics;
}

#[rustfmt::skip]
pub(crate) mod spans {
    #[doc(hidden)] #[deprecated = "use `TraceContext`"] pub type Inside = crate::telemetry::spans::TraceContext;
    #[doc(hidden)] pub use crate::telemetry::spans::StreamedRange as Streamed;
    #[doc(hidden)] #[deprecated = "use `CallTracer`"] pub type Spans = crate::telemetry::spans::CallTracer;
}

#[rustfmt::skip]
pub(crate) mod state {
    #[doc(hidden)] #[deprecated = "use `CheckpointInfo`"] pub type ImageFacts = crate::state::CheckpointInfo;
}

#[rustfmt::skip]
pub(crate) mod vitals {
    #[doc(hidden)] #[deprecated = "use `CpuWaits`"] pub type Waits = crate::vitals::CpuWaits;
    #[doc(hidden)] #[deprecated = "use `STARTUP_STALL_TIMEOUT`"] pub const PATIENCE: std::time::Duration = crate::vitals::STARTUP_STALL_TIMEOUT;
    #[doc(hidden)] #[deprecated = "use `StartupProgress`"] pub type Start = crate::vitals::StartupProgress;
    #[doc(hidden)] #[deprecated = "use `SyncLatency`"] pub type Syncs = crate::vitals::SyncLatency;
}

#[rustfmt::skip]
impl crate::auth::Authenticator {
    #[doc(hidden)] pub fn new(config: &crate::config::Config, rules: quorate_core::auth::AuthView, clock: crate::host::clock::Clock) -> Result<Self, crate::auth::AuthOptionsError> { Self::for_member(&config.into(), rules, clock) }
}

#[rustfmt::skip]
impl crate::disk::MmapDisk {
    #[doc(hidden)] #[deprecated = "use `with_activity`"] pub fn noting(self, activity: crate::vitals::Activity) -> Self { self.with_activity(activity) }
}

#[rustfmt::skip]
impl crate::http::HttpEndpoints {
    #[doc(hidden)] pub fn new(config: &crate::config::Config, metrics: std::sync::Arc<crate::telemetry::metrics::Metrics>, arguments: Vec<String>) -> Self { Self::for_member(&config.into(), metrics, arguments) }
    #[doc(hidden)] #[deprecated = "use `handle`"] pub async fn answer<B>(&self, listener: crate::http::ListenerKind, request: &::http::Request<B>, member: &impl crate::http::Member) -> quorate_daemon::http_endpoints::HttpResponse { self.handle(listener, request, member).await }
}

#[rustfmt::skip]
impl crate::telemetry::metrics::BackupMetrics {
    #[doc(hidden)] #[deprecated = "use `oldest_pending_write`"] pub fn behind(&self) -> Option<std::time::Instant> { self.oldest_pending_write() }
    #[doc(hidden)] #[deprecated = "use `set_oldest_pending_write`"] pub fn set_behind(&self, since: Option<std::time::Instant>) { self.set_oldest_pending_write(since) }
}

#[rustfmt::skip]
impl crate::telemetry::metrics::Client {
    #[doc(hidden)] #[deprecated = "use `anonymous`"] pub fn at(address: &str, agent: &str) -> Self { Self::anonymous(address, agent) }
}

#[rustfmt::skip]
impl crate::telemetry::metrics::Metrics {
    #[doc(hidden)] #[deprecated = "use `thread`"] pub fn core(&self) -> &crate::telemetry::metrics::ThreadMetrics { self.thread() }
    #[doc(hidden)] #[deprecated = "use `record_health_check`"] pub fn health_checked(&self, kind: &'static str, name: &'static str, succeeded: bool) { self.record_health_check(kind, name, succeeded) }
}

#[rustfmt::skip]
impl crate::telemetry::metrics::ThreadMetrics {
    #[doc(hidden)] #[deprecated = "use `record_watch_response`"] pub fn watch_answered(&self, events: usize, is_control: bool, latency: std::time::Duration) { self.record_watch_response(events, is_control, latency) }
}

#[rustfmt::skip]
impl crate::state::ServerState {
    #[doc(hidden)] #[deprecated = "use `checkpoint`"] pub fn image(&self) -> crate::state::CheckpointInfo { self.checkpoint() }
}

#[rustfmt::skip]
impl crate::vitals::cpu::Usage {
    #[doc(hidden)] #[deprecated = "use `wait_ratio`"] pub fn waiting(self) -> f64 { self.wait_ratio() }
}

#[rustfmt::skip]
impl crate::vitals::Activity {
    #[doc(hidden)] #[deprecated = "use `record`"] pub fn note(&self) { self.record() }
}

#[rustfmt::skip]
impl crate::vitals::Phase {
    #[doc(hidden)] #[deprecated = "use `description`"] pub fn words(self) -> &'static str { self.description() }
}

#[rustfmt::skip]
impl crate::vitals::StartupProgress {
    #[doc(hidden)] #[deprecated = "use `phase_durations`"] pub fn phases_took(&self) -> Vec<(crate::vitals::Phase, std::time::Duration)> { self.phase_durations() }
    #[doc(hidden)] #[deprecated = "use `current_phase`"] pub fn present(&self, now: std::time::Duration) -> Option<(crate::vitals::Phase, std::time::Duration)> { self.current_phase(now) }
}

// These types were released with these auto traits, which their private fields no longer imply.
impl std::panic::UnwindSafe for crate::config::LoggedFlags {}
impl std::panic::RefUnwindSafe for crate::config::LoggedFlags {}
impl std::panic::UnwindSafe for crate::config::Config {}
impl std::panic::RefUnwindSafe for crate::config::Config {}
impl std::panic::UnwindSafe for crate::http::HttpEndpoints {}
impl std::panic::RefUnwindSafe for crate::http::HttpEndpoints {}
