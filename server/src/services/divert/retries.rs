//! Detects a client that has no healthy endpoint to go to, by recognizing its retries.
//!
//! gRPC does not mark a retry, so a call counts as one if it has the same content and deadline as
//! a recently rejected call. A wrong guess only decides whether a call waits on this member.

use std::collections::VecDeque;
use std::time::Duration;

/// How long a rejected call is remembered.
const MEMORY: Duration = Duration::from_secs(1);
/// Bounds the memory of a connection, and the time that a lookup takes.
const REMEMBERED_MAX: usize = 1024;
/// gRPC sends a deadline as a timeout, so it varies with the latency of each attempt.
const DEADLINE_JITTER: Duration = Duration::from_millis(100);
/// A call that has returned this often, for this long, has nowhere else to go. The Go client gives
/// up after 100 attempts, which take 2.5 s with one endpoint and 0.6 s with seven.
const STUCK_RETURNS: u32 = 5;
const STUCK_AFTER: Duration = Duration::from_millis(300);
/// How long all calls of such a client are accepted, before it is sent elsewhere again.
const ACCEPT_FOR: Duration = Duration::from_secs(3);

/// A client library that can safely repeat a write on another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Library {
    /// etcd's Go client, which retries many times.
    EtcdGo,
    /// grpc-java, which retries once.
    GrpcJava,
}

/// The properties that all attempts of a call share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fingerprint {
    pub(super) hash: u64,
    /// Zero for a call without a deadline.
    pub(super) deadline: Duration,
}

/// The recently rejected calls of one connection.
#[derive(Debug, Default)]
pub(super) struct Retries {
    rejected: VecDeque<Rejected>,
    accept_until: Duration,
}

#[derive(Debug)]
struct Rejected {
    call: Fingerprint,
    first_at: Duration,
    returns: u32,
}

impl Retries {
    /// Records a call, and returns whether to reject it.
    pub(super) fn rejects(&mut self, now: Duration, library: Library, call: Fingerprint) -> bool {
        if now < self.accept_until {
            return false;
        }
        let expired = self
            .rejected
            .partition_point(|it| it.first_at + MEMORY <= now);
        self.rejected.drain(..expired);
        let earlier = self.rejected.iter_mut().find(|it| {
            it.call.hash == call.hash && it.call.deadline.abs_diff(call.deadline) <= DEADLINE_JITTER
        });
        let Some(earlier) = earlier else {
            if self.rejected.len() == REMEMBERED_MAX {
                // The remembered calls are enough to detect a stuck Go client.
                return library == Library::EtcdGo;
            }
            self.rejected.push_back(Rejected {
                call,
                first_at: now,
                returns: 0,
            });
            return true;
        };
        if library == Library::GrpcJava {
            return false;
        }
        earlier.returns += 1;
        let is_stuck = earlier.returns >= STUCK_RETURNS && now >= earlier.first_at + STUCK_AFTER;
        if is_stuck {
            self.accept_until = now + ACCEPT_FOR;
        }
        !is_stuck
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
    fn go_client_without_an_alternative_is_accepted_for_a_while() {
        let mut retries = Retries::default();
        let calls = REMEMBERED_MAX as u64 + 10;
        for now in (0..=300).step_by(25) {
            for hash in 0..calls {
                let is_rejected = retries.rejects(ms(now), EtcdGo, call(hash, 5000 + now % 7));
                assert_eq!(is_rejected, now < 300);
            }
        }
        assert_eq!(retries.rejected.len(), REMEMBERED_MAX);
        assert!(retries.rejects(ms(300) + ACCEPT_FOR, EtcdGo, call(0, 9000)));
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
