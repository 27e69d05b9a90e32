//! Runtime checks of the Raft node's invariants. A failed check panics with the name of the
//! invariant:
//!
//! - `applied_not_beyond_committed`: Only committed entries are applied (Raft paper, 5.3).
//! - `voters_are_the_members`: A leader is a voter, unless it was removed (Raft thesis, 4.2.2).
//! - `only_the_leader_expires_leases`: When a leader steps down, it demotes its lessor (lease
//!   manager), which then stops expiring leases, as in etcd.
//! - `lessor_promoted_once_per_term`: A new leader promotes its lessor only once per term. The node
//!   remembers that term until the lessor is demoted.
//! - `checkpoint_not_beyond_applied`: A checkpoint holds only applied entries.
//! - `merged_permissions_follow_from_the_roles`: Each user's cached permissions match the user's
//!   roles. The cache is rebuilt after a change and after a restore (etcd#14571).
//! - `next_beyond_matched`: On the leader, each follower's next index is above its match index
//!   (`Match < Next` in etcd's Raft). This holds because the leader ignores stale append
//!   rejections.
//! - `nothing_waits_for_a_write_that_is_durable`: Messages that wait for a WAL write are released
//!   as soon as that write is durable (Raft paper, 5.1; TiKV).
//!
//! The other invariants follow three rules:
//!
//! - A derived counter, cache or index equals the value that is recomputed from its source.
//! - Everything that waits has a deadline, or waits for an operation that is really in flight.
//! - An idle node eventually releases every resource.
//!
//! Only simulations and tests call these checks, so they may assume that peers follow the protocol.

use quorate_proto::raftpb::HardState;

use super::Node;
use super::reads::ReadPurpose;
use crate::files::wal::log::EntryIndex;
use crate::primitives::types::{LeaseId, Time};
use crate::protocol::interface::InFlight;

impl Node {
    /// Checks the node's invariants, and panics with the name of a violated one. Cheap enough to
    /// run after every simulation event.
    pub fn check(&self) {
        let cx = &self.cx;
        cx.consensus.check();
        let me = cx.state.membership.member(cx.config.member);
        let is_voter = me.is_some_and(|member| !member.is_learner);
        let is_leaving = cx.lifecycle.is_removed() || cx.lifecycle.is_stopped();
        let may_lead = is_voter || is_leaving;
        assert!(may_lead || !self.is_leader(), "voters_are_the_members");
        self.leases.check(cx, self.leadership.has_leader());
        self.checkpoints.check(cx);
        cx.state.auth.check();
    }

    /// Like [`Self::check`], but also scans every key and lease.
    pub fn check_content(&self) {
        self.check();
        self.cx.state.store.check();
        self.cx.state.lessor.check();
    }

    /// Checks the invariants that hold right after [`Self::flush`]. `in_flight` must have
    /// seen all of the node's inputs and outputs.
    pub fn check_flushed(&self, in_flight: &InFlight) {
        let cx = &self.cx;
        if cx.lifecycle.is_stopped() {
            return;
        }
        assert!(
            cx.now < self.tick_due && self.tick_due <= cx.now.after(cx.config.tick),
            "next_tick_is_scheduled"
        );
        assert!(
            cx.now < cx.lifecycle.deadline(),
            "removed_member_exits_when_due"
        );
        let is_paused = self.backlog.is_paused();
        assert!(
            is_paused || !cx.state.store.is_mid_transaction(),
            "unfinished_transaction_is_resumed"
        );
        cx.consensus.check_flushed(&cx.config, in_flight);
        let is_overdue = |since: Time| since.after(cx.config.request_timeout) <= cx.now;
        cx.proposals.check(&cx.consensus, is_overdue);
        cx.reads.check(
            &cx.consensus,
            (!is_paused).then_some(cx.state.index),
            is_overdue,
        );
        self.backlog
            .check(cx.state.index, cx.consensus.last_delivered());
        self.checkpoints.check_flushed(cx, in_flight, is_paused);
        self.corruption_checks.check(cx, in_flight);
        self.leadership.check(cx);
        self.leases.check_flushed(cx, is_overdue);
        self.promotion.check(cx);
        self.queries.check(cx);
        let is_busy = self.checkpoints.is_writing() || !self.backlog.is_empty();
        self.snapshots.check(cx, in_flight, is_busy);
        self.space.check();
        self.upkeep.check(cx);
        self.value_repairs.check(cx, in_flight);
        self.check_requests(in_flight);
    }

