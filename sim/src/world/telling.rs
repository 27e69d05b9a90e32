//! What the world tells the record of a run, where there is one: nothing here changes anything, or is called otherwise.

use quorate_core::boundary::{Response, Write};
use quorate_core::error::RequestError;
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb;

use super::clients::{Answer, PROBE};
use super::quota::OPERATOR;
use super::workload::Call;
use super::{World, name};
use crate::check::raft::Position;
use crate::network::NetworkCounts;
use crate::plan::{ALTERED, KINDS, LOST_QUORUM};
use crate::record::history::{MemberState, WatcherState};
use crate::record::words::{self, Span};
use crate::record::{self, Event, Operation, Place, Record, What};

/// How many times its usual delay a message may take before it is late: chance alone does not reach that.
const DELAYS_MAX: u64 = 10;

impl World {
    /// Whether this run is recorded.
    pub(super) fn is_recorded(&self) -> bool {
        self.trace.is_recorded()
    }

    /// Something happens.
    pub(super) fn tell(&self, place: Place, what: impl FnOnce() -> What) {
        if self.is_recorded() {
            let event = self.happening(place, what());
            record::add(|record| {
                record.push(event);
            });
        }
    }

    fn happening(&self, place: Place, what: What) -> Event {
        Event {
            number: self.trace.events(),
            at_ns: self.now_ns,
            place,
            what,
        }
    }

    /// The run begins.
    pub(super) fn tell_beginning(&self) {
        if self.is_recorded() {
            let members = self.machines.keys().map(|id| (*id, name(*id)));
            let mut members: Vec<_> = members.collect();
            members.sort_by_key(|(_, name)| (name.len(), name.clone()));
            record::add(|record| {
                record.members = members;
                record.late_ns = DELAYS_MAX * self.options.network.delay_ns;
            });
        }
    }

    /// Something that the trace names happens at a member.
    pub(super) fn tell_note(&self, kind: &'static str, member: MemberId, detail: u64) {
        let number = || usize::try_from(detail).expect("few faults");
        match kind {
            "wants a write" => {} // It is told with what it holds.
            "has written" => self.tell(Place::Member(member), || What::Written(detail)),
            "is rid of" => self.tell(Place::Member(member), || What::FaultEnds(number())),
            _ if KINDS.contains(&kind) || [ALTERED, LOST_QUORUM].contains(&kind) => {
                self.tell(Place::Member(member), || What::FaultBegins(number(), kind));
            }
            _ => self.tell(Place::Member(member), || What::Happens(kind, detail)),
        }
    }

    /// A member wants something written.
    pub(super) fn tell_write(&self, member: MemberId, write: &Write) {
        if !self.is_recorded() {
            return;
        }
        let event = self.happening(Place::Member(member), What::Written(0));
        record::add(|record| record.note_write(write, event));
    }

    /// A message was given to the network, which had counted this before.
    pub(super) fn tell_sent(
        &self,
        (from, to): (MemberId, MemberId),
        message: &raftpb::Message,
        before: NetworkCounts,
    ) {
        if !self.is_recorded() {
            return;
        }
        let link = (from, to, self.network.sent(from, to));
        let lost = self.loss_since(before);
        let event = self.happening(Place::Member(from), What::Sends(0));
        record::add(|record| record.note_sent(link, message, event, lost));
    }

    /// A message has arrived, or not; the network had counted this before.
    pub(super) fn tell_arrival(
        &self,
        (from, to, number): (MemberId, MemberId, u64),
        before: NetworkCounts,
    ) {
        if !self.is_recorded() || self.network.counts().held > before.held {
            return;
        }
        let is_down = self.machines[&to].process.is_none();
        let lost = self.loss_since(before);
        let lost = lost.or_else(|| is_down.then_some("the receiver is down"));
        let event = self.happening(Place::Member(to), What::Hears(0));
        record::add(|record| record.arrive((from, to, number), event, lost));
    }

