//! Non-blocking structured logging in etcd's format, so that existing parsers of etcd's logs keep
//! working.
//!
//! This module provides the global `tracing` subscriber. The calling thread formats each line, and
//! one thread per output writes it. Call [`flush`] before the process exits; fatal lines are
//! flushed automatically. Spans are ignored.
//!
//! ```text
//! {"level":"info","ts":"2026-08-20T15:13:15.123456+0100","caller":"log/lines.rs:42","msg":"…",…}
//! 2026-08-20T15:13:15.123456+0100<tab>info<tab>log/lines.rs:42<tab>…<tab>{"field": …}
//! ```
//!
//! Fields keep their types. If a field is recorded with `?` and its `Debug` output is a valid JSON
//! array, as for a list of strings, the field is written as an array. An error event with the
//! target [`FATAL`] is written with level `fatal`.

pub mod captured;
mod config;
mod journal;
mod line;
mod lines;
mod queue;
mod rotation;
mod sink;
mod whole_lines;

use std::io::{self, Write as _};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{Interest, Subscriber};
use tracing::{Event, Level, Metadata};

pub use self::config::{LogConfig, LogLevel, LogOutput, Rotation};
pub use self::lines::running;
pub use self::queue::dropped_lines;

use self::queue::Queue;
use self::sink::Sink;

/// The `tracing` target for events that report why the process is exiting.
pub const FATAL: &str = "fatal";

/// How long [`flush`] waits for a stalled log output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// If [`flush`] times out while a `fatal` log line is still queued, it drops the other queued
/// lines. It then waits this much longer for the `fatal` line to be written.
const FATAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The line queues of the logger that [`init`] installed, one per log output.
static QUEUES: OnceLock<Vec<Arc<Queue>>> = OnceLock::new();

/// Installs the global logger with the level, format and outputs in `config`.
///
/// # Errors
/// Fails if an output cannot be opened, or if a global subscriber is already installed.
pub fn init(config: &LogConfig) -> Result<(), String> {
    let logger = Logger::open(config)?;
    let queues = logger.queues.clone();
    tracing::subscriber::set_global_default(logger).map_err(|error| error.to_string())?;
    QUEUES.get_or_init(|| queues);
    Ok(())
}

/// Waits until all queued log lines are written, but no more than a few seconds. Does not allocate.
pub fn flush() {
    flush_queues(QUEUES.get().map_or(&[], Vec::as_slice));
}

/// Logs that an allocation failed, and flushes the log. Does not allocate.
pub fn out_of_memory() {
    for queue in QUEUES.get().into_iter().flatten() {
        queue.push_out_of_memory();
    }
    flush();
}

