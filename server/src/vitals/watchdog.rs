//! A watchdog thread that checks the member's health every second, and logs each problem with a
//! remedy.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_net::tls::Validity;
use tracing::{error, info, warn};

use super::start::STARTUP_STALL_TIMEOUT;
use super::{Certificate, TlsFiles, Vitals};
use crate::config::duration_text;
use crate::host::clock::stopwatch;
use crate::host::priority::ThreadPriority;
use crate::host::{self, Periodic};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A warning is logged when a WAL fsync has been running for this long, and again whenever its
/// duration has doubled.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(2);

/// A message is logged when a startup phase has lasted this long, and again whenever its duration
/// has doubled.
const SLOW_PHASE_THRESHOLD: Duration = Duration::from_secs(5);

/// A thread that waits for a CPU for this fraction of its runnable time is reported as starved. A
/// healthy thread hardly waits at all.
const CPU_WAIT_RATIO_MAX: f64 = 0.75;

/// The minimum interval between warnings about CPU starvation.
const CPU_WARNING_INTERVAL: Duration = Duration::from_secs(60);
const CERTIFICATE_WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// How often the certificate files are read again if they seem unchanged.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The state of the watchdog thread, which checks the member's health every second. The threshold
/// and time fields rate-limit the thread's warnings.
#[derive(Debug)]
pub(crate) struct Watchdog {
    vitals: Arc<Vitals>,
    /// The certificate files and CA bundles, each with its [`Certificate::side`].
    files: Vec<(&'static str, PathBuf)>,
    tls: Vec<TlsFiles>,
    /// The next slow-fsync warning is logged once the current WAL fsync has run for this long.
    sync_threshold: Duration,
    phase_threshold: Duration,
    next_cpu_check: Duration,
    next_certificate_check: Duration,
    last_certificate_warning: Option<Duration>,
}

impl Watchdog {
    pub(crate) fn start(
        vitals: &Arc<Vitals>,
        files: Vec<(&'static str, PathBuf)>,
        tls: Vec<TlsFiles>,
    ) -> std::io::Result<Periodic> {
        let mut watchdog = Self::new(Arc::clone(vitals), files);
        watchdog.tls = tls;
        let check = move || {
            watchdog.check(stopwatch(), SystemTime::now());
            CHECK_INTERVAL
        };
        // Use the highest priority, because the watchdog must be able to report CPU starvation.
        host::start_periodic("watchdog", ThreadPriority::Critical, Duration::ZERO, check)
    }

    fn new(vitals: Arc<Vitals>, files: Vec<(&'static str, PathBuf)>) -> Self {
        Self {
            vitals,
            files,
            tls: Vec::new(),
            sync_threshold: SLOW_SYNC_THRESHOLD,
            phase_threshold: SLOW_PHASE_THRESHOLD,
            next_cpu_check: Duration::ZERO,
            next_certificate_check: Duration::ZERO,
            last_certificate_warning: None,
        }
    }

    fn check(&mut self, now: Duration, date: SystemTime) {
        self.vitals.syncs.sample();
        self.vitals.waits.sample();
        self.check_startup(now);
        self.check_sync(now);
        self.check_cpu(now);
        let mut has_changed = false;
        for files in &mut self.tls {
            has_changed |= files.check(&self.vitals.tls);
        }
        if has_changed || now >= self.next_certificate_check {
            self.next_certificate_check = now + CERTIFICATE_CHECK_INTERVAL;
            self.check_certificates(now, unix_seconds(date));
        }
    }

    fn check_startup(&mut self, now: Duration) {
        let stuck = self.vitals.start.stuck_for(now);
        let Some((phase, elapsed)) = self.vitals.start.current_phase(now) else {
            return;
        };
        if elapsed < SLOW_PHASE_THRESHOLD {
            self.phase_threshold = SLOW_PHASE_THRESHOLD;
        }
        if elapsed < self.phase_threshold {
            return;
        }
        self.phase_threshold = elapsed * 2;
        let (phase, took) = (phase.description(), seconds(elapsed));
        if stuck < STARTUP_STALL_TIMEOUT {
            info!(phase, took, "still starting");
        } else {
            error!(
                phase,
                took,
                "without-progress" = seconds(stuck),
                remedy = DISK_REMEDY,
                "startup is not making progress"
            );
        }
    }

    fn check_sync(&mut self, now: Duration) {
        let elapsed = self.vitals.syncs.in_flight(now);
        if elapsed < SLOW_SYNC_THRESHOLD {
            self.sync_threshold = SLOW_SYNC_THRESHOLD;
        }
        if elapsed >= self.sync_threshold {
            self.sync_threshold = elapsed * 2;
            warn!(
                remedy = DISK_REMEDY,
                "WAL fsync in flight for {} s: the disk is not responding",
                elapsed.as_secs()
            );
        }
    }

    fn check_cpu(&mut self, now: Duration) {
        if now < self.next_cpu_check {
            return;
        }
        let minute = self.vitals.waits.last_minute();
        let Some((thread, usage)) = minute
            .into_iter()
            .max_by(|(_, one), (_, other)| one.wait_ratio().total_cmp(&other.wait_ratio()))
        else {
            return;
        };
        if usage.wait_ratio() >= CPU_WAIT_RATIO_MAX {
            self.next_cpu_check = now + CPU_WARNING_INTERVAL;
            warn!(
                thread,
                waited = duration_text(usage.waited),
                ran = duration_text(usage.ran),
                remedy = "other processes or a container CPU limit are starving the member; give \
                          it more CPU or move the other processes",
                "CPU starvation: a thread is waiting for CPU time, not for the disk"
            );
        }
    }

    fn check_certificates(&mut self, now: Duration, date: i64) {
        let read = |(side, path): &(&'static str, PathBuf)| {
            Some((*side, path.clone(), Validity::of_file(path)?))
        };
        let found: Vec<_> = self.files.iter().filter_map(read).collect();
        let presented = found.iter().map(|(side, _, validity)| Certificate {
            side,
            begins: validity.begins,
            ends: validity.ends,
        });
        // A member can have two certificates for client traffic and two for peer traffic: one to
        // accept connections and one to dial. For each kind of traffic, report only the certificate
        // that expires first.
        let mut presented: Vec<_> = presented.collect();
        presented.sort_by_key(|certificate| (certificate.side, certificate.ends));
        presented.dedup_by_key(|certificate| certificate.side);
        self.vitals.set_certificates(presented);
        let due: Vec<_> = found
            .iter()
            .filter(|(.., validity)| validity.is_renewal_due(date))
            .collect();
        if due.is_empty() {
            self.last_certificate_warning = None;
        } else if self
            .last_certificate_warning
            .is_none_or(|warned_at| now >= warned_at + CERTIFICATE_WARNING_INTERVAL)
        {
            self.last_certificate_warning = Some(now);
            for (side, path, validity) in due {
                log_certificate_expiry(side, path, validity.ends - date);
            }
        }
    }
}

const DISK_REMEDY: &str = "check for competing disk I/O (iostat -x 1) and for disk errors (dmesg); \
                           a member needs an fsync latency under 10 ms";

fn log_certificate_expiry(side: &str, path: &Path, left: i64) {
    let remedy = "overwrite the files with renewed ones, or remove a CA that is no longer used \
                  from its bundle; no restart is needed";
    let path = path.display();
    if left < 0 {
        error!(%path, side, remedy, "the certificate has expired; TLS handshakes will fail");
    } else if left < 2 * 24 * 3600 {
        warn!(%path, side, remedy, "the certificate expires in {} hours", left / 3600);
    } else {
        warn!(%path, side, remedy, "the certificate expires in {} days", left / (24 * 3600));
    }
}

fn unix_seconds(date: SystemTime) -> i64 {
    let since = date.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

fn seconds(duration: Duration) -> String {
    format!("{}s", duration.as_secs())
}

#[cfg(test)]
mod tests {
    use quorate_daemon::log::captured::logged;

    use super::super::Phase;
    use super::*;
    use crate::config::LogConfig;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn lines(work: impl FnOnce()) -> Vec<String> {
        let message = |line: &String| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            line["msg"].as_str().unwrap().to_owned()
        };
        logged(&LogConfig::default(), work)
            .iter()
            .map(message)
            .collect()
    }

    #[test]
    fn stalled_sync_is_logged_with_exponential_backoff() {
        let vitals = Arc::new(Vitals::default());
        let mut watchdog = Watchdog::new(Arc::clone(&vitals), Vec::new());
        vitals.syncs.begin(at(10));
        let messages = lines(|| {
            for second in 10..30 {
                watchdog.check(at(second), UNIX_EPOCH);
            }
            vitals.syncs.end(at(30));
            vitals.syncs.begin(at(30));
            watchdog.check(at(31), UNIX_EPOCH);
            watchdog.check(at(32), UNIX_EPOCH);
        });
        let expected = [2, 4, 8, 16, 2].map(|seconds| {
            format!("WAL fsync in flight for {seconds} s: the disk is not responding")
        });
        assert_eq!(messages, expected);
    }

    #[test]
    fn slow_startup_is_logged_and_a_stall_is_reported() {
        let vitals = Arc::new(Vitals::default());
        let mut watchdog = Watchdog::new(Arc::clone(&vitals), Vec::new());
        vitals.start.enter(Phase::Log);
        let now = stopwatch();
        let messages = lines(|| {
            for second in 0..200 {
                watchdog.check(now + at(second), UNIX_EPOCH);
            }
        });
        let still = "still starting";
        let last = "startup is not making progress";
        assert_eq!(messages, [still, still, still, still, still, last]);
    }

    #[test]
    fn expiring_certificate_is_logged_once_a_day() {
        let directory = tempfile::tempdir().unwrap();
        let generated = quorate_net::tls::self_signed::certificate(directory.path(), &[], 1);
        let file = PathBuf::from(generated.unwrap().cert_file);
        let vitals = Arc::new(Vitals::default());
        let mut watchdog = Watchdog::new(Arc::clone(&vitals), vec![("client", file)]);
        let begin = SystemTime::now();
        let days = |days: u64| at(days * 24 * 3600);
        let messages = lines(|| {
            watchdog.check(at(0), begin + days(300));
            // Check one hour before day 350, so that a second of timing jitter cannot change the
            // number of days that the log line reports.
            watchdog.check(days(50), begin + days(350) - at(3600));
            watchdog.check(days(50) + at(100), begin + days(350));
            watchdog.check(days(66), begin + days(366));
        });
        assert_eq!(
            messages,
            [
                "the certificate expires in 15 days",
                "the certificate has expired; TLS handshakes will fail"
            ]
        );
        let [presented] = &vitals.certificates()[..] else {
            panic!("exactly one certificate is reported");
        };
        assert_eq!(presented.ends - presented.begins, 365 * 24 * 3600);
    }
}
