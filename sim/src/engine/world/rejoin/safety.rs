//! Checks each step of a rejoin against the truth about every disk: the `repair.*` properties.

use quorate_core::rejoin::{JOURNAL, OLD_SUFFIX};
use quorate_core::repair::{Cause, is_rejoining_voter};
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;

use super::Data;
use crate::check::{Facts, Violation, show, state};
use crate::engine::world::World;

impl World {
    /// Checks `property`. The message of a violation is the name of `member`, then `problem`.
    fn expect_of(
        &mut self,
        property: &'static str,
        member: MemberId,
        holds: bool,
        problem: &str,
    ) -> Result<(), Violation> {
        self.checks.expect(property, holds, || {
            format!("{} {problem}", show::member(member))
        })
    }

    /// Returns whether `id` has synced a vote or a leader's entries, which others may rely on.
    pub(super) fn has_promised(&self, id: MemberId) -> bool {
        let shadow = self.checks.raft.shadow(id);
        shadow.hard_state.term > 1 && (shadow.hard_state.vote != 0 || shadow.durable.last() > 0)
    }

    /// Returns the members whose disks prove that the cluster exists.
    fn holders(&self) -> Vec<MemberId> {
        let has_data = |id| !matches!(self.site(id).data, Data::Missing | Data::Forked);
        self.machines
            .members_where(|id, _| has_data(id) && self.has_promised(id))
    }

    pub(super) fn check_amnesia(
        &mut self,
        id: MemberId,
        has_lost_state: bool,
    ) -> Result<(), Violation> {
        self.expect_of(
            "repair.new-id",
            id,
            !has_lost_state,
            "has lost its state, but runs Raft under its old ID",
        )
    }

    pub(super) fn check_is_wanted(
        &mut self,
        member: MemberId,
        action: &str,
    ) -> Result<(), Violation> {
        let is_wanted = !self.site(member).is_duplicate && !self.site(member).is_retired;
        let problem =
            format!("{action}, but it is a duplicate process or was removed by the operator");
        self.expect_of("repair.stays-out", member, is_wanted, &problem)
    }

    /// Checks that a fault explains why `member` gives up its data.
    pub(super) fn check_cause(&mut self, member: MemberId, cause: &Cause) -> Result<(), Violation> {
        let is_damaged = self.machines[&member].may_see_corruption() || self.has_bit_rot(member);
        let is_justified = match cause {
            Cause::Missing => is_damaged || !self.has_promised(member),
            Cause::Diverged(_) => {
                self.checks.corruption.is_altered(member) || self.is_outvoted_by_altered(member)
            }
            _ => is_damaged,
        };
        self.expect_of(
            "repair.justified",
            member,
            is_justified,
            &format!("gave up its intact data: {cause}"),
        )
    }

    /// Returns whether faults and snapshots have altered a quorum, which no hash check can notice.
    fn is_outvoted_by_altered(&mut self, member: MemberId) -> bool {
        let (raft, corruption) = (&self.checks.raft, &self.checks.corruption);
        let is_outvoted = raft
            .history
            .since(self.machines[&member].checkpoint_index)
            .any(|it| it.have_quorum(|id| corruption.is_altered(id)));
        self.checks.coverage.exempts(
            is_outvoted,
            "exempt: one hash vote, because a quorum has altered data",
        )
    }

    /// Records that a site has started a joiner in place of its node.
    pub(super) fn on_data_abandoned(
        &mut self,
        member: MemberId,
        cause: &Cause,
        has_journal: bool,
    ) -> Result<(), Violation> {
        if !has_journal {
            self.check_cause(member, cause)?;
        }
        if self.has_promised(member) || *cause != Cause::Missing {
            self.count("rejoin started");
            self.rejoins.has_lost_data = true;
        }
        self.machines[&member].has_lost_files = true;
        let (files, holders) = (self.machines[&member].files(), self.holders());
        let site = self.site_mut(member);
        let (attempt, is_unreadable) = (&mut site.attempt, cause.to_string().starts_with(JOURNAL));
        attempt.has_lost_journal |= is_unreadable || attempt.has_set_aside && !has_journal;
        attempt.holders = holders;
        if !has_journal || matches!(site.data, Data::InUse | Data::Forked | Data::Restored) {
            attempt.files = files;
        } else {
            // A power loss can undo the deletion of a file.
            attempt
                .files
                .extend(files.into_iter().filter(|it| !it.ends_with(OLD_SUFFIX)));
        }
        site.data = match cause {
            Cause::Missing => Data::Missing,
            _ if site.data == Data::InUse => Data::Damaged,
            _ => site.data,
        };
        site.obstacle.clear();
        Ok(())
    }

    /// Records that `peer`, whose member list is `listed`, handles a request of the joiner `from`.
    pub(super) fn on_request_served(
        &mut self,
        from: MemberId,
        peer: MemberId,
        listed: &[pb::Member],
    ) {
        if self.site(from).data == Data::InUse {
            return;
        }
        let is_healthy = self.has_healthy_quorum(peer);
        let is_voter = listed.iter().any(|it| it.id == peer.0 && !it.is_learner);
        let entry = listed
            .iter()
            .find(|it| self.rejoins.member_at(&it.peer_urls) == Some(from));
        self.rejoins
            .abandoned
            .extend(entry.map(|it| MemberId(it.id)));
        let attempt = &mut self.site_mut(from).attempt;
        attempt.has_reached_quorum |= is_healthy;
        attempt.is_listed_as_new |= is_voter && entry.is_some_and(|it| it.name.is_empty());
    }