/// Prints `text` to stderr. Call this just before the process exits. Unlike `eprint!`, this
/// function does not hang if stderr is a pipe that nobody reads, and does not panic if the pipe is
/// closed.
pub fn print_last_message(text: String) {
    flush();
    let (done, finished) = mpsc::channel();
    let print = move || done.send(io::stderr().write_all(text.as_bytes()));
    if std::thread::Builder::new().spawn(print).is_ok() {
        let _ = finished.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn flush_queues(queues: &[Arc<Queue>]) {
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    for queue in queues {
        queue.wait_until_written(deadline);
    }
    let mut has_fatal = false;
    for queue in queues {
        has_fatal |= queue.skip_to_fatal();
    }
    if has_fatal {
        for queue in queues {
            queue.wait_until_written(deadline + FATAL_TIMEOUT);
        }
    }
}

/// Installs a logger that writes to stderr, and then logs the command line. The proxies call this
/// function instead of [`init`].
///
/// # Errors
/// Fails if a global subscriber is already installed.
pub fn to_stderr(level: LogLevel, arguments: &[String]) -> Result<(), String> {
    init(&LogConfig {
        level,
        ..LogConfig::default()
    })?;
    running(arguments);
    Ok(())
}

/// The `tracing` subscriber, which formats each event and queues it for every output.
struct Logger {
    /// The most verbose level that is logged for Quorate's own crates.
    level: Level,
    /// Whether only events with the target [`FATAL`] are logged.
    fatal_only: bool,
    console: bool,
    queues: Vec<Arc<Queue>>,
    /// Held while a line is queued, so that all outputs get the lines in the same order.
    push_lock: Mutex<()>,
    /// A channel that receives a copy of each line, for tests. See [`captured`].
    captured: Option<Sender<String>>,
}

impl Logger {
    fn open(config: &LogConfig) -> Result<Self, String> {
        let mut logger = Self::new(config);
        for output in &config.outputs {
            let mut sink = Sink::open(output, config.rotation)?;
            let queue = Queue::start(config.console, move |line| sink.write(line));
            let queue =
                queue.map_err(|error| format!("cannot start a log writer thread: {error}"))?;
            logger.queues.push(queue);
        }
        Ok(logger)
    }

    /// Creates a logger without outputs.
    fn new(config: &LogConfig) -> Self {
        let level = match config.level {
            LogLevel::Debug => Level::DEBUG,
            LogLevel::Info => Level::INFO,
            LogLevel::Warn => Level::WARN,
            LogLevel::Error | LogLevel::Panic | LogLevel::Fatal => Level::ERROR,
        };
        let fatal_only = config.level > LogLevel::Error;
        Self {
            level,
            fatal_only,
            console: config.console,
            queues: Vec::new(),
            push_lock: Mutex::new(()),
            captured: None,
        }
    }

    /// Returns whether to log an event. Events from third-party crates are logged only if they are
    /// warnings or errors, because the debug output of those crates is too verbose.
    fn is_enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        let is_own_crate = target.starts_with("quorate") || target == FATAL;
        let level = if is_own_crate {
            self.level
        } else {
            self.level.min(Level::WARN)
        };
        metadata.is_event() && *metadata.level() <= level && (!self.fatal_only || target == FATAL)
    }
}

impl Drop for Logger {
    fn drop(&mut self) {
        flush_queues(&self.queues);
        for queue in &self.queues {
            queue.close();
        }
    }
}

impl Subscriber for Logger {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.is_enabled(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.is_enabled(metadata)
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(self.level.into())
    }

    fn new_span(&self, _attributes: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let line = line::format(event, &line::timestamp(), self.console);
        let guard = self
            .push_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        for queue in &self.queues {
            queue.push(line.clone());
        }
        drop(guard);
        if line.is_fatal() {
            flush_queues(&self.queues);
        }
        if let Some(captured) = &self.captured {
            let _ = captured.send(line.text);
        }
    }

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}

#[cfg(test)]
mod tests {
    use super::captured::{logged, normalize};
    use super::*;

    /// Dropping `logger` is not enough: `tracing` can hold it on another test's thread.
    fn wait_until_written(logger: &tracing::Dispatch) {
        for queue in &logger.downcast_ref::<Logger>().unwrap().queues {
            queue.wait_until_written(Instant::now() + Duration::from_secs(600));
        }
    }

    #[test]
    fn a_line_is_captured_if_a_thread_without_a_logger_reached_it_first() {
        let log = || tracing::info!("shared");
        let lines = logged(&LogConfig::default(), || {
            std::thread::spawn(log).join().unwrap();
            log();
        });
        assert_eq!(lines.len(), 1);
    }

    #[test]
    fn a_line_has_level_time_caller_message_and_typed_fields_in_order() {
        let urls = vec!["http://a:1".to_owned(), "http://b:1".to_owned()];
        let lines = logged(&LogConfig::default(), || {
            tracing::info!(path = "a\"b\n", count = 3_u64, on = true, ?urls, error = %"no", "hello \"you\"");
            tracing::warn!("plain");
            tracing::error!(target: FATAL, index = -1, ratio = 0.5, "the end");
        });
        let lines: Vec<_> = lines.iter().map(|line| normalize(line)).collect();
        assert_eq!(
            lines,
            [
                r#"{"level":"info","ts":"TS","caller":"log/mod.rs","msg":"hello \"you\"","path":"a\"b\n","count":3,"on":true,"urls":["http://a:1","http://b:1"],"error":"no"}"#,
                r#"{"level":"warn","ts":"TS","caller":"log/mod.rs","msg":"plain"}"#,
                r#"{"level":"fatal","ts":"TS","caller":"log/mod.rs","msg":"the end","index":-1,"ratio":0.5}"#,
            ]
        );
    }

    #[test]
    fn console_format_is_tab_separated() {
        let config = LogConfig {
            console: true,
            ..LogConfig::default()
        };
        let lines = logged(&config, || {
            tracing::info!(args = ?["a", "b"], count = 3, "Running: ");
            tracing::warn!("plain");
        });
        let parts: Vec<Vec<&str>> = lines
            .iter()
            .map(|line| line.trim_end_matches('\n').split('\t').collect())
            .collect();
        assert_eq!(parts[0][1..2], ["info"]);
        assert_eq!(
            parts[0][3..],
            ["Running: ", r#"{"args": ["a", "b"], "count": 3}"#]
        );
        assert_eq!((parts[1].len(), parts[1][3]), (4, "plain"));
    }

    #[test]
    fn level_filters_events_and_dependencies_log_only_warnings_and_errors() {
        let at = |level| {
            let lines = logged(
                &LogConfig {
                    level,
                    ..LogConfig::default()
                },
                || {
                    tracing::debug!("debug");
                    tracing::info!("info");
                    tracing::info!(target: "h2::codec", "library info");
                    tracing::warn!(target: "h2::codec", "library warn");
                    tracing::error!("error");
                    tracing::error!(target: FATAL, "fatal");
                },
            );
            lines
                .iter()
                .map(|line| {
                    serde_json::from_str::<serde_json::Value>(line).unwrap()["msg"]
                        .as_str()
                        .unwrap()
                        .to_owned()
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(
            at(LogLevel::Debug),
            ["debug", "info", "library warn", "error", "fatal"]
        );
        assert_eq!(
            at(LogLevel::Info),
            ["info", "library warn", "error", "fatal"]
        );
        assert_eq!(at(LogLevel::Warn), ["library warn", "error", "fatal"]);
        assert_eq!(at(LogLevel::Error), ["error", "fatal"]);
        assert_eq!(at(LogLevel::Fatal), ["fatal"]);
    }

    #[test]
    fn outputs_get_the_lines_of_concurrent_threads_in_the_same_order() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["one", "two"].map(|name| directory.path().join(name));
        let config = LogConfig {
            outputs: paths.clone().map(LogOutput::File).into(),
            ..LogConfig::default()
        };
        let logger = tracing::Dispatch::new(Logger::open(&config).unwrap());
        std::thread::scope(|scope| {
            for thread in 0..8 {
                let log = move || (0..1000).for_each(|line| tracing::info!(thread, line));
                let logger = &logger;
                scope.spawn(move || tracing::dispatcher::with_default(logger, log));
            }
        });
        wait_until_written(&logger);
        let [one, two] = paths.map(|path| std::fs::read_to_string(path).unwrap());
        assert_eq!(one.lines().count(), 8000);
        assert!(one == two);
    }

    #[test]
    fn files_are_appended_to_and_each_output_gets_every_line() {
        let directory = tempfile::tempdir().unwrap();
        let (one, two) = (directory.path().join("one"), directory.path().join("two"));
        std::fs::write(&one, "before\n").unwrap();
        let outputs = vec![LogOutput::File(one.clone()), LogOutput::File(two.clone())];
        let logger = Logger::open(&LogConfig {
            outputs,
            ..LogConfig::default()
        })
        .map_err(|_| "opens")
        .unwrap();
        let logger = tracing::Dispatch::new(logger);
        tracing::dispatcher::with_default(&logger, || tracing::info!("here"));
        wait_until_written(&logger);
        let one = std::fs::read_to_string(one).unwrap();
        assert_eq!(
            one,
            format!("before\n{}", std::fs::read_to_string(two).unwrap())
        );
        assert!(one.contains("\"msg\":\"here\""));
        let nowhere = vec![LogOutput::File(directory.path().join("no/such"))];
        assert!(
            Logger::open(&LogConfig {
                outputs: nowhere,
                ..LogConfig::default()
            })
            .is_err()
        );
    }
}
