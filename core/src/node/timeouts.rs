//! Timers: drives Raft's ticks and times out pending requests.

use super::waiting::{PendingRead, ReadPurpose};
use super::{Node, nanos};
use crate::error::RequestError;
use crate::museum::{self, Bug};
use crate::types::Time;

impl Node {
    /// Runs the Raft ticks that are due. After a stall, at most one election timeout of ticks is
    /// run. Leases are extended by the rest of the stall, because their clients could not renew
    /// them.
    pub(super) fn run_ticks(&mut self) {
        self.count_late_heartbeats();
        let mut budget = self.config.election_ticks;
        while self.tick_due <= self.now {
            if budget == 0 {
                if !museum::strikes(Bug::RevocationPassedOn) {
                    self.state.lessor.prolong(self.now.since(self.tick_due));
                }
                self.tick_due = self.now.after(self.config.tick);
                break;
            }
            budget -= 1;
            self.tick_due = self.tick_due.after(self.config.tick);
            self.consensus.tick();
            self.run_policies();
        }
    }

    /// Counts a late heartbeat for each follower if the leader's tick is more than one interval
    /// overdue.
    fn count_late_heartbeats(&mut self) {
        let is_late = self.tick_due.after(self.config.tick) <= self.now;
        if is_late && self.consensus.is_leader() {
            let followers = self.state.membership.members().count() - 1;
            self.metrics.counts.heartbeats_late += followers as u64;
        }
    }

    /// Fast-forwards the election timer at startup, because the member heard from no leader while
    /// it was down. Pre-vote keeps this from disrupting a leader (etcd's
    /// `--initial-election-tick-advance`).
    pub(super) fn shorten_first_election(&mut self) {
        if self.config.pre_vote {
            for _ in 1..self.config.election_ticks {
                self.consensus.tick();
            }
        }
    }

    /// Fails the requests that have exceeded the request timeout.
    pub(super) fn expire_requests(&mut self) {
        let Some(cutoff) = self.now.0.checked_sub(nanos(self.config.request_timeout)) else {
            return;
        };
        let cutoff = Time(cutoff);
        if self
            .proposals
            .oldest()
            .is_some_and(|oldest| oldest <= cutoff)
        {
            for (ticket, started) in self.proposals.expire(cutoff) {
                self.reply(ticket, Err(self.timeout_error(started)));
            }
        }
        if self.reads.oldest().is_some_and(|oldest| oldest <= cutoff) {
            for PendingRead {
                ticket,
                purpose: awaited,
                ..
            } in self.reads.expire(cutoff)
            {
                match awaited {
                    ReadPurpose::Read => {}
                    ReadPurpose::Renewal => {
                        self.renewals.remove(&ticket);
                    }
                    ReadPurpose::Query => {
                        self.queries.remove(&ticket);
                    }
                    ReadPurpose::CorruptionCheck => {
                        self.abort_corruption_check();
                        continue;
                    }
                }
                self.reply(ticket, Err(RequestError::Timeout));
            }
        }
        self.expire_renewals(cutoff);
    }

    /// Chooses the timeout error as etcd does: a proposal that started shortly before the last
    /// election is blamed on the leader failure.
    fn timeout_error(&self, started: Time) -> RequestError {
        let elected = self.leadership.elected_at;
        let election = self.config.tick * self.config.election_ticks;
        let lost = Time(elected.0.saturating_sub(2 * nanos(election)));
        if lost < started && started < elected {
            RequestError::TimeoutDueToLeaderFail
        } else {
            RequestError::Timeout
        }
    }
}