    /// Returns whether `member` has handled a message from `peer` within an election timeout.
    fn has_heard(&self, member: MemberId, peer: MemberId) -> bool {
        let (machine, options) = (&self.machines[&member], &self.setup.options);
        let (now, heard) = (
            machine.clock.read(self.now_ns),
            machine.process().last_heard.get(&peer),
        );
        peer == member || heard.is_some_and(|at| now.since(*at) < options.election() + options.tick)
    }

    fn has_healthy_quorum(&self, member: MemberId) -> bool {
        self.checks.raft.position(member).leads
            && self
                .applied_membership(member)
                .have_quorum(|id| self.has_heard(member, id))
    }

    /// Checks that `leader` may propose the removal of `old` on behalf of a joiner.
    pub(super) fn check_replacement(
        &mut self,
        leader: MemberId,
        old: MemberId,
    ) -> Result<(), Violation> {
        self.site_mut(old).attempt.has_set_aside = true;
        let problem =
            "began to replace a member, but has not heard from a quorum for an election timeout";
        self.expect_of(
            "repair.quorum",
            leader,
            self.has_healthy_quorum(leader),
            problem,
        )?;
        let mut learners = self.applied_membership(leader).learners.iter();
        let is_alone = !learners.any(|it| *it != old && is_rejoining_voter(*it));
        self.expect_of(
            "repair.one-at-a-time",
            leader,
            is_alone,
            "began to replace a member while another one is rejoining",
        )?;
        let is_sound = !self.serves_altered_data(leader) || self.is_outvoted_by_altered(leader);
        let problem = "began to replace a member, which will copy corrupt data that no quorum has";
        self.expect_of("repair.source", leader, is_sound, problem)
    }

    fn serves_altered_data(&self, member: MemberId) -> bool {
        if !self.checks.corruption.is_altered(member) || self.has_bit_rot(member) {
            return false;
        }
        let (node, ledger) = (&self.machines.process(member).node, &self.checks.ledger);
        let (facts, view) = (&mut Facts::new(), node.view());
        state::check_revisions(facts, ledger, member, node.applied().0, &view).is_err()
            || state::check_content(facts, ledger, member, &view).is_err()
    }

    /// Checks the committed removal of `member`.
    pub(in crate::engine::world) fn check_removal(
        &mut self,
        member: MemberId,
    ) -> Result<(), Violation> {
        let is_wanted =
            self.rejoins.dismissed.contains(&member) || self.rejoins.abandoned.contains(&member);
        self.expect_of(
            "repair.eviction",
            member,
            is_wanted,
            "was removed, but it had not given up its data",
        )
    }

    pub(super) fn check_set_aside(&mut self, member: MemberId) -> Result<(), Violation> {
        self.check_is_wanted(member, "began to take a place in the cluster")?;
        let site = self.site_mut(member);
        if site.data != Data::Missing {
            site.data = Data::Discarded;
        }
        site.attempt.has_set_aside = true;
        let is_allowed = site.attempt.has_reached_quorum || site.attempt.is_listed_as_new;
        self.expect_of(
            "repair.last-copy",
            member,
            is_allowed,
            "set its files aside, but has not reached a leader with a quorum",
        )
    }

    /// Checks a join under `id`. Returns `false` if the run cannot continue.
    pub(super) fn check_join(&mut self, member: MemberId, id: MemberId) -> Result<bool, Violation> {
        let is_added = self.machines.contains_key(&id);
        self.expect_of(
            "repair.new-id",
            member,
            is_added,
            "joined under an ID that the cluster has not added",
        )?;
        let attempt = &self.site(member).attempt;
        // The leader cannot tell this member from one that has never started.
        if attempt.is_listed_as_new && self.has_promised(id) {
            self.end_early("exempt: rest of the run, after an added member lost its data before it published its name");
            return Ok(false);
        }
        let mut old = self.machines[&member].files();
        old.retain(|it| it.ends_with(OLD_SUFFIX));
        let existed = |path: &str| attempt.files.iter().any(|it| it == path);
        let is_one_set = old
            .iter()
            .all(|it| existed(it.trim_end_matches(OLD_SUFFIX)))
            || old.iter().all(|it| existed(it));
        if !old.is_empty() {
            self.count("keeps old files");
        }
        self.expect_of(
            "repair.old-files",
            member,
            is_one_set,
            &format!("keeps the files of several rejoins: {old:?}"),
        )?;
        self.check_amnesia(id, self.has_promised(id)).map(|()| true)
    }

    /// A member may bootstrap late, but it may fork the cluster only if no peer that it knows has
    /// data. Returns `false` if the run cannot continue.
    pub(super) fn check_bootstrap(
        &mut self,
        member: MemberId,
        is_fork: bool,
    ) -> Result<bool, Violation> {
        let joiner = self.machines[&member]
            .joiner
            .as_ref()
            .expect("the member is waiting");
        let (peers, mut holders) = (joiner.peers(), self.holders());
        holders.retain(|it| self.site(member).attempt.holders.contains(it));
        let known = holders
            .iter()
            .find(|it| peers.contains(&self.site(**it).own.peer_urls));
        let holder = known.map(|it| show::member(*it)).unwrap_or_default();
        let problem = format!("bootstrapped a cluster, but its peer {holder} has the data of one");
        self.expect_of(
            "repair.one-cluster",
            member,
            !is_fork || known.is_none(),
            &problem,
        )?;
        if !is_fork {
            return Ok(true);
        }
        let was_alone = self
            .setup
            .initial_members
            .iter()
            .map(|it| it.id)
            .eq([self.site(member).newest_id]);
        if holders.is_empty() {
            self.end_early("exempt: rest of the run, after every disk was lost");
        } else if !was_alone || self.checks.is_removed(member) {
            self.end_early(
                "exempt: rest of the run, after a bootstrap that the first cluster cannot stop",
            );
        }
        Ok(!self.is_over)
    }
}
