//! Checks the ReadIndex protocol. A member may serve a linearizable read or a lease renewal only
//! after a quorum has confirmed the leader. That confirmation must happen after the request
//! arrived.
//!
//! Other checkers verify the response itself. But if a deposed leader skips the confirmation, it
//! usually still returns the right data by luck. This checker therefore uses the simulator's global
//! clock to verify two rules:
//!
//! - If the leader receives the request directly from a client, it needs heartbeat responses from a
//!   quorum. All of them must have been sent after the request arrived.
//! - A member must not serve the request in a term if a later term already had a leader when the
//!   request arrived. The quorum that elected the new leader would not have confirmed the old
//!   leader.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::primitives::types::MemberId;
use quorate_proto::raftpb::{Message, MessageType};

use super::members::MembershipHistory;
use super::{Checked, Facts, show};

/// Tracks the heartbeat responses that each leader has received.
#[derive(Debug, Default)]
pub struct Confirmations {
    /// For each (leader, follower) pair, the newest heartbeat response that has reached the leader,
    /// as (term, send time in nanoseconds).
    heartbeat_acks: BTreeMap<(MemberId, MemberId), (u64, u64)>,
    /// The members that have sent a ReadIndex heartbeat.
    read_index_senders: BTreeSet<MemberId>,
    /// For each member, the times at which it changed to another Raft configuration, as (time in
    /// nanoseconds, applied index).
    reconfigurations: BTreeMap<MemberId, Vec<(u64, u64)>>,
}

impl Confirmations {
    /// Records the sender of `message` if the message is a heartbeat that confirms leadership for a
    /// ReadIndex request. Such a heartbeat has a non-empty `context`.
    pub(crate) fn on_send(&mut self, message: &Message) {
        if message.kind() == Ok(MessageType::MsgHeartbeat) && !message.context.is_empty() {
            self.read_index_senders.insert(MemberId(message.from));
        }
    }

    /// Records that `member` uses the configuration at index `applied` from `now_ns` on.
    pub(crate) fn on_configuration(&mut self, member: MemberId, now_ns: u64, applied: u64) {
        let changes = self.reconfigurations.entry(member).or_default();
        changes.push((now_ns, applied));
    }

    /// Records the delivery of `message`, which was sent at `sent_ns`, if it is a heartbeat
    /// response.
    pub fn on_delivery(&mut self, message: &Message, sent_ns: u64) {
        if message.kind() == Ok(MessageType::MsgHeartbeatResp) {
            let key = (MemberId(message.to), MemberId(message.from));
            let newest = self.heartbeat_acks.entry(key).or_default();
            *newest = (*newest).max((message.term, sent_ns));
        }
    }

    /// Checks that a quorum confirmed the leadership of `leader` with heartbeat responses after a
    /// request arrived. `arrived_ns` is the request's arrival time, and `term` is the leader's term
    /// at that time. `request` names the kind of request in the violation message.
    pub fn check(
        &self,
        facts: &mut Facts,
        history: &MembershipHistory,
        leader: MemberId,
        request: &str,
        term: u64,
        arrived_ns: u64,
    ) -> Checked {
        let confirms = |member| {
            let ack = self.heartbeat_acks.get(&(leader, member));
            member == leader || ack.is_some_and(|ack| *ack >= (term, arrived_ns))
        };
        // The leader may have applied membership changes since the request arrived, so accept a
        // quorum of the configuration that it had at that time, or of any later one.
        let changes = self.reconfigurations.get(&leader).into_iter().flatten();
        let at_arrival = changes.rev().find(|(at_ns, _)| *at_ns < arrived_ns);
        let applied = at_arrival.map_or(0, |(_, applied)| *applied);
        let is_confirmed = history.since(applied).any(|it| it.have_quorum(confirms));
        facts.check("raft.confirmed", is_confirmed, || {
            let how = match self.read_index_senders.contains(&leader) {
                true => "relied on outdated or too few heartbeat responses",
                false => "never sent a ReadIndex heartbeat",
            };
            format!(
                "{} {how}: it served {request} in term {term}, but no quorum had confirmed its \
                 leadership since the request arrived",
                show::member(leader)
            )
        })
    }
}

/// Checks that a member does not serve a request in a superseded term. `newest_leader_term` is the
/// highest term that had a leader when the request arrived, and `leader` is that leader.
pub fn check_not_deposed(
    facts: &mut Facts,
    member: MemberId,
    request: &str,
    term: u64,
    (newest_leader_term, leader): (u64, Option<MemberId>),
) -> Checked {
    facts.check("raft.confirmed", term >= newest_leader_term, || {
        let leader = leader.map_or("another member".to_owned(), show::member);
        format!(
            "{} served {request} in term {term}, but {leader} was already leader in term {newest_leader_term} \
             when the request arrived",
            show::member(member)
        )
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::raftpb::{ConfChange, ConfChangeType, Entry};

    use super::*;
    use crate::engine::check::fixtures::*;

    #[test]
    fn detects_read_served_by_deposed_leader() {
        let mut facts = Facts::new();
        check_not_deposed(&mut facts, A, "a read", 5, (5, None)).unwrap();
        check_not_deposed(&mut facts, A, "a read", 6, (5, None)).unwrap();
        let stale = check_not_deposed(&mut facts, A, "a read", 4, (5, None)).unwrap_err();
        assert_eq!(stale.property(), "raft.confirmed");
    }

    #[test]
    fn detects_read_confirmed_only_by_an_outdated_configuration() {
        let mut history = MembershipHistory::new(&[A]);
        let add = ConfChange::new(
            0,
            ConfChangeType::ConfChangeAddNode,
            B.0,
            Default::default(),
        );
        history.push(&Entry::conf_change(1, 5, &add));
        let mut confirmations = Confirmations::default();
        confirmations.on_configuration(A, 100, 5);
        let check = |arrived_ns| {
            confirmations.check(&mut Facts::new(), &history, A, "a read", 1, arrived_ns)
        };
        check(90).unwrap();
        assert_eq!(violated(check(110)), "raft.confirmed");
    }

    #[test]
    fn detects_read_without_fresh_quorum_confirmation() {
        let history = MembershipHistory::new(&[1, 2, 3].map(MemberId));
        let mut confirmations = Confirmations::default();
        let mut response = Message {
            r#type: MessageType::MsgHeartbeatResp as i32,
            to: 1,
            from: 2,
            term: 5,
            ..Message::default()
        };
        confirmations.on_delivery(&response, 100);
        let check = |confirmations: &Confirmations, term, arrived_ns| {
            let facts = &mut Facts::new();
            confirmations.check(facts, &history, A, "a read", term, arrived_ns)
        };
        check(&confirmations, 5, 90).unwrap();
        let early = check(&confirmations, 5, 101).unwrap_err();
        assert_eq!(early.property(), "raft.confirmed");
        check(&confirmations, 6, 90).unwrap_err();
        // Deliver a second heartbeat response, which is sent later (at time 200) but has the older
        // term 4. It must not replace the response from term 5, which was sent at time 100.
        response.term = 4;
        confirmations.on_delivery(&response, 200);
        check(&confirmations, 5, 90).unwrap();
        check(&confirmations, 5, 150).unwrap_err();
    }
}
