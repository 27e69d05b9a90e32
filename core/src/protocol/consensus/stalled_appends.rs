//! Makes a leader step down if its heartbeats reach the followers, but its appends do not.
//!
//! That happens if the leader's host loses large packets. CheckQuorum sees only the heartbeats, so
//! the leader would stay and never commit again. The stream that carries the appends times out
//! repeatedly, which tells this fault from followers that are only slow.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::ProgressState;

use super::Consensus;
use crate::primitives::types::{MemberId, Time};
use crate::state::member::quorum;

/// The time from a follower's first lost connection until it counts as stalled. Every leader change
/// extends all leases, so wait almost as long as etcd does.
const STALLED_AFTER: Duration = Duration::from_secs(7);
/// Connections that are lost within this time count as one loss.
const ONE_LOSS: Duration = Duration::from_secs(1);
/// The election timeouts for which the former leader does not campaign. It has the longest log, so
/// it would otherwise win.
const ABSTAIN_TIMEOUTS: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct StalledAppends {
    followers: BTreeMap<u64, Stall>,
    abstain_until: Time,
}

/// When a follower lost its connection, since it last acknowledged an entry.
#[derive(Debug)]
struct Stall {
    matched: u64,
    first_loss: Time,
    last_loss: Time,
}

impl Stall {
    /// Only a follower that is up keeps reconnecting. Its responses cannot show that, because they
    /// may be stuck behind a large proposal.
    fn is_recurring(&self, now: Time, election_timeout: Duration) -> bool {
        // A little more than the time in which a stalled stream times out.
        let cycle = STALLED_AFTER + election_timeout * 5;
        now.since(self.first_loss) >= STALLED_AFTER
            && self.last_loss.since(self.first_loss) >= ONE_LOSS
            && now.since(self.last_loss) <= cycle
    }
}

impl Consensus {
    pub(crate) fn on_connection_lost(&mut self, follower: MemberId) {
        let progress = self.raw.raft.prs().get(follower.0);
        let is_behind = |matched: &u64| self.is_leader() && *matched < self.last_index().0;
        if let Some(matched) = progress.map(|it| it.matched).filter(is_behind) {
            let stall = self.stalls.followers.entry(follower.0).or_insert(Stall {
                matched,
                first_loss: self.now,
                last_loss: self.now,
            });
            stall.last_loss = self.now;
        }
    }

    /// Steps down if the stalled followers are enough to elect another leader. With fewer, no other
    /// leader could commit either, and this one can at least confirm reads.
    pub(super) fn step_down_if_appends_stall(&mut self) {
        let (is_leader, now, timeout) = (self.is_leader(), self.now, self.election_timeout);
        let (raft, stalls) = (&mut self.raw.raft, &mut self.stalls);
        stalls.followers.retain(|id, stall| {
            let progress = raft.prs().get(*id).filter(|_| is_leader);
            progress.is_some_and(|it| {
                it.matched == stall.matched && it.state != ProgressState::Snapshot
            })
        });
        if stalls.followers.is_empty() {
            return;
        }
        let voters = raft.prs().conf().voters().ids();
        let stalled = stalls
            .followers
            .iter()
            .filter(|(id, stall)| voters.contains(**id) && stall.is_recurring(now, timeout));
        if stalled.count() >= quorum(voters.len()) {
            raft.become_follower(raft.term, raft::INVALID_ID);
            stalls.abstain_until = now.after(timeout * ABSTAIN_TIMEOUTS);
        }
    }

    /// Whether this member has just stepped down, and waits for the others to elect a leader.
    pub(super) fn is_abstaining(&self) -> bool {
        self.now < self.stalls.abstain_until && self.leader().is_none()
    }
}
