//! Confirmation: a leader that answers a linearizable read or renews a lease has heard from a quorum after it was
//! asked.
//!
//! Whatever came of the answer is judged elsewhere; but an old leader that answers by itself mostly happens to be
//! right. Here it is judged by the clock that no member has. A leader that was asked itself must have got answers to
//! its heartbeats that were sent after the request came. Whichever member was asked, a quorum that had elected a newer
//! leader before would have told the old one so, instead of confirming it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::types::MemberId;
use quorate_proto::raftpb::{Message, MessageType};

use super::members::MembershipHistory;
use super::{Facts, Violation, show};
pub use crate::compat::check_read_index::*;

const ANY_REQUEST: &str = "a linearizable read or lease renewal";

/// Which member has answered which leader's heartbeats, and when.
#[derive(Debug, Default)]
pub struct Confirmations {
    /// By leader and follower: the term, and when the newest answer that has arrived was sent.
    heartbeat_acks: BTreeMap<(MemberId, MemberId), (u64, u64)>,
    /// Members that have sent a heartbeat for a read.
    read_index_senders: BTreeSet<MemberId>,
}

impl Confirmations {
    /// A message leaves.
    pub(crate) fn on_send(&mut self, message: &Message) {
        if message.kind() == Ok(MessageType::MsgHeartbeat) && !message.context.is_empty() {
            self.read_index_senders.insert(MemberId(message.from));
        }
    }

    /// A message arrives that was sent at this time.
    pub fn on_delivery(&mut self, message: &Message, sent_ns: u64) {
        if message.kind() == Ok(MessageType::MsgHeartbeatResp) {
            let key = (MemberId(message.to), MemberId(message.from));
            let newest = self.heartbeat_acks.entry(key).or_default();
            *newest = (*newest).max((message.term, sent_ns));
        }
    }

    /// A leader answers in the term in which it led when the request came.
    pub fn check(
        &self,
        facts: &mut Facts,
        history: &MembershipHistory,
        leader: MemberId,
        term: u64,
        arrived_ns: u64,
    ) -> Result<(), Violation> {
        self.check_request(facts, history, leader, ANY_REQUEST, term, arrived_ns)
    }

    /// Like [`Self::check`], but names the kind of request in the message.
    pub(crate) fn check_request(
        &self,
        facts: &mut Facts,
        history: &MembershipHistory,
        leader: MemberId,
        request: &str,
        term: u64,
        arrived_ns: u64,
    ) -> Result<(), Violation> {
        let confirms = |member| {
            let ack = self.heartbeat_acks.get(&(leader, member));
            member == leader || ack.is_some_and(|ack| *ack >= (term, arrived_ns))
        };
        // The members may have changed since: then a quorum of those of before may have confirmed it.
        let is_confirmed = history
            .since(0)
            .any(|members| members.have_quorum(confirms));
        facts.expect("raft.confirmed", is_confirmed, || {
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

/// A member that is in this term answers what came when `led` was the newest term that had a leader.
pub fn check_not_deposed(
    facts: &mut Facts,
    member: MemberId,
    term: u64,
    newest_leader_term: u64,
) -> Result<(), Violation> {
    check_term(facts, member, ANY_REQUEST, term, (newest_leader_term, None))
}

/// Like [`check_answer`], but names the kind of request and the leader of term `led` in the message.
pub(crate) fn check_term(
    facts: &mut Facts,
    member: MemberId,
    request: &str,
    term: u64,
    (newest_leader_term, leader): (u64, Option<MemberId>),
) -> Result<(), Violation> {
    facts.expect("raft.confirmed", term >= newest_leader_term, || {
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
    use super::*;

    #[test]
    fn detects_read_served_by_deposed_leader() {
        let mut facts = Facts::new();
        check_not_deposed(&mut facts, MemberId(1), 5, 5).unwrap();
        check_not_deposed(&mut facts, MemberId(1), 6, 5).unwrap();
        let stale = check_not_deposed(&mut facts, MemberId(1), 4, 5).unwrap_err();
        assert_eq!(stale.property, "raft.confirmed");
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
            confirmations.check(facts, &history, MemberId(1), term, arrived_ns)
        };
        check(&confirmations, 5, 90).unwrap();
        let early = check(&confirmations, 5, 101).unwrap_err();
        assert_eq!(early.property, "raft.confirmed");
        check(&confirmations, 6, 90).unwrap_err();
        // What was sent earlier and comes later takes nothing back.
        response.term = 4;
        confirmations.on_delivery(&response, 200);
        check(&confirmations, 5, 90).unwrap();
        check(&confirmations, 5, 150).unwrap_err();
    }
}
