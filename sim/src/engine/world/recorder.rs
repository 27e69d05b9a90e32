//! Writes simulation events to two destinations, neither of which affects the run:
//!
//! - The *trace* is a sequence of events that can be printed. Its hash is compared between runs to
//!   verify determinism.
//! - The [`Record`] is a structured history for reports and the debugger. It exists only if
//!   recording is enabled.

use quorate_core::primitives::error::{Code, RequestError};
use quorate_core::primitives::types::{MemberId, Ticket};
use quorate_core::protocol::interface::Write;
use quorate_proto::raftpb::Message;

use super::World;
use super::machine::Machine;
use super::setup::Setup;
use super::trace_event::{ClusterEvent, MemberEvent};
use crate::case::load::{Group, Work};
use crate::engine::check::hooks::Checkers;
use crate::engine::check::raft::Position;
use crate::engine::clients::workload::call::{Call, Reply};
use crate::engine::clients::workload::client::{ClientResult, OPERATOR, OperationId, PROBE};
use crate::engine::clients::workload::watcher::Watcher;
use crate::runtime::initial_members::name;
use crate::runtime::network::{Network, NetworkCounts};
use crate::runtime::record::history::{MemberState, WatcherState};
use crate::runtime::record::notes::Note;
use crate::runtime::record::summary::{self, KeyRange};
use crate::runtime::record::{self, EventKind, EventLocation, Operation, Record};
use crate::runtime::trace::{Trace, TraceHash};
use crate::scenario::availability::Availability;

/// A failure report marks a message as late if its latency reaches this multiple of the typical
/// latency. Random jitter alone never delays a message that much.
const LATE_DELAY_FACTOR: u64 = 10;

/// Writes a run's events to the trace and the [`Record`].
pub(crate) struct Recorder {
    trace: Trace,
    /// The timestamp for new events.
    now_ns: u64,
    pub(crate) availability: Availability,
    /// The term of the first leader, unless a fault preceded its election.
    pub(crate) first_term: u64,
    /// Whether the cluster has yet to elect its first leader.
    pub(crate) is_bootstrapping: bool,
}

impl World {
    /// Returns the availability that the clients have seen so far.
    pub(crate) fn availability(&self) -> Availability {
        let mut seen = self.cx.recorder.availability.clone();
        seen.close(self.cx.now_ns, self.cx.recorder.elections(&self.cx.checks));
        seen.abandon_requests();
        seen
    }

    /// Returns the number of operations that each group of the workload has started.
    pub(crate) fn operations(&self) -> Vec<u64> {
        let mut clients = self.workload.clients.iter();
        let groups = self.cx.setup.options.load.groups.iter();
        let count = |group: &Group| match group.work {
            Work::Watch(_) => 0,
            _ => {
                let own = clients.by_ref().take(group.clients as usize);
                own.map(|it| it.operation).sum()
            }
        };
        groups.map(count).collect()
    }
}

impl Recorder {
    /// Adds the initial members to the record, with the latency at which a message counts as late.
    pub(crate) fn new(setup: &Setup, verbose: bool) -> Self {
        record::add(|record| {
            let members = setup.initial_members.iter();
            record.members = members.map(|it| (it.id, name(it.id))).collect();
            record
                .members
                .sort_by_key(|(_, name)| (name.len(), name.clone()));
            record.late_ns = LATE_DELAY_FACTOR * setup.options.network.delay_ns;
        });
        Self {
            trace: Trace::new(verbose),
            now_ns: 0,
            availability: Availability::new(&setup.options),
            first_term: 1,
            is_bootstrapping: true,
        }
    }

    pub(crate) fn set_time(&mut self, now_ns: u64) {
        self.now_ns = now_ns;
    }

    pub(crate) fn end_workload(&mut self, checks: &Checkers) {
        self.availability.close(self.now_ns, self.elections(checks));
    }

    fn elections(&self, checks: &Checkers) -> u64 {
        checks
            .raft
            .newest_leader_term()
            .saturating_sub(self.first_term)
    }

    pub(crate) fn events(&self) -> u64 {
        self.trace.events()
    }

    pub(crate) fn hash(&self) -> TraceHash {
        self.trace.hash()
    }

    /// Calls `add` with the record, if recording is enabled.
    fn record(&self, add: impl FnOnce(&mut Record)) {
        if self.trace.is_recorded() {
            record::add(add);
        }
    }

    /// Adds an event to the record only.
    pub(crate) fn event(&self, location: EventLocation, kind: impl FnOnce() -> EventKind) {
        self.record(|record| {
            record.push(self.new_event(location, kind()));
        });
    }

    fn new_event(&self, location: EventLocation, kind: EventKind) -> record::Event {
        record::Event {
            number: self.trace.events(),
            at_ns: self.now_ns,
            place: location,
            what: kind,
        }
    }

    /// Traces and records a cluster-wide event.
    pub(crate) fn cluster_event(&mut self, event: ClusterEvent<'_>) {
        event.trace(&mut self.trace, self.now_ns);
        self.event(EventLocation::Everywhere, || event.recorded());
    }

