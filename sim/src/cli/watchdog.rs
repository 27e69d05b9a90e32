//! Reports a run or an event that never ends as a failure of its seed.

use std::time::Duration;

use quorate_sim_search::output::{number, shell_quote};
use quorate_sim_search::{Report, Stuck, StuckDetector};

const INTERVAL: Duration = Duration::from_millis(200);
/// An event normally takes microseconds, and the slowest ones a fraction of a second.
const CPU_TIME_MAX: Duration = Duration::from_secs(if cfg!(debug_assertions) { 60 } else { 10 });
const BYTES_MAX: u64 = 2 << 30;

/// Starts a thread that exits the process if an event is stuck, because a spinning thread cannot be
/// canceled.
pub(super) fn start() {
    let mut detector = StuckDetector::new(CPU_TIME_MAX, BYTES_MAX);
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(INTERVAL);
            if let Some(stuck) = detector.poll() {
                eprintln!("{}", report(stuck).headline());
                std::process::exit(1);
            }
        }
    });
}

fn report(stuck: Stuck) -> Report {
    if let Some((job, cpu_time)) = stuck.job {
        let evidence = format!(
            "{} is still running after {cpu_time:.1?} of CPU time; its last event has used {:.1?} and {} MB",
            job.name,
            stuck.cpu_time,
            number(stuck.bytes / 1_000_000),
        );
        return Report::new("", "Simulation hang", evidence, job.command)
            .hint("the end of the trace that the command below prints");
    }
    let evidence = format!(
        "a run of seed {} is stuck after event {}: the next one has used {:.1?} of CPU time and {} MB",
        stuck.seed,
        number(stuck.event),
        stuck.cpu_time,
        number(stuck.bytes / 1_000_000),
    );
    let arguments = std::env::args_os().map(|it| shell_quote(&it.to_string_lossy()).to_string());
    let command = arguments.collect::<Vec<_>>().join(" ");
    let hint = format!(
        "the end of the trace of `repro {}`. If that run ends, a minimized variant of it is stuck; \
         add --no-shrink",
        stuck.seed
    );
    Report::new("", "Simulation hang", evidence, command).hint(hint)
}
