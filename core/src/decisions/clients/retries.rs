//! Detects a client that has no healthy endpoint to go to, by recognizing its retries.
//!
//! gRPC does not mark a retry, so a call counts as one if it has the same content and deadline as
//! a recently rejected call. A wrong guess only decides whether that call waits on this member: a
//! poller without a deadline looks like a retry loop, and must not affect the client's other calls.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Library;

/// How long a rejected call is remembered.
const MEMORY: Duration = Duration::from_secs(1);
/// How long a call that keeps returning is remembered. It may time out on each other member before
/// it returns, and must not spend its remaining attempts on being recognized again.
const RETURNING_MEMORY: Duration = Duration::from_secs(60);
/// Bounds the memory of a connection. Further calls are accepted.
const REMEMBERED_MAX: usize = 4096;
/// gRPC sends a deadline as a timeout, so it varies with the latency of each attempt.
const DEADLINE_JITTER: Duration = Duration::from_millis(100);
/// A call that has returned this often, for this long, has nowhere else to go. The Go client gives
/// up after 100 attempts, which take 2.5 s with one endpoint and 0.6 s with seven.
const STUCK_RETURNS: u32 = 5;
const STUCK_AFTER: Duration = Duration::from_millis(300);

/// The properties that all attempts of a call share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint {
    /// A hash of the method and the request.
    pub hash: u64,
    /// Zero for a call without a deadline.
    pub deadline: Duration,
}

/// The recently rejected calls of one connection.
#[derive(Debug, Default)]
pub struct Retries {
    rejected: BTreeMap<Fingerprint, Rejected>,
    sweep_at: Duration,
}

#[derive(Debug)]
struct Rejected {
    first_at: Duration,
    expires_at: Duration,
    returns: u32,
}

impl Retries {
    /// Records a call, and returns whether to reject it.
    pub fn rejects(&mut self, now: Duration, library: Library, call: Fingerprint) -> bool {
        if now >= self.sweep_at {
            self.sweep_at = now + MEMORY / 10;
            self.rejected.retain(|_, it| now < it.expires_at);
        }
        let with = |deadline: Duration| Fingerprint { deadline, ..call };
        let similar = with(call.deadline.saturating_sub(DEADLINE_JITTER))
            ..=with(call.deadline.saturating_add(DEADLINE_JITTER));
        let Some((_, earlier)) = self.rejected.range_mut(similar).next() else {
            // A call that is not remembered would be rejected until it has no attempts left.
            let has_capacity = self.rejected.len() < REMEMBERED_MAX;
            if has_capacity {
                let rejected = Rejected {
                    first_at: now,
                    expires_at: now + MEMORY,
                    returns: 0,
                };
                self.rejected.insert(call, rejected);
            }
            return has_capacity;
        };
        if library == Library::GrpcJava {
            return false;
        }
        earlier.returns = earlier.returns.saturating_add(1);
        let age = now.saturating_sub(earlier.first_at);
        let is_returning = earlier.returns >= STUCK_RETURNS;
        // Distinct calls with the same content are alike only for the span of the jitter.
        if is_returning && age > 2 * DEADLINE_JITTER {
            earlier.expires_at = now + RETURNING_MEMORY;
        }
        !(is_returning && age >= STUCK_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::Library::{EtcdGo, GrpcJava};
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn call(hash: u64, deadline_ms: u64) -> Fingerprint {
        let deadline = ms(deadline_ms);
        Fingerprint { hash, deadline }
    }

    #[test]
    fn calls_that_differ_in_content_or_deadline_are_not_retries() {
        let mut retries = Retries::default();
        for now in 0..1500 {
            assert!(retries.rejects(ms(now), EtcdGo, call(0, now + 5000)));
            assert!(retries.rejects(ms(now), EtcdGo, call(now, 0)));
        }
    }

    #[test]
    fn go_call_without_an_alternative_is_accepted_also_after_a_timeout() {
        let mut retries = Retries::default();
        for now in (0..=300).step_by(25).chain([7300, 28_300]) {
            let is_rejected = retries.rejects(ms(now), EtcdGo, call(1, 60_000 + now % 7));
            assert_eq!(is_rejected, now < 300);
        }
    }

    #[test]
    fn poller_does_not_suspend_the_diversion_of_other_calls() {
        for deadline in [0, 3_600_000] {
            let mut retries = Retries::default();
            for now in (0..2000).step_by(20) {
                retries.rejects(ms(now), EtcdGo, call(1, deadline));
                assert!(retries.rejects(ms(now), EtcdGo, call(2 + now, 0)));
            }
        }
    }

    #[test]
    fn calls_that_cannot_be_remembered_are_accepted_until_others_expire() {
        let mut retries = Retries::default();
        for hash in 0..REMEMBERED_MAX + 10 {
            let is_rejected = retries.rejects(ms(0), EtcdGo, call(hash as u64, 0));
            assert_eq!(is_rejected, hash < REMEMBERED_MAX);
        }
        assert!(retries.rejects(MEMORY, EtcdGo, call(u64::MAX, 0)));
        assert_eq!(retries.rejected.len(), 1);
    }

    #[test]
    fn java_call_is_rejected_at_most_once() {
        let mut retries = Retries::default();
        for hash in 0..REMEMBERED_MAX + 10 {
            let call = call(hash as u64, 0);
            assert_eq!(
                retries.rejects(ms(0), GrpcJava, call),
                hash < REMEMBERED_MAX
            );
            assert!(!retries.rejects(ms(0), GrpcJava, call));
        }
    }
}
