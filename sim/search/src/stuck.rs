//! Detects a run or a simulated event that never ends, and an event that keeps allocating memory.
//!
//! Event budgets cannot stop such an event, because they are checked between events. Each run
//! therefore has a [`Heartbeat`], which a [`StuckDetector`] on another thread observes. The detector
//! never influences a run.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use crate::cpu_timer::CpuTimer;

/// The value of [`Thread::event`] between runs.
const IDLE: u64 = u64::MAX;

/// The threads that have started a run since the detector last looked, or `None` without one.
static NEW_THREADS: Mutex<Option<Vec<Weak<Thread>>>> = Mutex::new(None);

thread_local! {
    static THREAD: RefCell<Option<Arc<Thread>>> = const { RefCell::new(None) };
}

struct Thread {
    timer: CpuTimer,
    seed: AtomicU64,
    event: AtomicU64,
    /// The number of events that the thread has started, in all of its runs.
    beats: AtomicU64,
    /// The current job, and the thread's CPU time at its start.
    job: Mutex<Option<(Job, Duration)>>,
}

/// A run that a user can reproduce by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// A description, such as "seed 3 of the random suite".
    pub name: String,
    /// The command that reproduces the run.
    pub command: String,
    /// The CPU time after which the whole run counts as stuck.
    pub cpu_time_max: Duration,
}

/// Publishes the progress of the current thread's run until it is dropped.
pub struct Heartbeat(Option<Arc<Thread>>);

/// Observes all runs of the process. Create only one.
pub struct StuckDetector {
    cpu_time_max: Duration,
    bytes_max: u64,
    threads: Vec<(Weak<Thread>, Option<Mark>)>,
}

/// The counters at the time when the detector first saw a thread's current event.
#[derive(Clone, Copy)]
struct Mark {
    beats: u64,
    cpu_time: Duration,
    resident_bytes: u64,
}

/// The current event of a run that has exceeded a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stuck {
    /// The seed of the run.
    pub seed: u64,
    /// The number of events that came before it.
    pub event: u64,
    /// The CPU time that it has used.
    pub cpu_time: Duration,
    /// The growth of the process's memory in that time.
    pub bytes: u64,
    /// The job that the run belongs to, if any, and the CPU time that the job has used.
    pub job: Option<(Job, Duration)>,
}

fn new_threads() -> MutexGuard<'static, Option<Vec<Weak<Thread>>>> {
    NEW_THREADS.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Thread {
    fn job(&self) -> MutexGuard<'_, Option<(Job, Duration)>> {
        self.job.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Job {
    /// Calls `run` as this job.
    pub fn run<T>(self, run: impl FnOnce() -> T) -> T {
        let Some(thread) = Heartbeat::start(0).0.take() else {
            return run();
        };
        *thread.job() = Some((self, thread.timer.elapsed()));
        let result = run();
        *thread.job() = None;
        result
    }
}

impl Heartbeat {
    /// Starts a run of `seed`. This does nothing unless the process has a [`StuckDetector`].
    pub fn start(seed: u64) -> Self {
        let thread = THREAD.with_borrow_mut(|thread| {
            if thread.is_none()
                && let Some(threads) = new_threads().as_mut()
            {
                let new = thread.insert(Arc::new(Thread {
                    timer: CpuTimer::start(),
                    seed: AtomicU64::new(seed),
                    event: AtomicU64::new(IDLE),
                    beats: AtomicU64::new(0),
                    job: Mutex::default(),
                }));
                threads.push(Arc::downgrade(new));
            }
            thread.clone()
        });
        Self(thread.inspect(|it| it.seed.store(seed, Relaxed)))
    }

    /// Notes that `events` have finished, and that the next one starts.
    pub fn beat(&self, events: u64) {
        if let Some(thread) = &self.0 {
            thread.beats.store(thread.beats.load(Relaxed) + 1, Relaxed);
            thread.event.store(events, Relaxed);
        }
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        self.beat(IDLE);
    }
}

impl StuckDetector {
    /// Creates a detector for events that use more than `cpu_time_max`, or during which the process
    /// grows by more than `bytes_max`.
    pub fn new(cpu_time_max: Duration, bytes_max: u64) -> Self {
        new_threads().get_or_insert_default();
        Self {
            cpu_time_max,
            bytes_max,
            threads: Vec::new(),
        }
    }

    /// Returns an event that has exceeded a limit since an earlier call. Call this regularly.
    pub fn poll(&mut self) -> Option<Stuck> {
        self.poll_with(resident_bytes())
    }

    fn poll_with(&mut self, resident_bytes: u64) -> Option<Stuck> {
        let new = new_threads().replace(Vec::new()).unwrap_or_default();
        self.threads.extend(new.into_iter().map(|it| (it, None)));
        self.threads.retain(|(thread, _)| thread.strong_count() > 0);
        let stuck = self.threads.iter_mut().filter_map(|(thread, mark)| {
            let thread = thread.upgrade()?;
            let (cpu_time, event) = (thread.timer.elapsed(), thread.event.load(Relaxed));
            let beats = thread.beats.load(Relaxed);
            mark.take_if(|it| it.beats != beats || event == IDLE);
            let since = mark.get_or_insert(Mark {
                beats,
                cpu_time,
                resident_bytes,
            });
            let job = thread
                .job()
                .clone()
                .map(|(job, start)| (job, cpu_time.saturating_sub(start)));
            let is_late = job
                .as_ref()
                .is_some_and(|(job, used)| *used > job.cpu_time_max);
            let stuck = Stuck {
                job,
                seed: thread.seed.load(Relaxed),
                event,
                cpu_time: cpu_time.saturating_sub(since.cpu_time),
                bytes: resident_bytes.saturating_sub(since.resident_bytes),
            };
            (is_late || stuck.cpu_time > self.cpu_time_max || stuck.bytes > self.bytes_max)
                .then_some(stuck)
        });
        // Memory is shared, so the event that has run longest is the likely cause.
        stuck.max_by_key(|it| it.cpu_time)
    }
}

/// Returns the process's resident memory, or 0 if `/proc` is unavailable.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = status.lines().find_map(|it| it.strip_prefix("VmRSS:"));
    let kilobytes = field.and_then(|it| it.split_whitespace().next()?.parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_event_or_a_job_that_does_not_end_is_reported() {
        let limit = Duration::from_millis(20);
        let mut detector = StuckDetector::new(limit, 1_000);
        let spin = || {
            let timer = CpuTimer::start();
            while timer.elapsed() <= 2 * limit {}
        };
        let heartbeat = Heartbeat::start(244);
        for events in 0..3 {
            heartbeat.beat(events);
            assert_eq!(detector.poll_with(events * 5_000), None);
            spin();
        }
        let stuck = detector.poll_with(10_000).unwrap();
        assert_eq!((stuck.seed, stuck.event, stuck.bytes), (244, 2, 0));

        detector.cpu_time_max = Duration::MAX;
        assert_eq!(detector.poll_with(11_000), None);
        assert_eq!(detector.poll_with(11_001).map(|it| it.bytes), Some(1_001));
        drop(heartbeat);
        assert_eq!(
            [detector.poll_with(0), detector.poll_with(9_000)],
            [None, None]
        );

        let job = Job {
            name: "slow".to_owned(),
            command: String::new(),
            cpu_time_max: limit,
        };
        let stuck = job.clone().run(|| {
            spin();
            detector.poll_with(0)
        });
        assert_eq!(stuck.unwrap().job.unwrap().0, job);
        assert_eq!(detector.poll_with(0), None);
    }
}
