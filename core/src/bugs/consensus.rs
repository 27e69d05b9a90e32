//! Injected bugs that emulate defects inside raft-rs. They work by altering the inputs and state of
//! raft-rs.

use quorate_proto::raftpb;
use raft::eraftpb::{self, MessageType};
use raft::{RawNode, ReadOnlyOption, ReadState, StateRole};

use super::registry::Bug;
use super::switch::{is_injected, triggers};
use crate::protocol::consensus::log::Log;
use crate::protocol::consensus::{conf_change_payload, convert, is_conf_change};

type Raft = raft::Raft<Log>;

/// Applies the injected bug, if any, to an incoming message.
pub(crate) fn on_message(raft: &mut Raft, message: eraftpb::Message) -> eraftpb::Message {
    match message.get_msg_type() {
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
            return vote_by_length(raft, message);
        }
        MessageType::MsgReadIndex => read_by_lease(raft),
        MessageType::MsgPropose => allow_overlapping_change(raft, &message.entries),
        _ => {}
    }
    message
}

/// Implements the injected bug `VoteByLengthFirst`. If the bug is enabled, rewrites a vote request
/// so that raft-rs decides as if it compared log lengths before terms.
fn vote_by_length(raft: &Raft, mut message: eraftpb::Message) -> eraftpb::Message {
    let log = &raft.raft_log;
    let (last_index, last_term) = (log.last_index(), log.last_term());
    let is_up_to_date = (message.log_term, message.index) >= (last_term, last_index);
    let is_long_enough = (message.index, message.log_term) >= (last_index, last_term);
    if is_long_enough != is_up_to_date && triggers(Bug::VoteByLengthFirst) {
        message.log_term = if is_long_enough { last_term + 1 } else { 0 };
    }
    message
}

/// If `ReadByLease` is injected, switches the leader to raft-rs's lease-based reads, which do not
/// confirm leadership with a quorum.
fn read_by_lease(raft: &mut Raft) {
    let needs_quorum = raft.state == StateRole::Leader && !raft.prs().is_singleton();
    raft.read_only.option = match needs_quorum && triggers(Bug::ReadByLease) {
        true => ReadOnlyOption::LeaseBased,
        false => ReadOnlyOption::Safe,
    };
}

/// If `ChangeBeforeCommit` is injected, makes the leader accept a conf change while another is
/// pending.
pub(crate) fn allow_overlapping_change(raft: &mut Raft, proposed: &[eraftpb::Entry]) {
    let is_second = raft.state == StateRole::Leader
        && raft.has_pending_conf()
        && proposed.iter().any(is_conf_change);
    if is_second && triggers(Bug::ChangeBeforeCommit) {
        raft.pending_conf_index = 0;
    }
}

/// Injects two stale read bugs. With `ReadByLease`, the leader serves a read without confirming its
/// leadership with a quorum. With `ReadBeforeFirstCommit`, a new leader returns a read index before
/// it has committed an entry in its own term.
pub(crate) fn skip_read_confirmation(raft: &mut Raft, context: &[u8]) {
    read_by_lease(raft);
    let is_new = raft.state == StateRole::Leader && !raft.commit_to_current_term();
    if is_new && triggers(Bug::ReadBeforeFirstCommit) {
        let index = raft.raft_log.committed;
        raft.read_states.push(ReadState {
            index,
            request_ctx: context.to_vec(),
        });
    }
}

/// Makes the leader commit entries that are not safely replicated, if one of the three bugs listed
/// below is injected.
pub(crate) fn commit_early(raft: &mut Raft) {
    if raft.state != StateRole::Leader || raft.prs().get(raft.id).is_none() {
        return;
    }
    let bugs = [
        Bug::EarlierTermsCommitted,
        Bug::CommitIndexUnsorted,
        Bug::NewVoterNotCounted,
    ];
    let Some(bug) = bugs.into_iter().find(|bug| is_injected(*bug)) else {
        return;
    };
    let mut matched = matched_by_id(raft);
    let bad_commit = match bug {
        Bug::EarlierTermsCommitted => raft.mut_prs().maximal_committed_index().0,
        Bug::CommitIndexUnsorted => matched[matched.len() / 2],
        _ => {
            if matched.len() > 1 {
                matched.pop();
            }
            matched.sort_unstable();
            matched[(matched.len() - 1) / 2]
        }
    };
    let is_current_term = raft.raft_log.term(bad_commit) == Ok(raft.term);
    let is_committable = is_current_term || bug == Bug::EarlierTermsCommitted;
    if bad_commit > raft.raft_log.committed && is_committable && triggers(bug) {
        raft.raft_log.commit_to(bad_commit);
    }
}

/// Returns each voter's match index, ordered by member ID.
fn matched_by_id(raft: &Raft) -> Vec<u64> {
    let prs = raft.prs();
    let mut voters: Vec<_> = prs.conf().voters().ids().iter().collect();
    voters.sort_unstable();
    let matched = voters
        .iter()
        .map(|id| prs.get(*id).map_or(0, |it| it.matched));
    matched.collect()
}

/// If `ConfigurationAtAppend` is injected, applies conf changes as soon as they are appended,
/// before they are committed.
pub(crate) fn apply_changes_at_append(raw: &mut RawNode<Log>, entries: &[eraftpb::Entry]) {
    let is_change =
        |entry: &&eraftpb::Entry| is_conf_change(entry) && triggers(Bug::ConfigurationAtAppend);
    for entry in entries.iter().filter(is_change) {
        let change: Option<raftpb::ConfChange> =
            quorate_proto::decode(conf_change_payload(entry)).ok();
        let change = change.and_then(|change| convert::conf_change_in(&change).ok()?);
        if let Some(Ok(state)) = change.map(|change| raw.apply_conf_change(&change)) {
            raw.mut_store().set_conf_state(state);
        }
    }
}

/// Implements the injected bug `SnapshotWithLiveMembers`: returns the checkpoint's metadata, but
/// with the current membership instead of the membership at the checkpoint's index. Returns `None`
/// if the bug is not triggered, and the caller then proceeds normally.
pub(crate) fn with_live_members(
    checkpoint: &Option<eraftpb::Snapshot>,
    members: &eraftpb::ConfState,
) -> Option<raft::Result<eraftpb::Snapshot>> {
    let mut checkpoint = checkpoint.clone()?;
    let differs = checkpoint.get_metadata().get_conf_state() != members;
    checkpoint.mut_metadata().set_conf_state(members.clone());
    (differs && triggers(Bug::SnapshotWithLiveMembers)).then_some(Ok(checkpoint))
}
