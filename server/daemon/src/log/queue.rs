//! Gives each log output its own bounded queue and its own writer thread.
//!
//! Logging never waits for an output, and a stalled output does not affect the others. A line is
//! dropped if the queue is full or the write fails. The number of dropped lines is logged when the
//! output recovers. As an exception, a line with level `fatal` is queued even if the queue is full:
//! it evicts the oldest lines.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::line::{self, Line};

/// The size limit of each queue, in bytes. A queue of this size can absorb a burst of log lines. It
/// can also buffer minutes of normal logging while a log collector restarts.
const BYTES_MAX: usize = 2 << 20;

/// The maximum number of queued lines. The capacity is preallocated, so the queue never allocates
/// under its lock.
const LINES_MAX: usize = 8192;

/// The minimum interval between warnings about dropped lines. The interval does not apply once the
/// queue is empty: a pending warning is then written immediately.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Returns the number of log lines that this process has dropped, summed over its outputs.
pub fn dropped_lines() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// A bounded queue of lines waiting to be written to one output.
pub(super) struct Queue {
    console: bool,
    state: Mutex<State>,
    /// Signaled when a line arrives or the queue is closed.
    has_work: Condvar,
    /// Signaled when the writer thread has nothing left to write.
    is_idle: Condvar,
}

struct State {
    lines: VecDeque<Line>,
    bytes: usize,
    is_writing: bool,
    is_closed: bool,
    /// The number of log lines that were dropped and have not yet been reported in this queue's log
    /// output.
    unreported: u64,
    /// An empty line, preallocated so that [`Queue::push_out_of_memory`] does not have to allocate.
    spare: Option<Line>,
}

