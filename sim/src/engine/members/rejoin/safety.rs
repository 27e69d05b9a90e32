//! Checks each step of a rejoin against the truth about every disk: the `repair.*` properties.

use quorate_core::maintenance::repair::rejoin::{Journal, OLD_SUFFIX};
use quorate_core::primitives::repair::{Cause, is_rejoining_voter};
use quorate_core::primitives::types::MemberId;
use quorate_proto::etcdserverpb as pb;

use super::{Data, Rejoins};
use crate::engine::check::outcome::Checked;
use crate::engine::check::symptoms::Symptom;
use crate::engine::check::{Facts, exemptions, show, state};
use crate::engine::members::volumes;
use crate::engine::world::Context;

impl Rejoins {
    /// Returns the members whose disks prove that the cluster exists.
    fn holders(&self, cx: &Context) -> Vec<MemberId> {
        let has_data = |id| !matches!(self.site(cx, id).data, Data::Missing | Data::Forked);
        cx.machines
            .members_where(|id, _| has_data(id) && has_promised(cx, id))
    }

    pub(super) fn check_is_wanted(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        action: &str,
    ) -> Checked {
        let is_wanted = !self.site(cx, member).is_duplicate && !self.site(cx, member).is_retired;
        let problem =
            format!("{action}, but it is a duplicate process or was removed by the operator");
        expect_of(cx, "repair.stays-out", member, is_wanted, &problem)
    }

    /// Records that a site has started a joiner in place of its node.
    pub(super) fn on_data_abandoned(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        cause: &Cause,
        has_journal: bool,
    ) -> Checked {
        if !has_journal {
            check_cause(cx, member, cause)?;
        }
        if has_promised(cx, member) || *cause != Cause::Missing {
            cx.count("rejoin started");
            self.has_lost_data = true;
        }
        cx.machines[&member].has_lost_files = true;
        let (files, holders) = (cx.machines[&member].files(), self.holders(cx));
        let site = self.site_mut(cx, member);
        let attempt = &mut site.attempt;
        let is_unreadable = cause == Journal::from_bytes(&[]).cause();
        attempt.has_lost_journal |= is_unreadable || attempt.has_set_aside && !has_journal;
        attempt.holders = holders;
        attempt.knows_of_earlier_run = false;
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
        cx: &Context,
        from: MemberId,
        peer: MemberId,
        listed: &[pb::Member],
    ) {
        if self.site(cx, from).data == Data::InUse {
            return;
        }
        let is_healthy = has_healthy_quorum(cx, peer);
        let is_voter = listed.iter().any(|it| it.id == peer.0 && !it.is_learner);
        let entry = listed
            .iter()
            .find(|it| self.member_at(&it.peer_urls) == Some(from));
        self.abandoned.extend(entry.map(|it| MemberId(it.id)));
        let attempt = &mut self.site_mut(cx, from).attempt;
        attempt.has_reached_quorum |= is_healthy;
        attempt.is_listed_as_new |= is_voter && entry.is_some_and(|it| it.name.is_empty());
    }

    /// Checks that `leader` may propose the removal of `old` on behalf of a joiner.
    pub(super) fn check_replacement(
        &mut self,
        cx: &mut Context,
        leader: MemberId,
        old: MemberId,
    ) -> Checked {
        self.site_mut(cx, old).attempt.has_set_aside = true;
        let problem =
            "began to replace a member, but has not heard from a quorum for an election timeout";
        expect_of(
            cx,
            Symptom::ReplacementWithoutQuorum,
            leader,
            has_healthy_quorum(cx, leader),
            problem,
        )?;
        let mut learners = cx.applied_membership(leader).learners.iter();
        let is_alone = !learners.any(|it| *it != old && is_rejoining_voter(*it));
        let problem = "began to replace a member while another one is rejoining";
        expect_of(cx, "repair.one-at-a-time", leader, is_alone, problem)?;
        let is_sound = !serves_altered_data(cx, leader) || is_outvoted_by_altered(cx, leader);
        let problem = "began to replace a member, which will copy corrupt data that no quorum has";
        expect_of(cx, "repair.source", leader, is_sound, problem)
    }

