//! The `check datascale` command: writes a fixed number of keys as fast as possible, and compares
//! the server's resident memory before and after.

use super::progress::Progress;
use super::writers::Writers;
use super::{LoadCheck, Workload};
use crate::commands::lease_session::ShutdownSignal;
use crate::failure::Failure;
use crate::output::write;

const KEY_BYTES: usize = 512;
const VALUE_BYTES: usize = 512;
const METRIC: &str = "process_resident_memory_bytes";

/// Runs the check. The first SIGINT or SIGTERM stops the writes and starts cleanup; a second one
/// aborts cleanup.
pub(super) async fn run(check: &LoadCheck, workload: Workload) -> Result<(), Failure> {
    let Workload { clients, keys, .. } = workload;
    let mut writers = Writers::new(check, clients, KEY_BYTES, VALUE_BYTES).await?;
    let before = resident_bytes(check, "before").await?;
    write(format!(
        "Start data scale check for work load [{keys} key-value pairs, {} bytes per key-value, {clients} concurrent \
         clients].\n",
        KEY_BYTES + VALUE_BYTES
    ))?;
    let mut shutdown = ShutdownSignal::new()?;
    let is_complete = tokio::select! {
        () = load(&mut writers, keys) => true,
        () = shutdown.recv() => false,
    };
    tokio::select! {
        result = clean_up_and_report(check, writers, before, is_complete) => result,
        () = shutdown.recv() => Err(Failure::general("context canceled")),
    }
}

async fn load(writers: &mut Writers, keys: u64) {
    let mut progress = Progress::new(keys);
    for number in 1..=keys {
        writers.put().await;
        progress.show(number);
    }
}

async fn clean_up_and_report(
    check: &LoadCheck,
    writers: Writers,
    before: f64,
    is_complete: bool,
) -> Result<(), Failure> {
    let stats = writers.finish().await;
    let after = resident_bytes(check, "after").await;
    // Delete the keys even if the check was interrupted or the measurement failed.
    check.compact(check.delete_keys().await?).await?;
    check.defragment().await?;
    if !is_complete {
        return Err(Failure::general("context canceled"));
    }
    let used = (after? - before) / f64::from(1 << 20);
    let errors = stats.error_report();
    if !errors.is_empty() {
        write(&errors)?;
        return Err(Failure::silent());
    }
    write(format!(
        "PASS: Approximate system memory used : {used:.2} MB.\n"
    ))
}

/// Returns the resident memory of the first endpoint's process. Prints the reason and fails if the
/// metric cannot be read.
async fn resident_bytes(check: &LoadCheck, when: &str) -> Result<f64, Failure> {
    let read = check.session.client.metrics().await;
    let read = read.map_err(|error| format!("fetch error: {error}"));
    match read.and_then(|metrics| parse_resident_bytes(&metrics)) {
        Ok(bytes) => Ok(bytes),
        Err(reason) => {
            write(format!(
                "{reason}\nFAIL: Could not read {METRIC} {when} the put operations.\n"
            ))?;
            Err(Failure::silent())
        }
    }
}

fn parse_resident_bytes(metrics: &str) -> Result<f64, String> {
    let value = metrics.lines().find_map(|line| line.strip_prefix(METRIC));
    let value = value
        .ok_or_else(|| format!("could not find: {METRIC}"))?
        .trim();
    let bytes = value.parse();
    bytes.map_err(|_| format!("parse error: {METRIC} is {value:?}, expected a number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_malformed_metrics_give_different_errors() {
        let metrics = "# HELP process_resident_memory_bytes Resident.\nprocess_resident_memory_bytes 2.5e+06\n";
        assert_eq!(parse_resident_bytes(metrics), Ok(2_500_000.0));
        let error = |metrics| parse_resident_bytes(metrics).unwrap_err();
        let expected = "could not find: process_resident_memory_bytes";
        assert_eq!(error("404 page not found"), expected);
        let expected = "parse error: process_resident_memory_bytes is \"much\", expected a number";
        assert_eq!(error("process_resident_memory_bytes much"), expected);
    }
}
