//! Captures log output for assertions in tests.

use std::sync::OnceLock;

use tracing::Dispatch;

use super::{LogConfig, Logger};

/// Runs `work` and returns the lines that it logs on the current thread.
pub fn logged(config: &LogConfig, work: impl FnOnce()) -> Vec<String> {
    // While only one subscriber exists, `tracing` disables a log statement for all threads if a
    // thread without a subscriber reaches it first.
    static SECOND: OnceLock<Dispatch> = OnceLock::new();
    SECOND.get_or_init(|| Dispatch::new(tracing::subscriber::NoSubscriber::default()));
    let (sender, receiver) = std::sync::mpsc::channel();
    let mut logger = Logger::new(config);
    logger.captured = Some(sender);
    tracing::subscriber::with_default(logger, work);
    receiver.try_iter().collect()
}

/// Makes a JSON log line comparable across runs: replaces the timestamp with `TS` and removes the
/// caller's line number.
pub fn normalize(line: &str) -> String {
    let value: serde_json::Value = serde_json::from_str(line).expect("the log line is valid JSON");
    let (time, caller) = (
        value["ts"].as_str().unwrap(),
        value["caller"].as_str().unwrap(),
    );
    let file = caller.split(':').next().unwrap();
    line.trim_end().replace(time, "TS").replace(caller, file)
}
