//! The cluster's one rate limit for automatic leadership moves, with exponential backoff.
//!
//! A *move* deposes a running leader: a transfer that it starts by itself, or an early election
//! whose suspicion was wrong. Each move restarts every lease's TTL, so it pauses further moves. A
//! fault that keeps causing moves doubles the pause, and a quiet period resets it. Members share
//! the latest move in their health reports, so the limit holds across leaders.

use std::time::Duration;

use crate::primitives::types::{MemberId, Term, Time};

/// The pause after a first move, in election timeouts.
const PAUSE_TIMEOUTS: u32 = 30;
/// The longest pause is 32 minutes with the default election timeout.
const DOUBLINGS_MAX: u32 = 6;
/// An attempt that has not deposed a running leader within this many election timeouts is no move.
const ATTEMPT_TIMEOUTS: u32 = 3;

/// The latest move, as members report it to each other.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Move {
    /// The term that the move ended.
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint32, tag = "2")]
    doublings: u32,
    /// The time since the move, in nanoseconds.
    #[prost(uint64, tag = "3")]
    age: u64,
}

/// A transfer or an early election that this member has started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) leader: MemberId,
    pub(super) term: Term,
    pub(super) at: Time,
}

#[derive(Debug)]
pub(super) struct MoveLimit {
    election: Duration,
    /// The latest move, and the local time at which it had its `age`.
    latest: Option<(Move, Time)>,
    attempt: Option<Attempt>,
}

impl MoveLimit {
    pub(super) fn new(election: Duration) -> Self {
        Self {
            election,
            latest: None,
            attempt: None,
        }
    }

    pub(super) fn is_paused(&self, now: Time) -> bool {
        self.latest(now).is_some_and(|it| self.pauses_since(it) < 1)
    }

    pub(super) fn latest(&self, now: Time) -> Option<Move> {
        let (latest, at) = self.latest?;
        let age = latest.age.saturating_add(now.0.saturating_sub(at.0));
        Some(Move { age, ..latest })
    }

    /// Adopts a move that a peer has reported, if it is newer than the known one.
    pub(super) fn merge(&mut self, now: Time, reported: Move) {
        if self.latest.is_none_or(|(it, _)| it.term < reported.term) {
            let doublings = reported.doublings.min(DOUBLINGS_MAX);
            self.latest = Some((
                Move {
                    doublings,
                    ..reported
                },
                now,
            ));
        }
    }

    /// Records that this member tries to replace `leader`, which leads `term`.
    pub(super) fn on_attempt(&mut self, at: Time, leader: MemberId, term: Term) {
        self.attempt = Some(Attempt { leader, term, at });
    }

    /// Counts the attempt as a move once the term has changed, if `has_survived` shows that the old
    /// leader's process has outlived it. `is_settled` means that a leader is known and is not leaving.
    pub(super) fn settle(
        &mut self,
        now: Time,
        term: Term,
        is_settled: bool,
        has_survived: impl Fn(Attempt) -> bool,
    ) {
        let Some(attempt) = self.attempt else { return };
        let has_failed = term == attempt.term && is_settled;
        if has_failed || now.since(attempt.at) > self.election * ATTEMPT_TIMEOUTS {
            self.attempt = None;
        } else if term > attempt.term && has_survived(attempt) {
            self.attempt = None;
            let recent = self.latest(now).filter(|it| self.pauses_since(*it) < 2);
            let latest = Move {
                term: attempt.term.0,
                doublings: recent.map_or(0, |it| it.doublings + 1),
                age: 0,
            };
            self.merge(now, latest);
        }
    }

    /// Returns how many times the pause of `latest` has passed since that move.
    fn pauses_since(&self, latest: Move) -> u128 {
        let pause = self.election * (PAUSE_TIMEOUTS << latest.doublings);
        u128::from(latest.age) / pause.as_nanos().max(1)
    }
}
