//! The last step of a rejoin: a learner that replaces a voter proposes its own promotion.
//!
//! The learner measures its lag with a linearizable read, which completes once it has applied
//! everything that the leader had committed. The proposal is an ordinary conf change, so it needs
//! no credentials and works with an etcd leader too.

use super::context::Context;
use super::membership::proposal;
use super::reads::ReadPurpose;
use crate::primitives::repair::is_rejoining_voter;
use crate::primitives::types::{Ticket, Time};
use crate::state::member::MembersChange;

/// The schedule of a rejoining learner's attempts to be promoted.
#[derive(Debug)]
pub(super) struct Promotion {
    /// When the next read is due. It is never due while one is pending.
    due: Time,
    read_started_at: Time,
}

impl Promotion {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            due: if is_rejoining_voter(cx.config.member) {
                cx.now
            } else {
                Time::NEVER
            },
            read_started_at: cx.now,
        }
    }

    /// Call this only after the member has published its attributes.
    pub(super) fn measure_lag_when_due(&mut self, cx: &mut Context) {
        if cx.now < self.due {
            return;
        }
        self.due = Time::NEVER;
        if is_learner(cx) {
            self.read_started_at = cx.now;
            let ticket = Ticket(cx.ids.take());
            cx.reads.enqueue(cx.now, ticket, ReadPurpose::Promotion);
        }
    }

    /// Proposes the promotion if the read has shown a lag of less than an election timeout.
    pub(super) fn on_read_confirmed(&mut self, cx: &mut Context) {
        let timeout = cx.config.election_timeout();
        self.due = cx.now;
        if is_learner(cx) && cx.now.since(self.read_started_at) < timeout {
            self.due = cx.now.after(timeout);
            let (ticket, change) = (
                Ticket(cx.ids.take()),
                MembersChange::Promote(cx.config.member),
            );
            cx.proposals.queue(ticket, proposal(ticket, &change));
        }
    }

    pub(super) fn on_read_timeout(&mut self, cx: &Context) {
        self.due = cx.now;
    }

    pub(super) fn check(&self, cx: &Context) {
        if is_rejoining_voter(cx.config.member) && is_learner(cx) {
            let reads = cx.reads.tickets(ReadPurpose::Promotion).len();
            let is_scheduled = self.due <= cx.now.after(cx.config.election_timeout());
            assert_eq!(
                reads + usize::from(is_scheduled),
                1,
                "promotion_has_a_read_or_a_deadline"
            );
        }
    }
}

fn is_learner(cx: &Context) -> bool {
    let me = cx.state.membership.member(cx.config.member);
    me.is_some_and(|member| member.is_learner)
}
