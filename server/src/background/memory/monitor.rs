//! Samples memory usage, and tells the node how close the member is to a limit.
//!
//! When memory is low, the value cache shrinks first. The node then checkpoints, so that the newest
//! values can be evicted too. If that is not enough, it rejects writes and raises the NOSPACE
//! alarm.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_core::protocol::interface::{Input, MemoryPressure};
use tracing::info;

use super::limits::Limits;
use super::policy::{Policy, Sample};
use crate::host::priority::ThreadPriority;
use crate::host::queue::Queue;
use crate::host::{self, allocator};
use crate::state::ServerState;

/// Under memory pressure, the member tells the allocator at this interval to return free memory to
/// the kernel.
const RELEASE_INTERVAL: Duration = Duration::from_millis(500);

/// Checks memory usage once before returning, and then keeps monitoring it in the background until
/// the result is dropped. `inbox` is the consensus thread's queue.
pub(crate) fn start(
    state: &Arc<ServerState>,
    inbox: Arc<Queue<Input>>,
) -> io::Result<host::Periodic> {
    let mut sampler = Sampler {
        limits: host::MEASURES_PROCESS.then(Limits::new),
        policy: Policy::default(),
        last_release: Instant::now(),
        inbox,
    };
    let state = Arc::clone(state);
    let mut step = move || sampler.step(&state);
    host::start_periodic("memory", ThreadPriority::Normal, step(), step)
}

struct Sampler {
    /// `None` for a simulated member.
    limits: Option<Limits>,
    policy: Policy,
    last_release: Instant,
    inbox: Arc<Queue<Input>>,
}

impl Sampler {
    /// Samples memory usage and publishes the pressure. Returns the time until the next sample.
    fn step(&mut self, state: &ServerState) -> Duration {
        let before = self.policy.pressure();
        if before != MemoryPressure::None && self.last_release.elapsed() >= RELEASE_INTERVAL {
            self.last_release = Instant::now();
            allocator::release_free_memory();
        }
        let data_bytes = state.size_bytes();
        let values = state.view.value_usage();
        let cached_bytes = values.cached_bytes() as u64;
        let value_bytes = cached_bytes + values.file_backed_bytes() as u64;
        let rows = state.view.row_count().max(1) as u64;
        let (keys, key_bytes) = (
            state.key_count().unwrap_or(0),
            data_bytes.saturating_sub(value_bytes) / rows,
        );
        let sample = match &self.limits {
            Some(limits) => limits.sample(data_bytes, keys, key_bytes),
            None => simulated_sample(data_bytes.saturating_sub(value_bytes), cached_bytes),
        };
        let sample = sample.map(|it| Sample { cached_bytes, ..it });
        let sample = Sample::tightest(sample.into_iter().chain(Sample::of_store(data_bytes)));
        let interval = self.policy.observe(sample, data_bytes);
        let pressure = self.policy.pressure();
        let (used, threshold) = sample.map_or((0, 0), |it| (it.used_bytes, it.threshold_bytes()));
        let memory = &state.vitals.memory;
        memory.set_cache_space(sample.map_or(0, |it| it.cache_space_bytes(cached_bytes)));
        memory.set(used, threshold, pressure == MemoryPressure::Exhausted);
        if pressure != before {
            self.inbox.push(Input::MemoryMeasured(pressure));
        }
        if let Some(sample) = sample.filter(|_| pressure != before) {
            info!(
                ?pressure,
                limit = sample.source,
                "limit-bytes" = sample.limit_bytes,
                "overhead-bytes" = sample.overhead_bytes,
                "used-bytes" = sample.used_bytes,
                "cached-bytes" = cached_bytes,
                "threshold-bytes" = sample.threshold_bytes(),
                "memory pressure has changed"
            );
        }
        interval
    }
}

/// Simulated members share one heap, so only the data of each counts toward its limit.
fn simulated_sample(pinned_bytes: u64, cached_bytes: u64) -> Option<Sample> {
    Some(Sample {
        source: "simulation",
        limit_bytes: host::simulated_memory_limit(pinned_bytes)?,
        overhead_bytes: 0,
        used_bytes: pinned_bytes + cached_bytes,
        cached_bytes,
    })
}
