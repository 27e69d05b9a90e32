//! Tracks whether a quorum of voters has the leader's KV hash.
//!
//! A member that copies the leader later counts as a second vote for the leader's data. The leader
//! therefore compares hashes first. Otherwise the two could outvote the last correct member.

use crate::decisions::corruption::{MemberHash, PeerHash, PeerHashError};
use crate::machine::node::context::Context;
use crate::primitives::types::{MemberId, Term, Time};
use crate::state::member::quorum;
use crate::store::mvcc::HashKv;

/// A confirmation is valid for this many election timeouts.
const VALID_TIMEOUTS: u32 = 10;
/// A comparison hashes all data, so the delay after an unsuccessful one doubles this many times.
const BACKOFF_STEPS: u32 = 7;

/// The result of comparing the leader's hash with those of the other members.
#[derive(Clone, Debug, Default)]
pub(in crate::machine::node) struct Tally {
    /// The members with the leader's hash, including the leader.
    pub(in crate::machine::node) equal: Vec<MemberId>,
    pub(in crate::machine::node) different: Vec<MemberId>,
    /// Whether `equal` includes a quorum of voters.
    pub(in crate::machine::node) is_confirmed: bool,
}

/// The latest comparison in this term, and the schedule of the next.
#[derive(Debug, Default)]
pub(in crate::machine::node) struct Agreement {
    term: Term,
    tally: Option<Tally>,
    due: Time,
    is_wanted: bool,
    failures: u32,
    /// A hash whose revision some peers had not reached. Under load, they may never be at the
    /// leader's latest revision, so every other attempt reuses the previous one.
    pub(in crate::machine::node) earlier: Option<MemberHash>,
}

impl Agreement {
    /// Returns the latest result, and requests a comparison if one is due.
    pub(in crate::machine::node) fn poll(&mut self, cx: &Context) -> Option<Tally> {
        if self.term != cx.consensus.term() {
            *self = Self {
                term: cx.consensus.term(),
                ..Self::default()
            };
        }
        if self.due <= cx.now {
            self.is_wanted = true;
            self.tally.take_if(|it| it.is_confirmed);
        }
        self.tally.clone()
    }

    pub(in crate::machine::node) fn is_wanted(&self, cx: &Context) -> bool {
        self.is_wanted && self.term == cx.consensus.term()
    }

    /// Records a comparison. `own` is `None` if this member could not hash its data.
    pub(in crate::machine::node) fn on_hashes(
        &mut self,
        cx: &Context,
        own: Option<MemberHash>,
        peers: &[PeerHash],
    ) {
        let tally = own
            .map(|own| count(cx, own.hash, peers))
            .unwrap_or_default();
        let is_early = peers
            .iter()
            .any(|it| it.answer == Err(PeerHashError::FutureRevision));
        self.earlier = own.filter(|_| is_early && !tally.is_confirmed && self.earlier.is_none());
        let delay = if tally.is_confirmed {
            self.failures = 0;
            cx.config.election_timeout() * VALID_TIMEOUTS
        } else {
            let backoff = cx.config.tick * (1 << self.failures);
            self.failures = BACKOFF_STEPS.min(self.failures + 1);
            backoff
        };
        self.due = cx.now.after(delay);
        self.is_wanted = false;
        self.tally = Some(tally);
    }
}

fn count(cx: &Context, own: HashKv, peers: &[PeerHash]) -> Tally {
    let (mut equal, mut different) = (vec![cx.config.member], Vec::new());
    for peer in peers {
        match peer.answer.as_ref().map(|it| it.hash) {
            Ok(other) if other.compact_revision != own.compact_revision => {}
            Ok(other) if other.hash == own.hash => equal.push(peer.member),
            Ok(_) => different.push(peer.member),
            Err(_) => {}
        }
    }
    let voters = || cx.state.membership.voters();
    let votes = voters().filter(|it| equal.contains(&it.id)).count();
    Tally {
        is_confirmed: votes >= quorum(voters().count()),
        equal,
        different,
    }
}
