//! Writes simulation events to the run's record, which reports and the debugger read.
//!
//! These methods do nothing unless the run is being recorded, and they never affect the run.

use quorate_core::boundary::{Response, Write};
use quorate_core::error::RequestError;
use quorate_core::types::MemberId;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::raftpb;

use super::clients::{ClientResult, PROBE};
use super::quota::OPERATOR;
use super::workload::Call;
use super::{World, name};
use crate::check::raft::Position;
use crate::network::NetworkCounts;
use crate::plan::{ALTERED, KINDS, LOST_QUORUM};
use crate::record::history::{MemberState, WatcherState};
use crate::record::summary::{self, KeyRange};
use crate::record::{self, Event, EventKind, EventLocation, Operation, Record};

/// A message is reported as late if it takes this many times the typical latency. Random jitter
/// alone stays below that.
const LATE_DELAY_FACTOR: u64 = 10;

impl World {
    /// Returns whether this run is being recorded.
    pub(super) fn is_recorded(&self) -> bool {
        self.trace.is_recorded()
    }

    /// Records an event. The closure is called only if the run is being recorded.
    pub(super) fn record_event(&self, location: EventLocation, kind: impl FnOnce() -> EventKind) {
        if self.is_recorded() {
            let event = self.new_event(location, kind());
            record::add(|record| {
                record.push(event);
            });
        }
    }

    fn new_event(&self, location: EventLocation, kind: EventKind) -> Event {
        Event {
            number: self.trace.events(),
            at_ns: self.now_ns,
            place: location,
            what: kind,
        }
    }

    /// Records the initial members and the threshold for late messages.
    pub(super) fn record_start(&self) {
        if self.is_recorded() {
            let members = self.machines.keys().map(|id| (*id, name(*id)));
            let mut members: Vec<_> = members.collect();
            members.sort_by_key(|(_, name)| (name.len(), name.clone()));
            record::add(|record| {
                record.members = members;
                record.late_ns = LATE_DELAY_FACTOR * self.options.network.delay_ns;
            });
        }
    }

    /// Records a member event that was added to the trace under the name `kind`.
    pub(super) fn record_member_event(&self, kind: &'static str, member: MemberId, detail: u64) {
        let number = || usize::try_from(detail).expect("a fault index fits in a usize");
        match kind {
            "wants a write" => {} // `record_write` records this event in more detail.
            "has written" => {
                self.record_event(EventLocation::Member(member), || EventKind::Written(detail))
            }
            "is rid of" => self.record_event(EventLocation::Member(member), || {
                EventKind::FaultEnds(number())
            }),
            _ if KINDS.contains(&kind) || [ALTERED, LOST_QUORUM].contains(&kind) => {
                self.record_event(EventLocation::Member(member), || {
                    EventKind::FaultBegins(number(), kind)
                });
            }
            _ => self.record_event(EventLocation::Member(member), || {
                EventKind::Happens(kind, detail)
            }),
        }
    }

    /// Records a WAL write that a node has requested.
    pub(super) fn record_write(&self, member: MemberId, write: &Write) {
        if !self.is_recorded() {
            return;
        }
        let event = self.new_event(EventLocation::Member(member), EventKind::Written(0));
        record::add(|record| record.record_write(write, event));
    }

    /// Records a sent message. `before` holds the network counters from before the send, which
    /// reveal whether it was dropped.
    pub(super) fn record_sent(
        &self,
        (from, to): (MemberId, MemberId),
        message: &raftpb::Message,
        before: NetworkCounts,
    ) {
        if !self.is_recorded() {
            return;
        }
        let link = (from, to, self.network.sent(from, to));
        let lost = self.drop_reason(before);
        let event = self.new_event(EventLocation::Member(from), EventKind::Sends(0));
        record::add(|record| record.record_sent(link, message, event, lost));
    }

    /// Records that a message arrived or was dropped. `before` holds the network counters from
    /// before the delivery attempt.
    pub(super) fn record_arrival(
        &self,
        (from, to, number): (MemberId, MemberId, u64),
        before: NetworkCounts,
    ) {
        if !self.is_recorded() || self.network.counts().held > before.held {
            return;
        }
        let is_down = self.machines[&to].process.is_none();
        let lost = self.drop_reason(before);
        let lost = lost.or_else(|| is_down.then_some("the receiver is down"));
        let event = self.new_event(EventLocation::Member(to), EventKind::Hears(0));
        record::add(|record| record.record_arrival((from, to, number), event, lost));
    }

    fn drop_reason(&self, before: NetworkCounts) -> Option<&'static str> {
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