    /// Checks the committed removal of `member`.
    pub(crate) fn check_removal(&mut self, cx: &mut Context, member: MemberId) -> Checked {
        let is_wanted = self.dismissed.contains(&member) || self.abandoned.contains(&member);
        let problem = "was removed, but it had not given up its data";
        expect_of(cx, "repair.eviction", member, is_wanted, problem)
    }

    /// Checks that setting aside the files `before` has deleted none that could hold data. Only the
    /// copy from an earlier rejoin may make way for a new one.
    pub(super) fn check_files_are_kept(
        &self,
        cx: &mut Context,
        member: MemberId,
        before: &[String],
    ) -> Checked {
        let (machine, attempt) = (&cx.machines[&member], &self.site(cx, member).attempt);
        let joiner = machine.joiner.as_ref().expect("the member is waiting");
        let has_data = joiner.request().cause != Cause::Missing;
        let replaces_copy = has_data && (!attempt.has_set_aside || attempt.has_lost_journal);
        let after = machine.files();
        let is_lost = |path: &&String| match path.ends_with(OLD_SUFFIX) {
            _ if after.contains(path) => false,
            true => !replaces_copy,
            false => has_data && !after.contains(&format!("{path}{OLD_SUFFIX}")),
        };
        let lost = Vec::from_iter(before.iter().filter(is_lost));
        let problem = format!("deleted files that it should have kept: {lost:?}");
        expect_of(
            cx,
            Symptom::DeletedLastCopy,
            member,
            lost.is_empty(),
            &problem,
        )
    }

    pub(super) fn check_set_aside(&mut self, cx: &mut Context, member: MemberId) -> Checked {
        self.check_is_wanted(cx, member, "began to take a place in the cluster")?;
        let site = self.site_mut(cx, member);
        if site.data != Data::Missing {
            site.data = Data::Discarded;
        }
        site.attempt.has_set_aside = true;
        let is_allowed = site.attempt.has_reached_quorum || site.attempt.is_listed_as_new;
        let problem = "set its files aside, but has not reached a leader with a quorum";
        expect_of(cx, "repair.last-copy", member, is_allowed, problem)
    }

    /// Checks a join under `id`. Returns `false` if the run cannot continue.
    pub(super) fn check_join(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        id: MemberId,
    ) -> Checked<bool> {
        let is_added = cx.machines.contains_key(&id);
        let problem = "joined under an ID that the cluster has not added";
        expect_of(cx, Symptom::JoinUnderUnknownId, member, is_added, problem)?;
        let attempt = &self.site(cx, member).attempt;
        // The leader cannot tell this member from one that has never started.
        if attempt.is_listed_as_new && has_promised(cx, id) {
            cx.end_early(exemptions::UNDETECTABLE_LOSS);
            return Ok(false);
        }
        let mut old = cx.machines[&member].files();
        old.retain(|it| it.ends_with(OLD_SUFFIX));
        let existed = |path: &str| attempt.files.iter().any(|it| it == path);
        let is_one_set = old
            .iter()
            .all(|it| existed(it.trim_end_matches(OLD_SUFFIX)))
            || old.iter().all(|it| existed(it));
        if !old.is_empty() {
            cx.count("keeps old files");
        }
        let problem = format!("keeps the files of several rejoins: {old:?}");
        expect_of(cx, "repair.old-files", member, is_one_set, &problem)?;
        check_amnesia(cx, id, has_promised(cx, id)).map(|()| true)
    }

    /// A member may bootstrap late, but it may fork the cluster only if no peer that it knows has
    /// data. Returns `false` if the run cannot continue.
    pub(super) fn check_bootstrap(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        is_fork: bool,
    ) -> Checked<bool> {
        let is_unaware = !self.site(cx, member).attempt.knows_of_earlier_run;
        let problem = "bootstrapped a cluster, although a peer had shown that it has run in one";
        expect_of(cx, "repair.one-cluster", member, is_unaware, problem)?;
        let joiner = cx.machines[&member]
            .joiner
            .as_ref()
            .expect("the member is waiting");
        let (peers, mut holders) = (joiner.peers(), self.holders(cx));
        holders.retain(|it| self.site(cx, member).attempt.holders.contains(it));
        let known = holders
            .iter()
            .find(|it| peers.contains(&self.site(cx, **it).own.peer_urls));
        let holder = known.map(|it| show::member(*it)).unwrap_or_default();
        let problem = format!("bootstrapped a cluster, but its peer {holder} has the data of one");
        expect_of(
            cx,
            "repair.one-cluster",
            member,
            !is_fork || known.is_none(),
            &problem,
        )?;
        if !is_fork {
            return Ok(true);
        }
        let was_alone = cx
            .setup
            .initial_members
            .iter()
            .map(|it| it.id)
            .eq([self.site(cx, member).newest_id]);
        if holders.is_empty() {
            cx.end_early(exemptions::NO_QUORUM);
        } else if !was_alone || cx.checks.is_removed(member) {
            cx.end_early(exemptions::UNDETECTABLE_LOSS);
        }
        Ok(!cx.is_over)
    }
}

