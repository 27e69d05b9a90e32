//! Slows a long background job down while it competes with the member's writes for a CPU.
//!
//! The kernel gives a checkpoint as much CPU time as a thread that serves clients. A lower priority
//! would let other processes starve the job (see `host::priority`), so the job pauses instead.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::primitives::types::Revision;

use super::ServerState;
use crate::vitals::cpu::{ThreadStatistics, Usage};

/// The progress between two pauses. It takes about a millisecond of CPU time.
const STEP_BYTES: u64 = 1 << 20;

/// A pause is this many times as long as the step has waited for a CPU. It is at most this many
/// times as long as the step has run, so a job keeps about a tenth of a core.
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A pause is at most this long for each write since the previous one. A member with few writes gains
/// little from pauses, because other processes are then what it competes with.
const PAUSE_PER_WRITE: Duration = Duration::from_micros(500);

/// A job pauses only while it is this many times as fast as the store grows. Until it ends, it holds
/// back compactions and WAL purges, so its pauses cost at most this fraction of its size in space.
const LEAD_FACTOR: u64 = 4;
/// Growth beyond this is forgotten, so that an earlier burst of writes does not end the pauses.
const ARREARS_BYTES_MAX: u64 = 16 * STEP_BYTES;

/// The pauses of one job, which must stay on one thread.
#[derive(Debug)]
pub(crate) struct Throttle {
    state: Arc<ServerState>,
    /// Opened after the first step, because most jobs are shorter.
    statistics: Option<ThreadStatistics>,
    /// The progress since the last step ended.
    done_bytes: u64,
    policy: Policy,
}

impl Throttle {
    pub(crate) fn new(state: Arc<ServerState>) -> Self {
        Self {
            state,
            statistics: None,
            done_bytes: 0,
            policy: Policy::default(),
        }
    }

    /// Records that the job has processed `bytes`, and blocks the thread for any pause that is due.
    pub(crate) fn wait_after(&mut self, bytes: u64) {
        if let Some(pause) = self.pause_after(bytes) {
            std::thread::sleep(pause);
        }
    }

    /// Like [`Self::wait_after`], but leaves the pause to the caller. Without scheduler statistics,
    /// as under madsim, there is none.
    pub(crate) fn pause_after(&mut self, bytes: u64) -> Option<Duration> {
        self.done_bytes += bytes;
        if self.done_bytes < STEP_BYTES {
            return None;
        }
        let done_bytes = std::mem::take(&mut self.done_bytes);
        self.statistics = self.statistics.take().or_else(ThreadStatistics::open);
        let sample = Sample {
            usage: self.statistics.as_ref()?.read()?,
            revision: self.state.view.revision(),
            store_bytes: self.state.size_bytes(),
            is_urgent: self.state.is_short_of_room()
                || self.state.is_checkpoint_awaited.load(Ordering::Relaxed),
        };
        self.policy.pause_after(done_bytes, sample)
    }
}

/// The state of the job's thread and of the store at the end of a step.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    usage: Usage,
    revision: Revision,
    store_bytes: u64,
    /// Whether the member is short of room, or a checkpoint is awaited.
    is_urgent: bool,
}

#[derive(Debug, Default)]
struct Policy {
    last: Option<Sample>,
    /// The progress that the job must make before its next pause; see [`LEAD_FACTOR`].
    arrears_bytes: u64,
}

impl Policy {
    fn pause_after(&mut self, done_bytes: u64, now: Sample) -> Option<Duration> {
        let last = self.last.replace(now)?;
        let growth = now.store_bytes.saturating_sub(last.store_bytes);
        let owed = self.arrears_bytes + growth * LEAD_FACTOR;
        self.arrears_bytes = owed.saturating_sub(done_bytes).min(ARREARS_BYTES_MAX);
        let Usage { ran, waited } = now.usage.since(last.usage);
        let writes = u32::try_from(now.revision.0 - last.revision.0).unwrap_or(0);
        let pause_max = PAUSE_MAX.min(PAUSE_PER_WRITE * writes);
        let pause = pause_max.min(waited.min(ran) * PAUSE_FACTOR);
        let can_wait = self.arrears_bytes == 0 && !now.is_urgent;
        (can_wait && !pause.is_zero()).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Runs 1,000 steps that each run for a millisecond and wait for `waited`. The store grows by
    /// `bytes_per_millisecond`, in writes of 100 bytes. Returns the total pause and growth.
    fn run(waited: Duration, bytes_per_millisecond: u64) -> (Duration, u64) {
        let (mut policy, mut sample) = (Policy::default(), Sample::default());
        let (mut paused, mut pause) = (Duration::ZERO, Duration::ZERO);
        policy.pause_after(STEP_BYTES, sample);
        for _ in 0..1000 {
            let elapsed = pause + MILLISECOND + waited;
            sample.usage.ran += MILLISECOND;
            sample.usage.waited += waited;
            sample.store_bytes += bytes_per_millisecond * elapsed.as_micros() as u64 / 1000;
            sample.revision = Revision(sample.store_bytes.cast_signed() / 100);
            pause = policy.pause_after(STEP_BYTES, sample).unwrap_or_default();
            paused += pause;
        }
        (paused, sample.store_bytes)
    }

    #[test]
    fn job_runs_at_full_speed_with_a_free_core_or_without_writes() {
        assert_eq!(run(Duration::ZERO, 1000).0, Duration::ZERO);
        assert_eq!(run(MILLISECOND, 0).0, Duration::ZERO);
    }

    #[test]
    fn two_hundred_writes_per_second_hardly_slow_the_job() {
        let (paused, _) = run(MILLISECOND, 20);
        assert!(paused < Duration::from_millis(250), "{paused:?}");
    }

    #[test]
    fn urgent_job_does_not_pause() {
        for is_urgent in [false, true] {
            let mut policy = Policy::default();
            policy.pause_after(STEP_BYTES, Sample::default());
            let (ran, waited) = (MILLISECOND, MILLISECOND);
            let sample = Sample {
                usage: Usage { ran, waited },
                revision: Revision(1),
                store_bytes: 0,
                is_urgent,
            };
            let pause = policy.pause_after(STEP_BYTES, sample);
            assert_eq!(pause.is_none(), is_urgent);
        }
    }

    #[test]
    fn pauses_grow_with_the_wait_for_a_cpu_up_to_a_limit() {
        assert_eq!(run(MILLISECOND / 4, 1000).0, Duration::from_secs(2));
        assert_eq!(run(MILLISECOND, 1000).0, Duration::from_secs(8));
        assert_eq!(run(MILLISECOND * 20, 1000).0, Duration::from_secs(8));
    }

    #[test]
    fn pauses_let_the_store_grow_by_only_a_quarter_of_the_job() {
        let (paused, growth) = run(MILLISECOND, 60_000);
        assert!(paused > Duration::from_secs(1), "{paused:?}");
        assert!(growth <= 1002 * STEP_BYTES / 4, "{growth}");
        assert_eq!(run(MILLISECOND, 200_000).0, Duration::ZERO);
    }
}