impl Queue {
    /// Starts a thread that passes each queued line to `write`.
    pub(super) fn start(
        console: bool,
        write: impl FnMut(&Line) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self {
            console,
            state: Mutex::new(State {
                lines: VecDeque::with_capacity(LINES_MAX),
                bytes: 0,
                is_writing: false,
                is_closed: false,
                unreported: 0,
                spare: Some(line::spare()),
            }),
            has_work: Condvar::new(),
            is_idle: Condvar::new(),
        });
        let writer = Arc::clone(&queue);
        let thread = std::thread::Builder::new().name("log-output".to_owned());
        thread.spawn(move || writer.run(write))?;
        Ok(queue)
    }

    pub(super) fn push(&self, line: Line) {
        let mut state = self.lock();
        while !state.fits(&line) {
            state.count_dropped(1);
            if !line.is_fatal() {
                return;
            }
            state.pop();
        }
        state.bytes += line.text.len();
        state.lines.push_back(line);
        drop(state);
        self.has_work.notify_one();
    }

    /// Queues the fatal "out of memory" log line. Uses a preallocated buffer, because an allocation
    /// has just failed.
    pub(super) fn push_out_of_memory(&self) {
        let spare = self.lock().spare.take();
        if let Some(spare) = spare {
            self.push(line::out_of_memory(spare, self.console));
        }
    }

    /// Waits until every queued line was written or `deadline` has passed.
    pub(super) fn wait_until_written(&self, deadline: Instant) {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let is_busy = |state: &mut State| state.is_writing || !state.lines.is_empty();
        drop(
            self.is_idle
                .wait_timeout_while(self.lock(), timeout, is_busy),
        );
    }

    /// If a fatal line is queued, drops all non-fatal lines so that a slow output writes the fatal
    /// line next. Returns whether a fatal line is queued.
    pub(super) fn skip_to_fatal(&self) -> bool {
        let mut state = self.lock();
        if !state.lines.iter().any(Line::is_fatal) {
            return false;
        }
        let before = state.lines.len();
        state.lines.retain(Line::is_fatal);
        state.bytes = state.lines.iter().map(|line| line.text.len()).sum();
        let dropped = before - state.lines.len();
        state.count_dropped(dropped as u64);
        true
    }

    /// Lets the writer thread exit once the queue is empty.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.has_work.notify_one();
    }

    fn run(&self, mut write: impl FnMut(&Line) -> io::Result<()>) {
        let mut last_report = Instant::now();
        while let Some(line) = self.next() {
            if write(&line).is_err() {
                self.lock().count_dropped(1);
                continue;
            }
            let state = self.lock();
            let (count, is_drained) = (state.unreported, state.lines.is_empty());
            drop(state);
            if count > 0 && (is_drained || last_report.elapsed() >= REPORT_INTERVAL) {
                last_report = Instant::now();
                if write(&line::dropped(count, self.console)).is_ok() {
                    self.lock().unreported -= count;
                }
            }
        }
    }

    /// Waits for a line. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<Line> {
        let mut state = self.lock();
        while state.lines.is_empty() {
            state.is_writing = false;
            self.is_idle.notify_all();
            if state.is_closed {
                return None;
            }
            state = self
                .has_work
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
        state.is_writing = true;
        state.pop()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns whether `line` fits within the queue's limits. An empty queue accepts a line of any
    /// length.
    fn fits(&self, line: &Line) -> bool {
        self.lines.is_empty()
            || (self.lines.len() < LINES_MAX && self.bytes + line.text.len() <= BYTES_MAX)
    }

    fn pop(&mut self) -> Option<Line> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.text.len();
        Some(line)
    }

    fn count_dropped(&mut self, count: u64) {
        self.unreported += count;
        DROPPED.fetch_add(count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    fn line(level: &'static str, text: &str) -> Line {
        Line {
            text: text.to_owned(),
            level,
            caller: String::new(),
        }
    }

    /// Returns a queue whose writer thread is blocked in its first write, a sender that unblocks
    /// the thread when dropped, and a receiver of the written lines.
    fn stalled() -> (Arc<Queue>, Sender<()>, Receiver<String>) {
        let (resume, resumed) = channel::<()>();
        let (output, written) = channel();
        let queue = Queue::start(false, move |line| {
            output.send(line.text.clone()).unwrap();
            let _ = resumed.recv();
            Ok(())
        });
        let queue = queue.unwrap();
        queue.push(line("info", "first"));
        assert_eq!(written.recv().unwrap(), "first");
        (queue, resume, written)
    }

    /// Closes the queue, and returns the written lines and the total number of dropped lines. The
    /// returned lines exclude the queue's own `dropped-lines` reports.
    fn finish(queue: &Queue, written: &Receiver<String>) -> (Vec<String>, u64) {
        queue.close();
        let (reports, lines): (Vec<_>, Vec<_>) = written
            .iter()
            .partition(|text| text.contains("dropped-lines"));
        let count = |text: &String| {
            let report: serde_json::Value = serde_json::from_str(text).unwrap();
            report["dropped-lines"].as_u64().unwrap()
        };
        (lines, reports.iter().map(count).sum())
    }

    #[test]
    fn a_stalled_output_drops_excess_lines_and_reports_them_when_it_resumes() {
        for (length, capacity) in [(1, LINES_MAX), (BYTES_MAX / 4, 4)] {
            let (queue, resume, written) = stalled();
            let before = dropped_lines();
            for _ in 0..capacity + 7 {
                queue.push(line("info", &"x".repeat(length)));
            }
            queue.wait_until_written(Instant::now());
            assert!(dropped_lines() >= before + 7);
            drop(resume);
            let (lines, dropped) = finish(&queue, &written);
            assert_eq!((lines.len(), dropped), (capacity, 7));
        }
    }

    #[test]
    fn a_fatal_line_enters_a_full_queue_and_can_skip_the_backlog() {
        let (queue, resume, written) = stalled();
        for _ in 0..LINES_MAX {
            queue.push(line("info", "x"));
        }
        assert!(!queue.skip_to_fatal());
        queue.push(line("fatal", "last"));
        assert!(queue.skip_to_fatal());
        drop(resume);
        let expected = (vec!["last".to_owned()], LINES_MAX as u64);
        assert_eq!(finish(&queue, &written), expected);
    }

    #[test]
    fn lines_that_fail_to_be_written_are_reported_after_the_next_success() {
        let (output, written) = channel();
        let queue = Queue::start(false, move |line| match line.text.as_str() {
            "fails" => Err(io::ErrorKind::StorageFull.into()),
            text => output.send(text.to_owned()).map_err(io::Error::other),
        });
        let queue = queue.unwrap();
        for text in ["fails", "fails", "works"] {
            queue.push(line("info", text));
        }
        assert_eq!(finish(&queue, &written), (vec!["works".to_owned()], 2));
    }

    #[test]
    fn the_out_of_memory_line_is_json_and_fits_its_preallocated_buffer() {
        let spare = line::spare();
        let capacity = spare.text.capacity();
        let line = line::out_of_memory(spare, false);
        assert_eq!(line.text.capacity(), capacity);
        let parsed: serde_json::Value = serde_json::from_str(&line.text).unwrap();
        assert_eq!(parsed["level"], "fatal");
    }
}