    /// Traces and records an event at `member`.
    pub(crate) fn member_event(&mut self, member: MemberId, event: MemberEvent<'_>) {
        event.trace(&mut self.trace, self.now_ns, member);
        self.record(|record| {
            let location = match event {
                MemberEvent::NotifiesWatcher(number, _) => EventLocation::Watcher(number),
                _ => EventLocation::Member(member),
            };
            if let Some(kind) = event.recorded() {
                record.push(self.new_event(location, kind));
            }
        });
    }

    /// Traces and records a note about `member`. The meaning of `number` depends on the note.
    pub(crate) fn note(&mut self, note: Note, member: MemberId, number: u64) {
        self.member_event(member, MemberEvent::Noted(note, number));
    }

    /// Traces and records a WAL write that `member` has requested.
    pub(crate) fn write(&mut self, member: MemberId, write: &Write) {
        self.member_event(member, MemberEvent::QueuesWrite(write));
        self.record(|record| {
            let event = self.new_event(EventLocation::Member(member), EventKind::Written(0));
            record.record_write(write, event);
        });
    }

    /// Records a sent message. `before` holds the network's counters from before the send.
    /// Comparing them with the current counters shows whether the message was dropped.
    pub(crate) fn sent(
        &self,
        (from, to): (MemberId, MemberId),
        message: &Message,
        network: &Network,
        before: NetworkCounts,
    ) {
        self.record(|record| {
            let link = (from, to, network.sent(from, to));
            let event = self.new_event(EventLocation::Member(from), EventKind::Sends(0));
            record.record_sent(link, message, event, drop_reason(before, network.counts()));
        });
    }

    /// Records that a message arrived or was dropped. `before` and `after` are the network's
    /// counters around the delivery attempt, and their difference shows what happened to the
    /// message.
    pub(crate) fn arrival(
        &self,
        (from, to, number): (MemberId, MemberId, u64),
        (before, after): (NetworkCounts, NetworkCounts),
        is_up: bool,
    ) {
        if after.held > before.held {
            return;
        }
        self.record(|record| {
            let lost = drop_reason(before, after).or((!is_up).then_some("the receiver is down"));
            let event = self.new_event(EventLocation::Member(to), EventKind::Hears(0));
            record.record_arrival((from, to, number), event, lost);
        });
    }

