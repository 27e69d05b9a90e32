//! Log lines that a test wants to see.

use super::{LogConfig, Logger};
pub use crate::compat::log_captured::*;

/// The lines of what `work` logs.
pub fn logged(config: &LogConfig, work: impl FnOnce()) -> Vec<String> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let mut logger = Logger::new(config);
    logger.captured = Some(sender);
    tracing::subscriber::with_default(logger, work);
    receiver.try_iter().collect()
}

/// Replaces the two parts that change from run to run.
pub fn normalize(line: &str) -> String {
    let value: serde_json::Value = serde_json::from_str(line).expect("a line is JSON");
    let (time, caller) = (
        value["ts"].as_str().unwrap(),
        value["caller"].as_str().unwrap(),
    );
    let file = caller.split(':').next().unwrap();
    line.trim_end().replace(time, "TS").replace(caller, file)
}