    fn loss_since(&self, before: NetworkCounts) -> Option<&'static str> {
        let now = self.network.counts();
        let reasons = [
            (before.lost, now.lost, "dropped by the network"),
            (
                before.lost_on_bad_link,
                now.lost_on_bad_link,
                "dropped by a lossy link",
            ),
            (before.cut, now.cut, "dropped by a partition"),
            (before.refused, now.refused, "the send queue is full"),
            (before.reset, now.reset, "the connection was reset"),
        ];
        let grown = reasons.into_iter().find(|(before, now, _)| now > before);
        grown.map(|(.., reason)| reason)
    }

    /// A member has taken a turn.
    pub(super) fn tell_turn(&self, member: MemberId, before: Position, position: Position) {
        if !self.is_recorded() {
            return;
        }
        if position != before {
            let Position {
                term,
                committed,
                applied,
                leads,
            } = position;
            let position = record::Position {
                term,
                committed,
                applied,
                leads,
            };
            self.tell(Place::Member(member), || What::Moves(position));
        }
        let machine = &self.machines[&member];
        let process = machine.process.as_ref().expect("a running member");
        let (status, view) = (process.node.status(), process.node.view());
        let shadow = self.raft.shadow(member);
        let state = MemberState {
            term: position.term,
            vote: Some(MemberId(shadow.hard_state.vote)).filter(|it| it.0 != 0),
            leads: position.leads,
            is_learner: status.is_learner,
            leader: status.leader,
            committed: position.committed,
            applied: position.applied,
            last: shadow.memory.last(),
            durable: shadow.durable.last(),
            image: machine.image_index,
            checkpoints: machine.checkpoints,
            snapshots: machine.snapshots,
            revision: view.revision().0,
            compacted: view.compact_revision().0,
            voters: process.node.conf_state().voters.len() as u64,
        };
        let is_rotting = self.rotting() == Some(member);
        record::add(|record| {
            let now = record.now();
            record.meet(member, || name(member));
            for index in before.committed + 1..=position.committed {
                if let Some((revision, _)) = self.ledger.revisions_at(index) {
                    record.revisions.entry(revision).or_insert(index);
                }
            }
            let model = self.ledger.model();
            let cluster = MemberState {
                committed: self.ledger.last(),
                revision: model.revision(),
                compacted: model.compacted(),
                voters: self.raft.history.last().voters.len() as u64,
                ..MemberState::default()
            };
            record.histories.cluster.note(now, (), Some(cluster));
            let is_new = record.histories.members.at(&member, now).is_none();
            // To look at its values might end it, in a run that is recorded and in no other.
            if (is_new || position.applied != before.applied) && !is_rotting {
                record.note_content(member, &process.node);
            }
            record.histories.members.note(now, member, Some(state));
        });
    }

    /// A process has ended.
    pub(super) fn tell_end(&self, member: MemberId) {
        if self.is_recorded() {
            record::add(|record| record.histories.members.note(record.now(), member, None));
        }
    }

    /// A client begins an operation.
    pub(super) fn tell_begin(&self, client: usize, number: u64, member: MemberId, call: &Call) {
        if self.is_recorded() {
            record::add(|record| {
                self.begin_operation(record, client, number, member, call);
            });
        }
    }

    fn begin_operation(
        &self,
        record: &mut Record,
        client: usize,
        number: u64,
        member: MemberId,
        call: &Call,
    ) -> usize {
        let by = asker(client);
        let operation = Operation::new(by, member, call.tell());
        record.begin(number, self.happening(by, What::Begins(0)), operation)
    }

    /// An operation reaches a member; the judge's and the operator's begin with that.
    pub(super) fn tell_asked(&self, member: MemberId, client: usize, number: u64, call: &Call) {
        if !self.is_recorded() {
            return;
        }
        record::add(|record| {
            let known = match asker(client) {
                by @ Place::Client(_) => record.operation(by, number),
                _ => None,
            };
            let place =
                known.unwrap_or_else(|| self.begin_operation(record, client, number, member, call));
            let event = self.happening(Place::Member(member), What::Asked(place));
            let moment = record.push(event);
            record.operations[place].asked = Some(moment);
            record.operations[place].member = member;
        });
    }

    /// An operation has an id, under which it will stand in the log.
    pub(super) fn tell_ticket(&self, client: usize, number: u64, ticket: u64) {
        if self.is_recorded() {
            record::add(|record| record.name_operation(asker(client), number, ticket));
        }
    }

    /// A member answers.
    pub(super) fn tell_answer(
        &self,
        member: MemberId,
        ticket: u64,
        result: &Result<Response, RequestError>,
    ) {
        if !self.is_recorded() {
            return;
        }
        let said = match result {
            Ok(response) => words::response(response),
            Err(error) => format!("error: {error}"),
        };
        record::add(|record| {
            if let Some(place) = record.by_ticket(ticket) {
                let event = self.happening(Place::Member(member), What::Answers(place));
                let moment = record.push(event);
                record.operations[place].answered = Some(moment);
                record.operations[place].said = Some(said);
            }
        });
    }

    /// A client hears something, or gives up.
    pub(super) fn tell_heard(&self, client: usize, number: u64, answer: &Answer<'_>) {
        if !self.is_recorded() {
            return;
        }
        let answer = match answer {
            Answer::Done(response) => Some(words::response(response)),
            Answer::Read(response) => Some(words::found(response)),
            Answer::Nothing => None,
        };
        record::add(|record| {
            let by = asker(client);
            if let Some(place) = record.operation(by, number) {
                let moment = record.push(self.happening(by, What::Ends(place)));
                record.operations[place].ended = Some(moment);
                record.operations[place].answer = answer;
            }
        });
    }

    /// A watcher is told something.
    pub(super) fn tell_watcher(&self, number: usize, response: &pb::WatchResponse) {
        self.tell(Place::Watcher(number), || {
            What::Told(record::Told::new(number, response))
        });
    }

    /// A watcher is somewhere else, or waits for something else.
    pub(super) fn tell_watch(&self, number: usize) {
        if !self.is_recorded() {
            return;
        }
        let state = self.watchers[number].following().map(|(member, follows)| {
            let follows = follows.iter().map(|follow| {
                let span = Span::new(&follow.key, &follow.range_end);
                format!("{span} from revision {}", follow.next)
            });
            WatcherState {
                member,
                follows: follows.collect(),
            }
        });
        record::add(|record| record.histories.watchers.note(record.now(), number, state));
    }
}

fn asker(client: usize) -> Place {
    match client {
        PROBE => Place::Judge,
        OPERATOR => Place::Operator,
        _ => Place::Client(client),
    }
}