    /// Records the state of the member and the cluster after a node step.
    pub(super) fn record_node_step(&self, member: MemberId, before: Position, position: Position) {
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
            self.record_event(EventLocation::Member(member), || EventKind::Moves(position));
        }
        let machine = &self.machines[&member];
        let process = machine.process.as_ref().expect("the member is running");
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
            image: machine.checkpoint_index,
            checkpoints: machine.checkpoints,
            snapshots: machine.snapshots,
            revision: view.revision().0,
            compacted: view.compact_revision().0,
            voters: process.node.conf_state().voters.len() as u64,
        };
        let has_bit_rot = self.member_with_bit_rot() == Some(member);
        record::add(|record| {
            let now = record.now();
            record.add_member(member, || name(member));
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
            record.histories.cluster.set(now, (), Some(cluster));
            let is_new = record.histories.members.at(&member, now).is_none();
            // Skip a member with bit rot: reading its values could make it exit, so recording would
            // change the run.
            if (is_new || position.applied != before.applied) && !has_bit_rot {
                record.record_content(member, &process.node);
            }
            record.histories.members.set(now, member, Some(state));
        });
    }

    /// Records that the member's process has exited.
    pub(super) fn record_exit(&self, member: MemberId) {
        if self.is_recorded() {
            record::add(|record| record.histories.members.set(record.now(), member, None));
        }
    }

    /// Records that a client has started an operation.
    pub(super) fn record_operation_start(
        &self,
        client: usize,
        number: u64,
        member: MemberId,
        call: &Call,
    ) {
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
        let origin = client_location(client);
        let operation = Operation::new(origin, member, call.describe());
        record.begin_operation(
            number,
            self.new_event(origin, EventKind::Begins(0)),
            operation,
        )
    }

    /// Records that a request has reached a member. For probes and operator requests, this also
    /// starts the operation.
    pub(super) fn record_request_arrival(
        &self,
        member: MemberId,
        client: usize,
        number: u64,
        call: &Call,
    ) {
        if !self.is_recorded() {
            return;
        }
        record::add(|record| {
            let known = match client_location(client) {
                origin @ EventLocation::Client(_) => record.operation(origin, number),
                _ => None,
            };
            let index =
                known.unwrap_or_else(|| self.begin_operation(record, client, number, member, call));
            let event = self.new_event(EventLocation::Member(member), EventKind::Asked(index));
            let moment = record.push(event);
            record.operations[index].asked = Some(moment);
            record.operations[index].member = member;
        });
    }

    /// Records an operation's request ID, which identifies it in the Raft log.
    pub(super) fn record_ticket(&self, client: usize, number: u64, ticket: u64) {
        if self.is_recorded() {
            record::add(|record| record.set_ticket(client_location(client), number, ticket));
        }
    }

    /// Records a member's response to a request.
    pub(super) fn record_response(
        &self,
        member: MemberId,
        ticket: u64,
        result: &Result<Response, RequestError>,
    ) {
        if !self.is_recorded() {
            return;
        }
        let text = match result {
            Ok(response) => summary::response(response),
            Err(error) => format!("error: {error}"),
        };
        record::add(|record| {
            if let Some(index) = record.by_ticket(ticket) {
                let event =
                    self.new_event(EventLocation::Member(member), EventKind::Answers(index));
                let moment = record.push(event);
                record.operations[index].answered = Some(moment);
                record.operations[index].said = Some(text);
            }
        });
    }

    /// Records that a client has received a result or timed out.
    pub(super) fn record_operation_end(
        &self,
        client: usize,
        number: u64,
        outcome: &ClientResult<'_>,
    ) {
        if !self.is_recorded() {
            return;
        }
        let outcome = match outcome {
            ClientResult::Response(response) => Some(summary::response(response)),
            ClientResult::Read(response) => Some(summary::range_response(response)),
            ClientResult::Failed => None,
        };
        record::add(|record| {
            let origin = client_location(client);
            if let Some(index) = record.operation(origin, number) {
                let moment = record.push(self.new_event(origin, EventKind::Ends(index)));
                record.operations[index].ended = Some(moment);
                record.operations[index].answer = outcome;
            }
        });
    }

    /// Records a watch response that a watcher has received.
    pub(super) fn record_watch_response(&self, number: usize, response: &pb::WatchResponse) {
        self.record_event(EventLocation::Watcher(number), || {
            EventKind::Told(record::WatchDelivery::new(number, response))
        });
    }

    /// Records a watcher's current member and the next revision of each of its watches.
    pub(super) fn record_watcher_state(&self, number: usize) {
        if !self.is_recorded() {
            return;
        }
        let state = self.watchers[number]
            .connected_watches()
            .map(|(member, watches)| {
                let watches = watches.iter().map(|watch| {
                    let span = KeyRange::new(&watch.key, &watch.range_end);
                    format!("{span} from revision {}", watch.next)
                });
                WatcherState {
                    member,
                    follows: watches.collect(),
                }
            });
        record::add(|record| record.histories.watchers.set(record.now(), number, state));
    }
}

fn client_location(client: usize) -> EventLocation {
    match client {
        PROBE => EventLocation::Judge,
        OPERATOR => EventLocation::Operator,
        _ => EventLocation::Client(client),
    }
}
