//! Converts Raft messages, WAL writes and store contents to their recorded form, for the debugger
//! and for failure reports. All simulators share these helpers.

use quorate_core::machine::node::Node;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface;
use quorate_proto::etcdserverpb::{RangeRequest, WatchResponse};
use quorate_proto::raftpb::{self, MessageType};

use super::history::Lease;
use super::summary;
use super::{
    Entries, Event, EventKind, EventLocation, Message, Operation, Record, WatchDelivery, Write,
};
use crate::runtime::network::is_proposal;

impl Operation {
    /// Creates the `Operation` that records a request from `client` to `member`. The client has
    /// just sent the request, and the member has not received it yet.
    pub(crate) fn new(client: EventLocation, member: MemberId, summary: summary::Summary) -> Self {
        Self {
            by: client,
            member,
            text: summary.text,
            keys: summary.keys,
            ticket: None,
            began: 0,
            asked: None,
            answered: None,
            ended: None,
            answer: None,
            said: None,
        }
    }
}

impl WatchDelivery {
    /// Summarizes a watch response that `watcher` received.
    pub(crate) fn new(watcher: usize, response: &WatchResponse) -> Self {
        let summary::Summary { text, keys } = summary::watch(response);
        let revisions = response.events.iter().filter_map(|it| it.kv.as_ref());
        let revisions: Vec<_> = revisions.map(|kv| kv.mod_revision).collect();
        Self {
            watcher,
            revisions: revisions.first().copied().zip(revisions.last().copied()),
            text,
            keys,
        }
    }
}

impl Record {
    /// Records that a Raft message was sent. `number` must be unique for this sender and receiver.
    /// `lost` is the reason that the message was dropped, if it was.
    pub(crate) fn record_sent(
        &mut self,
        (from, to, number): (MemberId, MemberId, u64),
        message: &raftpb::Message,
        event: Event,
        lost: Option<&'static str>,
    ) {
        let kind = EventKind::Sends(self.messages.len());
        let sent = self.push(Event {
            what: kind,
            ..event
        });
        let recorded = Message {
            from,
            to,
            kind: match is_proposal(message) {
                true => MessageType::MsgProp,
                false => message.kind().unwrap_or(MessageType::MsgHup),
            },
            term: message.term,
            index: message.index,
            log_term: message.log_term,
            commit: message.commit,
            entries: Entries::from_entries(&message.entries),
            rejects: message.reject,
            sent,
            arrived: Vec::new(),
            lost,
        };
        self.add_message(number, recorded);
    }

    /// Records that a member queued a WAL write. Also stores a description of each Raft entry that
    /// appears for the first time in this write.
    pub(crate) fn record_write(&mut self, write: &interface::Write, event: Event) {
        let recorded = Write {
            number: write.number.0,
            entries: Entries::from_entries(&write.entries),
            hard_state: write.hard_state.map(|it| (it.term, it.vote, it.commit)),
            must_sync: write.must_sync,
        };
        let kind = EventKind::Wants(recorded);
        self.push(Event {
            what: kind,
            ..event
        });
        for entry in &write.entries {
            let known = self.entries.entry((entry.index, entry.term));
            known.or_insert_with(|| summary::entry(entry));
        }
    }

    /// Records a member's current keys and leases, so that they can later be looked up as of any
    /// event.
    pub(crate) fn record_content(&mut self, member: MemberId, node: &Node) {
        let now = self.now();
        let all_keys = RangeRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            ..RangeRequest::default()
        };
        let found = node.view().range(&all_keys).map(|it| it.kvs);
        let found = found.unwrap_or_default().into_iter();
        let keys = found.map(|kv| ((member, kv.key.to_vec()), kv));
        // This range covers all of the member's keys, because simulated keys are shorter than 64
        // bytes.
        let all = (member, Vec::new())..=(member, vec![u8::MAX; 64]);
        self.histories.keys.replace_range(now, all, keys);
        let leases = node.leases().map(|it| {
            let lease = Lease {
                ttl: it.ttl,
                remaining_ttl: it.remaining_ttl,
            };
            ((member, it.id), lease)
        });
        let all = (member, i64::MIN)..=(member, i64::MAX);
        self.histories.leases.replace_range(now, all, leases);
    }
}