/// Checks `property`. The message of a violation is the name of `member`, then `problem`.
pub(super) fn expect_of(
    cx: &mut Context,
    symptom: impl Into<Symptom>,
    member: MemberId,
    holds: bool,
    problem: &str,
) -> Checked {
    cx.checks.expect(symptom, holds, || {
        format!("{} {problem}", show::member(member))
    })
}

/// Returns whether `id` has synced a vote or a leader's entries, which others may rely on.
pub(super) fn has_promised(cx: &Context, id: MemberId) -> bool {
    let shadow = cx.checks.raft.shadow(id);
    shadow.hard_state.term > 1 && (shadow.hard_state.vote != 0 || shadow.durable.last() > 0)
}

pub(super) fn check_amnesia(cx: &mut Context, id: MemberId, has_lost_state: bool) -> Checked {
    let problem = "has lost its state, but runs Raft under its old ID";
    expect_of(cx, "repair.new-id", id, !has_lost_state, problem)
}

/// Checks that a fault explains why `member` gives up its data.
pub(super) fn check_cause(cx: &mut Context, member: MemberId, cause: &Cause) -> Checked {
    let is_damaged = cx.machines[&member].may_see_corruption() || cx.machines.has_bit_rot(member);
    let is_justified = match cause {
        Cause::Missing => is_damaged || !has_promised(cx, member),
        Cause::Diverged(_) => {
            cx.checks.corruption.is_altered(member) || is_outvoted_by_altered(cx, member)
        }
        _ => is_damaged || volumes::is_trapped_by_wal(cx, member),
    };
    let problem = format!("gave up its intact data: {cause}");
    expect_of(cx, "repair.justified", member, is_justified, &problem)
}

/// Returns whether faults and snapshots have altered a quorum, which no hash check can notice.
fn is_outvoted_by_altered(cx: &mut Context, member: MemberId) -> bool {
    let (raft, corruption) = (&cx.checks.raft, &cx.checks.corruption);
    let is_outvoted = raft
        .history
        .since(cx.machines[&member].checkpoint_index)
        .any(|it| it.have_quorum(|id| corruption.is_altered(id)));
    cx.checks
        .coverage
        .exempts(is_outvoted, exemptions::DAMAGED_DATA)
}

/// Returns whether `member` has handled a message from `peer` within an election timeout.
fn has_heard(cx: &Context, member: MemberId, peer: MemberId) -> bool {
    let (machine, options) = (&cx.machines[&member], &cx.setup.options);
    let (now, heard) = (
        machine.clock.read(cx.now_ns),
        machine.process().last_heard.get(&peer),
    );
    peer == member || heard.is_some_and(|at| now.since(*at) < options.election() + options.tick)
}

fn has_healthy_quorum(cx: &Context, member: MemberId) -> bool {
    cx.checks.raft.position(member).leads
        && cx
            .applied_membership(member)
            .have_quorum(|id| has_heard(cx, member, id))
}

fn serves_altered_data(cx: &Context, member: MemberId) -> bool {
    if !cx.checks.corruption.is_altered(member) || cx.machines.has_bit_rot(member) {
        return false;
    }
    let (node, ledger) = (&cx.machines.process(member).node, &cx.checks.ledger);
    let (facts, view) = (&mut Facts::new(), node.view());
    state::check_revisions(facts, ledger, member, node.applied().0, &view).is_err()
        || state::check_content(facts, ledger, member, &view).is_err()
}
