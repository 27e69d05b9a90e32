//! The kinds of client mistake, and one occurrence of a mistake.

use crate::trace::Time;

/// A kind of client mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Verdict {
    MissedEvents,
    DuplicateWrite,
    UnfencedWrite,
    NoRecovery,
    NoBackoff,
    NoFailover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Error,
    Warning,
}

#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) verdict: Verdict,
    pub(crate) severity: Severity,
    /// The evidence, as a sentence that starts in lowercase.
    pub(crate) message: String,
    /// The time at which the mistake became visible.
    pub(crate) at: Time,
    /// The indexes of the calls that show the mistake.
    pub(crate) calls: Vec<usize>,
}

impl Verdict {
    /// Returns the verdict's ID, its name, the rule that it checks, and the usual fix.
    fn texts(self) -> [&'static str; 4] {
        match self {
            Self::MissedEvents => [
                "missed-events",
                "Missed watch events",
                "A client that continues a watch or a list sees every change, or reads the keys \
                 again",
                "Watch from the last revision seen plus one. After a compaction, list again and \
                 watch from the list's revision plus one.",
            ],
            Self::DuplicateWrite => [
                "duplicate-write",
                "Duplicate write",
                "A write whose outcome is unknown is repeated only if that is harmless",
                "Do not resend a write whose outcome is unknown, or make it idempotent with a key \
                 that stays the same across retries.",
            ],
            Self::UnfencedWrite => [
                "unfenced-write",
                "Write after losing a lock",
                "A write that a lock protects commits only while its sender holds the lock",
                "Write in a transaction that compares the lock key's create revision.",
            ],
            Self::NoRecovery => [
                "no-recovery",
                "No recovery",
                "A client replaces a lost watch, lease or token after the faults end",
                "Treat a compacted watch, an expired lease and an invalid token as permanent, \
                 and create a new one.",
            ],
            Self::NoBackoff => [
                "no-backoff",
                "Retries without backoff",
                "A client waits before it repeats a failed request",
                "Wait between attempts, with exponential backoff and jitter.",
            ],
            Self::NoFailover => [
                "no-failover",
                "No failover",
                "A client leaves a faulty member while others are healthy",
                "Configure all endpoints, set request deadlines, and make watches require a \
                 leader.",
            ],
        }
    }

    pub(crate) fn id(self) -> &'static str {
        self.texts()[0]
    }

    pub(crate) fn name(self) -> &'static str {
        self.texts()[1]
    }

    pub(crate) fn rule(self) -> &'static str {
        self.texts()[2]
    }

    pub(crate) fn fix(self) -> &'static str {
        self.texts()[3]
    }

    /// Returns why no run exercised the verdict, and how to change that.
    pub(crate) fn how_to_exercise(self) -> &'static str {
        match self {
            Self::MissedEvents => {
                "No watch was interrupted while its keys changed. Change them with --workload."
            }
            Self::DuplicateWrite => {
                "No write lost its response. Make the command write, under lost-response."
            }
            Self::UnfencedWrite => {
                "No lock expired. Hold one under lease-expiry, or pass --max-lease-ttl."
            }
            Self::NoRecovery => {
                "No watch, lease or token in use was lost. Run longer, or pass --auth."
            }
            Self::NoBackoff => "No request was rejected. Make the command write, under no-space.",
            Self::NoFailover => {
                "No member in use was faulty for 2 seconds. Run longer, under partition."
            }
        }
    }

    /// Creates a finding, which is an error if `is_proven` and a warning otherwise.
    pub(crate) fn found(
        self,
        is_proven: bool,
        at: Time,
        calls: &[usize],
        message: String,
    ) -> Finding {
        Finding {
            verdict: self,
            severity: match is_proven {
                true => Severity::Error,
                false => Severity::Warning,
            },
            message,
            at,
            calls: calls.to_vec(),
        }
    }
}

impl Severity {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}
