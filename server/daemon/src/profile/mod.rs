//! An on-demand sampling CPU profiler that produces profiles in pprof format.
//!
//! Only one profile can run at a time, and the profiler is inactive between requests. During a
//! profile, a kernel timer interrupts the running thread 100 times per second of CPU time and
//! records its stack. At the end, a dedicated thread symbolizes the stacks and encodes them as a
//! gzipped protobuf. Canceling the request stops the profiler early.

mod message;

use std::io::Write as _;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;
use pprof::{Frames, ProfilerGuardBuilder};
use prost::Message as _;
use tokio::sync::oneshot;

use self::message::{Function, ProfileTiming, Sample};

/// The sampling frequency, which matches Go's profiler.
const SAMPLES_PER_SECOND: i32 = 100;

/// Samples taken inside these libraries are skipped, because stack unwinding is unreliable there.
/// They either lack usable unwind tables or contain the unwinder itself.
const UNWIND_BLOCKLIST: [&str; 3] = ["vdso", "libgcc", "ld-linux"];

/// Prefixes of function names that belong to the sampler's signal handler rather than to the
/// profiled code.
const SAMPLER_FRAME_PREFIXES: [&str; 4] = [
    "backtrace::",
    "pprof::",
    "__restore_rt",
    "perf_signal_handler",
];

/// The reason why a CPU profile could not be collected.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// Another profile is already running.
    #[error("cpu profiling already in use")]
    InUse,
    /// Profiling failed, with this message from the operating system or the sampler.
    #[error("{0}")]
    Failed(String),
}

impl From<pprof::Error> for ProfileError {
    fn from(error: pprof::Error) -> Self {
        match error {
            pprof::Error::Running => Self::InUse,
            other => Self::Failed(other.to_string()),
        }
    }
}

/// Profiles CPU usage for `duration`, and returns the gzipped protobuf that `go tool pprof` reads.
/// Dropping the future stops the profiler early.
pub async fn cpu(duration: Duration) -> Result<Vec<u8>, ProfileError> {
    let (result_tx, result_rx) = oneshot::channel();
    let (stop_tx, stop) = channel();
    std::thread::Builder::new()
        .name("profile".to_owned())
        .spawn(move || {
            // The send fails if the request was canceled.
            let _ = result_tx.send(sample(duration, &stop));
        })
        .map_err(|error| ProfileError::Failed(error.to_string()))?;
    let result = result_rx.await;
    drop::<std::sync::mpsc::Sender<()>>(stop_tx);
    result
        .map_err(|_| ProfileError::Failed("the profiler thread exited unexpectedly".to_owned()))?
}

fn sample(duration: Duration, stop: &Receiver<()>) -> Result<Vec<u8>, ProfileError> {
    let guard = ProfilerGuardBuilder::default()
        .frequency(SAMPLES_PER_SECOND)
        .blocklist(&UNWIND_BLOCKLIST)
        .build()?;
    if stop.recv_timeout(duration) == Err(RecvTimeoutError::Disconnected) {
        return Err(ProfileError::Failed(
            "the profile request was canceled".to_owned(),
        ));
    }
    let report = guard.report().build()?;
    let samples: Vec<_> = report
        .data
        .iter()
        .map(|(frames, &count)| stack(frames, count as i64))
        .collect();
    drop(guard);
    let timing = ProfileTiming {
        since_epoch: report
            .timing
            .start_time
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default(),
        duration: report.timing.duration,
        period: Duration::from_secs(1) / SAMPLES_PER_SECOND.unsigned_abs(),
    };
    let encoded = message::profile(&samples, &timing).encode_to_vec();
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder
        .write_all(&encoded)
        .and_then(|()| encoder.finish())
        .map_err(|error| ProfileError::Failed(error.to_string()))
}

fn stack(frames: &Frames, count: i64) -> Sample {
    let all = frames.frames.iter().map(|symbols| {
        let functions = symbols.iter().map(|symbol| Function {
            name: symbol.name(),
            system_name: symbol.sys_name().into_owned(),
            file: symbol.filename().into_owned(),
            line: i64::from(symbol.lineno()),
        });
        functions.collect::<Vec<_>>()
    });
    Sample {
        frames: strip_sampler_frames(all.collect()),
        thread: frames.thread_name_or_id(),
        count,
    }
}

/// Removes the sampler's own frames from the top of a stack. `frames` is ordered innermost first.
fn strip_sampler_frames(mut frames: Vec<Vec<Function>>) -> Vec<Vec<Function>> {
    let is_sampler = |functions: &Vec<Function>| {
        let mut names = functions
            .iter()
            .map(|function| function.name.trim_start_matches('<'));
        names.any(|name| {
            SAMPLER_FRAME_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix))
        })
    };
    let sampler_frames = frames
        .iter()
        .take_while(|functions| is_sampler(functions))
        .count();
    frames.drain(..sampler_frames);
    frames
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(name: &str) -> Vec<Function> {
        vec![Function {
            name: name.to_owned(),
            system_name: String::new(),
            file: String::new(),
            line: 0,
        }]
    }

    #[test]
    fn sampler_frames_are_stripped() {
        let names = [
            "backtrace::trace",
            "<pprof::Trace as T>::trace",
            "__restore_rt",
            "member::work",
            "backtrace::user",
        ];
        let left = strip_sampler_frames(names.map(frame).to_vec());
        assert_eq!(left, [frame("member::work"), frame("backtrace::user")]);
        assert!(strip_sampler_frames(vec![frame("pprof::a")]).is_empty());
    }
}