    fn check_requests(&self, in_flight: &InFlight) {
        let mut held = self.cx.reads.tickets(ReadPurpose::Read);
        held.extend(self.cx.proposals.tickets());
        held.extend(self.checkpoints.tickets());
        held.extend(self.leadership.tickets());
        held.extend(self.leases.tickets());
        held.extend(self.queries.tickets());
        held.extend(self.upkeep.tickets());
        held.sort_unstable();
        assert!(
            held.iter().eq(&in_flight.requests),
            "open_request_has_one_owner: the node holds {held:?}, but {:?} are open",
            in_flight.requests
        );
    }

    /// Recomputes the caches, counters and indexes from every entry and row. Call this right after
    /// [`Self::flush`].
    pub fn check_derived(&self) {
        let (cx, state) = (&self.cx, &self.cx.state);
        if cx.lifecycle.is_stopped() {
            return;
        }
        cx.consensus.check_derived(&cx.config);
        assert_eq!(
            cx.consensus.conf_state(),
            state.membership.conf_state(),
            "raft_uses_the_applied_membership"
        );
        assert!(
            state
                .membership
                .removed()
                .all(|id| state.membership.member(id).is_none()),
            "removed_member_is_not_listed"
        );
        assert_eq!(
            state.auth.view().is_enabled(),
            state.auth.rules().is_enabled(),
            "readers_see_whether_auth_is_on"
        );
        // Reads fill the permission caches after `Auth::check` has seen the rules.
        state.auth.rules().check();
        self.announcer.check(cx);
        state.store.check_derived();
        if !self.backlog.is_paused() {
            let mut stored = state.store.leased_keys();
            // A `db` file can hold keys whose lease does not exist.
            stored.retain(|(id, _)| state.lessor.contains(*id));
            let leases = state.lessor.export().map(|it| LeaseId(it.id));
            let attached = leases.flat_map(|id| state.lessor.keys(id).map(move |key| (id, key)));
            assert!(
                attached.eq(stored.iter().map(|(id, key)| (*id, &key[..]))),
                "attachments_follow_from_the_keys"
            );
        }
    }

    /// Compares the Raft log with a WAL that has completed every write.
    pub(crate) fn check_wal(&self, entries: &EntryIndex, state: HardState) {
        if !self.cx.lifecycle.is_stopped() {
            self.cx.consensus.check_wal(entries, state);
        }
    }

    /// Lists the resources that an idle node must eventually release, and whether each is held.
    /// `reader_pins` is the number of pins that readers keep even when they are idle.
    pub fn resources(&self, reader_pins: usize) -> Vec<(&'static str, bool)> {
        let (cx, store) = (&self.cx, &self.cx.state.store);
        vec![
            ("an open proposal", cx.proposals.open_count() > 0),
            ("a queued proposal", cx.proposals.has_queued()),
            (
                "a forwarded proposal",
                cx.consensus.holds_forwarded_proposals(),
            ),
            ("a pending read", cx.reads.open_count() > 0),
            ("a leadership transfer", cx.consensus.is_transferring()),
            ("an apply backlog", !self.backlog.is_empty()),
            ("a checkpoint in progress", self.checkpoints.is_writing()),
            (
                "a follower's request for a checkpoint",
                cx.consensus.wants_checkpoint(),
            ),
            ("an outgoing snapshot", self.snapshots.is_sending()),
            ("a damaged value", store.damage().count() > 0),
            ("a compaction in progress", store.is_compacting()),
            ("a pinned revision", store.pin_count() > reader_pins),
            ("a replayed WAL segment", store.has_replayed_files()),
        ]
    }
}
