//! Looks every second at what the member waits for, and says so in its log, with what to do about it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_net::tls::Validity;
use tracing::{error, info, warn};

use super::start::PATIENCE;
use super::{Certificate, Vitals};
use crate::clock::since_first_asked;
use crate::config::duration_text;
use crate::rank::Rank;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// A sync that lasts is told of after this time, and again whenever it has doubled.
const SYNC_PATIENCE: Duration = Duration::from_secs(2);

/// So is a phase of the start.
const PHASE_PATIENCE: Duration = Duration::from_secs(5);

/// A healthy thread runs nearly all of the time in which it has work.
const WAITING_MAX: f64 = 0.75;

/// What lasts is told of so often.
const PROCESSOR_INTERVAL: Duration = Duration::from_secs(60);
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// How often the files of certificates are looked at.
const CERTIFICATE_LOOK: Duration = Duration::from_secs(60);

/// What was told last.
#[derive(Debug)]
pub(crate) struct Watchdog {
    vitals: Arc<Vitals>,
    /// The certificates that the member shows, each with the port that shows it.
    files: Vec<(&'static str, PathBuf)>,
    /// The next length of a sync that is told of.
    sync_next: Duration,
    phase_next: Duration,
    processor_next: Duration,
    certificates_next: Duration,
    certificates_told: Option<Duration>,
}

impl Watchdog {
    /// Starts the thread; it ends with the member.
    pub(crate) fn start(
        vitals: &Arc<Vitals>,
        files: Vec<(&'static str, PathBuf)>,
    ) -> std::io::Result<()> {
        let mut watchdog = Self::new(Arc::default(), files);
        let watched = Arc::downgrade(vitals);
        let thread = std::thread::Builder::new().name("watchdog".to_owned());
        thread.spawn(move || {
            // Where processors are short, this is what is to be said.
            Rank::First.take();
            while let Some(vitals) = watched.upgrade() {
                watchdog.vitals = vitals;
                watchdog.look(since_first_asked(), SystemTime::now());
                watchdog.vitals = Arc::default();
                std::thread::sleep(LOOK_INTERVAL);
            }
        })?;
        Ok(())
    }

    fn new(vitals: Arc<Vitals>, files: Vec<(&'static str, PathBuf)>) -> Self {
        Self {
            vitals,
            files,
            sync_next: SYNC_PATIENCE,
            phase_next: PHASE_PATIENCE,
            processor_next: Duration::ZERO,
            certificates_next: Duration::ZERO,
            certificates_told: None,
        }
    }

    fn look(&mut self, now: Duration, date: SystemTime) {
        self.vitals.syncs.look();
        self.vitals.waits.look();
        self.look_at_start(now);
        self.look_at_sync(now);
        self.look_at_processor(now);
        if now >= self.certificates_next {
            self.certificates_next = now + CERTIFICATE_LOOK;
            self.look_at_certificates(now, unix_seconds(date));
        }
    }

    fn look_at_start(&mut self, now: Duration) {
        let stuck = self.vitals.start.stuck_for(now);
        let Some((phase, lasts)) = self.vitals.start.present(now) else {
            return;
        };
        if lasts < PHASE_PATIENCE {
            self.phase_next = PHASE_PATIENCE;
        }
        if lasts < self.phase_next {
            return;
        }
        self.phase_next = lasts * 2;
        let (phase, took) = (phase.words(), seconds(lasts));
        if stuck < PATIENCE {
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

    fn look_at_sync(&mut self, now: Duration) {
        let lasts = self.vitals.syncs.in_flight(now);
        if lasts < SYNC_PATIENCE {
            self.sync_next = SYNC_PATIENCE;
        }
        if lasts >= self.sync_next {
            self.sync_next = lasts * 2;
            warn!(
                remedy = DISK_REMEDY,
                "WAL fsync in flight for {} s: the disk is not responding",
                lasts.as_secs()
            );
        }
    }

    fn look_at_processor(&mut self, now: Duration) {
        if now < self.processor_next {
            return;
        }
        let minute = self.vitals.waits.last_minute();
        let Some((thread, usage)) = minute
            .into_iter()
            .max_by(|(_, one), (_, other)| one.waiting().total_cmp(&other.waiting()))
        else {
            return;
        };
        if usage.waiting() >= WAITING_MAX {
            self.processor_next = now + PROCESSOR_INTERVAL;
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

    fn look_at_certificates(&mut self, now: Duration, date: i64) {
        let read = |(side, path): &(&'static str, PathBuf)| {
            Some((*side, path.clone(), Validity::of_file(path)?))
        };
        let found: Vec<_> = self.files.iter().filter_map(read).collect();
        let shown = found.iter().map(|(side, _, validity)| Certificate {
            side,
            begins: validity.begins,
            ends: validity.ends,
        });
        // A side may have two: what counts is which ends first.
        let mut shown: Vec<_> = shown.collect();
        shown.sort_by_key(|certificate| (certificate.side, certificate.ends));
        shown.dedup_by_key(|certificate| certificate.side);
        self.vitals.set_certificates(shown);
        let due: Vec<_> = found
            .iter()
            .filter(|(.., validity)| validity.is_renewal_due(date))
            .collect();
        if due.is_empty() {
            self.certificates_told = None;
        } else if self
            .certificates_told
            .is_none_or(|told| now >= told + CERTIFICATE_INTERVAL)
        {
            self.certificates_told = Some(now);
            for (side, path, validity) in due {
                tell_of_certificate(side, path, validity.ends - date);
            }
        }
    }
}

const DISK_REMEDY: &str = "check for competing disk I/O (iostat -x 1) and for disk errors (dmesg); \
                           a member needs an fsync latency under 10 ms";

fn tell_of_certificate(side: &str, path: &Path, left: i64) {
    let remedy = "overwrite the certificate and key files with renewed ones; no restart is needed";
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
            let line: serde_json::Value = serde_json::from_str(line).expect("a line is JSON");
            line["msg"].as_str().expect("it has a message").to_owned()
        };
        logged(&LogConfig::default(), work)
            .iter()
            .map(message)
            .collect()
    }

    #[test]
    fn a_sync_that_lasts_is_told_of_within_five_seconds_and_then_ever_more_rarely() {
        let vitals = Arc::new(Vitals::default());
        let mut watchdog = Watchdog::new(Arc::clone(&vitals), Vec::new());
        vitals.syncs.begin(at(10));
        let told = lines(|| {
            for second in 10..30 {
                watchdog.look(at(second), UNIX_EPOCH);
            }
            vitals.syncs.end(at(30));
            vitals.syncs.begin(at(30));
            watchdog.look(at(31), UNIX_EPOCH);
            watchdog.look(at(32), UNIX_EPOCH);
        });
        let expected = [2, 4, 8, 16, 2].map(|seconds| {
            format!("WAL fsync in flight for {seconds} s: the disk is not responding")
        });
        assert_eq!(told, expected);
    }

    #[test]
    fn a_start_that_takes_long_says_what_it_does_and_when_nothing_moves() {
        let vitals = Arc::new(Vitals::default());
        let mut watchdog = Watchdog::new(Arc::clone(&vitals), Vec::new());
        vitals.start.enter(Phase::Log);
        let now = since_first_asked();
        let told = lines(|| {
            for second in 0..200 {
                watchdog.look(now + at(second), UNIX_EPOCH);
            }
        });
        let still = "still starting";
        let last = "startup is not making progress";
        assert_eq!(told, [still, still, still, still, still, last]);
    }

    #[test]
    fn a_certificate_that_ends_soon_is_told_of_once_a_day() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let made = quorate_net::tls::self_signed::certificate(directory.path(), &[], 1);
        let file = PathBuf::from(made.expect("it is made").cert_file);
        let vitals = Arc::new(Vitals::default());
        let mut watchdog = Watchdog::new(Arc::clone(&vitals), vec![("client", file)]);
        let begin = SystemTime::now();
        let days = |days: u64| at(days * 24 * 3600);
        let told = lines(|| {
            watchdog.look(at(0), begin + days(300));
            // An hour before, so that a second more or less makes no day.
            watchdog.look(days(50), begin + days(350) - at(3600));
            watchdog.look(days(50) + at(100), begin + days(350));
            watchdog.look(days(66), begin + days(366));
        });
        assert_eq!(
            told,
            [
                "the certificate expires in 15 days",
                "the certificate has expired; TLS handshakes will fail"
            ]
        );
        let [shown] = &vitals.certificates()[..] else {
            panic!("one certificate is shown");
        };
        assert_eq!(shown.ends - shown.begins, 365 * 24 * 3600);
    }
}
