//! The network is a set of messages. A message stays in it after delivery, so it can arrive late,
//! repeatedly or never. Only forwarded client requests arrive at most once.

use super::{Id, Index, Log, Member, Role, Safeguard, Spec, State, Term};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Message {
    pub(crate) from: Id,
    /// `None` if any member can receive the message.
    pub(crate) to: Option<Id>,
    /// The sender's term, or 0 for a forwarded client request.
    pub(crate) term: Term,
    pub(crate) body: Body,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Body {
    /// The term and index of the candidate's last entry.
    RequestVote(Term, Index),
    Vote,
    /// The leader's log and commit index.
    Append(Log, Index),
    /// The sender has the leader's entries up to this index on disk.
    Ack(Index),
    /// The sender has them only in memory.
    Receipt(Index),
    /// A client write, and the term that it is fenced to.
    Proposal(u8, Option<Term>),
    /// A request for a read index, and its sender's term unless that is etcd.
    ReadIndex(Option<Term>),
    Heartbeat,
    HeartbeatAck,
    ReadIndexReply(Index),
}

impl Message {
    /// Visits the forms in which the message can arrive. Any prefix of an append or acknowledgment
    /// can, which stands for every choice that batching, probing and flow control could make.
    pub(crate) fn for_each_form(self, mut visit: impl FnMut(Self)) {
        let mut visit = |body| visit(Self { body, ..self });
        match self.body {
            Body::Append(log, commit) => {
                for len in 0..=log.len() {
                    (0..=commit.min(len)).for_each(|it| visit(Body::Append(log.prefix(len), it)));
                }
            }
            Body::Ack(index) => (1..=index).map(Body::Ack).for_each(visit),
            body => visit(body),
        }
    }

    /// Whether `other` is one of this message's forms.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        (self.from, self.to, self.term) == (other.from, other.to, other.term)
            && match (self.body, other.body) {
                (Body::Append(log, commit), Body::Append(prefix, lower)) => {
                    log.starts_with(prefix) && lower <= commit
                }
                (Body::Ack(index), Body::Ack(lower)) => lower <= index,
                (body, other) => body == other,
            }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Messages(pub(crate) Vec<Message>);

impl Messages {
    pub(crate) fn covers(&self, message: &Message) -> bool {
        self.0.iter().any(|it| it.covers(message))
    }

    pub(crate) fn insert(&mut self, message: Message) {
        if !self.covers(&message) {
            self.0.retain(|it| !message.covers(it));
            self.0
                .insert(self.0.partition_point(|it| *it < message), message);
        }
    }

    pub(crate) fn on_delivered(&mut self, message: &Message) {
        self.0.retain(|it| it.term != 0 || it != message);
    }
}

impl Spec {
    /// Drops the messages that can never have an effect again, which merges equivalent states. The
    /// replay keeps and delivers these messages, and checks that they change nothing.
    pub(super) fn prune(&self, state: &mut State) {
        let State {
            members, network, ..
        } = state;
        network.0.retain(|it| !self.is_obsolete(members, it));
        for id in 0..members.len() {
            let mut writes = std::mem::take(&mut members[id].unsynced);
            for write in &mut writes {
                let held = &mut write.held.0;
                held.retain(|it| !network.covers(it) && !self.is_obsolete(members, it));
            }
            members[id].unsynced = writes;
        }
    }

    pub(crate) fn is_obsolete(&self, members: &[Member], message: &Message) -> bool {
        let Message {
            from,
            to,
            term,
            body,
        } = *message;
        let mut receivers = members.iter().filter(|it| {
            let can_run = it.role != Role::Absent || self.bounds.lost_disks > 0;
            can_run && it.role != Role::Lost && to.is_none_or(|to| to == it.id)
        });
        !receivers.any(|it| match body {
            Body::Vote => it.role == Role::Candidate && it.raft.term == term,
            Body::Receipt(_) if self.has(Safeguard::ReceiptIsNoAck) => false,
            Body::Ack(index) | Body::Receipt(index) => {
                it.leads(term) && index > it.matched[usize::from(from)]
            }
            Body::HeartbeatAck => it.leads(term) && it.read_round.is_some(),
            Body::Proposal(_, Some(fence)) => it.leads(fence) || !self.has(Safeguard::TermFence),
            Body::Proposal(..) | Body::ReadIndex(_) => true,
            _ => it.id != from && it.wal.term <= term,
        })
    }
}