    /// Records the state of the member and of the cluster, after the member's Raft node has
    /// processed a batch of inputs.
    pub(crate) fn node_step(&self, machine: &Machine, checks: &Checkers, before: Position) {
        if !self.trace.is_recorded() {
            return;
        }
        let process = machine.process();
        let member = process.member;
        let position = checks.raft.position(member);
        if position != before {
            let position = record::Position {
                term: position.term,
                committed: position.committed,
                applied: position.applied,
                leads: position.leads,
            };
            self.event(EventLocation::Member(member), || EventKind::Moves(position));
        }

        let (status, view) = (process.node.status(), process.node.view());
        let shadow = checks.raft.shadow(member);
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
            checkpoint: machine.checkpoint_index,
            checkpoints: machine.checkpoints,
            snapshots: machine.snapshots,
            revision: view.revision().0,
            compacted: view.compact_revision().0,
            voters: process.node.conf_state().voters.len() as u64,
        };
        record::add(|record| {
            let now = record.now();
            record.add_member(member, || name(member));
            for index in before.committed + 1..=position.committed {
                if let Some((revision, _)) = checks.ledger.revisions_at(index) {
                    record.revisions.entry(revision).or_insert(index);
                }
            }
            let model = checks.ledger.model();
            let cluster = MemberState {
                committed: checks.ledger.last(),
                revision: model.revision(),
                compacted: model.compacted(),
                voters: checks.raft.history.last().voters.len() as u64,
                ..MemberState::default()
            };
            record.histories.cluster.set(now, (), Some(cluster));
            let is_new = record.histories.members.at(&member, now).is_none();
            // Record the store's contents, unless bit rot was injected into this member. Recording
            // reads the values, and reading a corrupted value makes the member exit. Recording
            // would therefore change the outcome of the run.
            let has_bit_rot = process.damage_search.has_bit_rot;
            if (is_new || position.applied != before.applied) && !has_bit_rot {
                record.record_content(member, &process.node);
            }
            record.histories.members.set(now, member, Some(state));
        });
    }

    /// Records the name of the member's region.
    pub(crate) fn region(&self, member: MemberId, name: &str) {
        self.record(|record| {
            record.regions.insert(member, name.to_owned());
        });
    }

    /// Records that the member's process has exited.
    pub(crate) fn exit(&self, member: MemberId) {
        self.record(|record| record.histories.members.set(record.now(), member, None));
    }

    /// Records that a closed-loop client has started an operation.
    pub(crate) fn operation_start(&mut self, id: OperationId, member: MemberId, call: &Call) {
        let bytes = match call {
            Call::Propose(request) => Some(crate::engine::clients::requests::cost_bytes(request)),
            _ => None,
        };
        if let Some(group) = self.availability.load {
            self.availability
                .on_request(self.now_ns, group, id.client as u64, bytes);
        }
        self.call_start(id, member, call);
    }

    /// Adds the start of a call to the record only.
    pub(crate) fn call_start(&self, id: OperationId, member: MemberId, call: &Call) {
        self.record(|record| {
            self.begin_operation(record, id, member, call);
        });
    }

    fn begin_operation(
        &self,
        record: &mut Record,
        id: OperationId,
        member: MemberId,
        call: &Call,
    ) -> usize {
        let origin = client_location(id.client);
        let event = self.new_event(origin, EventKind::Begins(0));
        let operation = Operation::new(origin, member, call.describe());
        record.begin_operation(id.number, event, operation)
    }

    /// Traces and records the arrival of a request at `member`. A request from the simulator or the
    /// operator is not in the record yet, so its start is recorded first.
    pub(crate) fn request(
        &mut self,
        id: OperationId,
        member: MemberId,
        call: &Call,
        digest: &[u8],
    ) {
        self.member_event(member, MemberEvent::Request(id, call, digest));
        self.record(|record| {
            let known = match client_location(id.client) {
                origin @ EventLocation::Client(_) => record.operation(origin, id.number),
                _ => None,
            };
            let index = known.unwrap_or_else(|| self.begin_operation(record, id, member, call));
            let event = self.new_event(EventLocation::Member(member), EventKind::Asked(index));
            record.operations[index].asked = Some(record.push(event));
            record.operations[index].member = member;
        });
    }

    /// Records an operation's request ID, which identifies it in the Raft log.
    pub(crate) fn ticket(&self, id: OperationId, ticket: Ticket) {
        self.record(|record| record.set_ticket(client_location(id.client), id.number, ticket.0));
    }

    /// Traces and records a member's response.
    pub(crate) fn response(&mut self, member: MemberId, ticket: Ticket, result: &Reply) {
        self.member_event(member, MemberEvent::Responds(ticket, result));
        self.record(|record| {
            if let Some(index) = record.by_ticket(ticket.0) {
                let event =
                    self.new_event(EventLocation::Member(member), EventKind::Answers(index));
                record.operations[index].answered = Some(record.push(event));
                record.operations[index].said = Some(match result {
                    Ok(response) => summary::response(response),
                    Err(error) => format!("error: {error}"),
                });
            }
        });
    }

    /// Counts the client's request as served, unless `error` is the cluster's failure. An error such
    /// as "key not found" is the correct result of its request.
    pub(crate) fn served(&mut self, client: usize, error: Option<&RequestError>) {
        use Code::{FailedPrecondition, InvalidArgument, NotFound, OutOfRange, PermissionDenied};
        use RequestError::{NotCapable, NotLeader, NotSupportedForLearner};
        let has_failed = error.is_some_and(|it| match it.code() {
            InvalidArgument | NotFound | OutOfRange | PermissionDenied => false,
            FailedPrecondition => matches!(it, NotCapable | NotLeader | NotSupportedForLearner),
            _ => true,
        });
        if error == Some(&RequestError::NoSpace) {
            self.availability.on_no_space();
        }
        self.measure_result(client, has_failed);
    }

    fn measure_result(&mut self, client: usize, has_failed: bool) {
        if let Some(group) = self.availability.load {
            self.availability
                .on_result(self.now_ns, group, client as u64, has_failed);
        }
    }

    /// Records that a closed-loop client has received a result or timed out.
    pub(crate) fn operation_end(&mut self, id: OperationId, outcome: &ClientResult<'_>) {
        self.measure_result(id.client, matches!(outcome, ClientResult::Failed));
        self.call_end(id, outcome);
    }

    /// Adds the end of a call to the record only.
    pub(crate) fn call_end(&self, id: OperationId, outcome: &ClientResult<'_>) {
        self.record(|record| {
            let origin = client_location(id.client);
            if let Some(index) = record.operation(origin, id.number) {
                let event = self.new_event(origin, EventKind::Ends(index));
                record.operations[index].ended = Some(record.push(event));
                record.operations[index].answer = match outcome {
                    ClientResult::Response(response) => Some(summary::response(response)),
                    ClientResult::Read(response) => Some(summary::range_response(response)),
                    ClientResult::Failed => None,
                };
            }
        });
    }

    /// Records a watcher's current member and the next revision of each of its watches.
    pub(crate) fn watcher_state(&self, number: usize, watcher: &Watcher) {
        self.record(|record| {
            let state = watcher.connection.map(|(member, _)| {
                let watches = watcher.watches.iter().map(|watch| {
                    let span = KeyRange::new(&watch.key, &watch.range_end);
                    format!("{span} from revision {}", watch.next)
                });
                let follows = watches.collect();
                WatcherState { member, follows }
            });
            record.histories.watchers.set(record.now(), number, state);
        });
    }
}

/// Returns why a message was dropped. `before` and `now` are the network's counters before and
/// after the message was handled, and the counter that increased gives the reason.
fn drop_reason(before: NetworkCounts, now: NetworkCounts) -> Option<&'static str> {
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

fn client_location(client: usize) -> EventLocation {
    match client {
        PROBE => EventLocation::Judge,
        OPERATOR => EventLocation::Operator,
        _ => EventLocation::Client(client),
    }
}
