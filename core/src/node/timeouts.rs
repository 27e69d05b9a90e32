//! Time: the ticks that Raft gets, and the end of each request's patience.

use super::waiting::{PendingRead, ReadPurpose};
use super::{Node, nanos};
use crate::error::RequestError;
use crate::museum::{self, Bug};
use crate::types::Time;

impl Node {
    /// Lets time pass for Raft. After a stall at most one election timeout is made up, and leases last longer by the rest:
    /// their clients could not reach a member that renews.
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

    /// A leader's tick is when its heartbeats leave.
    fn count_late_heartbeats(&mut self) {
        let is_late = self.tick_due.after(self.config.tick) <= self.now;
        if is_late && self.consensus.is_leader() {
            let followers = self.state.membership.members().count() - 1;
            self.metrics.counts.heartbeats_late += followers as u64;
        }
    }

    /// A new process has heard of no leader for longer than its clock says: it need not wait the whole timeout.
    /// With pre-vote this disturbs no leader (etcd: `--initial-election-tick-advance`).
    pub(super) fn shorten_first_election(&mut self) {
        if self.config.pre_vote {
            for _ in 1..self.config.election_ticks {
                self.consensus.tick();
            }
        }
    }

    /// Answers requests that have waited for too long.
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

    /// etcd's rule: a proposal that began while a leader was being lost and replaced failed because of that.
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
