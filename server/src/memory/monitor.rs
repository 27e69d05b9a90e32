//! Rejects writes before the member reaches a memory limit.
//!
//! A thread samples memory usage. When memory is low, the value cache shrinks first. If that is not
//! enough, this member rejects writes. Sampling never waits for consensus.
//!
//! A separate task raises the NOSPACE alarm, which also stops writes that arrive through other
//! members. The task clears the alarm once memory has been freed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use quorate_core::request::fits_quota;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::limits::Limits;
use super::policy::{Action, Alarm, Policy, Sample};
use crate::allocator;
use crate::event_loop::EventLoop;
use crate::gauges::key_count;
use crate::host;
use crate::priority::ThreadPriority;
use crate::services::set_no_space_alarm;
use crate::state::ServerState;

/// The path of a marker file in the data directory. The file exists while the NOSPACE alarm is
/// raised because of low memory. The alarm survives a restart but does not record its cause, so the
/// member needs this file to recognize the cause.
const MARKER: &str = "member/memory-alarm";

/// The delay before the member proposes the NOSPACE alarm again. It does so if the previous
/// proposal failed, or if an operator disarmed the alarm while free memory is still low.
const ALARM_INTERVAL: Duration = Duration::from_millis(200);

/// While the member is rejecting writes for lack of memory, it tells the allocator at this interval
/// to return free memory to the kernel.
const RELEASE_INTERVAL: Duration = Duration::from_millis(500);

/// Checks memory usage once before returning, and then keeps monitoring it in the background until
/// the result is dropped.
pub(crate) fn start(event_loop: &EventLoop, data_dir: &Path) -> io::Result<host::Periodic> {
    let changed = Arc::new(Notify::new());
    let mut sampler = Sampler {
        limits: Limits::new(),
        policy: Policy::default(),
        last_release: Instant::now(),
        changed: Arc::clone(&changed),
    };
    let state = Arc::clone(event_loop.state());
    let mut step = move || sampler.step(&state);
    let thread = host::start_periodic("memory", ThreadPriority::Normal, step(), step)?;
    host::spawn(maintain_alarm(
        event_loop.clone(),
        data_dir.join(MARKER),
        changed,
    ));
    Ok(thread)
}

struct Sampler {
    limits: Limits,
    policy: Policy,
    last_release: Instant,
    changed: Arc<Notify>,
}

impl Sampler {
    /// Samples memory usage and publishes whether writes must be rejected. Returns the time until
    /// the next sample.
    fn step(&mut self, state: &ServerState) -> Duration {
        let was_full = self.policy.is_full();
        if was_full && self.last_release.elapsed() >= RELEASE_INTERVAL {
            self.last_release = Instant::now();
            allocator::release_free_memory();
        }
        let data_bytes = state.size_bytes();
        let values = state.view.value_usage();
        let value_bytes = (values.cached_bytes() + values.file_backed_bytes()) as u64;
        let rows = state.view.row_count().max(1) as u64;
        let (keys, key_bytes) = (
            key_count(state).unwrap_or(0),
            data_bytes.saturating_sub(value_bytes) / rows,
        );
        let sample = self.limits.sample(data_bytes, keys, key_bytes);
        let sample = Sample::tightest(sample.into_iter().chain(Sample::of_store(data_bytes)));
        let interval = self.policy.observe(sample, data_bytes);
        let is_full = self.policy.is_full();
        let (used, threshold) = sample.map_or((0, 0), |it| (it.used_bytes, it.threshold_bytes()));
        let cache_space = |it: Sample| it.cache_space_bytes(values.cached_bytes() as u64);
        state
            .metrics
            .vitals
            .memory
            .set_cache_space(sample.map_or(0, cache_space));
        state.metrics.vitals.memory.set(used, threshold, is_full);
        if is_full != was_full {
            log_change(sample.filter(|_| is_full));
            self.changed.notify_one();
        }
        interval
    }
}

fn log_change(exceeded: Option<Sample>) {
    match exceeded {
        Some(sample) => warn!(
            limit = sample.source,
            "limit-bytes" = sample.limit_bytes,
            "overhead-bytes" = sample.overhead_bytes,
            "used-bytes" = sample.used_bytes,
            "threshold-bytes" = sample.threshold_bytes(),
            remedy = "delete keys and compact, or raise the memory limit; writes then resume",
            "memory is near its limit; rejecting writes and raising the NOSPACE alarm"
        ),
        None => info!("memory is available again; accepting writes"),
    }
}

async fn maintain_alarm(event_loop: EventLoop, marker: PathBuf, changed: Arc<Notify>) {
    let state = event_loop.state();
    let own_alarm = pb::AlarmMember {
        member_id: state.member.0,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let mut is_for_memory = marker.exists();
    loop {
        let alarm = Alarm {
            is_memory_full: state.metrics.vitals.memory.is_full(),
            is_over_quota: !fits_quota(state.size_bytes(), 1, state.limits.quota_bytes),
            is_active: state.status().alarms.contains(&own_alarm),
            is_for_memory,
        };
        // After a restart, do not change the alarm until this member has caught up with the Raft
        // log. `is_published` becomes true at that point. Before then, the member might not have
        // applied a NOSPACE alarm that was raised for the storage quota.
        let action = alarm.action().filter(|_| state.status().is_published);
        is_for_memory = match action {
            None => is_for_memory,
            Some(Action::Raise) => {
                set_marker(&marker, true);
                propose(&event_loop, AlarmAction::Activate).await;
                true
            }
            Some(Action::Clear) if !propose(&event_loop, AlarmAction::Deactivate).await => true,
            Some(Action::Clear | Action::LeaveToOperator) => {
                set_marker(&marker, false);
                false
            }
        };
        if is_for_memory || alarm.is_memory_full {
            let _ = timeout(ALARM_INTERVAL, changed.notified()).await;
        } else {
            changed.notified().await;
        }
    }
}

/// Proposes raising or clearing this member's NOSPACE alarm. Returns whether the proposal was
/// applied.
async fn propose(event_loop: &EventLoop, action: AlarmAction) -> bool {
    let result = set_no_space_alarm(event_loop, action).await;
    if let Err(error) = &result {
        debug!(
            ?action,
            error = error.message(),
            "cannot change the NOSPACE alarm; retrying"
        );
    }
    result.is_ok()
}

/// Creates or removes the marker file at `path`. The file exists while the NOSPACE alarm is raised
/// for lack of memory. It is not synced, because losing it in a crash only means that an operator
/// must disarm the alarm manually.
fn set_marker(path: &Path, exists: bool) {
    let result = match exists {
        true => fs::write(path, ""),
        false => fs::remove_file(path),
    };
    if let Err(error) = result {
        warn!(path = %path.display(), %error, "cannot record why the NOSPACE alarm is raised");
    }
}
